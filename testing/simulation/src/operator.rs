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
pub(super) const MAX_NEW_NODES: u64 = 4;
/// The maximum number of retries of a membership change.
const MAX_RETRIES: u32 = 30;
/// The delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// Runs a queue of admin actions in order, with retries.
pub(super) struct Operator {
    initial_members: u64,
    joined: u64,
    actions: VecDeque<Action>,
    retries: u32,
    /// The attempt in flight. When it finishes, it stores whether it succeeded.
    in_flight: Option<Arc<Mutex<Option<bool>>>>,
    /// Nodes that were replaced and never restart.
    removed: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Transfer(u64),
    Add(u64),
    Promote(u64),
    /// Replaces the first voter with the second node.
    Replace(u64, u64),
}

impl Operator {
    pub(super) fn new(initial_members: u64) -> Self {
        let (actions, removed) = (VecDeque::new(), Vec::new());
        Self { initial_members, joined: 0, actions, retries: 0, in_flight: None, removed }
    }

    pub(super) fn request_transfer(&mut self, to: u64) {
        self.actions.push_back(Action::Transfer(to));
    }

    /// Cancels all pending leadership transfers.
    pub(super) fn cancel_transfers(&mut self) {
        self.in_flight.take_if(|_| matches!(self.actions.front(), Some(Action::Transfer(_))));
        self.actions.retain(|action| !matches!(action, Action::Transfer(_)));
    }

    /// Schedules a new node to join, as a replacement or an additional voter. Returns its id, or `None` if
    /// the operator is busy or no more nodes may join.
    pub(super) fn request_join(&mut self, replaces: Option<u64>) -> Option<u64> {
        if self.joined == MAX_NEW_NODES || !self.actions.is_empty() {
            return None;
        }
        self.joined += 1;
        let new = self.initial_members + self.joined;
        self.actions.push_back(Action::Add(new));
        self.actions.push_back(replaces.map_or(Action::Promote(new), |old| Action::Replace(old, new)));
        Some(new)
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.actions.is_empty()
    }

    pub(super) fn removed(&self) -> &[u64] {
        &self.removed
    }

    /// Starts the next action through `node`, or checks the result of the attempt in flight.
    pub(super) fn act(&mut self, runtime: &Runtime, node: NodeHandle) {
        let Some(&action) = self.actions.front() else { return };
        if let Some(in_flight) = self.in_flight.take() {
            let outcome = *in_flight.lock().expect("the mutex is not poisoned");
            match outcome {
                // Keep waiting, unless the task was dropped because its node crashed.
                None if Arc::strong_count(&in_flight) > 1 => return self.in_flight = Some(in_flight),
                Some(true) => return self.done(action),
                None | Some(false) => self.retries += 1,
            }
            if self.retries > MAX_RETRIES || matches!(action, Action::Transfer(_)) {
                self.retries = 0;
                self.actions.pop_front();
                return;
            }
        }
        let in_flight = Arc::new(Mutex::new(None));
        self.in_flight = Some(Arc::clone(&in_flight));
        runtime.spawn(async move {
            let order = match action {
                Action::Transfer(to) => Order::Transfer { to: Some(to) },
                Action::Add(id) => Order::Add { id, peer: addresses(id).peer },
                Action::Promote(id) => Order::Promote { id },
                Action::Replace(old, new) => Order::Replace { old, new },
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
                oracle.note(now, format_args!("{action:?}: {outcome:?}"));
            });
            if !is_done {
                sleep(RETRY_DELAY).await;
            }
            *in_flight.lock().expect("the mutex is not poisoned") = Some(is_done);
        });
    }

    fn done(&mut self, action: Action) {
        oracle::with(|oracle| match action {
            Action::Transfer(_) => oracle.tally.transfers += 1,
            _ => oracle.tally.member_changes += 1,
        });
        if let Action::Replace(old, _) = action {
            self.removed.push(old);
        }
        self.retries = 0;
        self.actions.pop_front();
    }
}
