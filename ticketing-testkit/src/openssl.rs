//! OpenSSL's command as the other side of TLS.

use std::io::{self, BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// `openssl s_server`, until this is dropped.
pub struct Server {
    pub address: SocketAddr,
    _process: Ended,
}

impl Server {
    /// One that shows the certificate in a file of PEM, on a free port.
    pub fn start(certificate: &Path, key: &Path) -> Self {
        let mut command = Command::new("openssl");
        command.args(["s_server", "-accept", "127.0.0.1:0", "-cert"]).arg(certificate).arg("-key").arg(key);
        let mut process = Ended::spawn(command);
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
            // Whatever it says later is taken from it.
            io::copy(&mut out, &mut io::sink())
        });
        let address = address.recv_timeout(Duration::from_secs(60)).expect("it says where it serves");
        Self { address, _process: process }
    }
}

/// A process that ends with the test.
pub struct Ended(pub Child);

impl Ended {
    pub fn spawn(mut command: Command) -> Self {
        // An end of its standard input would end it.
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        Self(command.spawn().unwrap_or_else(|error| panic!("failed to start {command:?}: {error}")))
    }
}

impl Drop for Ended {
    fn drop(&mut self) {
        // One that is gone already is as good.
        _ = (self.0.kill(), self.0.wait());
    }
}
