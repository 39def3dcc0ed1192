//! Compares the mio server's latency under load with its idle latency.
//!
//! ```console
//! $ cargo bench -p ticketing-testkit --bench mio_latency
//! ```

use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::Sender;

use ticketing_mio::{Secret, Server, ServerConfig, fresh_tokens};
use ticketing_testkit::bench::latency;

fn main() -> io::Result<()> {
    latency::compare(serve)
}

fn serve(ready: &Sender<SocketAddr>) -> io::Result<()> {
    let mut config = ServerConfig::new(Secret::default(), fresh_tokens()?);
    config.limits.unauthenticated = 4000;
    let server = Server::bind("127.0.0.1:0", config)?;
    let _ = ready.send(server.local_addrs()[0]);
    server.run()
}
