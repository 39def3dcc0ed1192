//! Refuses the default server at any sign of another configuration, because a lock on the wrong server excludes no one.

use std::env;
use std::net::SocketAddr;
use std::path::PathBuf;

use ticketing_program::input::parse_server_address;
use ticketing_program::{Escaped, KnownVariables};
use ticketing_proto::address::host_of;
use ticketing_proto::limits::DEFAULT_PORT;

use super::SERVERS_VARIABLE;
use super::file::{self, SYSTEM_DIRECTORY, user_directory};
use crate::exit::Failure;

const ADMIN_VARIABLE: &str = "TICKETING_ADMIN_SERVERS";
/// The variables that name a service's addresses for the HTTP API, the admin API and the lock protocol.
const VARIABLES: [&str; 3] = ["TICKETING_URL", ADMIN_VARIABLE, SERVERS_VARIABLE];
/// The client files of `cluster init`, also where a copy of their whole directory puts them.
const FILES: [&str; 4] = [file::NAME, "client.env", "env", "client/client.toml"];

/// Fails if a variable or file suggests that the default lock server is the wrong one.
pub(super) fn check_default_server() -> Result<(), Failure> {
    let Some(sign) = find_sign() else { return Ok(()) };
    Err(Failure::usage(format_args!(
        "refusing the default server 127.0.0.1:{DEFAULT_PORT}, because {sign}; set --server or {SERVERS_VARIABLE} to \
         the servers that you mean"
    )))
}

/// Fails if a variable or file suggests that the admin API at the default `address` is the wrong one.
pub(crate) fn check_default_admin_api(address: &str) -> Result<(), Failure> {
    if env::var(SERVERS_VARIABLE).is_ok_and(|servers| is_on_this_host(&servers)) {
        return Ok(());
    }
    let Some(sign) = find_sign() else { return Ok(()) };
    Err(Failure::usage(format_args!(
        "refusing the default admin address {address}, because {sign}; set --admin or {ADMIN_VARIABLE} to the \
         address that you mean"
    )))
}

/// Returns whether `address` is one server on a loopback address.
fn is_on_this_host(address: &str) -> bool {
    let Ok(address) = parse_server_address(address) else { return false };
    address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback())
        || host_of(&address) == "localhost"
}

fn find_sign() -> Option<String> {
    let is_set = |name: &&str| env::var_os(name).is_some_and(|value| !value.is_empty());
    if let Some(name) = VARIABLES.into_iter().find(is_set) {
        return Some(format!("{name} is set"));
    }
    if let Some(name) = KnownVariables::find_misspelling(&[ADMIN_VARIABLE, SERVERS_VARIABLE], env::vars_os())
    {
        return Some(format!("{} is set", Escaped(&name.to_string_lossy())));
    }
    let mut paths = directories().into_iter().flat_map(|directory| FILES.map(|name| directory.join(name)));
    let path = paths.find(|path| path.symlink_metadata().is_ok())?;
    Some(format!("{} exists", Escaped(&path.to_string_lossy())))
}

/// Returns the directories of client files, including the one that `XDG_CONFIG_HOME` hides.
fn directories() -> Vec<PathBuf> {
    let home = env::var_os("HOME").map(|home| PathBuf::from(home).join(".config"));
    let of_user = user_directory().into_iter().chain(home).filter(|path| path.is_absolute());
    of_user.map(|path| path.join("ticketing")).chain([SYSTEM_DIRECTORY.into()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_loopback_address_is_on_this_host() {
        for address in ["5225", "127.0.0.1:5225", "127.0.0.2", "[::1]:5225", "localhost", "localhost:5225"] {
            assert!(is_on_this_host(address), "{address}");
        }
        for address in ["", "10.0.0.1:5225", "lock1", "localhost:5225,lock1:5225"] {
            assert!(!is_on_this_host(address), "{address}");
        }
    }
}
