//! Full log pipes, thread limits and volatile state directories.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;

use super::{Server, eventually, output, program};

/// Returns the reader of a stream, and its writer, which blocks until the reader reads.
fn full_stream() -> (UnixStream, OwnedFd) {
    let (reader, mut writer) = UnixStream::pair().expect("a socket pair");
    reader.set_read_timeout(Some(Duration::from_secs(30))).expect("a socket");
    writer.set_nonblocking(true).expect("a socket");
    while writer.write_all(&[b'\n'; 1024]).is_ok() {}
    writer.set_nonblocking(false).expect("a socket");
    (reader, writer.into())
}

fn spawn(command: &mut Command) -> Server {
    Server { child: command.spawn().expect("the program starts"), address: String::new() }
}

fn exit_code(server: &mut Server) -> Option<i32> {
    eventually("the process exits", || server.child.try_wait().expect("a child").is_some());
    server.child.wait().expect("a child").code()
}

#[test]
fn a_full_stdout_delays_only_the_ready_line() {
    let (reader, writer) = full_stream();
    let mut server = spawn(program(&["--listen", "127.0.0.1:0"]).stdout(writer).stderr(Stdio::piped()));
    let log = BufReader::new(server.child.stderr.take().expect("a pipe"));
    let address = |line: String| Some(line.split_once("addresses=[")?.1.split_once(']')?.0.to_owned());
    server.address = log.lines().map_while(Result::ok).find_map(address).expect("a logged address");
    server.granted("k");

    let line = BufReader::new(reader).lines().map_while(Result::ok).find(|line| !line.is_empty());
    assert_eq!(line, Some(format!("ticketing-mio: ready on {}", server.address)));
}

#[test]
fn full_streams_delay_neither_a_clean_nor_a_failed_shutdown() {
    for (can_save, code) in [(true, 0), (false, 71)] {
        let dir = tempfile::tempdir().expect("a directory");
        let (_reader, writer) = full_stream();
        let mut command = program(&["--listen", "127.0.0.1:0", "--state-dir"]);
        command.arg(dir.path()).stdout(writer.try_clone().expect("a descriptor")).stderr(writer);
        let mut server = spawn(&mut command);
        // The signal handlers are installed before the state file is written.
        eventually("the state file", || dir.path().join("tokens").exists());
        if !can_save {
            fs::create_dir(dir.path().join("holds")).expect("an obstacle");
        }
        server.signal(Signal::SIGHUP);
        server.signal(Signal::SIGTERM);
        assert_eq!(exit_code(&mut server), Some(code));
    }
}

#[test]
fn a_full_stderr_does_not_delay_a_failed_start() {
    let (_reader, writer) = full_stream();
    let mut server = spawn(program(&["--state-dir", "/dev/null"]).stderr(writer));
    assert_eq!(exit_code(&mut server), Some(71));
}

/// Each round has the address space for one more thread, until the server starts.
#[test]
#[cfg(target_os = "linux")]
fn each_thread_that_cannot_start_is_named() {
    const STACK_KIB: u64 = 256 << 10;
    let mut errors = String::new();
    for threads in 0..20 {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("log");
        let script = format!("ulimit -v {}; exec \"$0\" \"$@\"", threads * STACK_KIB + STACK_KIB / 2);
        let mut command = Command::new("sh");
        command.args(["-c", &script, env!("CARGO_BIN_EXE_ticketing-mio")]);
        command.args(["--listen", "127.0.0.1:0", "--state-dir"]).arg(dir.path().join("state"));
        command.env("RUST_MIN_STACK", (STACK_KIB << 10).to_string()).env("MALLOC_ARENA_MAX", "1");
        let mut server =
            spawn(command.stdout(Stdio::piped()).stderr(fs::File::create(&log).expect("a file")));
        if BufReader::new(server.child.stdout.take().expect("a pipe")).lines().next().is_some() {
            break;
        }
        assert_ne!(exit_code(&mut server), Some(0));
        let log = fs::read_to_string(log).expect("a log");
        let error = log.lines().last().expect("an error");
        assert!(error.contains("failed to start thread `") && error.contains("ulimit -v"), "{error}");
        errors.push_str(error);
    }
    for name in ["`log`", "`ticketing-record`", "`signals`"] {
        assert!(errors.contains(name), "{errors}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_state_directory_in_memory_gets_a_warning() {
    const WARNING: &str = "the state directory is on tmpfs or ramfs";
    let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
    let state = dir.path().join("state");
    let state = state.to_str().expect("UTF-8");
    let check = output(&["--check-config", "--state-dir", state]);
    assert!(check.status.success() && String::from_utf8_lossy(&check.stderr).contains(WARNING), "{check:?}");

    let log = dir.path().join("log");
    let mut command = program(&["--listen", "127.0.0.1:0", "--state-dir", state]);
    let _server = Server::spawn(command.stderr(fs::File::create(&log).expect("a file")));
    eventually("the warning", || fs::read_to_string(&log).expect("a log").contains(WARNING));
}
