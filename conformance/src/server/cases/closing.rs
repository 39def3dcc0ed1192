//! Connection close, and the replies that must precede it.

use std::thread::sleep;
use std::time::Duration;

use super::super::context::CaseContext;
use super::super::peer::{Peer, Received};
use crate::case::{Case, Stop, Verdict};
use crate::wire::{self, Reply};

pub(super) const CASES: &[Case<CaseContext>] = &[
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
        &["TR-8", "TR-9", "ER-7", "RD-1", "XF-2", "XF-3"],
        "On shutdown, the server stops accepting, sends `Enot_active` to authenticated connections only \
         (including waiters), and closes all connections.",
        shut_down,
    )
    .last(),
];

/// Expects EOF. A reset is a failure.
fn expect_eof(peer: &mut Peer) -> Verdict {
    match peer.recv("the end of the stream")? {
        Received::Eof => Ok(()),
        other => Err(Stop::failed(other.to_string(), "the end of the stream")),
    }
}

/// Returns `count` releases of unheld keys and their expected replies.
fn no_op_releases(context: &CaseContext, count: usize) -> (Vec<u8>, Vec<Reply>) {
    let keys: Vec<_> = (0..count).map(|index| context.key(&index.to_string())).collect();
    let frames = keys.iter().flat_map(|key| wire::release(1, key)).collect();
    (frames, keys.into_iter().map(|key| Reply::NotHeld { token: 1, key }).collect())
}

/// F20
fn replies_before_the_end(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let owner = context.owner();
    let mut peer = context.peer()?;
    peer.acquire(0, 60, owner, &key)?;
    peer.half_close()?;
    let token = peer.expect_grant(owner, &key)?;
    expect_eof(&mut peer)?;
    context.expect_held(&key, "a delivered grant outlives its connection")?;
    let mut peer = context.peer()?;
    peer.release(token, &key)?;
    peer.half_close()?;
    peer.expect(&Reply::Released { token, key })?;
    expect_eof(&mut peer)
}

/// F08
fn many_replies_before_the_end(context: &mut CaseContext) -> Verdict {
    let (frames, replies) = no_op_releases(context, 500);
    let mut peer = context.peer()?;
    peer.send_described(&frames, "500 no-op releases")?;
    peer.half_close()?;
    super::expect_in_any_order(&mut peer, replies)?;
    expect_eof(&mut peer)
}

/// N16
fn unread_input(context: &mut CaseContext) -> Verdict {
    // The replies exceed what the socket buffers hold.
    const FRAMES: usize = 2500;
    let key = context.key_of_len(128);
    let frames = wire::release(1, &key).repeat(FRAMES);
    let replies = std::iter::repeat_n(Reply::NotHeld { token: 1, key }, FRAMES);
    let mut peer = context.peer()?;
    let bytes = [&frames[..], b"Q", &[b'x'; 100_000]].concat();
    peer.send_described(&bytes, "2500 no-op releases, an unknown op, and 100 kB of garbage")?;
    // Wait out the server's linger period, so that any reset has already discarded the unread output.
    sleep(Duration::from_millis(1500));
    super::expect_in_any_order(&mut peer, replies)?;
    peer.expect_error("bad_op")?;
    expect_eof(&mut peer)
}

fn end_comes_by_itself(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    peer.send_described(b"Q", "an unknown op")?;
    peer.expect_error("bad_op")?;
    expect_eof(&mut peer)
}

fn end_without_close_notify(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let owner = context.owner();
    let mut peer = context.peer()?;
    peer.acquire(0, 60, owner, &key)?;
    peer.close_without_notify()?;
    let token = peer.expect_grant(owner, &key)?;
    peer.expect_closed()?;
    context.expect_held(&key, "the acquire was executed")?;
    context.peer()?.unlock(token, &key)
}

/// N12
fn shut_down(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut holder, mut waiter, mut quiet, mut unauthenticated] =
        [context.peer()?, context.peer()?, context.peer()?, context.connect()?];
    unauthenticated.challenge()?;
    holder.lock(60, 1, &key)?;
    waiter.acquire(60, 60, 2, &key)?;
    waiter.sentinel(&context.key("queued"))?;
    quiet.sentinel(&context.key("in"))?;
    quiet.send_described(&wire::acquire(0, 60, 3, &key)[..5], "half a frame")?;
    let mut extended = None;
    if context.settings().offers(wire::extended::EXTENSION) {
        let mut peer = context.extended()?;
        let (id, _) = peer.acquire(&context.request("k", 60))?.queued()?;
        extended = Some((peer, id));
    }
    context.stop_server()?;
    if let Some((mut peer, id)) = extended {
        peer.reply(id)?.is(b'E', b"not_active")?;
        peer.expect_fatal("not_active")?;
    }
    for peer in [&mut holder, &mut waiter, &mut quiet] {
        peer.expect_error("not_active")?;
        expect_eof(peer)?;
    }
    unauthenticated.expect_closed()?;
    match context.connect().and_then(|mut late| late.challenge()) {
        Err(Stop::Failed(_)) => Ok(()),
        Err(stop) => Err(stop),
        Ok(_) => Err(Stop::failed(
            "a challenge on a connection opened after shutdown",
            "the server stops accepting connections",
        )),
    }
}
