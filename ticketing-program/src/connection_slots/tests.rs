use std::cell::Cell;

use tokio::task::JoinHandle;
use tokio::task::coop::unconstrained;
use tokio::time::timeout;

use super::table::{FIRST_REQUEST_GRACE, MIN_SPARE, MIN_WAITERS};
use super::*;

const LONG: Duration = Duration::from_secs(60);
const NO_MEMORY: MemoryGate = MemoryGate { has_room: Some(|_| false), ..MemoryGate::OPEN };

fn admit(slots: &ConnectionSlots) -> JoinHandle<Slot> {
    let slots = slots.clone();
    tokio::spawn(async move { slots.admit().await })
}

/// Admits connections until one has to wait.
async fn fill(slots: &ConnectionSlots, prepare: fn(&Slot)) -> Vec<Slot> {
    let mut open = Vec::new();
    while let Ok(slot) = timeout(Duration::ZERO, unconstrained(slots.admit())).await {
        prepare(&slot);
        open.push(slot);
    }
    open
}

/// Admits `count` connections, after which memory is short.
async fn use_up_memory(count: usize, prepare: fn(&Slot)) -> (ConnectionSlots, Vec<Slot>) {
    thread_local!(static HAS_ROOM: Cell<bool> = const { Cell::new(true) });
    let memory = MemoryGate { has_room: Some(|_| HAS_ROOM.get()), ..MemoryGate::OPEN };
    let slots = ConnectionSlots::with_memory(10_000, memory);
    HAS_ROOM.set(true);
    let mut open = Vec::new();
    for _ in 0..count {
        let slot = slots.admit().await;
        prepare(&slot);
        open.push(slot);
    }
    HAS_ROOM.set(false);
    (slots, open)
}

fn set_holding(slot: &Slot) {
    slot.finish_request(false, |_| 1);
    slot.set_idle();
}

fn is_evicted(slot: &Slot) -> bool {
    *slot.handle.is_evicted.borrow()
}

