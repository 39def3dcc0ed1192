//! A test connection to the server.

mod raw;

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::connector::{Ends, Link};
use crate::case::{Stop, Verdict};
use crate::transcript::{Transcript, readable};
use crate::wire::{self, Decoder, Reply, meaning};

/// The number of reads buffered ahead of the case. When the buffer is full, the reader thread stops reading.
const READS_AHEAD: usize = 4;

/// A reply from the server, or the end of the connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Heard {
    Reply(Reply),
    /// EOF.
    End,
    /// The connection was reset.
    Reset,
}

impl std::fmt::Display for Heard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Reply(reply) => reply.fmt(f),
            Self::End => f.write_str("the end of the stream"),
            Self::Reset => f.write_str("a reset"),
        }
    }
}

/// A test connection. It reads only slightly ahead of the case, so a case that stops receiving causes
/// back-pressure.
pub(crate) struct Peer {
    name: String,
    secret: Vec<u8>,
    patience: Duration,
    has_heard_leader: bool,
    transcript: Transcript,
    to_writer: Sender<Vec<u8>>,
    written: Receiver<io::Result<()>>,
    from_reader: Receiver<Chunk>,
    decoder: Decoder,
    /// Replies that arrived while the case waited for a different one.
    early: VecDeque<Reply>,
    /// How the stream ended, or `None` while it is open.
    over: Option<Heard>,
    last_at: Instant,
    threads: [JoinHandle<()>; 2],
    ends: Ends,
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
        patience: Duration,
    ) -> Self {
        let Link { reader, writer, ends } = link;
        let (to_writer, queue) = mpsc::channel();
        let (done, written) = mpsc::channel();
        let (chunks, from_reader) = mpsc::sync_channel(READS_AHEAD);
        let threads = [
            thread::spawn(move || write_all(writer, &queue, &done)),
            thread::spawn(move || read_all(reader, &chunks)),
        ];
        transcript.event(&name, "connected");
        Self {
            name,
            secret: secret.to_vec(),
            patience,
            has_heard_leader: false,
            transcript,
            to_writer,
            written,
            from_reader,
            decoder: Decoder::default(),
            early: VecDeque::new(),
            over: None,
            last_at: Instant::now(),
            threads,
            ends,
        }
    }

    /// Returns the timeout for an expected event.
    pub(crate) const fn patience(&self) -> Duration {
        self.patience
    }

    /// Returns the arrival time of the most recently read bytes.
    pub(crate) const fn heard_at(&self) -> Instant {
        self.last_at
    }

    /// Restores an earlier value of [`heard_at`](Self::heard_at).
    pub(crate) const fn set_heard_at(&mut self, at: Instant) {
        self.last_at = at;
    }

    /// Reads the challenge line without validating it.
    pub(crate) fn challenge_line(&mut self) -> Result<Vec<u8>, Stop> {
        const RIGHT: &str = "a challenge: one line of at most 192 bytes";
        let deadline = Instant::now() + self.patience;
        loop {
            match self.decoder.line() {
                Some(Ok(line)) => {
                    let bytes = [&line[..], b"\n"].concat();
                    self.transcript.received(self.last_at, &self.name, &bytes, readable(&line));
                    return Ok(line);
                }
                Some(Err(malformed)) => return Err(self.wrong(&malformed.to_string(), RIGHT)),
                None => self.read(deadline, RIGHT)?,
            }
            if let Some(over) = &self.over {
                return Err(Stop::failed(format!("{over} instead of a challenge"), RIGHT));
            }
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
        self.send_secretly(&response, "the response")?;
        self.authenticated();
        Ok(())
    }

    /// Writes bytes without recording them in the transcript.
    pub(super) fn send_secretly(&mut self, bytes: &[u8], what: &str) -> Verdict {
        self.transcript.event(&self.name, format!("sends {what}, {} bytes", bytes.len()));
        self.write(bytes)
    }

    /// Writes bytes and waits until the transport has accepted them.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> Verdict {
        let meaning = meaning(bytes);
        self.send_meaning(bytes, &meaning)
    }

    pub(crate) fn send_meaning(&mut self, bytes: &[u8], meaning: &str) -> Verdict {
        self.transcript.sent(&self.name, bytes, meaning);
        self.write(bytes)
    }

    fn write(&mut self, bytes: &[u8]) -> Verdict {
        self.hand_over(bytes);
        match self.written.recv_timeout(self.patience) {
            Ok(Ok(())) => Ok(()),
            // The server closed the connection. Keep going: its last replies explain more than the write
            // error.
            Ok(Err(error)) => {
                self.transcript.event(&self.name, format!("writing failed: {error}"));
                Ok(())
            }
            Err(_) => Err(Stop::failed(
                format!("the server did not read {} bytes within {:?}", bytes.len(), self.patience),
                "the server reads its input",
            )),
        }
    }

    /// Queues bytes for writing and returns immediately.
    pub(crate) fn post(&mut self, bytes: &[u8], meaning: &str) {
        self.transcript.sent(&self.name, bytes, meaning);
        self.hand_over(bytes);
    }

    fn hand_over(&self, bytes: &[u8]) {
        // Write errors are reported through `written`.
        _ = self.to_writer.send(bytes.to_vec());
    }

    /// Waits up to `patience` for the last posted write, and returns whether it completed.
    pub(crate) fn is_taken(&mut self, patience: Duration) -> Result<bool, Stop> {
        match self.written.recv_timeout(patience) {
            Ok(Ok(())) => Ok(true),
            Ok(Err(error)) => {
                Err(Stop::failed(format!("writing failed: {error}"), "the server reads all input"))
            }
            Err(_) => Ok(false),
        }
    }

    /// Writes `bytes` repeatedly, without reading, until the server closes the connection.
    pub(crate) fn flood_until_cut(&mut self, bytes: &[u8], meaning: &str, patience: Duration) -> Verdict {
        const MOST: usize = 16 << 20;
        const GLANCE: Duration = Duration::from_millis(200);
        let deadline = Instant::now() + patience;
        let mut sent = 0;
        loop {
            if sent < MOST {
                self.post(bytes, meaning);
                sent += bytes.len();
            } else {
                thread::sleep(GLANCE);
                self.post(b"\n", "an empty frame");
            }
            match self.written.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    self.transcript.event(&self.name, format!("writing failed: {error}"));
                    return Ok(());
                }
                Err(_) => {
                    let got = format!("still open after {:.1} s", patience.as_secs_f64());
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

    /// Receives the next reply or the end of the connection. `right` describes the expected event for the
    /// failure message.
    pub(crate) fn hear(&mut self, right: &str) -> Result<Heard, Stop> {
        self.hear_until(Instant::now() + self.patience, right)
    }

    /// Like [`hear`](Self::hear), with a custom timeout.
    pub(crate) fn hear_within(&mut self, patience: Duration, right: &str) -> Result<Heard, Stop> {
        self.hear_until(Instant::now() + patience, right)
    }

    fn hear_until(&mut self, deadline: Instant, right: &str) -> Result<Heard, Stop> {
        if let Some(reply) = self.early.pop_front() {
            return Ok(Heard::Reply(reply));
        }
        loop {
            match self.hear_any_until(deadline, right)? {
                // `L` may arrive at any time and is not a reply to a request (`RD-3`).
                Heard::Reply(Reply::LeaderChanged { .. }) => self.has_heard_leader = true,
                other => return Ok(other),
            }
        }
    }

    /// Expects an `L` as the next frame and returns its address.
    pub(crate) fn hear_leader_until(&mut self, deadline: Instant, right: &str) -> Result<Vec<u8>, Stop> {
        match self.hear_any_until(deadline, right)? {
            Heard::Reply(Reply::LeaderChanged { leader }) => Ok(leader),
            other => Err(Stop::failed(other.to_string(), right)),
        }
    }

    fn hear_any_until(&mut self, deadline: Instant, right: &str) -> Result<Heard, Stop> {
        loop {
            match self.decoder.message::<Reply>() {
                Some(Ok((reply, bytes))) => {
                    self.transcript.received(self.last_at, &self.name, &bytes, reply.to_string());
                    return Ok(Heard::Reply(reply));
                }
                Some(Err(malformed)) => return Err(self.wrong(&malformed.to_string(), right)),
                None => match &self.over {
                    Some(_) if !self.decoder.rest().is_empty() => {
                        return Err(self.wrong("the stream ended inside a frame", right));
                    }
                    Some(over) => return Ok(over.clone()),
                    None => self.read(deadline, right)?,
                },
            }
        }
    }

    /// Returns whether an `L` was skipped while waiting for a reply.
    pub(crate) const fn has_heard_leader(&self) -> bool {
        self.has_heard_leader
    }

    /// Returns whether EOF or a reset has been read.
    pub(crate) const fn is_over(&self) -> bool {
        self.over.is_some()
    }

    /// Checks that the next reply equals `reply`.
    pub(crate) fn expect(&mut self, reply: &Reply) -> Verdict {
        self.expect_within(self.patience, reply)
    }

    /// Like [`expect`](Self::expect), with a custom timeout.
    pub(crate) fn expect_within(&mut self, patience: Duration, reply: &Reply) -> Verdict {
        let right = reply.to_string();
        match self.hear_within(patience, &right)? {
            Heard::Reply(heard) if heard == *reply => Ok(()),
            other => Err(Stop::failed(other.to_string(), right)),
        }
    }

    /// Checks that the next reply is an `E` with this reason.
    pub(crate) fn expect_error(&mut self, reason: &str) -> Verdict {
        self.expect(&Reply::error(reason))
    }

    /// Checks that the next event is EOF or a reset.
    pub(crate) fn expect_closed(&mut self) -> Verdict {
        match self.hear("the connection is closed")? {
            Heard::End | Heard::Reset => Ok(()),
            Heard::Reply(reply) => Err(Stop::failed(reply.to_string(), "the connection is closed")),
        }
    }

    /// Discards replies until EOF or a reset.
    pub(crate) fn expect_closed_after_replies(&mut self) -> Verdict {
        loop {
            if let Heard::End | Heard::Reset = self.hear("the connection is closed")? {
                return Ok(());
            }
        }
    }

    /// Expects a grant for this owner and key, and returns its token.
    pub(crate) fn granted(&mut self, owner: u64, key: &[u8]) -> Result<u64, Stop> {
        self.granted_within(self.patience, owner, key)
    }

    /// Like [`granted`](Self::granted), with a custom timeout.
    pub(crate) fn granted_within(&mut self, patience: Duration, owner: u64, key: &[u8]) -> Result<u64, Stop> {
        let right = format!("A, acquired {}: owner {owner}", readable(key));
        match self.hear_within(patience, &right)? {
            Heard::Reply(Reply::Acquired { token, owner: echoed, key: name })
                if echoed == owner && name == key =>
            {
                Ok(token)
            }
            other => Err(Stop::failed(other.to_string(), right)),
        }
    }

    /// Acquires a free key and returns the token.
    pub(crate) fn take(&mut self, lease: u8, owner: u64, key: &[u8]) -> Result<u64, Stop> {
        self.acquire(0, lease, owner, key)?;
        self.granted(owner, key)
    }

    /// Releases a hold and waits for the `R`. Grants that overtake the `R` (`TR-6`) are kept for later
    /// receives.
    pub(crate) fn give_back(&mut self, token: u64, key: &[u8]) -> Verdict {
        self.release(token, key)?;
        let released = Reply::Released { token, key: key.to_vec() };
        let mut before = Vec::new();
        loop {
            match self.hear(&released.to_string())? {
                Heard::Reply(reply) if reply == released => break,
                Heard::Reply(reply @ Reply::Acquired { .. }) => before.push(reply),
                other => return Err(Stop::failed(other.to_string(), released.to_string())),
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
    pub(crate) fn end_writing(&mut self) -> Verdict {
        self.end(|ends| ends.shutdown.as_ref().map(|end| end(Shutdown::Write)), "half-close")
    }

    /// Half-closes the underlying transport without a TLS `close_notify`.
    pub(crate) fn cut(&mut self) -> Verdict {
        self.end(|ends| ends.cut.as_ref().map(|cut| cut(())), "close without close_notify")
    }

    /// Resets the connection. The reset has been sent when this returns.
    pub(crate) fn reset(mut self) -> Verdict {
        self.end(|ends| ends.reset.as_ref().map(|end| end(())), "reset")?;
        let Self { to_writer, from_reader, threads, mut ends, .. } = self;
        // Skip the shutdown, which would send a FIN first. The reset goes out when the last socket handle is
        // dropped.
        ends.shutdown = None;
        drop((ends, to_writer, from_reader));
        // A thread that panicked has also dropped its handle.
        threads.into_iter().for_each(|thread| _ = thread.join());
        Ok(())
    }

    fn end(&mut self, how: impl Fn(&Ends) -> Option<io::Result<()>>, what: &str) -> Verdict {
        match how(&self.ends) {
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
    fn wrong(&self, what: &str, right: &str) -> Stop {
        let rest = self.decoder.rest();
        self.transcript.received(self.last_at, &self.name, rest, what);
        Stop::failed(format!("{what}: {}", readable(rest)), right)
    }

    fn read(&mut self, deadline: Instant, right: &str) -> Verdict {
        let patience = deadline.saturating_duration_since(Instant::now());
        match self.from_reader.recv_timeout(patience) {
            Ok(Chunk { at, read }) => {
                self.last_at = at;
                match read {
                    Ok(bytes) if !bytes.is_empty() => self.decoder.push(&bytes),
                    other => self.ended(at, other.err()),
                }
                Ok(())
            }
            Err(RecvTimeoutError::Timeout) => {
                let rest = self.decoder.rest();
                let got =
                    if rest.is_empty() { String::new() } else { format!(" more than {}", readable(rest)) };
                Err(Stop::failed(
                    format!("received nothing{got} within {:.1} s", patience.as_secs_f64()),
                    right,
                ))
            }
            Err(RecvTimeoutError::Disconnected) => {
                self.over = Some(Heard::End);
                Ok(())
            }
        }
    }

    fn ended(&mut self, at: Instant, error: Option<io::Error>) {
        let over = match error {
            None => Heard::End,
            Some(error) if error.kind() == io::ErrorKind::UnexpectedEof => Heard::End,
            Some(_) => Heard::Reset,
        };
        self.transcript.received(at, &self.name, &[], over.to_string());
        self.over = Some(over);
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

fn read_all(mut reader: Box<dyn Read + Send>, chunks: &SyncSender<Chunk>) {
    let mut buffer = vec![0; 16 * 1024];
    loop {
        let read = reader.read(&mut buffer).map(|len| buffer[..len].to_vec());
        let is_over = !matches!(&read, Ok(bytes) if !bytes.is_empty());
        if chunks.send(Chunk { at: Instant::now(), read }).is_err() || is_over {
            break;
        }
    }
}
