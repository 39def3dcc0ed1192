//! Races between releases and disconnecting waiters.

use std::assert_matches;

use ticketing_conformance::wire::Reply;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{Peer, Received, acquire, release};
use ticketing_testkit::server::{Running, config};

on_each_adapter! {
    a_release_racing_with_a_waiters_disconnect_does_not_block_the_key,
}

/// L09
fn a_release_racing_with_a_waiters_disconnect_does_not_block_the_key(adapter: Adapter) {
    const ROUNDS: usize = 200;
    for server in Running::of_each_flavour(adapter, config) {
        let (mut holder, mut seconds) = (server.peer(), server.peer());
        let mut rounds = Vec::new();
        for round in 0..ROUNDS {
            let key = format!("k{round}");
            let token = holder.acquire(0, 250, 1, &key);
            let mut first = server.peer();
            first.send_acquire(250, 2, 1, &key);
            first.sentinel("queued");
            rounds.push((first, token, key));
        }
        let asks = (0..ROUNDS).flat_map(|round| acquire(250, 60, round as u64 + 1, format!("k{round}")));
        seconds.send(&asks.collect::<Vec<_>>());
        seconds.sentinel("queued");

        for (round, (first, token, key)) in rounds.into_iter().enumerate() {
            let leave = if round % 2 == 0 { drop } else { Peer::reset };
            if round % 4 < 2 {
                leave(first);
                holder.send(&release(token, &key));
            } else {
                holder.send(&release(token, &key));
                leave(first);
            }
        }
        // If the first waiter was granted before it left, the key is free after its 2 s lease.
        for _ in 0..ROUNDS {
            let said = seconds.receive();
            assert_matches!(said, Received::Reply(Reply::Acquired { .. }));
        }
    }
}
