//! Loads the secret from a file or the environment (`AU-9`). Servers and clients use the same rules.

use std::env;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use ticketing_host::input::{MAX_SECRET_FILE, MIN_SECRET, bearer_token, read_file, secret_hint};
use ticketing_proto::wire::auth::Secret;

use super::guessable::guessable;
use super::permissions::permission_warning;
use crate::failure::Failure;

/// The environment variable that contains the secret.
pub const SECRET_VARIABLE: &str = "TICKETING_SECRET";
/// The environment variable that contains the path of the secret file.
pub(crate) const SECRET_FILE_VARIABLE: &str = "TICKETING_SECRET_FILE";
/// The environment variables that supply the secret. Remove them from the environment before running a user's command.
pub const SECRET_VARIABLES: [&str; 2] = [SECRET_VARIABLE, SECRET_FILE_VARIABLE];
/// The name of the client secret in error messages.
pub const SECRET: &str = "secret";
/// The name of the admin token in error messages.
pub const ADMIN_TOKEN: &str = "admin token";

/// The values of the [`SECRET_VARIABLES`].
#[derive(Default)]
pub struct SecretVariables {
    secret: Option<OsString>,
    file: Option<OsString>,
}

impl SecretVariables {
    /// Reads the variables from the process environment.
    #[must_use]
    pub fn from_env() -> Self {
        Self::from_lookup(|name| env::var_os(name))
    }

    /// Reads the variables through `lookup`.
    pub(crate) fn from_lookup(lookup: impl Fn(&str) -> Option<OsString>) -> Self {
        Self { secret: lookup(SECRET_VARIABLE), file: lookup(SECRET_FILE_VARIABLE) }
    }

    /// Returns the name of the variable that supplies the secret, unless a flag overrides it.
    pub(crate) const fn name(&self) -> Option<&'static str> {
        match (&self.secret, &self.file) {
            (Some(_), _) => Some(SECRET_VARIABLE),
            (None, Some(_)) => Some(SECRET_FILE_VARIABLE),
            (None, None) => None,
        }
    }
}

/// The source of a secret.
#[derive(Clone, Default, Debug)]
pub enum SecretSource {
    /// No secret is configured.
    #[default]
    None,
    /// A value that is fixed at startup, such as that of an environment variable.
    Variable(Secret),
    /// A file, which is read again on reload.
    File(PathBuf),
}

impl SecretSource {
    /// Returns the secret, which is empty if none is configured. Blocks on file I/O.
    ///
    /// `what` names the secret in error messages.
    ///
    /// # Errors
    /// Fails if the file is unreadable, empty or larger than 4096 bytes.
    pub fn read(&self, what: &str) -> Result<Secret, Failure> {
        match self {
            Self::None => Ok(Secret::default()),
            Self::Variable(secret) => Ok(secret.clone()),
            Self::File(path) => read(path, what),
        }
    }

    /// Reads a bearer token, without the whitespace that an HTTP header cannot carry. Blocks on file I/O.
    ///
    /// # Errors
    /// Fails like [`read`](Self::read), or if the token is blank or cannot be sent in a header.
    pub fn read_token(&self, what: &str) -> Result<Secret, Failure> {
        let secret = self.read(what)?;
        let is_sendable = |token: &[u8]| token.iter().all(|&byte| byte == b'\t' || !byte.is_ascii_control());
        let cause = match bearer_token(secret.expose()) {
            [] if !secret.is_empty() => "is blank",
            token if is_sendable(token) => return Ok(Secret::new(token)),
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "is in UTF-16",
            _ => "contains a newline or control character",
        };
        Err(Failure::usage(format_args!("the {what} {cause}; its file must contain one line of UTF-8")))
    }

    /// Names the source for a message.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::File(path) => format!("the file {}", path.display()),
            Self::None | Self::Variable(_) => "the configuration".to_owned(),
        }
    }

    /// Returns a warning if `secret`, read from this source, has bytes that were probably added by accident.
    pub(crate) fn hint(&self, secret: &Secret, variable: Option<&str>) -> Option<String> {
        let hint = secret_hint(secret)?;
        let fixed = Path::new(variable.unwrap_or("the configuration"));
        let source = if let Self::File(path) = self { path } else { fixed };
        Some(format!("the secret in {} {hint}, which counts as part of it", source.display()))
    }

    /// Returns a warning if the source is a world-readable or world-writable file.
    #[must_use]
    pub fn warning(&self, what: &str) -> Option<String> {
        match self {
            Self::File(path) => permission_warning(path, what),
            Self::None | Self::Variable(_) => None,
        }
    }
}

/// Selects the source of the secret.
///
/// `flag` (`--secret-file`) overrides the environment, which overrides `configured`, the path from the
/// configuration file. An empty source is an error; it never disables authentication.
///
/// # Errors
/// Fails if there is no `flag` and a variable is empty or both variables are set.
pub fn secret_source(
    flag: Option<&Path>,
    variables: SecretVariables,
    configured: Option<&Path>,
) -> Result<SecretSource, Failure> {
    let file = match (flag, variables.secret, variables.file) {
        (Some(path), _, _) => Some(path.to_owned()),
        (None, Some(_), Some(_)) => {
            return Err(Failure::usage(format_args!(
                "{SECRET_VARIABLE} and {SECRET_FILE_VARIABLE} are both set; unset one of them"
            )));
        }
        (None, Some(secret), None) => {
            return non_empty(secret.into_vec(), SECRET_VARIABLE, SECRET).map(SecretSource::Variable);
        }
        (None, None, Some(path)) if path.is_empty() => {
            return Err(Failure::usage(format_args!(
                "{SECRET_FILE_VARIABLE} is empty; set it to a path or unset it"
            )));
        }
        (None, None, Some(path)) => Some(PathBuf::from(path)),
        (None, None, None) => configured.map(Path::to_owned),
    };
    Ok(file.map_or(SecretSource::None, SecretSource::File))
}

