//! Connection close, and the replies that must precede it.

use std::thread::sleep;
use std::time::Duration;

use super::super::bench::Bench;
use super::super::peer::{Heard, Peer};
use crate::case::{Case, Stop, Verdict};
use crate::wire::{self, Reply};

pub(super) const CASES: &[Case<Bench>] = &[
    Case::new(
        "closing/replies-before-the-end",
        &["TR-10", "TR-9"],
        "The server executes and answers all complete frames received before EOF, then closes.",
        replies_before_the_end,
    ),
    Case::new(
        "closing/many-replies-before-the-end",
        &["TR-10", "TR-9"],
        "The server answers hundreds of pipelined frames received before EOF.",
        many_replies_before_the_end,
    ),
    Case::new(
        "closing/unread-input",
        &["TR-9", "FR-9"],
        "Closing with unread input loses no output: the client receives every reply, the `E` and EOF.",
        unread_input,
    ),
    Case::new(
        "closing/end-comes-by-itself",
        &["TR-9"],
        "After its final frame, the server shuts down writing without waiting for the client's EOF.",
        end_comes_by_itself,
    ),
    Case::new(
        "closing/end-without-close-notify",
        &["TR-12", "TR-10"],
        "A TLS close without `close_notify` is treated as a normal EOF.",
        end_without_close_notify,
    ),
    Case::new(
        "closing/shut-down",
        &["TR-8", "TR-9", "ER-7", "RD-1"],
        "On shutdown, the server stops accepting, sends `Enot_active` to authenticated connections only \
         (including waiters), and closes all connections.",
        shut_down,
    )
    .last(),
];

/// Expects EOF. A reset is a failure.
fn expect_end(peer: &mut Peer) -> Verdict {
    match peer.hear("the end of the stream")? {
        Heard::End => Ok(()),
        other => Err(Stop::failed(other.to_string(), "the end of the stream")),
    }
}

/// Returns `count` releases of unheld keys and their expected replies.
fn releases_of_nothing(bench: &Bench, count: usize) -> (Vec<u8>, Vec<Reply>) {
    let keys: Vec<_> = (0..count).map(|index| bench.key(&index.to_string())).collect();
    let frames = keys.iter().flat_map(|key| wire::release(1, key)).collect();
    (frames, keys.into_iter().map(|key| Reply::NotHeld { token: 1, key }).collect())
}

/// F20
fn replies_before_the_end(bench: &mut Bench) -> Verdict {
    let (key, owner) = (bench.key("k"), bench.owner());
    let mut peer = bench.peer()?;
    peer.acquire(0, 60, owner, &key)?;
    peer.end_writing()?;
    let token = peer.granted(owner, &key)?;
    expect_end(&mut peer)?;
    bench.expect_held(&key, "a delivered grant outlives its connection")?;
    let mut peer = bench.peer()?;
    peer.release(token, &key)?;
    peer.end_writing()?;
    peer.expect(&Reply::Released { token, key })?;
    expect_end(&mut peer)
}

/// F08
fn many_replies_before_the_end(bench: &mut Bench) -> Verdict {
    let (frames, replies) = releases_of_nothing(bench, 500);
    let mut peer = bench.peer()?;
    peer.send_meaning(&frames, "500 no-op releases")?;
    peer.end_writing()?;
    super::expect_in_any_order(&mut peer, replies)?;
    expect_end(&mut peer)
}

/// N16
fn unread_input(bench: &mut Bench) -> Verdict {
    // The replies exceed what the socket buffers hold.
    const FRAMES: usize = 2500;
    let key = bench.key_of_len(128);
    let frames = wire::release(1, &key).repeat(FRAMES);
    let replies = std::iter::repeat_n(Reply::NotHeld { token: 1, key }, FRAMES);
    let mut peer = bench.peer()?;
    let bytes = [&frames[..], b"Q", &[b'x'; 100_000]].concat();
    peer.send_meaning(&bytes, "2500 no-op releases, an unknown op, and 100 kB of garbage")?;
    // Wait out the server's linger period, so that any reset has already discarded the unread output.
    sleep(Duration::from_millis(1500));
    super::expect_in_any_order(&mut peer, replies)?;
    peer.expect_error("bad_op")?;
    expect_end(&mut peer)
}

fn end_comes_by_itself(bench: &mut Bench) -> Verdict {
    let mut peer = bench.peer()?;
    peer.send_meaning(b"Q", "an unknown op")?;
    peer.expect_error("bad_op")?;
    expect_end(&mut peer)
}

fn end_without_close_notify(bench: &mut Bench) -> Verdict {
    let (key, owner) = (bench.key("k"), bench.owner());
    let mut peer = bench.peer()?;
    peer.acquire(0, 60, owner, &key)?;
    peer.cut()?;
    let token = peer.granted(owner, &key)?;
    peer.expect_closed()?;
    bench.expect_held(&key, "the acquire was executed")?;
    bench.peer()?.give_back(token, &key)
}

/// N12
fn shut_down(bench: &mut Bench) -> Verdict {
    let key = bench.key("k");
    let [mut holder, mut waiter, mut quiet, mut stranger] =
        [bench.peer()?, bench.peer()?, bench.peer()?, bench.stranger()?];
    stranger.challenge()?;
    holder.take(60, 1, &key)?;
    waiter.acquire(60, 60, 2, &key)?;
    waiter.sentinel(&bench.key("queued"))?;
    quiet.sentinel(&bench.key("in"))?;
    quiet.send_meaning(&wire::acquire(0, 60, 3, &key)[..5], "half a frame")?;
    bench.stop_server()?;
    for peer in [&mut holder, &mut waiter, &mut quiet] {
        peer.expect_error("not_active")?;
        expect_end(peer)?;
    }
    stranger.expect_closed()?;
    match bench.stranger().and_then(|mut late| late.challenge()) {
        Err(Stop::Failed(_)) => Ok(()),
        Err(stop) => Err(stop),
        Ok(_) => Err(Stop::failed(
            "a challenge on a connection opened after shutdown",
            "the server stops accepting connections",
        )),
    }
}
