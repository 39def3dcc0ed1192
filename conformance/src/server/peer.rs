//! A test connection to the server.

mod raw;

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use super::admissions::{Admission, Admissions};
use super::connector::{CloseHooks, Link};
use crate::case::{Stop, Verdict};
use crate::detached;
use crate::transcript::{Transcript, readable};
use crate::wire::extended::{RESTRICTED, offered};
use crate::wire::{self, Decoder, Reply, describe};

/// The number of bytes ahead of the case at which the reader thread stops reading. Until then, it records the
/// arrival time of each read, however small.
const BYTES_AHEAD: usize = 64 * 1024;

/// A reply from the server, or the end of the connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Received {
    Reply(Reply),
    /// EOF.
    Eof,
    /// The connection was reset, or failed with this other error.
    Reset(Option<String>),
}

impl std::fmt::Display for Received {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Reply(reply) => reply.fmt(f),
            Self::Eof => f.write_str("the end of the stream"),
            Self::Reset(None) => f.write_str("a reset"),
            Self::Reset(Some(error)) => write!(f, "the error `{error}`"),
        }
    }
}

/// A test connection. It reads only slightly ahead of the case, so a case that stops receiving causes
/// back-pressure.
pub(crate) struct Peer {
    name: String,
    secret: Vec<u8>,
    timeout: Duration,
    has_received_leader: bool,
    transcript: Transcript,
    to_writer: Sender<Vec<u8>>,
    written: Receiver<io::Result<()>>,
    from_reader: Receiver<Chunk>,
    /// Reports the length of each consumed chunk.
    to_reader: Sender<usize>,
    decoder: Decoder,
    /// Replies that arrived while the case waited for a different one.
    early: VecDeque<Reply>,
    /// How the stream ended, or `None` while it is open.
    closed: Option<Received>,
    last_at: Instant,
    threads: [Receiver<!>; 2],
    hooks: CloseHooks,
    admissions: Admissions,
    /// Counts this connection as open, once the server has greeted it.
    admission: Option<Admission>,
}

struct Chunk {
    at: Instant,
    read: io::Result<Vec<u8>>,
}

impl Peer {
    pub(super) fn new(
        name: String,
        link: Link,
        transcript: Transcript,
        secret: &[u8],
        timeout: Duration,
        admissions: Admissions,
    ) -> Self {
        let Link { reader, writer, hooks } = link;
        let (to_writer, queue) = mpsc::channel();
        let (done, written) = mpsc::channel();
        let (chunks, from_reader) = mpsc::channel();
        let (to_reader, consumed) = mpsc::channel();
        let threads = [
            detached::spawn(move || write_all(writer, &queue, &done)),
            detached::spawn(move || read_all(reader, &chunks, &consumed)),
        ];
        transcript.event(&name, "connected");
        Self {
            name,
            secret: secret.to_vec(),
            timeout,
            has_received_leader: false,
            transcript,
            to_writer,
            written,
            from_reader,
            to_reader,
            decoder: Decoder::default(),
            early: VecDeque::new(),
            closed: None,
            last_at: Instant::now(),
            threads,
            hooks,
            admissions,
            admission: None,
        }
    }

    /// Returns the timeout for an expected event.
    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the arrival time of the most recently read bytes.
    pub(crate) const fn received_at(&self) -> Instant {
        self.last_at
    }

    /// Restores an earlier value of [`received_at`](Self::received_at).
    pub(crate) const fn set_received_at(&mut self, at: Instant) {
        self.last_at = at;
    }

    /// Reads the challenge line without validating it.
    pub(crate) fn challenge_line(&mut self) -> Result<Vec<u8>, Stop> {
        const EXPECTED: &str = "a challenge: one line of at most 192 bytes";
        let deadline = Instant::now() + self.timeout;
        loop {
            match self.decoder.line() {
                Some(Ok(line)) => {
                    let bytes = [&line[..], b"\n"].concat();
                    self.transcript.received(self.last_at, &self.name, &bytes, readable(&line));
                    self.note_greeting(&line);
                    return Ok(line);
                }
                Some(Err(malformed)) => return Err(self.malformed_input(&malformed.to_string(), EXPECTED)),
                None => self.read(deadline, EXPECTED)?,
            }
            if let Some(closed) = &self.closed {
                let stop = Stop::failed(format!("{closed} instead of a challenge"), EXPECTED);
                self.note_missing_greeting();
                return Err(stop);
            }
        }
    }

