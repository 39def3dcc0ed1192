//! Imports checkpoints (`CP-6`).

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use ticketing_host::server::{ServerAdmin, memory};
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{CheckpointError, Checkpoints, Receipt, Work};

use super::{Entry, call, check_holders_known, refusal};
use crate::admin::error::{ApiError, Result, bad_request};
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
    /// The members of a [`Page`](super::Page) that show whether it has all checkpoints.
    #[serde(skip_serializing)]
    next: Option<String>,
    #[serde(skip_serializing)]
    used: Option<usize>,
}

impl Import {
    pub(in crate::admin) const fn new(
        checkpoints: Vec<Entry>,
        by: Option<String>,
        reason: Option<String>,
    ) -> Self {
        Self { checkpoints, by, reason, next: None, used: None }
    }

    /// Validates all entries, and converts them without their tokens.
    ///
    /// # Errors
    /// Names the first invalid entry. Also fails for a listing that lacks some checkpoints.
    pub fn validate(&self) -> std::result::Result<Checkpoints, String> {
        self.check_whole().map_err(|why| {
            format!("{why}; nothing was imported; use the output of `ticketing checkpoints export`")
        })?;
        let mut checkpoints = Checkpoints::default();
        for (entry, place) in self.checkpoints.iter().zip(1..) {
            entry.import_into(&mut checkpoints).map_err(|why| {
                let key = truncated(Some(entry.key.clone()));
                format!("checkpoint {place} (`{}`): {why}; nothing was imported", EscapedKey(&key))
            })?;
        }
        Ok(checkpoints)
    }

    fn check_whole(&self) -> std::result::Result<(), String> {
        if self.next.is_some() {
            return Err("this is one page of a listing, because it has `next`".to_owned());
        }
        let given = self.checkpoints.len();
        match self.used {
            Some(used) if used > given => {
                Err(format!("this is a listing with only {given} of {used} checkpoints"))
            }
            _ => Ok(()),
        }
    }
}

/// The response of `POST /api/checkpoints/import`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Imported {
    /// The number of checkpoints that were created or raised.
    pub changed: usize,
    /// Always true. The API documents it, and the CLI of 0.4.0 requires it.
    pub stores_results: bool,
}

/// What importing some keys would do to the number of checkpoints.
#[derive(Default, Serialize, Deserialize)]
pub(in crate::admin) struct Capacity {
    /// The number of keys that have no checkpoint yet.
    pub(in crate::admin) added: usize,
    pub(in crate::admin) used: usize,
    pub(in crate::admin) limit: u32,
}

impl Capacity {
    /// Fails if the import would exceed the limit (`CP-5`).
    pub(in crate::admin) fn check(&self) -> Result<()> {
        let needed = self.used + self.added;
        if self.added > 0 && needed > self.limit as usize {
            return Err(refusal(CheckpointError::TooMany { limit: self.limit, needed }));
        }
        Ok(())
    }
}

/// Fails if one of these keys is held. Changes nothing.
pub(in crate::admin) fn check_import(server: &dyn ServerAdmin, keys: &[String]) -> Result<Capacity> {
    let keys = keys.iter().map(|key| KeyRef::new(key.as_bytes()).map_err(|error| bad_request(&error)));
    let keys = keys.collect::<Result<Vec<_>>>()?;
    check_holders_known(server)?;
    call(server, |now, locks| {
        let stored = locks.checkpoints()?;
        if let Some(held) = keys.iter().find(|&&key| locks.inspect(now, key, 0).is_some()) {
            return Err(CheckpointError::Held(held.to_key()));
        }
        let added = keys.iter().filter(|&&key| stored.get(key).is_none()).count();
        Ok(Capacity { added, used: stored.len(), limit: locks.max_checkpoints() })
    })
}

/// Applies an import or one of its pages, which is not durable yet. Blocks.
pub(in crate::admin) fn import(
    server: &dyn ServerAdmin,
    what: &Import,
    is_page: bool,
) -> Result<(Imported, Receipt)> {
    let checkpoints = what.validate().map_err(|why| bad_request(&why))?;
    check_holders_known(server)?;
    if is_page && !memory::has_room(Work::Checkpoint) {
        let why =
            "the server is short of memory; import fewer checkpoints at a time, or add memory and restart it";
        return Err(ApiError(StatusCode::CONFLICT, why.to_owned()));
    }
    call(server, |now, locks| {
        let (changed, receipt) = locks.import_checkpoints(now, &checkpoints)?;
        Ok((Imported { changed, stores_results: true }, receipt))
    })
}
