//! Helpers that start and inspect processes, and a raw protocol peer.

use std::ffi::{OsString, c_int};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use nix::sys::signal::{SigHandler, Signal, kill, signal};
use nix::unistd::{AccessFlags, Pid, access};
use tempfile::TempDir;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::cluster::{ADMIN_TOKEN, isolated_command};
use ticketing_testkit::peer::{Peer, Received, Request, release, response};
pub(crate) use ticketing_testkit::peer::{Reply, TEST_TIMEOUT};

pub(crate) fn program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_ticketing"))
}

/// Returns a `ticketing` command that inherits no `TICKETING_*` variables.
pub(crate) fn ticketing(subcommand: &str) -> Command {
    let mut command = isolated_command(program());
    command.arg(subcommand).stdin(Stdio::null()).env("PATH", searchable_path());
    reset_signals();
    command
}

/// Returns `PATH` without the directories that this user may not search, such as root's after `su`. They turn
/// "not found" into "permission denied".
fn searchable_path() -> OsString {
    let path = env::var_os("PATH").expect("PATH is set");
    let searchable = env::split_paths(&path).filter(|directory| access(directory, AccessFlags::X_OK).is_ok());
    env::join_paths(searchable).expect("no directory contains a separator")
}

/// Makes children start with the default actions for SIGINT, SIGQUIT and SIGHUP. Tests that run in the
/// background or under `nohup` ignore these signals. A child would inherit that, but not an empty handler.
///
/// `pre_exec` would make each spawn fork this large process, which is much slower.
pub(crate) fn reset_signals() {
    extern "C" fn ignore(_: c_int) {}
    static RESET: Once = Once::new();
    RESET.call_once(|| {
        for name in [Signal::SIGINT, Signal::SIGQUIT, Signal::SIGHUP] {
            // SAFETY: this installs no handler, and the tests install none that it could replace.
            if matches!(unsafe { signal(name, SigHandler::SigDfl) }, Ok(SigHandler::SigIgn)) {
                // SAFETY: an empty handler is async-signal-safe.
                unsafe { signal(name, SigHandler::Handler(ignore)) }.expect("a signal that can be handled");
            }
        }
    });
}

/// Makes `command` start with `fork`, because `posix_spawn` leaves two signals of glibc ignored.
pub(crate) fn forked(command: &mut Command) -> &mut Command {
    // SAFETY: the closure does nothing.
    unsafe { command.pre_exec(|| Ok(())) }
}

/// Returns a `ticketing serve` command whose log is discarded.
pub(crate) fn quiet_serve() -> Command {
    let mut command = ticketing("serve");
    command.stderr(Stdio::null());
    command
}

/// Returns whether an argument or a variable of `command` sets the server option `name`.
fn has_option(command: &Command, name: &str) -> bool {
    let flag = format!("--{name}");
    let variable = format!("TICKETING_{}", name.replace('-', "_").to_uppercase());
    command.get_args().any(|argument| argument.to_string_lossy().contains(&flag))
        || command.get_envs().any(|(key, value)| *key == *variable && value.is_some())
}

/// Lets a server run in memory, unless it has a state directory or a configuration file that can name one.
pub(crate) fn in_memory_by_default(command: &mut Command) -> &mut Command {
    if !["in-memory", "state-dir", "config"].iter().any(|name| has_option(command, name)) {
        command.arg("--in-memory");
    }
    command
}

/// Gives a server [`ADMIN_TOKEN`] if its client secret requires a token and it has none. Returns the token's file.
pub(crate) fn add_required_admin_token(command: &mut Command, files: &Evidence) -> Option<PathBuf> {
    let has_secret = has_option(command, "secret-file") || has_option(command, "credentials-file");
    if !has_secret || has_option(command, "admin-token-file") {
        return None;
    }
    let file = files.write("admin.token", ADMIN_TOKEN);
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("it is ours");
    command.args(["--admin-token-file", &file]);
    Some(file.into())
}

/// `ticketing serve` on a free port.
pub(crate) struct Server {
    pub(crate) child: Child,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) ready_line: String,
}

impl Server {
    pub(crate) fn start() -> Self {
        Self::with(&[])
    }

    pub(crate) fn with(arguments: &[&str]) -> Self {
        Self::at("127.0.0.1:0", arguments)
    }

