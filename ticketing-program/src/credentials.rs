//! Loads and reloads the server's secret, admin token, certificate and key.

use std::path::PathBuf;

use ticketing_proto::tls::ServerTls;
use ticketing_proto::wire::auth::Secret;
use tracing::{error, info, warn};

use crate::failure::Failure;
use crate::openness::openness;
use crate::secret::{self, ADMIN_TOKEN, SECRET, SecretSource};

/// The sources of a server's secret, admin token, certificate and key.
#[derive(Clone, Default, Debug)]
pub struct Credentials {
    secret: SecretSource,
    /// The certificate's file, and the key's.
    tls: Option<(PathBuf, PathBuf)>,
    admin_token: SecretSource,
}

/// Credentials that have been loaded and validated.
#[derive(Default, Debug)]
pub struct Loaded {
    /// The TLS configuration. If set, every connection must use TLS (`TR-2`).
    pub tls: Option<ServerTls>,
    /// The secret that clients authenticate with. Empty if there is none.
    pub secret: Secret,
    /// The bearer token of the admin API. Empty if there is none.
    pub admin_token: Secret,
    /// The certificate's expiry time, in seconds since the Unix epoch.
    pub certificate_end: Option<u64>,
    /// The reason why clients will reject the certificate, if any.
    pub refusal: Option<String>,
    /// Problems that do not prevent serving, such as a world-readable key file.
    pub warnings: Vec<String>,
}

impl Credentials {
    /// Creates credentials from a secret source and, for TLS, a certificate file and a key file.
    ///
    /// # Errors
    /// Fails if only one of `certificate` and `key` is given.
    pub fn new(
        secret: SecretSource,
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
    ) -> Result<Self, Failure> {
        let tls = match (certificate, key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (Some(_), None) => {
                return Err(Failure::usage("--tls-cert requires --tls-key"));
            }
            (None, Some(_)) => {
                return Err(Failure::usage("--tls-key requires --tls-cert"));
            }
        };
        Ok(Self { secret, tls, admin_token: SecretSource::None })
    }

    /// The same with the operators' token out of this file.
    pub(crate) fn with_admin_token(self, file: Option<PathBuf>) -> Self {
        Self { admin_token: file.map_or(SecretSource::None, SecretSource::File), ..self }
    }

    /// Loads and validates the credentials. Blocks on file I/O.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, the secret or admin token is shorter than 16 bytes (`AU-9`),
    /// or TLS is configured without the `tls` feature.
    pub fn read(&self) -> Result<Loaded, Failure> {
        let secret = self.secret.read(SECRET)?;
        secret::check_for_server(SECRET, &secret)?;
        let admin_token = self.admin_token.read(ADMIN_TOKEN)?;
        secret::check_for_server(ADMIN_TOKEN, &admin_token)?;
        let mut loaded = Loaded { secret, admin_token, ..Loaded::default() };
        self.read_tls(&mut loaded)?;
        loaded.warnings.extend(self.secret.warning(SECRET));
        loaded.warnings.extend(self.admin_token.warning(ADMIN_TOKEN));
        if let Some((_, key)) = &self.tls {
            loaded.warnings.extend(openness(key, "key"));
        }
        Ok(loaded)
    }

    /// Reloads the credentials and passes them to `reload`. Blocks on file I/O.
    ///
    /// If loading fails or clients would reject the certificate, logs the error and does not call `reload`.
    pub fn read_again(&self, reload: impl FnOnce(Loaded)) {
        let refused = |why: String| error!(error = %why, "reload failed; keeping the current credentials");
        match self.read() {
            Ok(Loaded { refusal: Some(why), .. }) => refused(why),
            Ok(loaded) => {
                for warning in &loaded.warnings {
                    warn!("{warning}");
                }
                let (has_tls, has_secret) = (loaded.tls.is_some(), !loaded.secret.is_empty());
                reload(loaded);
                info!(tls = has_tls, secret = has_secret, "credentials reloaded");
            }
            Err(Failure { message, .. }) => refused(message),
        }
    }

    #[cfg(feature = "tls")]
    fn read_tls(&self, loaded: &mut Loaded) -> Result<(), Failure> {
        let Some((certificate, key)) = &self.tls else { return Ok(()) };
        let judged = ticketing_host::tls::ServerFiles::new(certificate, key)
            .read_and_judge()
            .map_err(Failure::usage)?;
        let shown = certificate.display();
        loaded.tls = Some(judged.tls);
        loaded.certificate_end = judged.end;
        loaded.refusal = judged.fault.map(|fault| format!("{shown}: {fault}"));
        let chain = judged.chain_faults.into_iter();
        loaded
            .warnings
            .extend(chain.map(|(number, fault)| format!("{shown}, certificate {number}: {fault}")));
        Ok(())
    }

    #[cfg(not(feature = "tls"))]
    fn read_tls(&self, _: &mut Loaded) -> Result<(), Failure> {
        match self.tls {
            None => Ok(()),
            Some(_) => Err(Failure::usage(
                "--tls-cert: this binary was built without TLS; rebuild with `--features tls`",
            )),
        }
    }
}
