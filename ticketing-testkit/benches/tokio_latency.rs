//! Compares the tokio server's latency under load with its idle latency.
//!
//! ```console
//! $ cargo bench -p ticketing-testkit --bench tokio_latency
//! ```

use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::Sender;

use ticketing_testkit::bench::latency;
use ticketing_tokio::{Secret, Server, ServerConfig, fresh_tokens};

fn main() -> io::Result<()> {
    latency::compare(|tell| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(serve(tell))
    })
}

async fn serve(ready: &Sender<SocketAddr>) -> io::Result<()> {
    let mut config = ServerConfig::new(Secret::default(), fresh_tokens()?);
    config.limits.unauthenticated = 4000;
    let server = Server::bind("127.0.0.1:0", config).await?;
    let _ = ready.send(server.local_addrs()[0]);
    server.serve().await
}
