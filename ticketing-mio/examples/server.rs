//! Runs a lock server on the given addresses (default 127.0.0.1:5225) until it is killed.
//!
//! ```console
//! $ TICKETING_SECRET=... cargo run -p ticketing-mio --example mio_server -- 127.0.0.1:5225 '[::1]:5225'
//! ```
//!
//! Without `TICKETING_SECRET`, the server accepts any client. A restart forgets the held locks. For
//! production, use the `ticketing-mio` binary.

use std::env;
use std::io;
use std::net::SocketAddr;

use ticketing_mio::{Secret, Server, ServerConfig, fresh_tokens};
use ticketing_proto::limits::DEFAULT_PORT;

fn main() -> io::Result<()> {
    let secret = Secret::new(env::var("TICKETING_SECRET").unwrap_or_default().into_bytes());
    let mut addresses = env::args()
        .skip(1)
        .map(|text| text.parse().map_err(|_| io::Error::other(format!("`{text}` is not IP:PORT"))))
        .collect::<io::Result<Vec<SocketAddr>>>()?;
    if addresses.is_empty() {
        addresses.push(([127, 0, 0, 1], DEFAULT_PORT).into());
    }
    let config = ServerConfig::new(secret, fresh_tokens()?).in_memory();
    Server::bind(addresses.as_slice(), config)?.run()
}
