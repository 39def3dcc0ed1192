//! The peak memory of the `ticketing-mio` binary while it saves and loads its state.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ticketing_proto::id::RequestId;
use ticketing_proto::key::{KeyRef, Keys};
use ticketing_proto::label::Label;
use ticketing_proto::limits::Lease;
use ticketing_proto::wire::FromServer;
use ticketing_proto::wire::extended::{Acquire, Decoder, Features, Reply, Request};

/// The number of requests in flight. It is below the limit on replies that wait for the disk.
const BATCH: u64 = 400;

struct Server {
    child: Child,
    stream: TcpStream,
    decoder: Decoder<FromServer>,
}

impl Server {
    fn start(state: &Path) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ticketing-mio"));
        command.args(["--listen", "127.0.0.1:0", "--first-token", "1", "--max-keys", "1000000"]);
        command.args(["--max-checkpoints", "100000", "--state-dir"]).arg(state).env_clear();
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut ready = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut ready).unwrap();
        let mut stream = TcpStream::connect(ready.split_whitespace().last().unwrap()).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        BufReader::new(&stream).read_line(&mut String::new()).unwrap();
        // Any response is accepted without a secret. This one selects the extension with checkpoints.
        stream.write_all(&[&[b'x'; 43][..], b" AV\n"].concat()).unwrap();
        Self { child, stream, decoder: Decoder::with_features(Features::CHECKPOINTS) }
    }

    /// Sends one request for each number up to `count`, and checks each reply.
    fn call_all(
        &mut self,
        count: u64,
        encode: impl Fn(u64, &mut Vec<u8>),
        is_expected: fn(&Reply<'_>) -> bool,
    ) {
        for first in (1..=count).step_by(BATCH as usize) {
            let numbers = first..(first + BATCH).min(count + 1);
            let mut requests = Vec::new();
            numbers.clone().for_each(|number| encode(number, &mut requests));
            self.stream.write_all(&requests).unwrap();
            let mut missing = numbers.count();
            while missing > 0 {
                let mut buffer = [0; 4096];
                let len = self.stream.read(&mut buffer).unwrap();
                assert!(len > 0, "the server closed the connection");
                let mut bytes = &buffer[..len];
                while let Some(frame) = self.decoder.next(&mut bytes).unwrap() {
                    let reply = Reply::parse(frame).unwrap();
                    assert!(is_expected(&reply), "{reply:?}");
                    missing -= 1;
                }
            }
        }
    }

    /// Returns a field of the process's status in KiB, or `None` once it has exited.
    fn kib(&self, field: &str) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).ok()?;
        status.lines().find_map(|line| line.strip_prefix(field))?.split_whitespace().next()?.parse().ok()
    }

    /// Shuts the server down, and returns the last peak seen before it exited.
    fn shut_down(&mut self) -> u64 {
        self.stream.shutdown(std::net::Shutdown::Both).unwrap();
        let mut peak = self.kib("VmHWM:").unwrap();
        kill(Pid::from_raw(self.child.id().try_into().unwrap()), Signal::SIGTERM).unwrap();
        while let Some(latest) = self.kib("VmHWM:") {
            peak = latest;
            thread::sleep(Duration::from_millis(1));
        }
        assert!(self.child.wait().unwrap().success());
        peak
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Restarts a server that has `count` holds with keys of `key_len` bytes, and optionally a checkpoint for each.
fn restart_adds_at_most_a_quarter(count: u64, key_len: usize, has_checkpoints: bool) {
    let dir = tempfile::tempdir().unwrap();
    let key = |number: u64| format!("{number:0key_len$}");
    let request = |number: u64| RequestId::from_bytes(u128::from(number).to_be_bytes()).unwrap();
    let acquire = |id, out: &mut Vec<u8>| {
        let key = key(id);
        let keys = Keys::one(KeyRef::new(key.as_bytes()).unwrap());
        let lease = Lease::from_secs(250).unwrap();
        let request = request(id);
        let label = Label::EMPTY;
        Request::Acquire(Acquire {
            id,
            stamp: 0,
            request,
            attempt: 0,
            wait: 0,
            lease,
            label,
            keys,
            position: None,
        })
        .encode(out);
    };
    let advance = |id, out: &mut Vec<u8>| {
        let key = key(id);
        let key = KeyRef::new(key.as_bytes()).unwrap();
        Request::Advance { id, request: request(id), token: id, number: 1, time: 0, key }.encode(out);
    };
    let is_checkpoint = |reply: &Reply<'_>| matches!(reply, Reply::Checkpoint { number: 1, .. });

    let mut server = Server::start(dir.path());
    let idle = server.kib("VmRSS:").unwrap();
    server.call_all(count, acquire, |reply| matches!(reply, Reply::Acquired { .. }));
    if has_checkpoints {
        server.call_all(count, advance, is_checkpoint);
    }
    let serving = server.kib("VmRSS:").unwrap();
    let saving = server.shut_down();
    let mut server = Server::start(dir.path());
    let loading = server.kib("VmHWM:").unwrap();
    // An advance succeeds only if its hold was restored.
    server.call_all(BATCH, advance, is_checkpoint);

    let figures = format!("KiB: idle {idle}, serving {serving}, saving {saving}, loading {loading}");
    println!("{figures}");
    assert!(saving.max(loading) <= serving + (serving - idle) / 4, "{figures}");
}

#[test]
fn short_keys() {
    restart_adds_at_most_a_quarter(100_000, 8, false);
}

#[test]
fn long_keys() {
    restart_adds_at_most_a_quarter(50_000, 128, false);
}

#[test]
fn checkpoints() {
    restart_adds_at_most_a_quarter(20_000, 128, true);
}
