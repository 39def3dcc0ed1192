//! Explains why a command cannot be executed, before or after the attempt.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::unistd::{AccessFlags, faccessat};
use ticketing_program::Escaped;

use super::search::{candidates, find};
use crate::exit::{Failure, NOT_EXECUTABLE, NOT_FOUND};

/// The number of bytes of a `#!` line that the kernel reads.
const LONGEST_FIRST_LINE: u64 = 256;

/// Fails if `command` certainly cannot start. It may fail to start even so, as a binary without its loader does.
pub(super) fn check_executable(command: &OsStr) -> Result<(), Failure> {
    let words = resolve(command).map_err(|error| explain(command, &error))?;
    // `#!/usr/bin/env NAME` searches for the real interpreter.
    if let [env, name] = &words[..]
        && Path::new(env).ends_with("env")
        && !name.as_bytes().starts_with(b"-")
        && !name.as_bytes().contains(&b'=')
        && let Err(error) = resolve(name)
    {
        let Failure { code, message } = explain(name, &error);
        return Err(Failure::new(code, format_args!("{}: interpreter {message}", shown(command))));
    }
    Ok(())
}

/// Returns the message and exit code for the `error` of `execvp`.
pub(super) fn explain(command: &OsStr, error: &io::Error) -> Failure {
    let name = shown(command);
    if error.kind() != ErrorKind::NotFound {
        return Failure::new(NOT_EXECUTABLE, format_args!("{name}: cannot execute: {error}"));
    }
    let Some(file) = find(command) else { return Failure::new(NOT_FOUND, format_args!("{name}: not found")) };
    // The file exists, so its interpreter is missing.
    let interpreter = interpreter_line(&file).first().map(|path| format!(" {}", shown(path)));
    Failure::new(
        NOT_EXECUTABLE,
        format_args!("{name}: interpreter{} not found", interpreter.unwrap_or_default()),
    )
}

/// Searches as `execvp` does, which skips files that it cannot execute. Returns the words of the file's `#!` line.
fn resolve(command: &OsStr) -> io::Result<Vec<OsString>> {
    let mut failure = io::Error::from(Errno::ENOENT);
    for file in candidates(command) {
        let checked = check_file(&file).and_then(|()| {
            let words = interpreter_line(&file);
            words.first().map_or(Ok(()), |interpreter| check_file(interpreter.as_ref()))?;
            Ok(words)
        });
        match checked {
            Ok(words) => return Ok(words),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn check_file(file: &Path) -> io::Result<()> {
    if !file.metadata()?.is_file() {
        return Err(Errno::EACCES.into());
    }
    Ok(faccessat(AT_FDCWD, file, AccessFlags::X_OK, AtFlags::AT_EACCESS)?)
}

/// Returns the words of a script's `#!` line, and none for another file.
fn interpreter_line(script: &Path) -> Vec<OsString> {
    let mut start = Vec::new();
    let read = File::open(script).and_then(|file| file.take(LONGEST_FIRST_LINE).read_to_end(&mut start));
    let Some(rest) = start.strip_prefix(b"#!").filter(|_| read.is_ok()) else { return Vec::new() };
    let line = rest.split(|byte| b"\n\0".contains(byte)).next().unwrap_or_default();
    let words = line.split(|byte| b" \t".contains(byte)).filter(|word| !word.is_empty());
    words.map(|word| OsStr::from_bytes(word).to_owned()).collect()
}

fn shown(name: &OsStr) -> String {
    Escaped(&name.to_string_lossy()).to_string()
}
