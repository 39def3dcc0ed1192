//! Checks that a follower can open connections to the leader.
//!
//! The leader connects to its followers, so a follower that cannot resolve names still replicates. It cannot
//! forward clients or take over, however, and a load balancer must learn that from its readiness.

use std::io::ErrorKind;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::sleep;

use super::context::NodeContext;
use super::role::Role;
use crate::peer::HandshakeError;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The number of consecutive failures that is reported. Fewer are normal when the leader has just exited.
const ATTEMPTS: u32 = 3;

impl NodeContext {
    /// Returns the warning if this node cannot connect to the leader.
    pub(super) fn connect_failure(&self) -> Option<String> {
        self.connect_failure.lock().expect("not poisoned").clone()
    }

    /// Connects to the leader periodically. Runs until it is dropped.
    pub(super) async fn check_reachability(&self) {
        let mut failures = 0_u32;
        loop {
            sleep(if failures == 0 { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
            let leader = self.raft.server_metrics().borrow_watched().current_leader;
            let link = leader.and_then(|id| Some((id, self.links().remove(&id)?)));
            let role = self.role.borrow().clone();
            let outcome = match (role, link) {
                (Role::Following { .. }, Some((id, link))) => link.check().await.map_err(|error| (id, error)),
                (Role::Leading { .. }, _) => Ok(()),
                _ => continue,
            };
            failures = if outcome.is_ok() { 0 } else { failures.saturating_add(1) };
            let warning = outcome.err().filter(|_| failures >= ATTEMPTS).map(|(id, error)| {
                format!("cannot connect to the leader, node {id}: {error}{}", advice(&error))
            });
            if let Some(warning) = warning.as_ref().filter(|_| failures == ATTEMPTS) {
                tracing::warn!("{warning}");
            }
            *self.connect_failure.lock().expect("not poisoned") = warning;
        }
    }
}

/// Returns where to look for the cause of `error`, unless its message already names it.
fn advice(error: &HandshakeError) -> &'static str {
    let HandshakeError::Broken(error) = error else { return "" };
    match error.kind() {
        // TLS failed.
        ErrorKind::InvalidData => "",
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            "; the leader or a proxy accepted the connection and then closed it, so check their logs"
        }
        _ => "; check this node's name resolution and the firewall",
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn the_firewall_is_suspected_only_if_nothing_answered() {
        let blames = |error: HandshakeError| advice(&error).contains("firewall");
        let broken = |kind| HandshakeError::from(io::Error::from(kind));
        assert!([ErrorKind::TimedOut, ErrorKind::ConnectionRefused].map(broken).into_iter().all(blames));
        let answered = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset, ErrorKind::InvalidData];
        assert!(!answered.map(broken).into_iter().any(blames));
        assert!(!blames(HandshakeError::Refused("wrong cluster secret".to_owned())));
    }
}
