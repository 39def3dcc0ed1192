//! Admin views of a key with many holds.

use super::*;
use crate::sharing::Limit;

#[test]
fn views_of_a_full_key_are_paged_and_skip_a_bounded_number_of_overdue_holds() {
    let mut node = standalone(config());
    for number in 1..=u64::from(u16::MAX) {
        let secs = if number == 1 { 1 } else { 10 };
        granted(node.acquire(Resumable { limit: Limit::SHARED, lease: lease(secs), ..copy(number, &["k"]) }));
    }
    let tokens = |now, after| {
        let holds = node.locks.holders(now, key("k"), after, 2);
        holds.iter().map(|(hold, _)| hold.token.value()).collect::<Vec<_>>()
    };
    assert_eq!([tokens(node.now, 0), tokens(node.now, 40_000)], [[1, 2], [40_001, 40_002]]);
    assert_eq!(tokens(node.now, 65_534), [65_535]);
    assert_eq!(tokens(node.now + secs(1), 0), [2, 3]);
    assert_eq!(tokens(node.now + secs(10), 0), [17, 18], "the sweep has not run");
    assert_eq!(node.locks.holder_count(key("k")), u16::MAX);
}
