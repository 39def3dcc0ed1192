//! Shows progress while waiting for the lock: a status line on a terminal, and otherwise periodic lines with
//! `--verbose`.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use nix::unistd::{getpgrp, tcgetpgrp};
use ticketing_program::Escaped;
use ticketing_tokio::{Instant, now};
use tokio::time::{sleep, timeout};

use crate::align::{max_width, shortened_by};
use crate::exit::say;
use crate::streams::columns;

/// The delay before progress is first shown.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// The refresh interval of the terminal's status line.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between lines if stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a refresh waits for the cause of the wait.
const CAUSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The prefix of every message.
const PREFIX: &str = "ticketing: ";
/// Moves the cursor to the start of the line and clears the line.
const CLEAR: &str = "\r\x1b[K";

/// The kind of progress output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProgressMode {
    Nothing,
    /// Only the status line on a terminal.
    Count,
    /// The status line on a terminal, and periodic lines otherwise.
    Lines,
}

/// The progress display of one wait. Dropping it clears the status line.
pub(crate) struct Progress<'a> {
    key: &'a str,
    wait: Duration,
    started: Instant,
    mode: ProgressMode,
}

impl<'a> Progress<'a> {
    pub(crate) fn new(key: &'a str, wait: Duration, mode: ProgressMode) -> Self {
        Self { key, wait, started: now(), mode }
    }

    /// Prints progress until cancelled. The status line is drawn only while the process is in the foreground.
    /// `cause` is called only for output that is shown, because it queries the server.
    pub(crate) async fn show(&self, is_reached: impl Fn() -> bool, cause: impl AsyncFn() -> Option<String>) {
        sleep(INITIAL_DELAY).await;
        let mut next_line = now();
        loop {
            let tick = sleep(STATUS_INTERVAL);
            let is_line_due = self.mode == ProgressMode::Lines && now() >= next_line;
            let is_asked = !self.wait.is_zero() && (is_line_due || self.shows_status_line());
            let cause = if is_asked { timeout(CAUSE_TIMEOUT, cause()).await.ok().flatten() } else { None };
            let message = self.message(is_reached(), cause.as_deref());
            if self.shows_status_line() {
                write(&format!("{CLEAR}{}", message.status_line()));
            } else if is_line_due {
                next_line = next_line + LINE_INTERVAL;
                say(format_args!("{}{}", message.subject, message.state));
            }
            tick.await;
        }
    }

    /// Clears the status line and prints a message.
    pub(crate) fn interrupt(&self, text: &str) {
        if self.mode == ProgressMode::Nothing {
            return;
        }
        if self.shows_status_line() {
            write(CLEAR);
        }
        say(format_args!("{text}"));
    }

    fn message(&self, is_reached: bool, cause: Option<&str>) -> Message {
        if self.wait.is_zero() {
            let why = if is_reached { "no response yet" } else { "no server available" };
            let subject = format!("trying to acquire {}", Escaped(self.key));
            let state = format!(": {why}");
            return Message { subject, short_state: state.clone(), state };
        }
        let waited = now().saturating_since(self.started).as_secs();
        let key = Escaped(self.key);
        let wait = self.wait.as_secs();
        let left = wait.saturating_sub(waited);
        let waited = waited.min(wait);
        let server = if is_reached { "" } else { "; no server available" };
        let (subject, separator) = match cause {
            Some(cause) => (format!("waiting for {key}: {cause}"), ';'),
            None => (format!("waiting for {key}"), ':'),
        };
        let time = format!("{separator} {waited} of {wait} s");
        Message { subject, state: format!("{time}, {left} s left{server}"), short_state: time + server }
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

struct Message {
    /// Names the key and its holder, so it can have any length.
    subject: String,
    state: String,
    /// The state without the time left.
    short_state: String,
}

impl Message {
    /// Fits the message into one row of the terminal, because [`CLEAR`] cannot erase a wrapped line. It drops the
    /// time left before it cuts the subject.
    fn status_line(&self) -> String {
        let columns = columns().unwrap_or(80) - 1;
        let start = format!("{PREFIX}{}", self.subject);
        let fits = max_width(&start) + max_width(&self.state) <= columns;
        let state = if fits { &self.state } else { &self.short_state };
        match shortened_by(max_width, start.clone(), columns.saturating_sub(max_width(state))) {
            Some(start) => start + state,
            None => shortened_by(max_width, start, columns).unwrap_or_default(),
        }
    }
}

fn write(text: &str) {
    // Ignore errors: the terminal may be gone.
    drop(io::stderr().write_all(text.as_bytes()));
}