    /// Notes that the server has admitted this connection, unless its `greeting` restricts it.
    pub(super) fn note_greeting(&mut self, greeting: &[u8]) {
        match greeting.strip_prefix(b"sha256 ").map_or(0, offered) & RESTRICTED {
            0 => self.admission = Some(self.admissions.admit()),
            _ => self.admissions.refuse(),
        }
    }

    /// Notes that the stream has ended before a greeting. That is a refusal if the server has never sent anything.
    pub(super) fn note_missing_greeting(&self) {
        if self.admission.is_none() && self.decoder.rest().is_empty() {
            self.admissions.refuse();
        }
    }

    /// Reads the challenge and returns its nonce, which follows the first space (`AU-2`).
    pub(crate) fn challenge(&mut self) -> Result<Vec<u8>, Stop> {
        let line = self.challenge_line()?;
        match line.iter().position(|&byte| byte == b' ') {
            Some(space) => Ok(line[space + 1..].to_vec()),
            None => {
                Err(Stop::failed(format!("the line {}", readable(&line)), "`sha256`, a space, a nonce, LF"))
            }
        }
    }

    /// Returns the response line for `nonce`.
    pub(crate) fn response(&self, nonce: &[u8]) -> Vec<u8> {
        format!("{}\n", wire::response(&self.secret, nonce)).into_bytes()
    }

    /// Performs the handshake. The transcript omits the response, which would allow offline guessing of the
    /// secret.
    pub(crate) fn authenticate(&mut self) -> Verdict {
        let nonce = self.challenge()?;
        let response = self.response(&nonce);
        self.send_redacted(&response, "the response")?;
        self.authenticated();
        Ok(())
    }

    /// Writes bytes without recording them in the transcript.
    pub(super) fn send_redacted(&mut self, bytes: &[u8], what: &str) -> Verdict {
        self.transcript.event(&self.name, format!("sends {what}, {} bytes", bytes.len()));
        self.write(bytes)
    }

