//! Server memory use per TLS connection.

use ticketing_proto::limits::READ_BUFFER_LEN;
use ticketing_proto::server::Server;
use ticketing_proto::tls::rustls::SupportedProtocolVersion;
use ticketing_proto::tls::rustls::version::{TLS12, TLS13};
use ticketing_test_support::counting::{assert_as_recorded, live_bytes};
use ticketing_test_support::tls::{START, World, connect, default_provider, exchange, release, server};

const CONNECTIONS: usize = 100;

/// Returns the bytes per connection after the handshake, and after a burst of `record` bytes that arrives in
/// several reads. Excludes the peer and the server's session cache.
fn cost(versions: &[&'static SupportedProtocolVersion], record: usize) -> [f64; 2] {
    let world = World::new();
    let mut server = server(Some(world.server_tls()));
    let config = world.client_config_with(default_provider(), versions);
    // A first connection absorbs one-time allocations, such as the session cache.
    let (first, _) = connect(&mut server, START, &config);
    server.handle_disconnected(START, first);

    let measure = |server: &mut Server, with_burst: bool| {
        let mut ids = Vec::with_capacity(CONNECTIONS);
        let mut total = 0;
        for _ in 0..CONNECTIONS {
            let before = live_bytes();
            let (id, mut peer) = connect(server, START, &config);
            if with_burst {
                let one = release(1, "lock-of-16-bytes");
                let requests = one.repeat(record / one.len());
                let sealed = peer.seal(&requests);
                for piece in sealed.chunks(READ_BUFFER_LEN) {
                    server.handle_data(START, id, piece);
                }
                exchange(server, START, id, &mut peer);
            }
            let with_peer = live_bytes() - before;
            let before_drop = live_bytes();
            drop(peer);
            total += with_peer - (before_drop - live_bytes());
            ids.push(id);
        }
        for id in ids {
            server.handle_disconnected(START, id);
        }
        total as f64 / CONNECTIONS as f64
    };
    [measure(&mut server, false), measure(&mut server, true)]
}

#[test]
fn an_idle_connection_uses_at_most_20_kib_even_after_a_burst() {
    for (versions, record, recorded) in [
        (&[&TLS13], 4000, [8563.1, 8698.5]),
        (&[&TLS13], 16_000, [8563.1, 8698.5]),
        (&[&TLS12], 16_000, [8381.1, 8594.5]),
    ] {
        let costs = cost(versions, record);
        assert!(costs.iter().all(|&cost| cost <= 20.0 * 1024.0), "{costs:?}");
        let version = versions[0].version;
        println!("an idle connection with {version:?} takes {:.0} bytes", costs[0]);
        assert_as_recorded(&format!("an idle connection of {version:?}"), costs[0], recorded[0]);
        assert_as_recorded(&format!("the same after a record of {record} bytes"), costs[1], recorded[1]);
    }
}
