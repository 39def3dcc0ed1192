//! Runs a lock server on the given addresses (default 127.0.0.1:5225) until Ctrl-C.
//!
//! ```console
//! $ TICKETING_SECRET=... cargo run -p ticketing-tokio --example server -- 127.0.0.1:5225 '[::1]:5225'
//! ```
//!
//! Without `TICKETING_SECRET`, the server accepts any client. A restart forgets the held locks.

use std::env;
use std::io;
use std::net::SocketAddr;

use ticketing_proto::limits::DEFAULT_PORT;
use ticketing_proto::wire::auth::Secret;
use ticketing_tokio::{Server, ServerConfig, fresh_tokens};

#[tokio::main]
async fn main() -> io::Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let secret = Secret::new(env::var("TICKETING_SECRET").unwrap_or_default().into_bytes());
    let mut addresses = env::args()
        .skip(1)
        .map(|text| text.parse().map_err(|_| io::Error::other(format!("`{text}` is not IP:PORT"))))
        .collect::<io::Result<Vec<SocketAddr>>>()?;
    if addresses.is_empty() {
        addresses.push(([127, 0, 0, 1], DEFAULT_PORT).into());
    }

    let config = ServerConfig::new(secret, fresh_tokens()?).in_memory();
    let server = Server::bind(addresses.as_slice(), config).await?;
    let shutdown = server.handle();
    tokio::spawn(async move {
        // The first Ctrl-C shuts down gracefully. The second closes all connections immediately.
        while tokio::signal::ctrl_c().await.is_ok() {
            shutdown.shut_down();
        }
    });
    server.serve().await
}
