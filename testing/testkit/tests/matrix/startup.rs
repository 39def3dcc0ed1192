//! The order of a binary's startup steps.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use tempfile::NamedTempFile;
use ticketing_testkit::process::Process;
use ticketing_testkit::programs::Program;

use super::eventually;

/// Scripts query the server as soon as they read the ready line.
#[test]
fn the_server_runs_before_it_prints_the_ready_line() {
    for program in Program::ALL {
        // A full stdout suspends the binary at the ready line.
        let (reader, mut stdout) = UnixStream::pair().unwrap();
        stdout.set_nonblocking(true).unwrap();
        while stdout.write(&[b' '; 1024]).is_ok() {}
        stdout.set_nonblocking(false).unwrap();

        let log = NamedTempFile::new().unwrap();
        let mut command = program.command();
        command.env_clear().args(["--in-memory", "--listen", "127.0.0.1:0"]);
        command.stdout(OwnedFd::from(stdout)).stderr(log.reopen().unwrap());
        let _server = Process::start(command);
        eventually("the server runs", || fs::read_to_string(&log).unwrap().contains("serving addresses="));

        let line = BufReader::new(reader).lines().next().unwrap().unwrap();
        assert!(line.trim_start().starts_with(&format!("{}: ready on ", program.name())), "{line}");
    }
}
