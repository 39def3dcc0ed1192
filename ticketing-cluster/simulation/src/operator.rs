//! A simulated operator, who transfers leadership and changes the membership.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ticketing_cluster::{MembersError, NodeHandle, Order};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::node::addresses;
use super::oracle;

/// The maximum number of nodes that join during a run.
pub(super) const NEWCOMERS: u64 = 4;
/// The maximum number of retries of a membership change.
const TRIES: u32 = 30;
/// The delay between attempts.
const PAUSE: Duration = Duration::from_millis(300);

/// Runs a queue of admin actions in order, with retries.
pub(super) struct Operator {
    founders: u64,
    joined: u64,
    wishes: VecDeque<Wish>,
    tries: u32,
    /// The attempt in flight. When it finishes, it stores whether it succeeded.
    under_way: Option<Arc<Mutex<Option<bool>>>>,
    /// Nodes that were replaced and never restart.
    gone: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wish {
    Lead(u64),
    Add(u64),
    Promote(u64),
    /// Replaces the first voter with the second node.
    Replace(u64, u64),
}

impl Operator {
    pub(super) fn new(founders: u64) -> Self {
        let (wishes, gone) = (VecDeque::new(), Vec::new());
        Self { founders, joined: 0, wishes, tries: 0, under_way: None, gone }
    }

    pub(super) fn wants_leader(&mut self, to: u64) {
        self.wishes.push_back(Wish::Lead(to));
    }

    /// Cancels all pending leadership transfers.
    pub(super) fn forget_leaders(&mut self) {
        self.under_way.take_if(|_| matches!(self.wishes.front(), Some(Wish::Lead(_))));
        self.wishes.retain(|wish| !matches!(wish, Wish::Lead(_)));
    }

    /// Schedules a new node to join, as a replacement or an additional voter. Returns its id, or `None` if
    /// the operator is busy or no more nodes may join.
    pub(super) fn wants_newcomer(&mut self, replaces: Option<u64>) -> Option<u64> {
        if self.joined == NEWCOMERS || !self.wishes.is_empty() {
            return None;
        }
        self.joined += 1;
        let new = self.founders + self.joined;
        self.wishes.push_back(Wish::Add(new));
        self.wishes.push_back(replaces.map_or(Wish::Promote(new), |old| Wish::Replace(old, new)));
        Some(new)
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.wishes.is_empty()
    }

    pub(super) fn gone(&self) -> &[u64] {
        &self.gone
    }

    /// Starts the next action through `node`, or checks the result of the attempt in flight.
    pub(super) fn act(&mut self, runtime: &Runtime, node: NodeHandle) {
        let Some(&wish) = self.wishes.front() else { return };
        if let Some(under_way) = self.under_way.take() {
            let outcome = *under_way.lock().expect("nothing panics that has it");
            match outcome {
                // Keep waiting, unless the task was dropped because its node crashed.
                None if Arc::strong_count(&under_way) > 1 => return self.under_way = Some(under_way),
                Some(true) => return self.done(wish),
                None | Some(false) => self.tries += 1,
            }
            if self.tries > TRIES || matches!(wish, Wish::Lead(_)) {
                self.tries = 0;
                self.wishes.pop_front();
                return;
            }
        }
        let under_way = Arc::new(Mutex::new(None));
        self.under_way = Some(Arc::clone(&under_way));
        runtime.spawn(async move {
            let order = match wish {
                Wish::Lead(to) => Order::Transfer { to: Some(to) },
                Wish::Add(id) => Order::Add { id, peer: addresses(id).peer },
                Wish::Promote(id) => Order::Promote { id },
                Wish::Replace(old, new) => Order::Replace { old, new },
            };
            let outcome = node.order(order).await;
            let is_done = match &outcome {
                Ok(()) => true,
                // An earlier attempt has succeeded.
                Err(MembersError::Refused(why)) => {
                    why.contains("is already a member") || why.contains("is not a voter, so")
                }
                Err(_) => false,
            };
            oracle::with(|oracle| {
                let now = oracle.now();
                oracle.note(now, format_args!("{wish:?}: {outcome:?}"));
            });
            if !is_done {
                sleep(PAUSE).await;
            }
            *under_way.lock().expect("nothing panics that has it") = Some(is_done);
        });
    }

    fn done(&mut self, wish: Wish) {
        oracle::with(|oracle| match wish {
            Wish::Lead(_) => oracle.tally.transfers += 1,
            _ => oracle.tally.member_changes += 1,
        });
        if let Wish::Replace(old, _) = wish {
            self.gone.push(old);
        }
        self.tries = 0;
        self.wishes.pop_front();
    }
}