/// Refuses a secret or token from `source` that is too short for a server (`AU-9`), or easy to guess.
pub(crate) fn check_for_server(what: &str, secret: &Secret, source: &str) -> Result<(), Failure> {
    match (secret.len(), guessable(secret.expose())) {
        (0, _) | (MIN_SECRET.., None) => Ok(()),
        (MIN_SECRET.., Some(why)) => Err(Failure::usage(format_args!(
            "the {what} from {source} {why}, so anyone could guess it; use a random value"
        ))),
        (len, _) => Err(Failure::usage(format_args!(
            "the {what} is too short ({len} bytes); use {MIN_SECRET} bytes or more in {source}"
        ))),
    }
}

/// Returns whether the name of a missing file looks like a random value, which must not reach a log.
fn may_be_secret(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    let is_encoded = name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+=".contains(byte));
    name.len() >= 24 && is_encoded && name.iter().any(u8::is_ascii_digit) && !path.exists()
}

fn read(path: &Path, what: &str) -> Result<Secret, Failure> {
    let shown = path.display();
    let mut secret = read_file(path, MAX_SECRET_FILE).map_err(|error| match may_be_secret(path) {
        true => {
            Failure::usage(format_args!("{what} file cannot be read: {error}; pass a path, not the {what}"))
        }
        false => Failure::usage(format_args!("{what} file {shown} cannot be read: {error}")),
    })?;
    strip_line_end(&mut secret);
    non_empty(secret, &format!("the file {shown}"), what)
}

/// Removes one trailing LF or CRLF.
fn strip_line_end(secret: &mut Vec<u8>) {
    if secret.ends_with(b"\n") {
        secret.pop();
        if secret.ends_with(b"\r") {
            secret.pop();
        }
    }
}

fn non_empty(secret: Vec<u8>, source: &str, what: &str) -> Result<Secret, Failure> {
    if secret.is_empty() {
        return Err(Failure::usage(format_args!(
            "{source} contains an empty {what}; provide one, or remove the setting to run without it"
        )));
    }
    Ok(Secret::new(secret))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn variables(secret: Option<&str>, file: Option<&str>) -> SecretVariables {
        SecretVariables::from_lookup(|name| match name {
            SECRET_VARIABLE => secret.map(Into::into),
            SECRET_FILE_VARIABLE => file.map(Into::into),
            _ => None,
        })
    }

    fn secret_file(content: &[u8]) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("secret");
        fs::write(&path, content).expect("a file");
        (dir, path)
    }

    fn find(
        flag: Option<&Path>,
        variables: SecretVariables,
        configured: Option<&Path>,
    ) -> Result<Secret, Failure> {
        secret_source(flag, variables, configured)?.read(SECRET)
    }

    #[test]
    fn one_trailing_newline_is_stripped() {
        let cases: [(&[u8], &[u8]); 7] = [
            (b"secret", b"secret"),
            (b"secret\n", b"secret"),
            (b"secret\r\n", b"secret"),
            (b"secret\n\n", b"secret\n"),
            (b"secret\r", b"secret\r"),
            (b" se\ncret \n", b" se\ncret "),
            (b"\xff\xfe\n", b"\xff\xfe"),
        ];
        for (content, secret) in cases {
            let (_dir, path) = secret_file(content);
            assert!(read(&path, SECRET) == Ok(Secret::new(secret)), "{content:?}");
        }
    }

    #[test]
    fn empty_or_missing_source_is_an_error() {
        for content in [&b""[..], b"\n", b"\r\n"] {
            let (_dir, path) = secret_file(content);
            assert_eq!(read(&path, SECRET).expect_err("an empty secret").code, crate::failure::USAGE);
        }
        assert!(find(None, variables(Some(""), None), None).is_err());
        assert!(find(None, variables(None, Some("")), None).is_err());
        assert!(find(Some(Path::new("/nonexistent")), variables(None, None), None).is_err());
        assert!(find(None, variables(None, None), Some(Path::new("/nonexistent"))).is_err());
        let (_dir, path) = secret_file(&[b'x'; 4097]);
        assert!(read(&path, SECRET).is_err());
    }

    #[test]
    fn secret_precedence_is_flag_then_environment_then_file() {
        let (_dir, path) = secret_file(b"from the flag\n");
        let (_other, other) = secret_file(b"from the file\n");
        let other_text = other.to_str().expect("UTF-8");
        let found = |flag, secret, file, configured| find(flag, variables(secret, file), configured);
        let flag = Secret::new(*b"from the flag");
        assert!(found(Some(&path), Some("env"), Some(other_text), Some(&other)) == Ok(flag));
        assert!(found(None, Some("env"), None, Some(&other)) == Ok(Secret::new(*b"env")));
        assert!(found(None, None, Some(other_text), Some(&path)) == Ok(Secret::new(*b"from the file")));
        assert!(found(None, None, None, Some(&other)) == Ok(Secret::new(*b"from the file")));
        assert!(found(None, None, None, None) == Ok(Secret::default()));
        assert!(found(None, Some("env"), Some(other_text), None).is_err(), "two sources of equal rank");
    }

    #[test]
    fn a_server_refuses_a_short_secret() {
        let check = |secret| check_for_server(SECRET, &secret, "");
        assert!(check(Secret::new([b'x'; 15])).is_err());
        assert!(check(Secret::new([b'x'; 16])).is_ok());
        assert!(check(Secret::default()).is_ok());
    }
}
