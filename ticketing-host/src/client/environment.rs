//! Reads a client's configuration from the environment variables of the `ticketing` CLI.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::{env, mem};

use ticketing_proto::client::{BrokerConfig, ConfigError};
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::Secret;
use tracing::warn;

use super::default_server::fall_back_to_default;
use super::reload::SecretLoader;
use crate::input::{parse_server_address, read_secret, remove_repeats};

const SERVERS: &str = "TICKETING_SERVERS";
const SECRET: &str = "TICKETING_SECRET";
const SECRET_FILE: &str = "TICKETING_SECRET_FILE";
const TLS: &str = "TICKETING_TLS";
const TLS_CA: &str = "TICKETING_TLS_CA";
const TLS_NAME: &str = "TICKETING_TLS_NAME";

/// The settings from the environment that a builder keeps apart from its explicit ones, which replace them.
#[derive(Default, Debug)]
pub(super) struct Inherited {
    /// `None` if the builder does not use the environment.
    addresses: Option<Vec<Box<str>>>,
    /// Reads `TICKETING_SECRET_FILE` again.
    pub(super) secret_loader: Option<SecretLoader>,
}

impl Inherited {
    /// Removes repeats from the explicit `addresses`. If there are none, supplies the environment's or the default.
    ///
    /// Returns whether to [expect a secret](ticketing_proto::client::Broker::expect_secret).
    ///
    /// # Errors
    /// Fails if it would supply the default despite a sign of another server.
    pub(super) fn complete(
        &self,
        addresses: &mut Vec<Box<str>>,
        secret: &Secret,
    ) -> Result<bool, ConfigError> {
        remove_repeats(addresses);
        let Some(inherited) = &self.addresses else { return Ok(false) };
        if addresses.is_empty() {
            addresses.clone_from(inherited);
        }
        let is_used = |address: &str| addresses.iter().any(|used| used.eq_ignore_ascii_case(address));
        if !inherited.iter().all(|address| is_used(address)) {
            warn!(
                "using {} in place of {SERVERS}={}, because the program sets its own addresses; list every node there",
                addresses.join(","),
                inherited.join(",")
            );
        }
        fall_back_to_default(addresses, secret)
    }
}

/// Returns the process environment's secret and TLS settings as a configuration without addresses, and the rest.
///
/// # Errors
/// See [`ClientBuilder::from_env`](super::ClientBuilder::from_env).
pub(super) fn config_from_env() -> io::Result<(BrokerConfig, Inherited)> {
    let (mut config, secret_loader) = Environment(|name: &str| env::var_os(name)).config()?;
    let addresses = Some(mem::take(&mut config.addresses));
    Ok((config, Inherited { addresses, secret_loader }))
}

/// A function that looks up a variable.
struct Environment<F>(F);

impl<F: Fn(&str) -> Option<OsString>> Environment<F> {
    fn config(&self) -> io::Result<(BrokerConfig, Option<SecretLoader>)> {
        let mut addresses = self.addresses()?;
        remove_repeats(&mut addresses);
        let (secret, loader) = self.secret()?;
        let config = BrokerConfig { secret, tls: self.tls()?, ..BrokerConfig::new(addresses, 0) };
        if self.0(SERVERS).is_some() {
            config.check().map_err(|error| invalid(SERVERS, error))?;
        }
        Ok((config, loader))
    }

    /// Refuses an empty value, so that a failed substitution cannot turn off authentication or TLS.
    fn value(&self, name: &str) -> io::Result<Option<OsString>> {
        match self.0(name) {
            Some(value) if value.is_empty() => Err(invalid(name, "the value is empty; set one or unset it")),
            value => Ok(value),
        }
    }

    fn text(&self, name: &str) -> io::Result<Option<String>> {
        let text = self.value(name)?.map(OsString::into_string).transpose();
        text.map_err(|_| invalid(name, "the value is not UTF-8"))
    }

    fn addresses(&self) -> io::Result<Vec<Box<str>>> {
        let list = self.text(SERVERS)?.unwrap_or_default();
        let words = list.split(',').flat_map(str::split_whitespace);
        let parsed = words.map(|word| match parse_server_address(word) {
            Ok(address) => Ok(address.into_boxed_str()),
            Err(cause) => Err(invalid(SERVERS, cause)),
        });
        parsed.collect()
    }

    fn secret(&self) -> io::Result<(Secret, Option<SecretLoader>)> {
        match (self.value(SECRET)?, self.value(SECRET_FILE)?) {
            (None, None) => Ok((Secret::default(), None)),
            (Some(_), Some(_)) => {
                Err(invalid(SECRET, format_args!("{SECRET_FILE} is set too; unset one of them")))
            }
            (Some(secret), None) => Ok((Secret::new(secret.into_encoded_bytes()), None)),
            (None, Some(path)) => {
                // The message omits the path, which may be the secret itself in the wrong variable.
                let secret = read_secret(Path::new(&path)).map_err(|error| {
                    io::Error::new(error.kind(), format!("{SECRET_FILE}: cannot read the file: {error}"))
                })?;
                Ok((secret, Some(SecretLoader::rereading(Path::new(&path))?)))
            }
        }
    }

    fn tls(&self) -> io::Result<Option<ClientTls>> {
        let is_implied = || self.0(TLS_CA).is_some() || self.0(TLS_NAME).is_some();
        let is_enabled = match self.text(TLS)?.map(|text| text.to_ascii_lowercase()).as_deref() {
            None => is_implied(),
            Some("true" | "1" | "yes" | "on") => true,
            Some("false" | "0" | "no" | "off") => false,
            Some(other) => return Err(invalid(TLS, format_args!("{other:?} is neither true nor false"))),
        };
        is_enabled.then(|| self.trust()).transpose()
    }

