//! Runs a lock server on the given addresses (default 127.0.0.1:5225) until standard input closes.
//!
//! ```console
//! $ TICKETING_SECRET=... cargo run -p ticketing-async-std --example async_std_server -- 127.0.0.1:5225 '[::1]:5225'
//! ```
//!
//! Without `TICKETING_SECRET`, the server accepts any client. A restart forgets the held locks.

use std::env;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::thread;

use async_io::block_on;
use ticketing_async_std::{Secret, Server, ServerConfig, fresh_tokens};

fn main() -> io::Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let secret = Secret::new(env::var("TICKETING_SECRET").unwrap_or_default().into_bytes());
    let mut addresses = env::args()
        .skip(1)
        .map(|text| text.parse().map_err(|_| io::Error::other(format!("`{text}` is not IP:PORT"))))
        .collect::<io::Result<Vec<SocketAddr>>>()?;
    if addresses.is_empty() {
        addresses.push(([127, 0, 0, 1], 5225).into());
    }

    block_on(async {
        let config = ServerConfig::new(secret, fresh_tokens()?).in_memory();
        let server = Server::bind(addresses.as_slice(), config).await?;
        let shutdown = server.handle();
        thread::spawn(move || {
            // Treat a read error like EOF.
            let _ = io::stdin().read_to_end(&mut Vec::new());
            shutdown.shut_down();
        });
        server.serve().await
    })
}
