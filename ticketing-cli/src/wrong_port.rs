//! Detects a client that is aimed at the admin API or the HTTP API.
//!
//! An HTTP server and a lock client both wait for the other to send first, so the mistake looks like an outage.

use std::io::Write as _;
use std::thread;
use std::time::Duration;

use ticketing_program::Escaped;
use ticketing_proto::limits::DEFAULT_PORT;
use ticketing_proto::tls::ClientTls;

use crate::connection::transport::StepTimeout;
use crate::connection::{Connection, resolve};

/// The timeout for each step of a probe. It is short, because the probe delays an error message.
const STEP_TIMEOUT: Duration = Duration::from_millis(400);

/// Returns an explanation if one of `addresses` responds to an HTTP request. Blocks.
///
/// Call it only after the servers have sent no challenge, because a lock server logs the probe as an error.
pub(crate) fn explain(addresses: &[String], tls: Option<&ClientTls>) -> Option<String> {
    let address = thread::scope(|scope| {
        let probe = |address| thread::Builder::new().spawn_scoped(scope, move || speaks_http(address, tls));
        let probes: Vec<_> = addresses.iter().map(|address| (address, probe(address))).collect();
        probes.into_iter().find_map(|(address, probe)| probe.ok()?.join().ok()?.then_some(address))
    })?;
    Some(format!(
        "{} is an HTTP port, such as the admin API or the HTTP API; set --server to the server's --listen \
         address (port {DEFAULT_PORT} by default)",
        Escaped(address)
    ))
}

fn speaks_http(address: &str, tls: Option<&ClientTls>) -> bool {
    let probe = |socket| {
        let mut connection = Connection::open(address, socket, tls, STEP_TIMEOUT).ok()?;
        connection.stream.write_all(b"HEAD / HTTP/1.0\r\n\r\n").ok()?;
        let mut start = [0; 5];
        connection.read(&mut start, &mut StepTimeout::new(STEP_TIMEOUT)).ok()?;
        Some(&start == b"HTTP/")
    };
    resolve(address, STEP_TIMEOUT)
        .is_ok_and(|sockets| sockets.into_iter().take(2).find_map(probe) == Some(true))
}
