//! Callers that run a number once (`ON-1`), and the disk on which a standalone server stores its checkpoints.

use std::time::Duration;

use ticketing_proto::checkpoint::{Report, RunResult};
use ticketing_proto::client::CallId;
use ticketing_proto::id::Token;
use ticketing_proto::key::Key;
use ticketing_proto::label::Label;

use super::facts::{CallNo, Cause, Event};
use super::locks::Cluster;
use super::world::{Wake, World};

/// All calls that start within one period of this many seconds have the same number.
const PERIOD: u64 = 3;
const LONGEST_SYNC: Duration = Duration::from_millis(300);
/// The share of syncs that fail, in percent.
const FAILED_SYNCS: u64 = 15;

impl World {
    /// Reads the checkpoint of a call's ticket, or records the current number. Some calls report a failure instead.
    pub(super) fn advance(&mut self, call: CallNo, is_read: bool) {
        let Some(client) = self.caller(call, Wake::Advance { call, is_read }) else { return };
        if !is_read {
            self.stall_like_renewal(client, call);
        }
        let (key, token) = self.ticket_of(call);
        let (now, asked) = (self.client_now(client), if is_read { 0 } else { self.current_number() });
        let Some(broker) = &mut self.clients[client].broker else { return };
        let is_failure = !is_read && call.is_multiple_of(3);
        let id = if is_failure {
            broker.report(now, &key, token, Report::new(RunResult::Failure(Label::EMPTY), asked, 0, 1))
        } else {
            broker.advance_checkpoint(now, &key, token, asked, 0)
        };
        self.clients[client].advances.insert(id, (call, asked, is_failure));
        self.see(&Event::Advancing { call });
        self.client_turn(client);
    }

    pub(super) fn claim_advance(&mut self, client: usize, id: CallId) {
        let host = &mut self.clients[client];
        let Some((call, asked, is_failure)) = host.advances.remove(&id) else { return };
        let Some(Ok(checkpoint)) = host.broker.as_mut().and_then(|broker| broker.claim_advance(id)) else {
            return;
        };
        let (key, token) = self.ticket_of(call);
        let durable = self.cluster.as_ref().map_or(&self.disk, Cluster::checkpoints).get(key.as_key_ref());
        if is_failure {
            self.count("a failure was reported");
            return self.see(&Event::FailureReported { call, token, asked, checkpoint, durable });
        }
        if asked == 0 && checkpoint.number < self.current_number() {
            self.wake_at(
                self.now + self.scripts[&call].works_for / 2,
                Wake::Advance { call, is_read: false },
            );
        } else {
            self.count(if checkpoint.token == Some(token) {
                "a number was recorded"
            } else {
                "a number was done"
            });
        }
        self.see(&Event::Advanced { call, asked, checkpoint, durable });
    }

    pub(super) fn ticket_of(&self, call: CallNo) -> (Key, Token) {
        let call = &self.oracle.facts.calls[call];
        let token = call.ticket.and_then(|ticket| Token::new(ticket.token)).expect("it was granted");
        (Key::new(call.key.as_bytes()).expect("it was granted"), token)
    }

    fn current_number(&self) -> u64 {
        1 + self.now.as_secs() / PERIOD
    }

    /// Starts to write a standalone server's changed checkpoints, if there are any.
    pub(super) fn start_sync(&mut self) {
        let now = self.server_now();
        let Some(server) = self.host.server.as_mut().filter(|it| it.hub().locks().has_changes()) else {
            return;
        };
        self.host.unsynced =
            server.change(now, |hub| hub.with(now, |locks| locks.table().take_checkpoint_changes()));
        let takes = Duration::from_nanos(self.random.below(LONGEST_SYNC.as_nanos() as u64));
        self.wake_at(self.now + takes, Wake::Sync);
    }

    pub(super) fn end_sync(&mut self) {
        if self.host.paused_until > self.now {
            return self.wake_at(self.host.paused_until, Wake::Sync);
        }
        let Some(records) = self.host.unsynced.take() else { return };
        let is_durable = !self.random.chance(FAILED_SYNCS);
        // A failed sync may still have written the records.
        if is_durable || self.random.chance(30) {
            self.disk.apply(&records).expect("the table wrote them");
        }
        if !is_durable {
            self.count("a sync failed");
        }
        self.serve(Cause::Other, Vec::new(), |server, now| {
            server
                .change(now, |hub| hub.with(now, |locks| locks.table().handle_checkpoints_saved(is_durable)));
        });
    }
}
