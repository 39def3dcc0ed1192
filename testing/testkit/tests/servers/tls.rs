//! The latency that TLS adds to a new connection.

use std::io::{BufRead as _, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ticketing_proto::tls::rustls::StreamOwned;
use ticketing_proto::tls::rustls::time_provider::DefaultTimeProvider;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::certificates::Authority;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::TEST_TIMEOUT;
use ticketing_testkit::server::{Running, config};

on_each_adapter! {
    the_challenge_immediately_follows_the_tls_handshake,
}

/// A corked socket would delay the end of the TLS handshake by 200 ms.
fn the_challenge_immediately_follows_the_tls_handshake(adapter: Adapter) {
    let authority = Authority::new("a test CA");
    let tls = authority.trust(Arc::new(DefaultTimeProvider));
    for &flavour in adapter.flavours() {
        let mut config = config();
        config.tls = Some(authority.identity(&["127.0.0.1"]).server(Arc::new(DefaultTimeProvider)));
        let server = Running::on(flavour, &[SocketAddr::from(([127, 0, 0, 1], 0))], config).unwrap();
        let greet = || {
            let begun = Instant::now();
            let connection = tls.connection(&server.address().to_string()).unwrap();
            let socket = TcpStream::connect(server.address()).unwrap();
            socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
            let mut line = String::new();
            BufReader::new(StreamOwned::new(connection, socket)).read_line(&mut line).unwrap();
            assert!(line.starts_with("sha256 "), "{line}");
            begun.elapsed()
        };
        // On a busy machine some attempts are slow, so one fast attempt is enough.
        let span = (0..30).map(|_| greet()).find(|&span| span < Duration::from_millis(150));
        assert!(span.is_some(), "{flavour:?}: no challenge arrived in time");
    }
}
