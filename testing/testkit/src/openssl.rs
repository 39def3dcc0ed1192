//! The `openssl` command as a TLS peer.

use std::io::{self, BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::process::Process;

/// An `openssl s_server` process that is killed on drop.
pub struct Server {
    pub address: SocketAddr,
    _process: Process,
}

impl Server {
    /// Starts a server on a free port with the given PEM files.
    pub fn start(certificate: &Path, key: &Path) -> Self {
        let mut command = Command::new("openssl");
        command.args(["s_server", "-accept", "127.0.0.1:0", "-cert"]).arg(certificate).arg("-key").arg(key);
        let mut process = Process::start_piped(command);
        let mut out = BufReader::new(process.0.stdout.take().expect("a pipe"));
        let (found, address) = mpsc::channel();
        thread::spawn(move || {
            let mut line = String::new();
            while out.read_line(&mut line).is_ok_and(|len| len > 0) {
                if let Some(address) = line.trim_end().strip_prefix("ACCEPT ") {
                    _ = found.send(address.parse().expect("an address"));
                    break;
                }
                line.clear();
            }
            // Drain the remaining output so that the process never blocks.
            io::copy(&mut out, &mut io::sink())
        });
        let address = address.recv_timeout(Duration::from_secs(60)).expect("openssl prints its address");
        Self { address, _process: process }
    }
}