    /// Starts a server that listens on `address`.
    pub(crate) fn at(address: &str, arguments: &[&str]) -> Self {
        let mut command = quiet_serve();
        command.args(["--listen", address]).args(arguments);
        Self::spawn(command)
    }

    pub(crate) fn spawn(mut command: Command) -> Self {
        in_memory_by_default(&mut command);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the program starts");
        let mut ready_line = String::new();
        let stdout = child.stdout.take().expect("a pipe");
        BufReader::new(stdout).read_line(&mut ready_line).expect("a line of UTF-8");
        let list = ready_line.trim_end().strip_prefix("ticketing: ready on ");
        let list = list.unwrap_or_else(|| panic!("not ready: {ready_line:?}"));
        // The addresses of other protocols are followed by the protocol's name.
        let address = |listed: &str| listed.split(' ').next()?.parse().ok();
        let addresses = list.split(", ").map(|listed| address(listed).expect("an address")).collect();
        Self { child, addresses, ready_line }
    }

    pub(crate) fn address(&self) -> String {
        self.addresses[0].to_string()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        send(&self.child, signal);
    }

    /// Returns the number of established connections, from `/proc/net/tcp`. A `ticketing run` opens two.
    pub(crate) fn connections(&self) -> usize {
        let port = format!(":{:04X}", self.addresses[0].port());
        let table = fs::read_to_string("/proc/net/tcp").expect("Linux");
        let is_one = |line: &&str| {
            let mut fields = line.split_ascii_whitespace();
            fields.nth(1).is_some_and(|local| local.ends_with(&port)) && fields.nth(1) == Some("01")
        };
        table.lines().filter(is_one).count()
    }

    /// Returns a `ticketing run` command that uses this server.
    pub(crate) fn run(&self, arguments: &[&str]) -> Command {
        let mut command = ticketing("run");
        command.args(["--server", &self.address()]).args(arguments);
        command
    }

    /// Runs `ticketing run` against this server and waits for its output.
    pub(crate) fn run_to_end(&self, arguments: &[&str]) -> Output {
        self.run(arguments).output().expect("the program starts")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        kill_and_reap(&mut self.child);
    }
}

/// A child that does not outlive the test.
pub(crate) struct Running(pub(crate) Child);

impl Running {
    pub(crate) fn spawn(mut command: Command) -> Self {
        Self(command.spawn().expect("the program starts"))
    }

    /// Spawns the command with stderr piped.
    pub(crate) fn spawn_piped(command: &mut Command) -> Self {
        Self(command.stderr(Stdio::piped()).spawn().expect("the program starts"))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        send(&self.0, signal);
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub(crate) fn stop(&self) {
        stop(pid(&self.0));
    }

    pub(crate) fn wait(&mut self) -> ExitStatus {
        let mut ended = None;
        eventually("the program ends", || {
            ended = self.0.try_wait().expect("it can be waited for");
            ended.is_some()
        });
        ended.expect("checked above")
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.0.try_wait().expect("it can be waited for").is_some()
    }

    pub(crate) fn code(&mut self) -> Option<i32> {
        self.wait().code()
    }

    /// Reads stderr until EOF.
    pub(crate) fn stderr(&mut self) -> String {
        let mut text = String::new();
        self.0.stderr.take().expect("a pipe").read_to_string(&mut text).expect("UTF-8");
        text
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        kill_and_reap(&mut self.0);
    }
}

fn kill_and_reap(child: &mut Child) {
    // The child may have exited already.
    let _ = child.kill();
    let _ = child.wait();
}

pub(crate) fn send(child: &Child, signal: Signal) {
    kill(pid(child), signal).expect("the process is there");
}

/// Stops a process, and waits until it has stopped.
pub(crate) fn stop(process: Pid) {
    kill(process, Signal::SIGSTOP).expect("the process is there");
    eventually("it has stopped", || process_state(process) == Some('T'));
}

/// Returns a process's state letter from `/proc`.
pub(crate) fn process_state(process: Pid) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    stat.rsplit(')').next()?.trim_start().chars().next()
}

pub(crate) fn pid(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id()).expect("a pid"))
}

/// Polls until the condition holds. Panics on timeout.
#[track_caller]
pub(crate) fn eventually(what: &str, condition: impl FnMut() -> bool) {
    eventually_within(TEST_TIMEOUT, what, condition);
}