    /// Writes bytes and waits until the transport has accepted them.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> Verdict {
        let description = describe(bytes);
        self.send_described(bytes, &description)
    }

    pub(crate) fn send_described(&mut self, bytes: &[u8], description: &str) -> Verdict {
        self.transcript.sent(&self.name, bytes, description);
        self.write(bytes)
    }

    fn write(&mut self, bytes: &[u8]) -> Verdict {
        self.enqueue(bytes);
        match self.written.recv_timeout(self.timeout) {
            Ok(Ok(())) => Ok(()),
            // The server closed the connection. Keep going: its last replies explain more than the write
            // error.
            Ok(Err(error)) => {
                self.transcript.event(&self.name, format!("writing failed: {error}"));
                Ok(())
            }
            Err(_) => Err(Stop::failed(
                format!("the server did not read {} bytes within {:?}", bytes.len(), self.timeout),
                "the server reads its input",
            )),
        }
    }

    /// Queues bytes for writing and returns immediately.
    pub(crate) fn post(&mut self, bytes: &[u8], description: &str) {
        self.transcript.sent(&self.name, bytes, description);
        self.enqueue(bytes);
    }

    fn enqueue(&self, bytes: &[u8]) {
        // Write errors are reported through `written`.
        _ = self.to_writer.send(bytes.to_vec());
    }

    /// Waits up to `timeout` for the last posted write, and returns whether it completed.
    pub(crate) fn write_completes_within(&mut self, timeout: Duration) -> Result<bool, Stop> {
        match self.written.recv_timeout(timeout) {
            Ok(Ok(())) => Ok(true),
            Ok(Err(error)) => {
                Err(Stop::failed(format!("writing failed: {error}"), "the server reads all input"))
            }
            Err(_) => Ok(false),
        }
    }

    /// Writes `bytes` repeatedly, without reading, until the server closes the connection.
    pub(crate) fn flood_until_closed(
        &mut self,
        bytes: &[u8],
        description: &str,
        timeout: Duration,
    ) -> Verdict {
        const MAX_BYTES: usize = 16 << 20;
        const POLL_INTERVAL: Duration = Duration::from_millis(200);
        let deadline = Instant::now() + timeout;
        let mut sent = 0;
        loop {
            if sent < MAX_BYTES {
                self.post(bytes, description);
                sent += bytes.len();
            } else {
                thread::sleep(POLL_INTERVAL);
                self.post(b"\n", "an empty frame");
            }
            match self.written.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    self.transcript.event(&self.name, format!("writing failed: {error}"));
                    return Ok(());
                }
                Err(_) => {
                    let got = format!("still open after {:.1} s", timeout.as_secs_f64());
                    return Err(Stop::failed(got, "the connection is closed"));
                }
            }
        }
    }

    /// Sends an acquire.
    pub(crate) fn acquire(&mut self, wait: u8, lease: u8, owner: u64, key: &[u8]) -> Verdict {
        self.send(&wire::acquire(wait, lease, owner, key))
    }

    /// Sends a release.
    pub(crate) fn release(&mut self, token: u64, key: &[u8]) -> Verdict {
        self.send(&wire::release(token, key))
    }

    /// Receives the next reply or the end of the connection. `expected` describes the awaited event for the
    /// failure message.
    pub(crate) fn recv(&mut self, expected: &str) -> Result<Received, Stop> {
        self.recv_until(Instant::now() + self.timeout, expected)
    }

    /// Like [`recv`](Self::recv), with a custom timeout.
    pub(crate) fn recv_within(&mut self, timeout: Duration, expected: &str) -> Result<Received, Stop> {
        self.recv_until(Instant::now() + timeout, expected)
    }

    fn recv_until(&mut self, deadline: Instant, expected: &str) -> Result<Received, Stop> {
        if let Some(reply) = self.early.pop_front() {
            return Ok(Received::Reply(reply));
        }
        loop {
            match self.recv_any_until(deadline, expected)? {
                // `L` may arrive at any time and is not a reply to a request (`RD-3`).
                Received::Reply(Reply::LeaderChanged { .. }) => self.has_received_leader = true,
                other => return Ok(other),
            }
        }
    }

    /// Expects an `L` as the next frame and returns its address.
    pub(crate) fn recv_leader_until(&mut self, deadline: Instant, expected: &str) -> Result<Vec<u8>, Stop> {
        match self.recv_any_until(deadline, expected)? {
            Received::Reply(Reply::LeaderChanged { leader }) => Ok(leader),
            other => Err(Stop::failed(other.to_string(), expected)),
        }
    }

    fn recv_any_until(&mut self, deadline: Instant, expected: &str) -> Result<Received, Stop> {
        loop {
            match self.decoder.message::<Reply>() {
                Some(Ok((reply, bytes))) => {
                    self.transcript.received(self.last_at, &self.name, &bytes, reply.to_string());
                    return Ok(Received::Reply(reply));
                }
                Some(Err(malformed)) => return Err(self.malformed_input(&malformed.to_string(), expected)),
                None => match &self.closed {
                    Some(_) if !self.decoder.rest().is_empty() => {
                        return Err(self.malformed_input("the stream ended inside a frame", expected));
                    }
                    Some(closed) => return Ok(closed.clone()),
                    None => self.read(deadline, expected)?,
                },
            }
        }
    }

    /// Returns whether an `L` was skipped while waiting for a reply.
    pub(crate) const fn has_received_leader(&self) -> bool {
        self.has_received_leader
    }

    /// Returns whether EOF or a reset has been read.
    pub(crate) const fn is_closed(&self) -> bool {
        self.closed.is_some()
    }

    /// Returns how the stream ended, or `None` while it is open.
    pub(crate) const fn ending(&self) -> Option<&Received> {
        self.closed.as_ref()
    }

    /// Checks that the next reply equals `reply`.
    pub(crate) fn expect(&mut self, reply: &Reply) -> Verdict {
        self.expect_within(self.timeout, reply)
    }

    /// Like [`expect`](Self::expect), with a custom timeout.
    pub(crate) fn expect_within(&mut self, timeout: Duration, reply: &Reply) -> Verdict {
        let expected = reply.to_string();
        match self.recv_within(timeout, &expected)? {
            Received::Reply(received) if received == *reply => Ok(()),
            other => Err(Stop::failed(other.to_string(), expected)),
        }
    }

    /// Checks that the next reply is an `E` with this reason.
    pub(crate) fn expect_error(&mut self, reason: &str) -> Verdict {
        self.expect(&Reply::error(reason))
    }

    /// Checks that the next event is EOF or a reset.
    pub(crate) fn expect_closed(&mut self) -> Verdict {
        match self.recv("the connection is closed")? {
            Received::Eof | Received::Reset(_) => Ok(()),
            Received::Reply(reply) => Err(Stop::failed(reply.to_string(), "the connection is closed")),
        }
    }

    /// Discards replies until EOF or a reset.
    pub(crate) fn expect_closed_after_replies(&mut self) -> Verdict {
        loop {
            if let Received::Eof | Received::Reset(_) = self.recv("the connection is closed")? {
                return Ok(());
            }
        }
    }

    /// Expects a grant for this owner and key, and returns its token.
    pub(crate) fn expect_grant(&mut self, owner: u64, key: &[u8]) -> Result<u64, Stop> {
        self.expect_grant_within(self.timeout, owner, key)
    }

    /// Like [`expect_grant`](Self::expect_grant), with a custom timeout.
    pub(crate) fn expect_grant_within(
        &mut self,
        timeout: Duration,
        owner: u64,
        key: &[u8],
    ) -> Result<u64, Stop> {
        let expected = format!("A, acquired {}: owner {owner}", readable(key));
        match self.recv_within(timeout, &expected)? {
            Received::Reply(Reply::Acquired { token, owner: echoed, key: name })
                if echoed == owner && name == key =>
            {
                Ok(token)
            }
            other => Err(Stop::failed(other.to_string(), expected)),
        }
    }

    /// Acquires a free key and returns the token.
    pub(crate) fn lock(&mut self, lease: u8, owner: u64, key: &[u8]) -> Result<u64, Stop> {
        self.acquire(0, lease, owner, key)?;
        self.expect_grant(owner, key)
    }

    /// Releases a hold and waits for the `R`.
    pub(crate) fn unlock(&mut self, token: u64, key: &[u8]) -> Verdict {
        self.release(token, key)?;
        self.expect_among_grants(&Reply::Released { token, key: key.to_vec() })
    }

    /// Like [`expect`](Self::expect), but keeps grants that overtake the reply (`TR-6`) for later receives.
    pub(crate) fn expect_among_grants(&mut self, expected: &Reply) -> Verdict {
        let mut before = Vec::new();
        loop {
            match self.recv(&expected.to_string())? {
                Received::Reply(reply) if reply == *expected => break,
                Received::Reply(reply @ Reply::Acquired { .. }) => before.push(reply),
                other => return Err(Stop::failed(other.to_string(), expected.to_string())),
            }
        }
        self.early.extend(before);
        Ok(())
    }

    /// Sends a no-op release and expects its `N` as the next reply. This proves that the connection is open,
    /// that earlier requests have taken effect, and that no other reply came first.
    pub(crate) fn sentinel(&mut self, key: &[u8]) -> Verdict {
        self.release(1, key)?;
        self.expect(&Reply::NotHeld { token: 1, key: key.to_vec() })
    }

    /// Half-closes the connection. Replies can still be received.
    pub(crate) fn half_close(&mut self) -> Verdict {
        self.close_with(|hooks| hooks.shutdown.as_ref().map(|end| end(Shutdown::Write)), "half-close")
    }

    /// Half-closes the underlying transport without a TLS `close_notify`.
    pub(crate) fn close_without_notify(&mut self) -> Verdict {
        self.close_with(|hooks| hooks.cut.as_ref().map(|cut| cut(())), "close without close_notify")
    }

    /// Resets the connection. The reset has been sent when this returns.
    pub(crate) fn reset(mut self) -> Verdict {
        self.close_with(|hooks| hooks.reset.as_ref().map(|end| end(())), "reset")?;
        let Self { to_writer, from_reader, to_reader, threads, mut hooks, .. } = self;
        // Skip the shutdown, which would send a FIN first. The reset goes out when the last socket handle is
        // dropped.
        hooks.shutdown = None;
        drop((hooks, to_writer, from_reader, to_reader));
        // A thread that panicked has also dropped its handle.
        for finished in threads {
            _ = finished.recv();
        }
        Ok(())
    }

    fn close_with(&mut self, how: impl Fn(&CloseHooks) -> Option<io::Result<()>>, what: &str) -> Verdict {
        match how(&self.hooks) {
            None => Err(Stop::not_run(format!("the connector does not support: {what}"))),
            Some(Ok(())) => {
                self.transcript.event(&self.name, what);
                Ok(())
            }
            Some(Err(error)) => {
                self.transcript.event(&self.name, format!("{what} failed: {error}"));
                Ok(())
            }
        }
    }

    /// Records the undecodable input in the transcript and returns the failure.
    fn malformed_input(&self, what: &str, expected: &str) -> Stop {
        let rest = self.decoder.rest();
        self.transcript.received(self.last_at, &self.name, rest, what);
        Stop::failed(format!("{what}: {}", readable(rest)), expected)
    }

    fn read(&mut self, deadline: Instant, expected: &str) -> Verdict {
        let timeout = deadline.saturating_duration_since(Instant::now());
        match self.from_reader.recv_timeout(timeout) {
            Ok(Chunk { at, read }) => {
                self.last_at = at;
                match read {
                    Ok(bytes) if !bytes.is_empty() => {
                        self.decoder.push(&bytes);
                        // The reader thread exits at the end of the stream.
                        _ = self.to_reader.send(bytes.len());
                    }
                    other => self.record_close(at, other.err()),
                }
                Ok(())
            }
            Err(RecvTimeoutError::Timeout) => {
                let rest = self.decoder.rest();
                let got =
                    if rest.is_empty() { String::new() } else { format!(" more than {}", readable(rest)) };
                Err(Stop::failed(
                    format!("received nothing{got} within {:.1} s", timeout.as_secs_f64()),
                    expected,
                ))
            }
            Err(RecvTimeoutError::Disconnected) => {
                self.closed = Some(Received::Eof);
                Ok(())
            }
        }
    }

    fn record_close(&mut self, at: Instant, error: Option<io::Error>) {
        let closed = match error {
            None => Received::Eof,
            Some(error) if error.kind() == io::ErrorKind::UnexpectedEof => Received::Eof,
            Some(error) if error.kind() == io::ErrorKind::ConnectionReset => Received::Reset(None),
            Some(error) => Received::Reset(Some(error.to_string())),
        };
        self.transcript.received(at, &self.name, &[], closed.to_string());
        self.closed = Some(closed);
    }
}

fn write_all(mut writer: Box<dyn Write + Send>, queue: &Receiver<Vec<u8>>, done: &Sender<io::Result<()>>) {
    for bytes in queue {
        let result = writer.write_all(&bytes).and_then(|()| writer.flush());
        if done.send(result).is_err() {
            break;
        }
    }
}

fn read_all(mut reader: Box<dyn Read + Send>, chunks: &Sender<Chunk>, consumed: &Receiver<usize>) {
    let mut buffer = vec![0; 16 * 1024];
    let mut ahead = 0;
    loop {
        let read = reader.read(&mut buffer).map(|len| buffer[..len].to_vec());
        let len = read.as_ref().map_or(0, Vec::len);
        if chunks.send(Chunk { at: Instant::now(), read }).is_err() || len == 0 {
            return;
        }
        ahead += len;
        while ahead >= BYTES_AHEAD {
            let Ok(len) = consumed.recv() else { return };
            ahead -= len;
        }
    }
}
