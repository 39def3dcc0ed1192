//! Pairs of nearly identical histories, of which one is valid and the other is not.

use serde_json::{Value, json};

use super::check_events;

const MILLI: u64 = 1_000_000;

/// A successful call of client `id` on `k`, with token `id`. Its work lasts for nearly all of it.
fn call(id: u64, began: u64, ended: u64) -> Value {
    json!({
        "event": "call", "id": id, "client": id, "keys": ["k"], "wait": 5, "lease": 4, "result": "ok",
        "began": began * MILLI, "ended": ended * MILLI,
        "work": {"token": id, "from": began * MILLI + 1, "until": ended * MILLI - 1, "has_succeeded": true},
    })
}

/// Replaces fields of `event`, or of its work.
fn with(mut event: Value, changes: &Value) -> Value {
    for (name, value) in changes.as_object().unwrap() {
        let is_of_work = ["token", "slot", "from", "until", "has_succeeded"].contains(&name.as_str());
        (if is_of_work { &mut event["work"] } else { &mut event })[name] = value.clone();
    }
    event
}

fn timed(event: &str, began: u64, ended: u64, fields: &Value) -> Value {
    let mut record = fields.clone();
    record["event"] = json!(event);
    record["began"] = json!(began * MILLI);
    record["ended"] = json!(ended * MILLI);
    record
}

fn view(watch: u64, began: u64, ended: u64, tokens: &[u64]) -> Value {
    let holder = |&token| json!({"token": token, "slot": 0, "limit": 1, "call": token});
    let holders: Vec<Value> = tokens.iter().map(holder).collect();
    timed("view", began, ended, &json!({"watch": watch, "client": 9, "key": "k", "holders": holders}))
}

fn job(id: u64, began: u64, ended: u64, number: u64) -> Value {
    with(call(id, began, ended), &json!({"job": {"number": number}}))
}

fn without_work(call: Value, result: &str) -> Value {
    with(call, &json!({"work": null, "result": result}))
}

/// Asserts that `common` is valid with `good`, and has the `expected` breach with `bad`.
#[track_caller]
fn distinguish(common: &[Value], good: Value, bad: Value, expected: &str) {
    let breaches = |last: Value| {
        let events = common.iter().cloned().chain([last]).map(|it| serde_json::from_value(it).unwrap());
        check_events(&events.collect::<Vec<_>>()).iter().map(|breach| breach.what).collect::<Vec<_>>()
    };
    assert_eq!(breaches(good), [""; 0]);
    let found = breaches(bad);
    assert!(found.iter().any(|what| what.contains(expected)), "{found:?}");
}

#[test]
fn holders_stay_within_limits_and_slots() {
    distinguish(&[call(1, 0, 100)], call(2, 100, 200), call(2, 99, 200), "work overlapped");
    let set = |began| with(call(2, began, 200), &json!({"keys": ["a", "k"]}));
    distinguish(&[call(1, 0, 100)], set(100), set(99), "work overlapped");
    let shared = |id, slot, limit| with(call(id, id, 100), &json!({"slot": slot, "limit": limit}));
    distinguish(&[shared(1, 0, 3)], shared(2, 1, 2), shared(2, 0, 2), "work overlapped");
    distinguish(&[shared(1, 0, 3), shared(2, 2, 3)], shared(3, 1, 3), shared(3, 1, 2), "work overlapped");
}

#[test]
fn tokens_rise_across_keys() {
    let other = |token| with(call(2, 100, 200), &json!({"keys": ["a"], "token": token}));
    distinguish(&[call(5, 0, 50)], other(6), other(4), "smaller token");
    distinguish(&[call(5, 0, 50)], other(6), other(5), "same token");
}

#[test]
fn only_a_recent_pause_excuses_work_that_outlives_its_hold() {
    let pause = |began, ended| timed("pause", began, ended, &json!({"client": 1}));
    let lost = with(call(1, 0, 9000), &json!({"result": "lost"}));
    let successor = call(2, 5000, 6000);
    distinguish(&[lost.clone(), successor.clone()], pause(1000, 8900), pause(1000, 8000), "work overlapped");
    distinguish(&[pause(1000, 8900), successor], lost, call(1, 0, 9000), "work overlapped");
}

