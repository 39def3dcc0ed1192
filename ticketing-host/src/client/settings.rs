//! The settings that the builders of all adapters share.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ticketing_proto::client::{BrokerConfig, ConfigError};
use ticketing_proto::wire::auth::Secret;

use super::addresses::{Addresses, split_addresses};
use super::environment::{Inherited, config_from_env};
use super::reload::SecretLoader;
use super::shared::Shared;
use super::standby::Standby;
use super::start::{start, start_extended};

/// A client's settings, apart from those of its runtime. [`ClientBuilder`](super::ClientBuilder) describes them.
#[derive(Debug)]
pub struct Settings {
    /// Its addresses and its secret are set through the methods.
    pub config: BrokerConfig,
    /// Whether to use only the base protocol.
    pub base_protocol: bool,
    pub(super) expects_secret: bool,
    secret_loader: Option<SecretLoader>,
    inherited: Inherited,
}

impl Default for Settings {
    fn default() -> Self {
        let no_addresses: [&str; 0] = [];
        Self {
            config: BrokerConfig::new(no_addresses, 0),
            base_protocol: false,
            expects_secret: false,
            secret_loader: None,
            inherited: Inherited::default(),
        }
    }
}

impl Settings {
    /// Reads the environment.
    ///
    /// # Errors
    /// See [`ClientBuilder::from_env`](super::ClientBuilder::from_env).
    pub fn from_env() -> io::Result<Self> {
        let (config, inherited) = config_from_env()?;
        Ok(Self { config, inherited, ..Self::default() })
    }

    /// Adds the addresses in a comma-separated `list`.
    pub fn add_addresses(&mut self, list: &str) {
        self.config.addresses.extend(split_addresses(list));
    }

    /// Sets the secret, in place of the environment's.
    pub fn set_secret(&mut self, secret: Secret) {
        self.inherited.secret_loader = None;
        self.config.secret = secret;
    }

    /// Reads the secret from a file, now and whenever a server refuses it.
    ///
    /// # Errors
    /// See [`ClientBuilder::secret_file`](super::ClientBuilder::secret_file).
    pub fn set_secret_file(&mut self, path: &Path) -> io::Result<()> {
        let (secret, loader) = SecretLoader::of_file(path)?;
        self.secret_loader = Some(loader);
        self.set_secret(secret);
        Ok(())
    }

    /// Sets the function that returns the current secret.
    pub fn set_secret_loader(&mut self, load: impl Fn() -> io::Result<Secret> + Send + Sync + 'static) {
        self.secret_loader = Some(SecretLoader::new(load));
    }

    /// Creates what a driver needs, and the client's standby, which does nothing until it [backs](Standby::back) one.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if the configuration is invalid.
    pub fn start(self, has_custom_resolver: bool) -> Result<(Arc<Shared>, Addresses, Standby), ConfigError> {
        let Self { mut config, base_protocol, expects_secret, secret_loader, inherited } = self;
        let is_default_with_secret = inherited.complete(&mut config.addresses, &config.secret)?;
        let shared = if base_protocol { start(config.clone()) } else { start_extended(config.clone()) }?;
        if !base_protocol {
            shared.call(|broker, _| broker.excuse_pauses());
        }
        if expects_secret || is_default_with_secret {
            shared.call(|broker, _| broker.expect_secret());
        }
        if let Some(loader) = secret_loader.or(inherited.secret_loader) {
            shared.set_secret_loader(loader);
        }
        let addresses = Addresses::new(config.addresses.clone());
        let standby = Standby::new(&shared, config, addresses.clone(), has_custom_resolver);
        Ok((shared, addresses, standby))
    }
}
