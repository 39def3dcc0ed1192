//! Shows progress while waiting for the lock: a status line on a terminal, and otherwise periodic lines with
//! `--verbose`.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use nix::unistd::{getpgrp, tcgetpgrp};
use ticketing_program::Escaped;
use ticketing_tokio::{Instant, now};
use tokio::time::sleep;

use crate::exit::say;

/// The delay before progress is first shown.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// The refresh interval of the terminal's status line.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between lines if stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// Moves the cursor to the start of the line and clears the line.
const CLEAR: &str = "\r\x1b[K";

/// The kind of progress output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ProgressMode {
    Nothing,
    /// Only the status line on a terminal.
    Count,
    /// The status line on a terminal, and periodic lines otherwise.
    Lines,
}

/// The progress display of one wait. Dropping it clears the status line.
pub(super) struct Progress<'a> {
    key: &'a str,
    wait: Duration,
    started: Instant,
    mode: ProgressMode,
}

impl<'a> Progress<'a> {
    pub(super) fn new(key: &'a str, wait: Duration, mode: ProgressMode) -> Self {
        Self { key, wait, started: now(), mode }
    }

    /// Prints progress until cancelled. The status line is drawn only while the process is in the foreground.
    pub(super) async fn show(&self, is_reached: impl Fn() -> bool) {
        sleep(INITIAL_DELAY).await;
        let mut next_line = now();
        loop {
            if self.shows_status_line() {
                write(&format!("{CLEAR}ticketing: {}", self.text(is_reached())));
            } else if self.mode == ProgressMode::Lines && now() >= next_line {
                next_line = next_line + LINE_INTERVAL;
                say(format_args!("{}", self.text(is_reached())));
            }
            sleep(STATUS_INTERVAL).await;
        }
    }

    /// Clears the status line and prints a message.
    pub(super) fn interrupt(&self, text: &str) {
        if self.shows_status_line() {
            write(CLEAR);
        }
        if self.mode != ProgressMode::Nothing {
            say(format_args!("{text}"));
        }
    }

    fn text(&self, is_reached: bool) -> String {
        if self.wait.is_zero() {
            let why = if is_reached { "no response yet" } else { "no server available" };
            return format!("trying to acquire {}: {why}", Escaped(self.key));
        }
        let waited = now().saturating_since(self.started).as_secs();
        let (key, wait) = (Escaped(self.key), self.wait.as_secs());
        let (waited, left) = (waited.min(wait), wait.saturating_sub(waited));
        let server = if is_reached { "" } else { "; no server available" };
        format!("waiting for {key}: {waited} of {wait} s, {left} s left{server}")
    }

    fn shows_status_line(&self) -> bool {
        self.mode != ProgressMode::Nothing
            && io::stderr().is_terminal()
            && tcgetpgrp(io::stderr()) == Ok(getpgrp())
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        if now().saturating_since(self.started) >= INITIAL_DELAY && self.shows_status_line() {
            write(CLEAR);
        }
    }
}

fn write(text: &str) {
    // Ignore errors: the terminal may be gone.
    drop(io::stderr().write_all(text.as_bytes()));
}