#[tokio::test(start_paused = true)]
async fn idle_connections_are_evicted_oldest_first_then_incomplete_requests_and_never_busy_ones() {
    let slots = ConnectionSlots::new(4);
    let mut open = Vec::new();
    for set in [Slot::set_busy, Slot::set_receiving, Slot::set_idle, Slot::set_idle] {
        open.push(slots.admit().await);
        set(open.last().unwrap());
        sleep(LONG).await;
    }
    assert!(!open.iter().any(is_evicted), "no connection needs a slot");
    for expected in [2, 2, 1] {
        let admitted = admit(&slots);
        sleep(LONG).await;
        let evicted: Vec<_> = (0..4).filter(|&index| is_evicted(&open[index])).collect();
        assert_eq!(evicted, [expected]);
        open.remove(expected);
        open.push(admitted.await.unwrap());
        open[3].set_busy();
    }
    let _waiting = admit(&slots);
    sleep(LONG).await;
    assert!(slots.is_contended() && !open.iter().any(is_evicted));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_arrives_cancels_the_eviction() {
    let slots = ConnectionSlots::new(2);
    let (first, second) = (slots.admit().await, slots.admit().await);
    let admitted = admit(&slots);
    first.evicted().await;
    first.set_receiving();
    second.evicted().await;
    assert!(!is_evicted(&first));
    drop(second);
    drop((admitted.await.unwrap(), first));
    slots.drained().await;
}

#[tokio::test(start_paused = true)]
async fn a_trickle_of_bytes_does_not_extend_the_grace_period() {
    let slots = ConnectionSlots::new(1);
    let (slot, start) = (slots.admit().await, Instant::now());
    let _waiting = admit(&slots);
    slot.set_receiving();
    sleep(Activity::Receiving.grace() / 2).await;
    slot.set_receiving();
    slot.evicted().await;
    assert_eq!(start.elapsed(), Activity::Receiving.grace());
}

#[tokio::test(start_paused = true)]
async fn only_a_shortage_of_memory_gives_a_new_connection_longer_for_its_first_request() {
    for (limit, silent_ms, receiving_ms) in [(10_000, 3250, 3250), (MemoryGate::ALWAYS_ADMITTED, 250, 1000)] {
        let slots = ConnectionSlots::with_memory(limit, NO_MEMORY);
        let start = Instant::now();
        let mut open = Vec::new();
        while open.len() < MemoryGate::ALWAYS_ADMITTED {
            open.push(slots.admit().await);
        }
        open[1..].iter().for_each(Slot::set_receiving);
        let admitted = admit(&slots);
        open[0].evicted().await;
        assert_eq!(start.elapsed().as_millis(), silent_ms);

        open[0].set_busy();
        open[1].evicted().await;
        assert_eq!(start.elapsed().as_millis(), receiving_ms);

        open.iter().for_each(Slot::set_busy);
        open[0].set_idle();
        let answered_at = Instant::now();
        open[0].evicted().await;
        assert_eq!(answered_at.elapsed(), Activity::Idle.grace());
        admitted.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_waits_until_there_is_memory() {
    thread_local!(static HAS_ROOM: Cell<bool> = const { Cell::new(false) });
    let memory = MemoryGate { has_room: Some(|_| HAS_ROOM.get()), ..MemoryGate::OPEN };
    let slots = ConnectionSlots::with_memory(10_000, memory);
    let mut busy = Vec::new();
    while busy.len() < MemoryGate::ALWAYS_ADMITTED {
        let slot = slots.admit().await;
        slot.set_busy();
        busy.push(slot);
    }
    let mut next = Box::pin(slots.admit());
    let later = || Instant::now() + Duration::from_secs(60);
    assert!(timeout_at(later(), &mut next).await.is_err());
    HAS_ROOM.set(true);
    assert!(timeout_at(later(), &mut next).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_waiters_leaves_the_spare_connections_and_those_of_holders() {
    let (slots, open) = use_up_memory(500, Slot::set_busy).await;
    open[..50].iter().for_each(set_holding);
    let refused = open[50..].iter().filter(|slot| !slot.try_wait()).count();
    assert_eq!(refused, MIN_SPARE);
    let last = open.last().unwrap();
    assert!(!last.try_wait());

    // A long poller keeps its place and its connection between two requests.
    let _contending = admit(&slots);
    sleep(Duration::from_millis(1)).await;
    for is_still_waiting in [true, false] {
        assert!(open[50].try_wait());
        open[50].finish_request(is_still_waiting, |holds| holds);
        assert_eq!(open[50].must_yield(), !is_still_waiting);
        open[50].set_idle();
        assert_eq!(last.try_wait(), !is_still_waiting);
    }
}

#[tokio::test(start_paused = true)]
async fn the_idle_connections_of_past_holders_do_not_keep_waiters_out() {
    let (_, open) = use_up_memory(500, set_holding).await;
    assert_eq!(open.iter().filter(|slot| !slot.try_wait()).count(), 4 * MIN_SPARE);
}

#[tokio::test(start_paused = true)]
async fn few_of_the_connections_that_were_admitted_without_memory_may_wait() {
    let slots = ConnectionSlots::with_memory(10_000, NO_MEMORY);
    let open = fill(&slots, Slot::set_busy).await;
    assert_eq!(open.len(), MemoryGate::ALWAYS_ADMITTED);
    assert_eq!(open.iter().filter(|slot| slot.try_wait()).count(), MIN_WAITERS);
}

#[tokio::test(start_paused = true)]
async fn only_holders_and_spare_connections_stay_open_while_memory_is_short() {
    for (count, must_yield) in [(MIN_SPARE, false), (MIN_SPARE + 1, true), (1000, true)] {
        let (slots, open) = use_up_memory(count, Slot::set_busy).await;
        set_holding(&open[0]);
        assert!(!slots.is_contended() && !open[0].must_yield());
        assert_eq!(open[1].must_yield(), must_yield);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_large_request_adds_headroom() {
    let slot = ConnectionSlots::new(1).admit().await;
    slot.count_received(SMALL_REQUEST);
    slot.set_idle();
    assert!(slot.try_reserve(SMALL_REQUEST));
    slot.count_received(SMALL_REQUEST);
    assert!(slot.state().growth.is_none());
    assert!(slot.try_reserve(1));
    slot.set_idle();
    assert!(slot.state().growth.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_request_is_large_as_soon_as_it_announces_a_large_body() {
    let slot = ConnectionSlots::new(1).admit().await;
    for (len, is_large) in [(SMALL_REQUEST, false), (SMALL_REQUEST + 1, true)] {
        slot.announce(len);
        assert!(slot.try_reserve(1));
        assert_eq!(slot.state().growth.take().is_some(), is_large);
        slot.set_idle();
    }
    assert!(slot.try_reserve(1));
    assert!(slot.state().growth.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_surplus_request_waits_briefly_for_an_earlier_one() {
    let slots = ConnectionSlots::new(2);
    let first = slots.admit().await;
    let second = slots.admit().await;
    assert!(first.wait_for_turn().await);
    let start = Instant::now();
    assert!(!second.wait_for_turn().await);
    assert_eq!(start.elapsed(), TURN_TIMEOUT);

    let finish_first = async {
        sleep(TURN_TIMEOUT / 2).await;
        first.set_closing();
    };
    let (has_turn, ()) = tokio::join!(second.wait_for_turn(), finish_first);
    assert!(has_turn);
}

#[tokio::test(start_paused = true)]
async fn a_surplus_request_cannot_wait_for_a_lock_and_closes_its_connection() {
    let slot = ConnectionSlots::new(1).admit().await;
    assert!(!slot.must_yield());
    assert!(slot.wait_for_turn().await);
    slot.set_busy();
    assert!(!slot.try_wait());
    assert!(slot.must_yield());
}

#[tokio::test(start_paused = true)]
async fn a_new_connection_gets_longer_while_others_are_slow_to_send_their_requests() {
    let slots = ConnectionSlots::with_memory(10_000, NO_MEMORY);
    let start = Instant::now();
    let open = fill(&slots, Slot::set_receiving).await;
    sleep(Duration::from_secs(2)).await;
    open[1..].iter().for_each(Slot::set_busy);
    let _waiting = admit(&slots);
    open[0].evicted().await;
    assert_eq!(start.elapsed(), Activity::Receiving.grace() + FIRST_REQUEST_GRACE);
}

#[tokio::test(start_paused = true)]
async fn spare_connections_are_admitted_after_waiters_have_used_all_memory() {
    for (waiters, expected) in [(256, 32), (768, 32), (2400, 100), (9990, 10)] {
        let (slots, _waiting) = use_up_memory(waiters, |slot| assert!(slot.try_wait())).await;
        let spare = fill(&slots, Slot::set_busy).await;
        assert_eq!(spare.len(), expected);
        assert!(!spare.iter().any(Slot::try_wait));
    }
}

#[tokio::test(start_paused = true)]
async fn a_holders_connection_outlives_those_that_never_sent_a_request() {
    let silent: [fn(&Slot); 3] = [|_| {}, Slot::set_receiving, Slot::finish_handshake];
    for prepare in silent {
        for slots in [ConnectionSlots::new(2), ConnectionSlots::with_memory(10_000, NO_MEMORY)] {
            let holder = slots.admit().await;
            set_holding(&holder);
            sleep(LONG).await;
            let crowd = fill(&slots, prepare).await;
            let _waiting = admit(&slots);
            sleep(LONG).await;
            assert!(is_evicted(&crowd[0]) && !is_evicted(&holder));
            assert!(crowd[0].must_yield() && !holder.must_yield());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn holders_leave_a_quarter_of_the_connections_to_new_ones() {
    for (holders, must_yield) in [(74, false), (75, true), (100, true)] {
        let slots = ConnectionSlots::new(100);
        let open = fill(&slots, Slot::set_busy).await;
        open[..holders].iter().for_each(set_holding);
        let _waiting = admit(&slots);
        sleep(LONG).await;
        assert_eq!(is_evicted(&open[0]), must_yield);
        assert_eq!(open[1].must_yield(), must_yield);
    }
}

#[tokio::test(start_paused = true)]
async fn a_closing_connection_is_evicted_first_and_without_grace() {
    let slots = ConnectionSlots::new(2);
    let open = fill(&slots, Slot::set_idle).await;
    sleep(LONG).await;
    open[1].set_closing();
    let _waiting = admit(&slots);
    assert!(timeout(Duration::from_millis(1), open[1].evicted()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn time_in_the_accept_queue_counts_towards_the_first_requests_grace() {
    let slots = ConnectionSlots::with_memory(10_000, NO_MEMORY);
    slots.0.table().queue_empty_at = Some(Instant::now());
    for expected in [FIRST_REQUEST_GRACE, Activity::Idle.grace()] {
        let start = Instant::now();
        let open = fill(&slots, Slot::set_receiving).await;
        open.iter().for_each(Slot::finish_handshake);
        let admitted = admit(&slots);
        open[0].evicted().await;
        assert_eq!(start.elapsed(), expected);
        admitted.abort();
    }
}

#[tokio::test]
async fn only_an_empty_accept_queue_restarts_that_grace() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let connect = || std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let slots = ConnectionSlots::new(1);
    let accept = async || slots.accept(&listener, "HTTP").await.2.handle.connected_at;
    let (first, _clients) = tokio::join!(biased; accept(), async { [connect(), connect()] });
    while has_budget_remaining() {
        tokio::task::coop::consume_budget().await;
    }
    assert_eq!(accept().await, first);
    let (later, _client) = tokio::join!(biased; accept(), async { connect() });
    assert!(later > first);
}
