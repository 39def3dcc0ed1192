//! Detects a key that was probably meant as part of the command.

use std::ffi::OsString;
use std::path::Path;

use nix::unistd::{AccessFlags, access};
use ticketing_program::Escaped;

use super::search::find;

pub(super) const FORM: &str = "use `ticketing run KEY -- COMMAND`";

/// Programs whose arguments name another program, so that the command line still works without them.
const WRAPPERS: &str = "bash busybox chronic chroot chrt dash doas env exec flock ionice ksh nice node nohup perl php \
    python python3 ruby runuser setpriv setsid sh stdbuf strace sudo taskset time timeout unshare xargs zsh";

/// Returns the error, if any, for `run KEY COMMAND…` without `--` between the two. `has_key_option` means `--key`.
pub(super) fn in_key(key: &str, command: &[OsString], has_key_option: bool) -> Option<String> {
    let program = command.first()?;
    if Path::new(key).file_name() == Path::new(program).file_name() {
        return None;
    }
    let is_missing = find(program).is_none();
    let is_program = find(key.as_ref()).is_some_and(|file| access(&file, AccessFlags::X_OK).is_ok());
    let name = if is_program { key.rsplit('/').next()? } else { key };
    let is_wrapper = WRAPPERS.split(' ').any(|wrapper| wrapper == name);
    let shown = Escaped(key);
    let program = program.to_string_lossy();
    let advice = "or put `--` after it to lock it";
    if is_assignment(key) {
        Some(format!(
            "`{shown}` would be a key, not a variable; use `ticketing run KEY -- env {shown} COMMAND`, {advice}"
        ))
    } else if has_key_option && (is_program || is_wrapper) {
        Some(format!("`{shown}` would be a key, not the command; put `--` before it to run it, {advice}"))
    } else if is_wrapper || (is_program && is_missing) {
        Some(format!("`{shown}` would be the key, not the command; {FORM}, {advice}"))
    } else if is_missing && command.iter().any(|word| word == "--") {
        Some(format!("`{}` would be the command, not a key; add keys with --key", Escaped(&program)))
    } else {
        None
    }
}

/// Returns whether `word` looks like `NAME=value`.
fn is_assignment(word: &str) -> bool {
    word.split_once('=').is_some_and(|(name, _)| {
        name.starts_with(|first: char| first.is_ascii_uppercase())
            && name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
    })
}
