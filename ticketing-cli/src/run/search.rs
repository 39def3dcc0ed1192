//! Looks up commands in `PATH`.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

/// What `execvp` searches if `PATH` is not set.
const DEFAULT_PATH: &str = "/bin:/usr/bin";

/// Returns the file that `command` names.
pub(super) fn find(command: &OsStr) -> Option<PathBuf> {
    let is_path = command.as_bytes().contains(&b'/');
    let path = if is_path { OsString::new() } else { env::var_os("PATH").unwrap_or(DEFAULT_PATH.into()) };
    env::split_paths(&path).map(|directory| directory.join(command)).find(|file| file.is_file())
}
