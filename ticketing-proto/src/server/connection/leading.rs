//! What a peer hears of the node's role (`RD-3`).

use super::super::exchange::{Leader, Notice, Standing};
use super::Connection;
use crate::time::Instant;

impl Connection {
    /// Whether the peer knows of this role of the node, which counts as the `version`th, or is not to hear of it.
    pub(in crate::server) const fn knows_role(&self, version: u16) -> bool {
        self.known_role == version || !self.is_open() || self.is_forwarded()
    }

    /// The peer hears of the node's role, unless it [knows](Self::knows_role) of it. `this` is the node itself, if it is one
    /// of several. A peer that waits for something is [turned away](Self::turn_away), others are told who leads (`RD-3`).
    pub(in crate::server) fn handle_role(
        &mut self,
        now: Instant,
        version: u16,
        standing: Standing<'_>,
        this: Option<Leader<'_>>,
    ) {
        if self.knows_role(version) {
            return;
        }
        self.known_role = version;
        match standing {
            Standing::Active if this.is_none() => {}
            Standing::Active => self.notify_leader(now, this),
            _ if self.delivery.has_unanswered() && !self.protocol.refuses_singly() => {
                self.turn_away(now, standing);
            }
            Standing::NotActive => {}
            Standing::Moved(leader) => self.notify_leader(now, Some(leader)),
            Standing::NoLeader => self.notify_leader(now, None),
        }
    }

    pub(super) fn notify_leader(&mut self, now: Instant, leader: Option<Leader<'_>>) {
        let now = self.advance_clock(now);
        let (protocol, notice) = (self.protocol, Notice::leader_changed(leader));
        self.delivery.announce_leader(|out| protocol.notify(notice, out));
        self.refresh(now);
    }
}
