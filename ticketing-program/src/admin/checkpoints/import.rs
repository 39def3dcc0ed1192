//! Imports checkpoints (`CP-6`).

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use ticketing_host::server::Overseen;
use ticketing_proto::lock::{Checkpoints, Receipt};
use tracing::warn;

use super::{Entry, call, check_holders_known};
use crate::admin::error::{Result, bad_request};
use crate::admin::schema::truncated;
use crate::escape::EscapedKey;

/// The body of `POST /api/checkpoints/import`. An export has only the first field.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Import {
    /// The checkpoints. If a key is repeated, its highest number counts.
    pub checkpoints: Vec<Entry>,
    /// The operator's name, for the log.
    pub by: Option<String>,
    /// The reason, for the log.
    pub reason: Option<String>,
}

impl Import {
    /// Validates all entries, and converts them without their tokens.
    ///
    /// # Errors
    /// Names the first invalid entry.
    pub fn validate(&self) -> std::result::Result<Checkpoints, String> {
        let mut checkpoints = Checkpoints::default();
        for (entry, place) in self.checkpoints.iter().zip(1..) {
            entry.import_into(&mut checkpoints).map_err(|why| {
                let key = truncated(Some(entry.key.clone()));
                format!("checkpoint {place} (`{}`): {why}; nothing was imported", EscapedKey(&key))
            })?;
        }
        Ok(checkpoints)
    }
}

/// The response of `POST /api/checkpoints/import`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Imported {
    /// The number of checkpoints that were created or raised.
    pub changed: usize,
}

/// Applies an import, which is not durable yet. Blocks.
pub(in crate::admin) fn import(
    server: &dyn Overseen,
    what: Import,
    peer: SocketAddr,
) -> Result<(Imported, Receipt)> {
    let checkpoints = what.validate().map_err(|why| bad_request(&why))?;
    check_holders_known(server)?;
    let (changed, receipt) = call(server, |now, locks| locks.import_checkpoints(now, &checkpoints))?;
    let (by, reason) = (truncated(what.by), truncated(what.reason));
    warn!(%peer, by, reason, given = checkpoints.len(), changed, "checkpoints imported by an operator");
    Ok((Imported { changed }, receipt))
}
