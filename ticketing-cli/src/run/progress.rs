//! What `run` says while it waits: a line that counts, on a terminal; elsewhere, to those who want to know, a line now
//! and then.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use nix::unistd::{getpgrp, tcgetpgrp};
use ticketing_program::Escaped;
use ticketing_tokio::{Instant, now};
use tokio::time::sleep;

use crate::exit::say;

/// How long a wait goes unremarked.
const QUIET: Duration = Duration::from_secs(1);
/// How often the line on a terminal counts.
const COUNT: Duration = Duration::from_secs(1);
/// How often there is a line elsewhere.
const LINE: Duration = Duration::from_secs(10);
/// To the line's start, and clear it.
const CLEAR: &str = "\r\x1b[K";

/// How much is said.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wanted {
    Nothing,
    /// The line on a terminal.
    Count,
    /// Lines where there is no terminal, too.
    Lines,
}

/// What is said of one wait. The line on a terminal disappears when this is dropped.
pub(super) struct Progress<'a> {
    key: &'a str,
    wait: Duration,
    begun: Instant,
    wanted: Wanted,
}

impl<'a> Progress<'a> {
    pub(super) fn new(key: &'a str, wait: Duration, wanted: Wanted) -> Self {
        Self { key, wait, begun: now(), wanted }
    }

    /// Speaks for ever; on a terminal only while the program is in its foreground.
    pub(super) async fn show(&self, is_reached: impl Fn() -> bool) {
        sleep(QUIET).await;
        let mut next_line = now();
        loop {
            if self.is_counting() {
                write(&format!("{CLEAR}ticketing: {}", self.text(is_reached())));
            } else if self.wanted == Wanted::Lines && now() >= next_line {
                next_line = next_line + LINE;
                say(format_args!("{}", self.text(is_reached())));
            }
            sleep(COUNT).await;
        }
    }

    /// Says something else meanwhile.
    pub(super) fn interrupt(&self, text: &str) {
        if self.is_counting() {
            write(CLEAR);
        }
        if self.wanted != Wanted::Nothing {
            say(format_args!("{text}"));
        }
    }

    fn text(&self, is_reached: bool) -> String {
        if self.wait.is_zero() {
            let why = if is_reached { "no response yet" } else { "no server available" };
            return format!("trying to acquire {}: {why}", Escaped(self.key));
        }
        let waited = now().saturating_since(self.begun).as_secs();
        let (key, wait) = (Escaped(self.key), self.wait.as_secs());
        let (waited, left) = (waited.min(wait), wait.saturating_sub(waited));
        let server = if is_reached { "" } else { "; no server available" };
        format!("waiting for {key}: {waited} of {wait} s, {left} s left{server}")
    }

    fn is_counting(&self) -> bool {
        self.wanted != Wanted::Nothing
            && io::stderr().is_terminal()
            && tcgetpgrp(io::stderr()) == Ok(getpgrp())
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        if now().saturating_since(self.begun) >= QUIET && self.is_counting() {
            write(CLEAR);
        }
    }
}

fn write(text: &str) {
    // A terminal that is gone does not matter.
    drop(io::stderr().write_all(text.as_bytes()));
}