#[track_caller]
pub(crate) fn eventually_within(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < limit, "timed out waiting for: {what}");
        // Many conditions start a process or scan `/proc`, so a long wait polls less often.
        thread::sleep((start.elapsed() / 8).clamp(Duration::from_millis(10), Duration::from_millis(200)));
    }
}

/// Checks each case on its own thread, so that their waits overlap.
pub(crate) fn concurrently<T: Send>(cases: impl IntoIterator<Item = T>, check: impl Fn(T) + Sync) {
    let check = &check;
    thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || check(case));
        }
    });
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("UTF-8")
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).expect("UTF-8")
}

/// A temporary directory for the files that commands read and write.
pub(crate) struct Evidence(pub(crate) Arc<TempDir>);

impl Evidence {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory").into())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.path(name).to_str().expect("UTF-8").to_owned()
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        fs::write(self.path(name), content).expect("written");
        self.text(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Waits until the file ends with a newline, and returns its trimmed contents.
    pub(crate) fn line(&self, name: &str) -> String {
        eventually(name, || self.read(name).ends_with('\n'));
        self.read(name).trim_end().to_owned()
    }
}

/// Returns the live processes whose command line contains `needle`.
pub(crate) fn alive(needle: &str) -> Vec<(Pid, String)> {
    processes().into_iter().filter(|(_, line)| line.contains(needle)).collect()
}

/// Returns all live processes with their command lines.
pub(crate) fn processes() -> Vec<(Pid, String)> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").expect("Linux") {
        let entry = entry.expect("readable").path();
        let Some(pid) = entry.file_name().and_then(|name| name.to_str()?.parse().ok()) else { continue };
        let Ok(line) = fs::read(entry.join("cmdline")) else { continue };
        // A zombie has an empty command line.
        if !line.is_empty() {
            found.push((Pid::from_raw(pid), String::from_utf8_lossy(&line).replace('\0', " ")));
        }
    }
    found
}

