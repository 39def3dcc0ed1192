//! Handles the replies of the extended protocol.

use std::time::Duration;

use ticketing_proto::client::less_drift;
use ticketing_proto::wire::extended::{Reason, Reply};
use ticketing_tokio::Instant;

use super::{Answer, Load, Stop};

impl Load {
    /// Handles a reply that was read at `now` or before.
    pub(in crate::bench) fn extended_reply(
        &mut self,
        connection: u32,
        reply: Reply<'_>,
        now: Instant,
    ) -> Result<(), Stop> {
        let (id, answer) = match reply {
            Reply::Acquired { id, token, queued_ms } => {
                if queued_ms > 0 {
                    let number = self.acquiring(connection, id)?;
                    let queued = Duration::from_millis(queued_ms.into());
                    let slot = &mut self.slots[number as usize];
                    // Waiting does not use up the lease (`XA-6`).
                    slot.until = slot.until + less_drift(queued);
                }
                (id, Answer::Acquired(token))
            }
            Reply::Released { id } => (id, Answer::Released),
            Reply::NotHeld { id } => (id, Answer::NotHeld),
            Reply::TimedOut { id } => (id, Answer::TimedOut),
            Reply::Busy { id } => (id, Answer::Busy),
            Reply::Unknown { id } => (id, Answer::Unknown),
            Reply::Stale { id, stamp } => {
                self.outboxes[connection as usize].stamp = stamp;
                self.send(self.acquiring(connection, id)?);
                return Ok(());
            }
            Reply::Queued { .. } | Reply::LeaderChanged { .. } => return Ok(()),
            Reply::Moved { leader, .. } => return Err(Stop::Redirected(Some(leader.to_owned()))),
            Reply::Error { reason: Reason::AuthFailed, .. } => return Err(Stop::Auth),
            Reply::Error {
                reason: Reason::NotActive | Reason::NoLeader | Reason::TooManyConnections,
                ..
            } => {
                return Err(Stop::Redirected(None));
            }
            Reply::Error { reason: Reason::Forbidden, .. } => {
                return Err(Stop::Lost("the credential does not cover the key prefix `bench-`".to_owned()));
            }
            other => return Err(Stop::Protocol(format!("unexpected response {other:?}"))),
        };
        self.answer(connection, id, answer, now)
    }
}
