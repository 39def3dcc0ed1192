//! Reloads the peer credentials, and reports expired certificates.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::context::NodeContext;
use super::members::MAX_LAG;
use super::status::{MemberStatus, Status};
use crate::config::{ClusterConfig, ClusterConfigError, Security};
use crate::peer::{HandshakeError, PeerTls, PeerTlsError, Request, Response};

/// The wall clock can jump, so one long sleep would not do.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a certificate must remain valid to count as renewed. Those of one cluster often expire together.
const MIN_VALIDITY: Duration = Duration::from_secs(60);

impl NodeContext {
    /// Applies the credentials of `cluster` to all later connections.
    pub(super) fn reload_credentials(&self, cluster: &ClusterConfig) -> Result<(), ClusterConfigError> {
        match (&self.connector.tls, &cluster.security) {
            (None, Security::Secret(_)) => self.connector.handshake.secrets.replace(cluster.secrets()),
            (Some(current), Security::Tls(new)) => {
                self.check_certificate(current, new, cluster)?;
                current.replace(new);
            }
            _ => {
                let why = "a reload cannot switch between secret-file and [tls]; restart the node";
                return Err(ClusterConfigError::Invalid(why.to_owned()));
            }
        }
        Ok(())
    }

    fn check_certificate(
        &self,
        current: &PeerTls,
        new: &PeerTls,
        cluster: &ClusterConfig,
    ) -> Result<(), ClusterConfigError> {
        let status = self.status();
        // Peers connect to the address in the membership, whatever the file says by now.
        let member = status.members.iter().find(|member| member.id == status.id);
        let address = member.map(|member| &member.member.peer_address);
        let address = address.or_else(|| Some(&cluster.node(status.id)?.peer)).ok_or_else(|| {
            ClusterConfigError::Invalid(format!("node {} is not listed; add its [[node]] entry", status.id))
        })?;
        // A single node may start with a certificate that no peer would accept, because it is unused.
        let is_alone = status.members.len() <= 1 && cluster.nodes.len() == 1;
        match new.check(address) {
            Err(PeerTlsError::Rejected(_)) if is_alone && current.check(address).is_err() => Ok(()),
            checked => Ok(checked?),
        }
    }

    /// Checks that peers with this node's current credentials would work with those of `cluster`.
    pub(super) fn check_next_credentials(&self, cluster: &ClusterConfig) -> Result<(), String> {
        let Status { id, members, .. } = self.status();
        let own = members.iter().find(|member| member.id == id).filter(|_| members.len() > 1);
        let Some(MemberStatus { member, .. }) = own else { return Ok(()) };
        match (&self.connector.tls, &cluster.security) {
            (None, Security::Secret(_)) => {
                let is_known =
                    cluster.secrets().iter().any(|it| self.connector.handshake.secrets.contains(it));
                is_known.ok_or_else(|| "none of the peer secrets is one that it uses now".to_owned())
            }
            (Some(current), Security::Tls(new)) => {
                let checks = [(current, new), (new, current)].map(|(trusting, presenting)| {
                    trusting.check_certificate_of(presenting, &member.peer_address)
                });
                match checks.iter().any(|check| matches!(check, Err(PeerTlsError::Rejected(_)))) {
                    true => {
                        Err("the peer certificate or CA does not match those that it uses now".to_owned())
                    }
                    false => Ok(()),
                }
            }
            _ => Err("its peers would not follow the switch between secret-file and [tls]".to_owned()),
        }
    }

    /// Returns the warning if this node's certificate has expired.
    pub(super) fn expiry_warning(&self) -> Option<String> {
        self.connector.tls.as_ref()?.expiry_warning()
    }

    /// Logs each expiry of this node's certificate. Runs until it is dropped, or returns at once without TLS.
    pub(super) async fn log_expiry(&self) {
        let mut logged = None;
        while self.connector.tls.is_some() {
            let warning = self.expiry_warning();
            if let Some(warning) = warning.as_ref().filter(|_| warning != logged) {
                tracing::error!("{warning}");
            }
            logged = warning;
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the voter that should take over, if this node is the leader and its certificate has expired.
    ///
    /// A new leader needs new connections, so a quorum must have valid certificates. The voters report them over
    /// the established connections.
    pub(super) async fn successor_after_expiry(&self) -> Option<MemberStatus> {
        self.expiry_warning()?;
        self.check_leading().ok()?;
        let links = self.links();
        let valid_until = (UNIX_EPOCH.elapsed().ok()? + MIN_VALIDITY).as_secs();
        let voters: Vec<_> = self.status().members.into_iter().filter(|member| member.is_voter).collect();
        let renewed = voters.iter().map(async |voter| {
            let response = timeout(self.query_timeout(), links.get(&voter.id)?.call(Request::Report)).await;
            let Ok(Ok(Response::Report(report))) = response else { return None };
            (report.certificates.peer? > valid_until && voter.lag? <= MAX_LAG).then_some(voter)
        });
        let renewed: Vec<_> = join_all(renewed).await.into_iter().flatten().collect();
        let has_quorum = renewed.len() > voters.len() / 2;
        renewed.into_iter().min_by_key(|voter| voter.lag).filter(|_| has_quorum).cloned()
    }

    /// Returns a message if an expired certificate prevents new connections to a member.
    pub(super) async fn find_expired_certificate(&self) -> Option<String> {
        if let Some(warning) = self.connector.tls.as_ref()?.expiry_warning() {
            return Some(warning);
        }
        let checks = self.links().into_iter().map(async |(id, link)| match link.check().await {
            Err(HandshakeError::OutsideValidity(why)) => Some(format!("cannot connect to node {id}: {why}")),
            _ => None,
        });
        join_all(checks).await.into_iter().flatten().next()
    }
}
