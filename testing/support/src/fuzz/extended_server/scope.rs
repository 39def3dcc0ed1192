//! The rights of the clients' secrets.

use ticketing_proto::server::{Credential, Credentials};
use ticketing_proto::wire::auth::Secret;

/// The shared secret, and those of the named credentials.
pub(super) const SECRETS: [&str; 3] = ["shared", "one", "two"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scope {
    Prefix(&'static str),
    ReadOnly,
    Removed,
}

/// The keys that a request names, comma-separated, and whether it only reads them.
#[derive(Clone, Copy)]
pub(super) struct Need {
    pub(super) keys: &'static str,
    pub(super) is_read: bool,
}

impl Scope {
    pub(super) const FULL: Self = Self::Prefix("");
    pub(super) const ALL: [Self; 5] =
        [Self::FULL, Self::Prefix("a"), Self::Prefix("b"), Self::ReadOnly, Self::Removed];

    pub(super) fn allows(self, need: Need) -> bool {
        match self {
            Self::Prefix(prefix) => need.keys.split_terminator(',').all(|key| key.starts_with(prefix)),
            Self::ReadOnly => need.is_read,
            Self::Removed => false,
        }
    }
}

pub(super) fn secret(account: usize) -> Secret {
    Secret::new(SECRETS[account].as_bytes())
}

/// Returns the named credentials, given the scope of each secret.
pub(super) fn credentials(scopes: [Scope; SECRETS.len()]) -> Credentials {
    let named = (1..SECRETS.len()).filter_map(|account| {
        let with_prefix =
            |prefix: &str| Credential::new(SECRETS[account], secret(account), [prefix]).unwrap();
        match scopes[account] {
            Scope::Prefix(prefix) => Some(with_prefix(prefix)),
            Scope::ReadOnly => Some(with_prefix("").read_only()),
            Scope::Removed => None,
        }
    });
    Credentials::new(named.collect()).unwrap()
}
