//! What a server refuses unless an option allows it.

use std::net::SocketAddr;

use super::settings::{Settings, is_loopback};
use crate::failure::Failure;
use crate::state::check_expanded;

impl Settings {
    /// Checks that the server neither forgets its locks nor exposes its admin API by accident.
    ///
    /// # Errors
    /// Fails with a message that names the option to add or remove.
    pub fn check_safe_defaults(&self) -> Result<(), Failure> {
        self.check_state_choice()?;
        let Some(admin) = self.admin else { return Ok(()) };
        if self.has_authentication() && self.loaded.admin_token.is_empty() {
            return Err(Failure::usage(format_args!(
                "clients need a secret, but any local user could break locks through --admin {admin}; add \
                 --admin-token-file FILE, with a random token of at least 16 bytes in that file"
            )));
        }
        self.check_encrypted("--admin", admin)
    }

    /// Checks that bearer tokens for `address`, the value of `flag`, do not cross the network unencrypted.
    ///
    /// # Errors
    /// Fails on a non-loopback address without TLS, unless `--http-allow-plaintext` is set.
    pub fn check_encrypted(&self, flag: &str, address: SocketAddr) -> Result<(), Failure> {
        if is_loopback(&address) || self.loaded.tls.is_some() || self.allow_plaintext {
            return Ok(());
        }
        Err(Failure::usage(format_args!(
            "{flag} {address} is not loopback, and bearer tokens would be sent unencrypted; set --tls-cert \
             and --tls-key, or pass --http-allow-plaintext on a trusted network"
        )))
    }

    /// Checks that the server has either a state directory or `--in-memory`.
    ///
    /// # Errors
    /// Fails if it has both or neither, or if the directory has an unexpanded `~`.
    pub fn check_state_choice(&self) -> Result<(), Failure> {
        match (&self.state_dir, self.is_in_memory) {
            (Some(path), false) => check_expanded(path),
            (None, true) => Ok(()),
            (Some(path), true) => Err(Failure::usage(format_args!(
                "--in-memory conflicts with the state directory {}; remove --in-memory, TICKETING_IN_MEMORY \
                 or `in-memory` in the configuration file",
                path.display()
            ))),
            (None, false) => Err(Failure::usage(
                "no state directory is set, so a restart would forget held locks and could grant them again; \
                 add --state-dir ~/.ticketing (or set TICKETING_STATE_DIR), or --in-memory for a test server",
            )),
        }
    }
}
