//! Whoever looks after the cluster: has others lead, and has members come and go.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ticketing_cluster::{MembersError, NodeHandle, Order};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::node::addresses;
use super::oracle;

/// So many nodes can join.
pub(super) const NEWCOMERS: u64 = 4;
/// How often something is tried.
const TRIES: u32 = 30;
/// Between two tries.
const PAUSE: Duration = Duration::from_millis(300);

/// What is to be done, one thing after the other, each as often as it takes.
pub(super) struct Operator {
    founders: u64,
    joined: u64,
    wishes: VecDeque<Wish>,
    tries: u32,
    /// Whether what is under way is done, as soon as that is known.
    under_way: Option<Arc<Mutex<Option<bool>>>>,
    /// Who was replaced, and never comes back.
    gone: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wish {
    Lead(u64),
    Add(u64),
    Promote(u64),
    /// The first one's vote is the second one's from then on.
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

    /// It does not matter any more who leads.
    pub(super) fn forget_leaders(&mut self) {
        self.under_way.take_if(|_| matches!(self.wishes.front(), Some(Wish::Lead(_))));
        self.wishes.retain(|wish| !matches!(wish, Wish::Lead(_)));
    }

    /// A new node is to join, in place of another one or besides them. Its id, if there is one.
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

    /// Does the next thing, or sees what has come of it, by way of a node.
    pub(super) fn act(&mut self, runtime: &Runtime, node: NodeHandle) {
        let Some(&wish) = self.wishes.front() else { return };
        if let Some(under_way) = self.under_way.take() {
            let outcome = *under_way.lock().expect("nothing panics that has it");
            match outcome {
                // Unless the node is gone that was to do it.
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
                // An earlier try has done it.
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