#[test]
fn a_call_tells_the_truth_about_its_work() {
    let changed = |changes| with(call(1, 0, 100), &changes);
    distinguish(&[], call(1, 0, 100), changed(json!({"until": 101 * MILLI})), "after its call");
    distinguish(&[], call(1, 0, 100), changed(json!({"result": "refused"})), "denied");
    distinguish(&[], call(1, 0, 100), changed(json!({"result": "error"})), "no guarantee allows");
    distinguish(&[], call(1, 0, 100), changed(json!({"work": null})), "never started");
    distinguish(&[], call(1, 0, 100), changed(json!({"has_succeeded": false})), "its work had not");
    let refused = |ended| without_work(call(1, 0, ended), "refused");
    distinguish(&[], refused(20_000), refused(70_000), "longer than its wait");
}

#[test]
fn a_break_ends_work_within_a_lease() {
    let broken = json!({"event": "break", "token": 1, "began": MILLI, "ended": 2 * MILLI});
    let unconfirmed = json!({"event": "break", "token": 1, "began": 0});
    let common = [unconfirmed, broken, call(2, 10, 20)];
    distinguish(&common, call(1, 0, 4000), call(1, 0, 5000), "outlived a break");
}

#[test]
fn the_resource_rejects_only_former_holders() {
    let rejected = |at: u64| json!({"event": "rejected_write", "call": 1, "at": at * MILLI});
    distinguish(&[call(1, 0, 1000)], rejected(990), rejected(500), "higher token");
}

#[test]
fn a_definite_failure_is_final() {
    let refused = without_work(call(1, 0, 100), "refused");
    distinguish(&[refused], view(1, 99, 200, &[1]), view(1, 101, 200, &[1]), "definite failure");
}

#[test]
fn watches_show_the_holders_in_order() {
    distinguish(&[call(1, 0, 100)], view(1, 10, 101, &[]), view(1, 10, 99, &[]), "left out");
    let requests: Vec<Value> = (1..=3).map(|id| without_work(call(id, 0, 100), "indeterminate")).collect();
    let earlier = [requests.clone(), vec![view(1, 0, 10, &[2]), view(1, 0, 20, &[])]].concat();
    distinguish(&earlier, view(1, 0, 30, &[3]), view(1, 0, 30, &[2]), "went back");
    distinguish(&requests, view(1, 0, 10, &[1]), view(1, 0, 10, &[1, 2]), "beyond the key's limit");
    distinguish(&requests, view(1, 0, 10, &[3]), view(1, 0, 10, &[4]), "no call had requested");
    let replaced = [requests[0].clone(), call(2, 50, 100)];
    distinguish(&replaced, view(1, 40, 300, &[1]), view(1, 200, 300, &[1]), "had ended before");
    let relabeled = with(call(2, 0, 100), &json!({"token": 1}));
    distinguish(&[view(1, 0, 10, &[1])], call(1, 0, 100), relabeled, "another label");
}

#[test]
fn a_recorded_number_is_final_and_has_run() {
    let listing = |began, number| timed("listing", began, began + 1, &json!({"key": "k", "number": number}));
    distinguish(
        &[job(1, 0, 100, 7)],
        job(2, 101, 200, 8),
        job(2, 101, 200, 7),
        "although its number was recorded",
    );
    distinguish(&[job(1, 0, 100, 7)], job(2, 100, 200, 8), job(2, 100, 200, 7), "again after its success");
    distinguish(&[job(1, 0, 100, 7)], listing(99, 0), listing(101, 0), "forgotten");
    distinguish(&[job(1, 0, 100, 7)], listing(101, 7), listing(50, 7), "before its job had succeeded");
    let skipped = |number| without_work(job(2, 101, 200, number), "already_done");
    distinguish(&[job(1, 0, 100, 7)], skipped(6), skipped(8), "before its job had succeeded");
    let once = |id, number| {
        let changes = json!({"job": {"number": number, "at_most_once": true}, "result": "failed"});
        with(call(id, 100 * id, 100 * id + 50), &changes)
    };
    distinguish(&[once(1, 7)], once(2, 8), once(2, 7), "started twice");
}

