//! A workload's connection. Unlike a case's, it keeps no transcript and writes on the caller's thread, so that
//! the requests of a burst leave together.

use std::io::{self, Read, Write};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Instant;

use crate::detached;
use crate::server::connector::{CloseHooks, Link};
use crate::wire::extended::{EXTENSION, FORWARDING, mask, offered};
use crate::wire::v3::Frame;
use crate::wire::{self, Decoder, Malformed, Reply};

pub(super) enum Input {
    Base(Reply),
    Extended(Frame),
    Malformed(Malformed),
}

pub(super) struct Connection {
    writer: Box<dyn Write + Send>,
    chunks: Receiver<(Instant, Vec<u8>)>,
    decoder: Decoder,
    is_extended: bool,
    /// The arrival time of the most recently read bytes.
    pub(super) received_at: Instant,
    /// The highest stamp received (`XA-4`).
    pub(super) stamp: u32,
    /// Closes the connection when dropped.
    _hooks: CloseHooks,
}

impl Connection {
    pub(super) fn new(link: Link) -> Self {
        let Link { reader, writer, hooks } = link;
        let (sender, chunks) = mpsc::channel();
        detached::spawn(move || read_all(reader, &sender));
        Self {
            writer,
            chunks,
            decoder: Decoder::default(),
            is_extended: false,
            received_at: Instant::now(),
            stamp: 0,
            _hooks: hooks,
        }
    }

    /// Authenticates and selects `features`, or the base protocol if there are none. With `may_forward`, it
    /// accepts a follower's offer to forward the connection.
    pub(super) fn authenticate(
        &mut self,
        secret: &[u8],
        features: u16,
        may_forward: bool,
        deadline: Instant,
    ) -> io::Result<()> {
        let mut nonce = self.challenge(deadline)?;
        if may_forward && offered(&nonce) & FORWARDING != 0 {
            self.respond(secret, &nonce, EXTENSION | FORWARDING);
            nonce = self.challenge(deadline)?;
        }
        if offered(&nonce) & features != features {
            return Err(io::Error::other("the challenge no longer offers all features"));
        }
        self.respond(secret, &nonce, features);
        self.is_extended = features != 0;
        Ok(())
    }

    /// Reads the challenge and returns its nonce.
    pub(super) fn challenge(&mut self, deadline: Instant) -> io::Result<Vec<u8>> {
        loop {
            if let Some(line) = self.decoder.line() {
                let nonce = line.ok().and_then(|line| line.strip_prefix(b"sha256 ").map(<[u8]>::to_vec));
                return nonce.ok_or_else(|| io::Error::other("the first line is not a challenge"));
            }
            self.read(deadline).map_err(|error| match error {
                RecvTimeoutError::Timeout => io::Error::new(io::ErrorKind::TimedOut, "no challenge arrived"),
                RecvTimeoutError::Disconnected => io::Error::other("closed before the challenge"),
            })?;
        }
    }

    fn respond(&mut self, secret: &[u8], nonce: &[u8], features: u16) {
        let selection = if features == 0 { String::new() } else { format!(" {}", mask(features)) };
        self.send(format!("{}{selection}\n", wire::response(secret, nonce)).as_bytes());
    }

    pub(super) fn send(&mut self, bytes: &[u8]) {
        // After a write error, the reader still delivers the last replies and then the end of the stream.
        _ = self.writer.write_all(bytes).and_then(|()| self.writer.flush());
    }

    /// Returns the next frame. `Disconnected` means that the stream has ended.
    pub(super) fn recv(&mut self, deadline: Instant) -> Result<Input, RecvTimeoutError> {
        loop {
            if let Some(input) = self.decode() {
                return Ok(input);
            }
            self.read(deadline)?;
        }
    }

    fn decode(&mut self) -> Option<Input> {
        if self.is_extended {
            let (frame, len) = Frame::decode(self.decoder.rest())?;
            self.decoder.take(len);
            return Some(Input::Extended(frame));
        }
        Some(self.decoder.message()?.map_or_else(Input::Malformed, |(reply, _)| Input::Base(reply)))
    }

    fn read(&mut self, deadline: Instant) -> Result<(), RecvTimeoutError> {
        let (at, bytes) = self.chunks.recv_timeout(deadline.saturating_duration_since(Instant::now()))?;
        self.received_at = at;
        self.decoder.push(&bytes);
        Ok(())
    }
}

fn read_all(mut reader: Box<dyn Read + Send>, chunks: &Sender<(Instant, Vec<u8>)>) {
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(len @ 1..) = reader.read(&mut buffer) {
        if chunks.send((Instant::now(), buffer[..len].to_vec())).is_err() {
            break;
        }
    }
}
