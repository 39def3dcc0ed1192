//! Single advances and reports under plain tickets, and the disk on which a standalone server stores its checkpoints.

use std::time::Duration;

use ticketing_proto::checkpoint::{Checkpoint, Report, RunResult};
use ticketing_proto::client::CallId;
use ticketing_proto::id::Token;
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::label::Label;
use ticketing_proto::lock::Backend as _;

use super::clock::Time;
use super::facts::{CallNo, Cause, Event};
use super::locks::Cluster;
use super::world::{Wake, World};

/// All calls that start within one period of this many seconds have the same number.
const PERIOD: u64 = 3;
const LONGEST_SYNC: Duration = Duration::from_millis(300);
/// The share of syncs that fail, in percent.
const FAILED_SYNCS: u64 = 15;

pub(super) const fn number_at(time: Time) -> u64 {
    1 + time.as_secs() / PERIOD
}

impl World {
    /// Uses a call's ticket to read the checkpoint, to advance it to the current number, or to report a failure.
    pub(super) fn advance(&mut self, call: CallNo) {
        let Some(client) = self.caller(call, Wake::Advance(call)) else { return };
        self.stall_like_renewal(client, call);
        let (key, token) = self.ticket_of(call);
        let now = self.client_now(client);
        let asked = if call.is_multiple_of(4) { 0 } else { number_at(self.now) };
        let Some(broker) = &mut self.clients[client].broker else { return };
        let is_failure = call % 4 == 1;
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
        let durable = self.durable(key.as_str());
        if is_failure {
            self.count("a failure was reported");
            return self.see(&Event::FailureReported { call, token, asked, checkpoint, durable });
        }
        if checkpoint.token == Some(token) {
            self.count("a number was recorded");
        }
        self.see(&Event::Advanced { call, asked, checkpoint, durable });
    }

    /// Returns the checkpoint of `key` that is committed or on the disk.
    pub(super) fn durable(&self, key: &str) -> Option<Checkpoint> {
        let key = KeyRef::new(key.as_bytes()).expect("a valid key");
        self.cluster.as_ref().map_or(&self.disk, Cluster::checkpoints).get(key)
    }

    pub(super) fn ticket_of(&self, call: CallNo) -> (Key, Token) {
        let call = &self.oracle.facts.calls[call];
        let token = call.ticket.and_then(|ticket| Token::new(ticket.token)).expect("it was granted");
        (Key::new(call.key.as_bytes()).expect("it was granted"), token)
    }

    /// Starts to write a standalone server's changed checkpoints, if there are any.
    pub(super) fn start_sync(&mut self) {
        let now = self.server_now();
        let Some(server) = self.host.server.as_mut().filter(|it| it.hub().locks().has_unsaved_checkpoints())
        else {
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