/// Returns the parent's pid from `/proc`.
pub(crate) fn parent(pid: Pid) -> Option<i32> {
    let stat = fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat")).ok()?;
    stat.rsplit(')').next()?.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// Returns the pid of `run`'s monitor once it has blocked its signals. A monitor stopped before that would be
/// killed by the kernel's SIGHUP when `run` exits.
pub(crate) fn monitor_of(run: &Child) -> Pid {
    let mut monitor = None;
    eventually("the monitor", || {
        let own = i32::try_from(run.id()).ok();
        monitor = alive("__monitor").into_iter().map(|(pid, _)| pid).find(|&pid| parent(pid) == own);
        monitor.is_some_and(blocks_hangup)
    });
    monitor.expect("checked above")
}

/// Returns whether the process blocks SIGHUP, according to `/proc`.
fn blocks_hangup(process: Pid) -> bool {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let blocked = status.lines().find_map(|line| line.strip_prefix("SigBlk:"));
    blocked.is_some_and(|mask| mask.ends_with(['1', '3', '5', '7', '9', 'b', 'd', 'f']))
}

/// A raw base protocol connection that can act as either the client or the server.
pub(crate) struct Wire {
    pub(crate) peer: Peer,
}

impl Wire {
    /// Connects and answers the challenge.
    pub(crate) fn connect(address: &str, secret: &[u8]) -> Self {
        let mut wire = Self::silent(address);
        let nonce = wire.peer.challenge();
        wire.peer.send(&response(&Secret::new(secret), &nonce));
        wire
    }

    /// Connects without sending anything.
    pub(crate) fn silent(address: &str) -> Self {
        Self { peer: Peer::from_stream(TcpStream::connect(address).expect("the server listens")) }
    }

    /// Accepts a client and reads its acquire of `k`. Returns the connection and the acquire's owner.
    pub(crate) fn accept_acquire_of_k(listener: &TcpListener) -> (Self, u64) {
        let mut wire = Self::greet(listener);
        match wire.peer.request() {
            Some(Request::Acquire { owner, key, .. }) if key == b"k" => (wire, owner),
            other => panic!("expected an acquire of k, got {other:?}"),
        }
    }

    /// Accepts connections until one sends a release of `k`. Confirms the release and returns its token.
    pub(crate) fn accept_release_of_k(listener: &TcpListener) -> u64 {
        loop {
            let mut wire = Self::greet(listener);
            // Connections left by a dead process close immediately.
            if let Some(request) = wire.peer.request() {
                let token = release_token(request);
                wire.peer.send_reply(&Reply::Released { token, key: b"k".to_vec() });
                return token;
            }
        }
    }

    /// Accepts a client and performs the server's side of the handshake.
    pub(crate) fn greet(listener: &TcpListener) -> Self {
        let mut greeted = None;
        eventually("a peer", || {
            greeted = Self::try_greet(listener);
            greeted.is_some()
        });
        greeted.expect("checked above")
    }

    /// Like [`greet`](Self::greet), but returns `None` if no client has connected.
    pub(crate) fn try_greet(listener: &TcpListener) -> Option<Self> {
        listener.set_nonblocking(true).expect("a socket");
        let mut peer = Peer::from_stream(listener.accept().ok()?.0);
        peer.send_challenge();
        // Skip the response, which is missing if the client has closed the connection.
        peer.line();
        Some(Self { peer })
    }

    /// Sends a grant of `k`.
    pub(crate) fn grant_k(&mut self, token: u64, owner: u64) {
        self.peer.send_reply(&Reply::Acquired { token, owner, key: b"k".to_vec() });
    }

    /// Reads a release of `k` without replying, and returns its token.
    pub(crate) fn read_release_of_k(&mut self) -> u64 {
        release_token(self.peer.request().expect("a release"))
    }

    /// Reads and confirms a release of `k`, and returns its token.
    pub(crate) fn confirm_release_of_k(&mut self) -> u64 {
        let token = self.read_release_of_k();
        self.peer.send_reply(&Reply::Released { token, key: b"k".to_vec() });
        token
    }

    pub(crate) fn acquire(&mut self, wait: u8, lease: u8, owner: u64, key: &str) {
        self.peer.send_acquire(wait, lease, owner, key);
    }

    pub(crate) fn release(&mut self, token: u64, key: &str) {
        self.peer.send(&release(token, key));
    }

    /// Reads the reply to an acquire. Returns its opcode, and the token if it is a grant.
    pub(crate) fn acquired(&mut self, expected: &str) -> (u8, Option<u64>) {
        let (op, token, key) = match self.peer.receive() {
            Received::Reply(Reply::Acquired { token, key, .. }) => (b'A', Some(token), key),
            Received::Reply(Reply::TimedOut { key, .. }) => (b'T', None, key),
            Received::Reply(Reply::Busy { key, .. }) => (b'B', None, key),
            other => panic!("expected a reply to the acquire of {expected}, got {other:?}"),
        };
        assert_eq!(key, expected.as_bytes());
        (op, token)
    }

    /// Reads the reply to a release and returns its opcode.
    pub(crate) fn released(&mut self, expected: &str) -> u8 {
        let (op, key) = match self.peer.receive() {
            Received::Reply(Reply::Released { key, .. }) => (b'R', key),
            Received::Reply(Reply::NotHeld { key, .. }) => (b'N', key),
            other => panic!("expected a reply to the release of {expected}, got {other:?}"),
        };
        assert_eq!(key, expected.as_bytes());
        op
    }

    /// Reads the error that precedes EOF. Returns `None` if the server closes without one.
    pub(crate) fn final_error(&mut self) -> Option<String> {
        let text = match self.peer.receive() {
            Received::Reply(Reply::Error { reason }) => String::from_utf8(reason).expect("UTF-8"),
            Received::End => return None,
            other => panic!("expected an error or EOF, got {other:?}"),
        };
        assert_eq!(self.peer.receive(), Received::End, "after {text}");
        Some(text)
    }

    /// Sends requests without reading replies, until back-pressure stops the server from reading.
    pub(crate) fn fill_send_buffer(&mut self) {
        let stream = &mut self.peer.stream;
        stream.set_write_timeout(Some(Duration::from_secs(2))).expect("TCP");
        let releases = release(1, "s").repeat(1000);
        while stream.write_all(&releases).is_ok() {}
    }
}

/// Returns the token of a release of `k`.
fn release_token(request: Request) -> u64 {
    match request {
        Request::Release { token, key } if key == b"k" => token,
        other => panic!("expected a release of k, got {other:?}"),
    }
}
