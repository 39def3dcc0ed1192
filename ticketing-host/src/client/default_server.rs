//! The default server of a client that is configured from the environment, and the signs that it is the wrong one.

use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ticketing_proto::client::ConfigError;
use ticketing_proto::limits::DEFAULT_PORT;
use ticketing_proto::wire::auth::Secret;

const SYSTEM_DIRECTORY: &str = "/etc/ticketing";
/// The variables that name a service's addresses for the other protocols.
const VARIABLES: [&str; 2] = ["TICKETING_URL", "TICKETING_ADMIN_SERVERS"];
/// The client files of `cluster init`, also where a copy of their whole directory puts them.
const FILES: [&str; 4] = ["client.toml", "client.env", "env", "client/client.toml"];

/// Adds the default server if there is no address. Fails instead if a variable or file suggests other servers.
///
/// Returns whether the server must also [ask for the secret](ticketing_proto::client::Broker::expect_secret).
pub(super) fn fall_back_to_default(
    addresses: &mut Vec<Box<str>>,
    secret: &Secret,
) -> Result<bool, ConfigError> {
    if !addresses.is_empty() {
        return Ok(false);
    }
    if let Some(sign) = find_sign(|name| env::var_os(name), Path::new(SYSTEM_DIRECTORY)) {
        return Err(ConfigError::WrongDefault { sign: sign.into() });
    }
    addresses.push(format!("127.0.0.1:{DEFAULT_PORT}").into());
    Ok(!secret.is_empty())
}

fn find_sign(variable: impl Fn(&str) -> Option<OsString>, system: &Path) -> Option<String> {
    for name in VARIABLES {
        if variable(name).is_some_and(|value| !value.is_empty()) {
            return Some(format!("{name} is set"));
        }
    }
    let configured = variable("XDG_CONFIG_HOME").map(PathBuf::from);
    let home = variable("HOME").map(|home| PathBuf::from(home).join(".config"));
    let of_user = configured.into_iter().chain(home).filter(|path| path.is_absolute());
    let directories = of_user.map(|path| path.join("ticketing")).chain([system.to_path_buf()]);
    let mut paths = directories.flat_map(|directory| FILES.map(|name| directory.join(name)));
    paths.find_map(|path| match path.symlink_metadata() {
        Ok(_) => Some(format!("{} exists, which this library does not read", path.display())),
        // Some ways of switching users keep the previous user's HOME, so only the system's directory counts.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && path.parent() == Some(system) => {
            Some(format!("{} exists and is not readable", system.display()))
        }
        Err(_) => None,
    })
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn default_server_never_joins_another_address() {
        let mut addresses: Vec<Box<str>> = vec!["a:1".into()];
        assert_eq!(fall_back_to_default(&mut addresses, &Secret::new(*b"secret")), Ok(false));
        assert_eq!(addresses.join(","), "a:1");
    }

    #[test]
    fn variables_and_client_files_are_signs_of_another_server() {
        let dir = tempfile::tempdir().expect("a directory");
        let system = dir.path().join("etc");
        let sign = |set: &str, value: &str| {
            find_sign(|name: &str| (name == set).then(|| OsString::from(value)), &system).unwrap_or_default()
        };
        let home = dir.path().to_str().expect("UTF-8");
        assert_eq!(sign("HOME", home), "");
        assert_eq!(sign("TICKETING_URL", ""), "");
        assert_eq!(sign("TICKETING_URL", "https://locks.example"), "TICKETING_URL is set");

        let of_user = dir.path().join(".config/ticketing");
        fs::create_dir_all(&of_user).expect("a directory");
        fs::write(of_user.join("client.env"), "").expect("a file");
        assert!(sign("HOME", home).contains("client.env exists"));

        fs::create_dir_all(&system).expect("a directory");
        fs::write(system.join("client.toml"), "").expect("a file");
        assert!(sign("HOME", "").contains("client.toml exists"));
    }
}
