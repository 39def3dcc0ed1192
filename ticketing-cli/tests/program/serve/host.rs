//! Full log pipes, thread limits and volatile state directories.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, PipeReader, PipeWriter, Write as _};
use std::net::TcpStream;
use std::process::Stdio;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::Signal;
use ticketing_testkit::cluster::isolated_command;
use ticketing_testkit::port::Port;

use super::single_node;
use crate::support::{Evidence, Running, Server, Wire, eventually, program, ticketing};

fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = io::pipe().expect("a pipe");
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).expect("a pipe");
    while writer.write_all(&[b'\n'; 1024]).is_ok() {}
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::empty())).expect("a pipe");
    (reader, writer)
}

#[test]
fn a_full_pipe_delays_neither_a_clean_nor_a_failed_shutdown() {
    for (can_save, code) in [(true, 0), (false, 71)] {
        let files = Evidence::new();
        let port = Port::reserve();
        let address = port.address().to_string();
        let (_reader, writer) = full_pipe();
        let mut command = ticketing("serve");
        command.args(["--listen", &address, "--state-dir", &files.text("state")]);
        command.stdout(writer.try_clone().expect("a descriptor")).stderr(writer);
        let mut server = Running::spawn(command);
        eventually("the server listens", || TcpStream::connect(&address).is_ok());
        let mut wire = Wire::connect(&address, b"");
        wire.acquire(30, 1, 1, "k");
        assert_eq!(wire.acquired("k").0, b'A');
        drop(wire);

        if !can_save {
            fs::create_dir(files.path("state/holds")).expect("an obstacle");
        }
        server.signal(Signal::SIGHUP);
        server.signal(Signal::SIGTERM);
        assert_eq!(server.code(), Some(code));
    }
}

#[test]
fn a_full_pipe_does_not_delay_a_failed_start() {
    let (_reader, writer) = full_pipe();
    let mut command = ticketing("serve");
    command.args(["--state-dir", "/dev/null"]).stderr(writer);
    assert_eq!(Running::spawn(command).code(), Some(71));
}

/// Each round has the address space for one more thread, until the server starts.
#[test]
fn each_thread_that_cannot_start_is_named() {
    const STACK_KIB: u64 = 1 << 20;
    let mut errors = String::new();
    for threads in 0..20 {
        let files = Evidence::new();
        let script = format!("ulimit -v {}; exec \"$0\" \"$@\"", threads * STACK_KIB + STACK_KIB / 2);
        let mut command = isolated_command("sh".as_ref());
        command.args(["-c", &script]).arg(program()).arg("serve");
        command.args(["--listen=127.0.0.1:0", "--admin=127.0.0.1:0", "--state-dir", &files.text("state")]);
        command.env("RUST_MIN_STACK", (STACK_KIB << 10).to_string());
        command.env("MALLOC_ARENA_MAX", "1").env("TOKIO_WORKER_THREADS", "2");
        command.stdout(Stdio::piped()).stderr(File::create(files.path("log")).expect("created"));
        let mut server = Running::spawn(command);
        if BufReader::new(server.0.stdout.take().expect("a pipe")).lines().next().is_some() {
            break;
        }
        assert_ne!(server.code(), Some(0));
        let log = files.read("log");
        let error = log.lines().last().expect("an error");
        assert!(error.contains("failed to start thread `") && error.contains("ulimit -v"), "{log}");
        errors.push_str(error);
    }
    for name in ["`log`", "`server`", "`worker`", "`ticketing-checkpoints`", "`admin`"] {
        assert!(errors.contains(name), "{errors}");
    }
}

#[test]
fn a_state_directory_in_memory_gets_a_warning() {
    let cluster = single_node();
    let cluster_file = cluster.evidence.text("cluster.toml");
    for arguments in [&["--listen", "127.0.0.1:0"][..], &["--cluster", &cluster_file, "--node", "1"]] {
        let files = Evidence(tempfile::tempdir_in("/dev/shm").expect("a directory").into());
        let mut command = ticketing("serve");
        command.args(arguments).args(["--state-dir", &files.text("state")]);
        command.stderr(File::create(files.path("log")).expect("created"));
        let _server = Server::spawn(command);
        eventually("the warning", || files.read("log").contains("the state directory is on tmpfs or ramfs"));
    }
}