    #[cfg(feature = "tls")]
    fn trust(&self) -> io::Result<ClientTls> {
        use crate::tls::{client_with_authorities, client_with_system_authorities};

        let tls = match self.value(TLS_CA)? {
            Some(file) => {
                client_with_authorities(Path::new(&file)).map_err(|error| invalid(TLS_CA, error))?
            }
            None => client_with_system_authorities().map_err(|error| invalid(TLS, error))?,
        };
        match self.text(TLS_NAME)? {
            Some(name) => tls.server_name(&name).map_err(|error| invalid(TLS_NAME, error)),
            None => Ok(tls),
        }
    }

    #[cfg(not(feature = "tls"))]
    fn trust(&self) -> io::Result<ClientTls> {
        let name = [TLS_CA, TLS_NAME].into_iter().find(|name| self.0(name).is_some()).unwrap_or(TLS);
        Err(invalid(name, "this program was built without TLS; enable the client's `tls` feature"))
    }
}

fn invalid(variable: &str, cause: impl Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, format!("{variable}: {cause}"))
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::fs;

    use super::*;

    /// Reads the variables in `set`. One server is the default.
    fn read(set: &[(&str, &str)]) -> io::Result<(BrokerConfig, Option<SecretLoader>)> {
        let all = || set.iter().chain(&[(SERVERS, "127.0.0.1:1")]);
        Environment(|name: &str| all().find(|(known, _)| *known == name).map(|(_, value)| value.into()))
            .config()
    }

    fn config(set: &[(&str, &str)]) -> BrokerConfig {
        read(set).expect("valid variables").0
    }

    fn error(set: &[(&str, &str)]) -> String {
        read(set).expect_err("an invalid variable").to_string()
    }

    #[test]
    fn servers_are_separated_by_commas_or_whitespace() {
        let config = config(&[(SERVERS, "a:1, b:2\n[::1]:3,")]);
        assert_eq!(config.addresses, ["a:1", "b:2", "[::1]:3"].map(Box::from));
        assert!(config.secret.is_empty() && config.tls.is_none());
    }

    #[test]
    fn addresses_are_completed_as_in_the_cli() {
        let config = config(&[(SERVERS, "a ::1 17001 A:5225")]);
        assert_eq!(config.addresses.join(","), "a:5225,[::1]:5225,127.0.0.1:17001");
    }

    #[test]
    fn servers_may_be_unset() {
        let (config, _) = Environment(|_: &str| None).config().expect("no variable is required");
        assert!(config.addresses.is_empty());
    }

    #[test]
    fn errors_name_the_variable_and_the_cause() {
        for (name, value, cause) in [
            (SERVERS, "", "empty"),
            (SERVERS, " , ", "no address"),
            (SERVERS, "a:0", "1 to 65535"),
            (SERVERS, "http://a:1", "not a URL"),
            ("TICKETING_SECRET", "", "empty"),
            ("TICKETING_SECRET_FILE", "", "empty"),
            (TLS, "", "empty"),
            (TLS, "maybe", "neither true nor false"),
        ] {
            let error = error(&[(name, value)]);
            assert!(error.starts_with(&format!("{name}: ")) && error.contains(cause), "{error}");
        }
    }

    #[test]
    fn secret_file_is_read_and_can_be_reloaded() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("secret");
        fs::write(&path, "from the file\n").expect("a file");
        let (config, loader) =
            read(&[("TICKETING_SECRET_FILE", path.to_str().expect("UTF-8"))]).expect("valid");
        assert!(config.secret == Secret::new(*b"from the file") && loader.is_some());
    }

    #[test]
    fn errors_never_show_the_secret() {
        let misplaced = [("TICKETING_SECRET_FILE", "hunter2")];
        let twice = [("TICKETING_SECRET", "hunter2"), ("TICKETING_SECRET_FILE", "hunter2")];
        for error in [error(&misplaced), error(&twice)] {
            assert!(error.contains("TICKETING_SECRET_FILE") && !error.contains("hunter2"), "{error}");
        }
    }

    /// With or without the `tls` feature, the client must not fall back to plaintext.
    #[test]
    fn ca_implies_tls_unless_tls_is_off() {
        assert!(error(&[(TLS_CA, "/nonexistent")]).starts_with("TICKETING_TLS_CA: "));
        assert!(error(&[(TLS_CA, "")]).starts_with("TICKETING_TLS_CA: "));
        assert!(config(&[(TLS, "OFF"), (TLS_CA, "/nonexistent")]).tls.is_none());
    }

    #[cfg(feature = "tls")]
    #[test]
    fn tls_name_replaces_the_host() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("ca.pem");
        let authority = rcgen::generate_simple_self_signed(["ca".to_owned()]).expect("a certificate");
        fs::write(&path, authority.cert.pem()).expect("a file");
        let ca = (TLS_CA, path.to_str().expect("UTF-8"));
        let tls = config(&[ca, (TLS_NAME, "locks.example")]).tls.expect("TLS is implied");
        assert_eq!(tls.name_at("a:1").expect("a name").to_str(), "locks.example");
        assert!(error(&[ca, (TLS_NAME, "not a name")]).starts_with("TICKETING_TLS_NAME: "));
    }
}
