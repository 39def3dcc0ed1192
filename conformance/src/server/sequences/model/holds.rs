//! The operations that name an existing hold or waiter.

use super::super::step::{Name, Report, label};
use super::{Checked, Deadline, Hold, Model, is_valid_lease};
use crate::transcript::hex;

impl Hold {
    pub(in super::super) const fn is_renewed(&self) -> bool {
        self.renewed_by.is_some()
    }

    /// Returns whether a renewal has taken effect, or may have.
    pub(super) const fn may_be_renewed(&self) -> bool {
        self.is_renewed() || !self.unanswered.is_empty()
    }
}

impl Model<'_> {
    /// Renews a hold, which never shortens it (`XR-1`). The next reply of the call confirms that.
    pub(super) fn extend(&mut self, index: usize, call: usize, lease: u8) {
        let confirmed = self.answered_by(call);
        let deadline = Deadline::after(self.call(call).sent, confirmed, lease);
        let hold = &mut self.state.holds[index];
        hold.deadline.earliest = hold.deadline.earliest.max(deadline.earliest);
        hold.deadline.latest = hold.deadline.latest.max(deadline.latest);
        hold.renewed_by = Some(hold.renewed_by.map_or(confirmed, |earlier| earlier.min(confirmed)));
    }

    /// Allows the next reply of a call to be a failure, provided that the hold ends before it.
    pub(super) fn fail_at_end(&mut self, index: usize, call: usize, lease: u8) {
        let latest = Deadline::after(self.call(call).sent, self.answered_by(call), lease).latest;
        let hold = &mut self.state.holds[index];
        hold.deadline.latest = hold.deadline.latest.max(latest);
        hold.unanswered.push(call);
    }

    fn reports_not_held(&self, call: usize) -> bool {
        self.peek(call).is_some_and(|reply| reply.op == b'N' && reply.fields.is_empty())
    }

    /// Returns the index of the hold of `key` that has the call's token.
    fn named_hold(&self, call: usize, key: u8) -> Option<usize> {
        let token = Some(self.call(call).token);
        self.state.holds.iter().position(|it| it.token == token && self.request(it.call).keys.contains(key))
    }

    /// Like [`named_hold`](Self::named_hold), if the request id matches too.
    fn authorized_hold(&self, call: usize, name: Name, key: u8) -> Option<usize> {
        self.named_hold(call, key).filter(|&index| self.has_id(self.state.holds[index].call, name))
    }

    /// Returns the clause that says how long a hold lasts.
    fn lease_clause(&self, index: usize) -> &'static str {
        if self.state.holds[index].is_renewed() { "XR-1" } else { "OP-5" }
    }

    pub(super) fn release(&mut self, call: usize, key: u8) -> Checked {
        let Some(index) = self.named_hold(call, key) else {
            return self.expect(call, b'N', &[], "OP-5", "N: the token does not hold the key");
        };
        if self.request(self.state.holds[index].call).keys.is_set() && !self.call(call).is_extended() {
            return self.expect(call, b'N', &[], "XS-3", "N: the token holds several keys");
        }
        self.expect(call, b'R', &[], self.lease_clause(index), "R: the hold is valid")?;
        self.end_hold(index);
        Ok(())
    }

    /// Ends a hold. A server may finish its request id even where `XA-4` does not require that.
    pub(super) fn end_hold(&mut self, index: usize) {
        let hold = self.remove_hold(index);
        if self.call(hold.call).is_extended() {
            self.finish(self.request(hold.call).name, if hold.finishes { self.stamps() } else { 0 });
        }
    }

    fn remove_hold(&mut self, index: usize) -> Hold {
        let hold = self.state.holds.remove(index);
        for &call in &hold.unanswered {
            self.state.consumed[call] += 1;
        }
        hold
    }

    pub(super) fn renew(&mut self, call: usize, name: Name, key: u8, lease: u8) -> Checked {
        if !is_valid_lease(lease) {
            return self.expect(call, b'E', b"bad_lease", "XF-2", "E, bad_lease");
        }
        let Some(index) = self.authorized_hold(call, name, key) else {
            return self.expect(call, b'N', &[], "XR-1", "N: no hold has this key, token and request id");
        };
        if self.reports_not_held(call) {
            self.fail_at_end(index, call, lease);
            return Ok(());
        }
        self.extend(index, call, lease);
        self.expect(call, b'K', &[], "XR-1", "K: the hold is valid")
    }

    pub(super) fn cancel(&mut self, call: usize, name: Name) -> Checked {
        self.finish(name, usize::MAX);
        if let Some(index) = self.hold_of(name) {
            let clause = if self.state.holds[index].is_renewed() { "XR-1" } else { "XA-3" };
            self.expect(call, b'C', &[2], clause, "C, hold released")?;
            self.end_hold(index);
            return Ok(());
        }
        let Some(index) = self.waiter_of(name) else {
            return self.expect(call, b'C', &[0], "XA-3", "C, nothing changed");
        };
        self.expect(call, b'C', &[1], "XA-3", "C, waiter removed")?;
        let waiter = self.state.queue.remove(index);
        self.expect(waiter.call, b'F', &[], "XA-3", "F: the request was cancelled")
    }

    pub(super) fn withdraw(&mut self, call: usize, name: Name) -> Checked {
        if let Some(index) = self.waiter_of(name).filter(|&it| self.names(call, self.state.queue[it].call)) {
            self.expect(call, b'C', &[1], "XA-5", "C, waiter removed")?;
            let waiter = self.state.queue.remove(index);
            return self.expect_timeout(waiter.call, waiter.rank, "XA-5");
        }
        let is_revocable = |hold: &Hold| hold.token == Some(self.call(call).token) && !hold.is_renewed();
        let Some(index) = self.hold_of(name).filter(|&index| is_revocable(&self.state.holds[index])) else {
            return self.expect(call, b'C', &[0], "XA-5", "C, nothing changed");
        };
        let hold = &self.state.holds[index];
        // The model insists on the release only for a grant that the named copy has received and not used.
        let may_keep = hold.has_reported || hold.may_be_renewed() || !self.names(call, hold.call);
        if may_keep && self.accept(call, b'C', &[0]) {
            return Ok(());
        }
        self.expect(call, b'C', &[2], "XA-5", "C, hold released")?;
        self.remove_hold(index);
        Ok(())
    }

    /// Returns whether a `W` or `X` names the call `target`. Ids are local to a connection.
    pub(super) fn names(&self, call: usize, target: usize) -> bool {
        let [call, target] = [call, target].map(|call| self.call(call));
        let id = call.earlier.map(|earlier| self.call(earlier).id);
        call.connection == target.connection && id == Some(target.id)
    }

    pub(super) fn report(&mut self, call: usize, name: Name, key: u8, report: &Report) -> Checked {
        let Some(index) = self.authorized_hold(call, name, key) else {
            return self.expect(call, b'N', &[], "CP-2", "N: no hold has this key, token and request id");
        };
        let request = self.request(self.state.holds[index].call);
        self.state.holds[index].has_reported = true;
        if self.reports_not_held(call) {
            self.fail_at_end(index, call, 0);
            return Ok(());
        }
        if request.limit > 1 || request.keys.is_set() {
            return self.expect(call, b'E', b"not_exclusive", "CP-8", "E, not_exclusive");
        }
        let (op, clause) = if report.result.is_some() { (b'J', "JB-15") } else { (b'V', "CP-2") };
        let records = self.state.record.after(report, self.call(call).token, label(name));
        let Some(record) = records.iter().find(|record| self.accept(call, op, &record.encode(op))) else {
            let expected = format!("{} with the fields {}", char::from(op), hex(&records[0].encode(op)));
            return Err(self.mismatch(call, clause, expected));
        };
        self.state.record = record.clone();
        Ok(())
    }
}
