//! Explains why a command cannot be executed, before or after the attempt.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::unistd::{AccessFlags, faccessat};
use ticketing_program::Escaped;

use super::search::{candidates, find};
use crate::exit::{Failure, NOT_EXECUTABLE, NOT_FOUND};

/// The number of bytes of a `#!` line that the kernel reads.
const LONGEST_FIRST_LINE: u64 = 256;

/// The interpreters that reject several options in one argument. Others, such as Perl, split it.
const SHELLS: [&str; 3] = ["sh", "bash", "dash"];

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Fails if `command` certainly cannot start. It may fail to start even so, as a binary without its loader does.
pub(super) fn check_executable(command: &OsStr) -> Result<(), Failure> {
    let file = resolve(command).map_err(|error| explain(command, &error))?;
    let script = shown(command);
    if read_start(&file).strip_prefix(BYTE_ORDER_MARK).is_some_and(|rest| rest.starts_with(b"#!")) {
        return Err(Failure::new(
            NOT_EXECUTABLE,
            format_args!(
                "{script}: a byte order mark hides the `#!` line; save the script as UTF-8 without a BOM"
            ),
        ));
    }
    let words = interpreter_line(&file);
    let [interpreter, name] = &words[..] else { return Ok(()) };
    let interpreter = Path::new(interpreter);
    if SHELLS.iter().any(|shell| interpreter.ends_with(shell)) && name.as_bytes().iter().any(is_blank) {
        return Err(Failure::new(
            NOT_EXECUTABLE,
            format_args!(
                "{script}: its `#!` line passes `{}` to the shell as one argument; use `set` in the script",
                shown(name)
            ),
        ));
    }
    // `#!/usr/bin/env NAME` searches for the real interpreter.
    if !interpreter.ends_with("env") || is_split_option(name.as_bytes()) {
        return Ok(());
    }
    let Err(error) = resolve(name) else { return Ok(()) };
    if name.as_bytes().iter().any(is_blank) {
        let name = shown(name);
        return Err(Failure::new(
            NOT_EXECUTABLE,
            format_args!(
                "{script}: its `#!` line passes `{name}` to env as one argument; use `env -S {name}`"
            ),
        ));
    }
    if name.as_bytes().starts_with(b"-") || name.as_bytes().contains(&b'=') {
        return Ok(());
    }
    let Failure { code, message } = explain(name, &error);
    Err(Failure::new(code, format_args!("{script}: interpreter {message}")))
}

/// Returns whether `env` splits this argument into words: it starts with `-S`, `-vS` or `--split-string`.
fn is_split_option(argument: &[u8]) -> bool {
    let Some(options) = argument.strip_prefix(b"-") else { return false };
    options.starts_with(b"-s")
        || options.iter().find(|byte| byte.is_ascii_uppercase() || is_blank(byte)) == Some(&b'S')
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

/// Searches as `execvp` does, which skips files that it cannot execute.
fn resolve(command: &OsStr) -> io::Result<PathBuf> {
    let mut failure = io::Error::from(Errno::ENOENT);
    for file in candidates(command) {
        let checked = check_file(&file).and_then(|()| {
            interpreter_line(&file).first().map_or(Ok(()), |interpreter| check_file(interpreter.as_ref()))
        });
        match checked {
            Ok(()) => return Ok(file),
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

/// Returns the interpreter and the arguments of a script's `#!` line, and nothing for another file.
fn interpreter_line(script: &Path) -> Vec<OsString> {
    // Linux passes the rest of the line as one argument, and macOS splits it.
    let most = if cfg!(target_vendor = "apple") { usize::MAX } else { 2 };
    let start = read_start(script);
    let Some(rest) = start.strip_prefix(b"#!") else { return Vec::new() };
    let line = rest.split(|byte| b"\n\0".contains(byte)).next().unwrap_or_default();
    let words = trim(line).splitn(most, is_blank).map(trim).filter(|word| !word.is_empty());
    words.map(|word| OsStr::from_bytes(word).to_owned()).collect()
}

/// Returns the bytes in which the kernel looks for a `#!` line, or none if the file cannot be read.
fn read_start(file: &Path) -> Vec<u8> {
    let mut start = Vec::new();
    let read = File::open(file).and_then(|file| file.take(LONGEST_FIRST_LINE).read_to_end(&mut start));
    read.map_or_default(|_| start)
}

/// Removes the blanks at both ends. Like the kernel, it keeps a carriage return.
fn trim(text: &[u8]) -> &[u8] {
    let start = text.iter().take_while(|byte| is_blank(byte)).count();
    let end = text.iter().rposition(|byte| !is_blank(byte)).map_or(start, |last| last + 1);
    &text[start..end]
}

fn is_blank(byte: &u8) -> bool {
    b" \t".contains(byte)
}

fn shown(name: &OsStr) -> String {
    Escaped(&name.to_string_lossy()).to_string()
}
