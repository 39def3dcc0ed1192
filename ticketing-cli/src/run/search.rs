//! Looks up commands in `PATH`.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

/// What `execvp` searches if `PATH` is not set.
const DEFAULT_PATH: &str = "/bin:/usr/bin";

/// Returns the file that `command` names.
pub(super) fn find(command: &OsStr) -> Option<PathBuf> {
    candidates(command).into_iter().find(|file| file.is_file())
}

/// Returns the paths that `execvp` tries, in order.
pub(super) fn candidates(command: &OsStr) -> Vec<PathBuf> {
    let is_path = command.is_empty() || command.as_bytes().contains(&b'/');
    let path = if is_path { OsString::new() } else { env::var_os("PATH").unwrap_or(DEFAULT_PATH.into()) };
    env::split_paths(&path).map(|directory| directory.join(command)).collect()
}
