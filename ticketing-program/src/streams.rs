//! A server's output besides its log. Like the log, it cannot block the server when a stream is full.

use std::io;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{retry_on_intr, write};

use crate::failure::{Failure, print_line};
use crate::thread::start_thread;

/// The maximum time that a fatal error waits for stderr to have space.
const ERROR_TIMEOUT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// The number of bytes that a writable pipe accepts without blocking: `PIPE_BUF`.
const CHUNK_LEN: usize = if cfg!(target_os = "linux") { 4096 } else { 512 };

/// Prints the ready line from a separate thread, which waits for as long as stdout is full.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn print_ready(line: String) -> Result<(), Failure> {
    start_thread("ready", move || print_line(format_args!("{line}")))
}

/// Prints a server's fatal error and returns its exit code. Drops the message if stderr stays full or is closed.
///
/// This needs no thread, because the error may be that none can start. It also avoids the lock of
/// [`io::Stderr`], which a blocked log thread holds.
#[must_use]
pub fn print_failure(program: &str, failure: &Failure) -> u8 {
    let stderr = io::stderr();
    let line = format!("{program}: {}\n", failure.message);
    let mut rest = line.as_bytes();
    let mut writable = [PollFd::new(&stderr, PollFlags::OUT)];
    while !rest.is_empty()
        && retry_on_intr(|| poll(&mut writable, Some(&ERROR_TIMEOUT))) != Ok(0)
        && let Ok(written @ 1..) = retry_on_intr(|| write(&stderr, &rest[..rest.len().min(CHUNK_LEN)]))
    {
        rest = &rest[written..];
    }
    failure.code
}
