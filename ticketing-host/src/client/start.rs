//! Creates a client's broker.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use ticketing_proto::client::{Broker, BrokerConfig, ConfigError};

use super::shared::Shared;
use crate::clock;

/// The default time that a sent acquire waits past its deadline for a definite reply (`CA-12`). Without it,
/// an ordinary timeout would be indeterminate.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);

/// Creates the state that a client's handles share with its driver, for the base protocol only.
///
/// Overrides two fields of `config`: the jitter seed is random for each client (`CC-3`), and the default
/// response grace is 1 s (`CA-12`).
///
/// # Errors
/// Returns [`ConfigError`] if the configuration is invalid.
pub fn start(config: BrokerConfig) -> Result<Arc<Shared>, ConfigError> {
    Ok(Arc::new(Shared::new(Broker::new(clock::now(), with_defaults(config))?)))
}

/// Like [`start`], but the client uses the extended protocol where it is offered (`XN-3`).
///
/// # Errors
/// Returns [`ConfigError`] if the configuration is invalid.
///
/// # Panics
/// Panics if the OS provides no randomness, as the standard library's hash maps do.
pub fn start_extended(config: BrokerConfig) -> Result<Arc<Shared>, ConfigError> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).expect("the OS provides randomness");
    Ok(Arc::new(Shared::new(Broker::with_extension(clock::now(), with_defaults(config), seed)?)))
}

fn with_defaults(config: BrokerConfig) -> BrokerConfig {
    BrokerConfig { jitter_seed: RandomState::new().hash_one(()), response_grace: RESPONSE_GRACE, ..config }
}