#[test]
fn promises_hold_only_in_their_periods() {
    let grants = |ended| timed("promise", 0, ended, &json!({"of": "grants", "within": 10}));
    distinguish(&[call(1, 5000, 5100)], grants(15_000), grants(16_000), "no grant");
    let renewal = |began| timed("promise", began, 9000, &json!({"of": "renewal", "min_lease": 0}));
    let lost = with(call(1, 0, 8000), &json!({"result": "lost"}));
    let killed = |ended| with(call(1, 3000, ended), &json!({"result": "lost", "until": 4000 * MILLI}));
    distinguish(&[renewal(0)], killed(9001), killed(9000), "could have renewed");
    distinguish(&[lost], renewal(5000), renewal(3000), "could have renewed");
    let order = |began| timed("promise", began, 9000, &json!({"of": "order"}));
    let overtaken = with(call(2, 1000, 6000), &json!({"from": 5500 * MILLI}));
    distinguish(&[call(1, 5000, 5100), overtaken], order(2000), order(0), "overtaken");
}

#[test]
fn a_slow_link_extends_only_a_gap_between_grants_that_it_overlaps() {
    let gap = |millis: u64| timed("promise", 0, 5000 + millis, &json!({"of": "grants", "within": 10}));
    let slow = |began, ended| timed("slow_link", began, ended, &json!({"grants_within": 20}));
    let grant = || call(1, 5000, 5100);
    distinguish(&[grant()], gap(9999), gap(10_001), "no grant");
    distinguish(&[grant(), slow(0, 4999)], gap(9999), gap(10_001), "no grant");
    distinguish(&[grant(), slow(0, 40_000)], gap(19_999), gap(20_001), "no grant");
    distinguish(&[grant(), slow(6000, 7000), slow(8000, 9000)], gap(19_999), gap(20_001), "no grant");
    distinguish(&[grant(), gap(15_000)], slow(0, 5001), slow(0, 4999), "no grant");
    distinguish(&[grant(), gap(15_000)], slow(19_999, 30_000), slow(20_001, 30_000), "no grant");
    let other = timed("fault", 0, 40_000, &json!({"name": "freeze"}));
    distinguish(&[grant(), gap(15_000)], slow(0, 40_000), other, "no grant");
    let own_gap = |millis| with(gap(millis), &json!({"client": 1, "within": 30}));
    distinguish(&[grant(), slow(0, 40_000)], own_gap(29_999), own_gap(30_001), "no grant");
}

#[test]
fn a_healthy_service_grants_free_keys_and_answers_in_time() {
    let free = |min_wait| timed("promise", 0, 20_000, &json!({"of": "free_keys", "min_wait": min_wait}));
    let refused = |ended| without_work(call(1, 0, ended), "refused");
    distinguish(&[refused(5000)], free(6), free(5), "a free key");
    let other = |key| with(call(2, 0, 6000), &json!({"keys": [key]}));
    distinguish(&[refused(5000), free(5)], other("k"), other("a"), "a free key");
    let answers = timed("promise", 0, 20_000, &json!({"of": "answers", "within": 3}));
    let answers = [answers];
    distinguish(&answers, refused(8000), refused(8001), "longer than its wait");
    let granted = |at: u64| with(call(1, 0, 9000), &json!({"from": at * MILLI}));
    distinguish(&answers, granted(8000), granted(8001), "longer than its wait");
    let cancelled = |at: u64| with(call(1, 0, 9000), &json!({"cancelled": at * MILLI}));
    distinguish(&answers, cancelled(6000), cancelled(5000), "after its cancellation");
    let abandoned = |ended| with(refused(ended), &json!({"cancelled": 1000 * MILLI}));
    distinguish(&answers, abandoned(4000), abandoned(4001), "kept waiting");
}

#[test]
fn a_release_frees_the_key_and_reports_a_break() {
    let release = timed("promise", 0, 9000, &json!({"of": "release", "within": 2}));
    let late = |began| view(1, began, began + 1, &[1]);
    distinguish(&[release.clone(), call(1, 0, 100)], late(2100), late(2101), "stayed held");
    let broken = |ended| timed("break", 10, ended, &json!({"token": 1}));
    distinguish(&[release, call(1, 0, 100)], broken(100), broken(50), "was broken");
}
