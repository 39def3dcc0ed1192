//! `ticketing top`.

mod listing;

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::event::{Event, KeyCode, KeyEventKind, KeyModifiers, read};
use crossterm::style::Print;
use crossterm::terminal::{
    Clear, ClearType, DisableLineWrap, EnableLineWrap, EnterAlternateScreen, LeaveAlternateScreen,
    disable_raw_mode, enable_raw_mode, size,
};
use crossterm::{execute, queue};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use ticketing_program::admin::{Lock, Locks, ReservedKey, Status, Totals};
use ticketing_program::start_thread;

use self::listing::Listing;
use super::args::{Order, TopArgs};
use super::endpoint::AdminClient;
use super::screen::{RESERVED_ROWS, View, lines};
use super::status::totals;
use crate::exit::{self, Failure, SYSTEM};
use crate::streams::is_closed;

/// The refresh interval.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a refresh may be overdue before the display is marked as out of date.
const STALE_AFTER: Duration = Duration::from_secs(2);
/// How long each loop iteration waits for keyboard input.
const INPUT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The sort order and the number of locks to fetch.
type Query = (Order, u16);
type Answer = Result<Sample, Failure>;

/// The server's state at one instant.
struct Sample {
    at: Instant,
    status: Status,
    locks: Vec<Lock>,
    reserved: Vec<ReservedKey>,
}

/// Shows live server activity until the user quits, and returns the exit code.
pub(crate) fn top(args: &TopArgs) -> Result<u8, Failure> {
    if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Err(Failure::usage("`top` requires a terminal; use `ticketing status --json` in scripts"));
    }
    let failed = |error: io::Error| Failure::new(SYSTEM, format_args!("terminal I/O failed: {error}"));
    let endpoint = AdminClient::new(&args.endpoint)?;
    let address = endpoint.address.clone();
    let mut order = args.order;
    let limit = || size().map(|(_, rows)| rows.saturating_sub(RESERVED_ROWS).clamp(1, 1000)).map_err(failed);
    // Fetch before switching screens, so that an initial error is printed normally.
    let mut listing = Listing::new();
    let mut sample = fetch(&endpoint, (order, limit()?), &mut listing)?;
    let mut before: Option<(Instant, Totals)> = None;
    let (queries, answers) = spawn_poller(endpoint, listing)?;
    let mut due = Instant::now() + PERIOD;
    let mut is_answered = true;
    let mut error = None;
    let received_signal = Arc::new(AtomicUsize::new(0));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        let number = usize::try_from(signal).expect("signal numbers are positive");
        signal_hook::flag::register_usize(signal, Arc::clone(&received_signal), number).map_err(failed)?;
    }
    let terminal = Terminal::take().map_err(failed)?;
    let actions = spawn_key_reader()?;
    let mut needs_redraw = true;
    loop {
        if is_closed(io::stdin()) || is_closed(io::stdout()) {
            return Ok(exit::by_signal(SIGHUP));
        }
        if needs_redraw {
            let (columns, rows) = size().map_err(failed)?;
            let since = before.as_ref().map(|(then, totals)| (sample.at - *then, totals));
            let Sample { status, locks, reserved, .. } = &sample;
            let error = error.as_deref();
            let view = View { address: &address, error, status, before: since, order, locks, reserved };
            terminal.draw(&lines(&view, columns, rows)).map_err(failed)?;
            needs_redraw = false;
        }
        let action = actions.recv_timeout(INPUT_POLL_INTERVAL).ok().transpose().map_err(failed)?;
        match (action, received_signal.load(Ordering::Relaxed)) {
            (Some(KeyAction::Quit), 0) => return Ok(0),
            (_, signal @ 1..) => return Ok(exit::by_signal(i32::try_from(signal).unwrap_or(SIGTERM))),
            (Some(KeyAction::Order(wanted)), _) => {
                order = wanted;
                needs_redraw = true;
                due = Instant::now();
            }
            (None, _) => {}
        }
        if let Ok(answer) = answers.try_recv() {
            is_answered = true;
            needs_redraw = true;
            error = answer
                .map(|new| {
                    let old = std::mem::replace(&mut sample, new);
                    before = Some((old.at, totals(&old.status).0.clone()));
                })
                .err()
                .map(|failure| failure.message);
        }
        let now = Instant::now();
        if !is_answered && error.is_none() && now >= due + STALE_AFTER {
            error = Some(format!("{address} is not responding"));
            needs_redraw = true;
        }
        if is_answered && now >= due {
            due = now + PERIOD;
            is_answered = false;
            queries.send((order, limit()?)).map_err(Failure::internal)?;
        }
    }
}

/// Runs queries on a background thread, so that the user can quit while the server hangs.
fn spawn_poller(
    endpoint: AdminClient,
    mut listing: Listing<Locks>,
) -> Result<(Sender<Query>, Receiver<Answer>), Failure> {
    let (queries, asked) = channel();
    let (answer, answers) = channel();
    start_thread("poller", move || {
        for query in asked {
            if answer.send(fetch(&endpoint, query, &mut listing)).is_err() {
                return;
            }
        }
    })?;
    Ok((queries, answers))
}

fn fetch(endpoint: &AdminClient, query: Query, listing: &mut Listing<Locks>) -> Result<Sample, Failure> {
    let start = Instant::now();
    let status = endpoint.fetch("/api/status")?;
    let at = Instant::now();
    let (order, limit) = query;
    let scan = || endpoint.fetch(&format!("/api/locks?holds=all&limit={limit}&order={}", order.as_str()));
    let Locks { locks, reserved, .. } = listing.refresh(query, at - start, Instant::now, scan)?;
    Ok(Sample { at, status, locks, reserved })
}

/// The action bound to a key.
enum KeyAction {
    Quit,
    Order(Order),
}

/// Reads keys on a background thread, because crossterm never returns from a read once the terminal has closed.
fn spawn_key_reader() -> Result<Receiver<io::Result<KeyAction>>, Failure> {
    let (action, actions) = channel();
    start_thread("keys", move || {
        loop {
            let next = next_action();
            let is_last = !matches!(next, Ok(KeyAction::Order(_)));
            if action.send(next).is_err() || is_last {
                return;
            }
        }
    })?;
    Ok(actions)
}

/// Waits for a key that has an action.
fn next_action() -> io::Result<KeyAction> {
    loop {
        let Event::Key(key) = read()? else { continue };
        if key.kind == KeyEventKind::Release {
            continue;
        }
        match key.code {
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => {
                return Ok(KeyAction::Quit);
            }
            KeyCode::Char('q') | KeyCode::Esc => return Ok(KeyAction::Quit),
            KeyCode::Char('a') => return Ok(KeyAction::Order(Order::Age)),
            KeyCode::Char('w') => return Ok(KeyAction::Order(Order::Queue)),
            KeyCode::Char('l') => return Ok(KeyAction::Order(Order::Lease)),
            _ => {}
        }
    }
}

/// Keeps the terminal in raw mode on the alternate screen, and restores it when dropped.
struct Terminal;

impl Terminal {
    fn take() -> io::Result<Self> {
        enable_raw_mode()?;
        let terminal = Self;
        execute!(io::stdout(), EnterAlternateScreen, Hide, DisableLineWrap)?;
        Ok(terminal)
    }

    fn draw(&self, lines: &[String]) -> io::Result<()> {
        let mut stdout = io::stdout().lock();
        for (row, line) in (0..).zip(lines) {
            // After a full line the cursor stays on its last character, which a later clear would erase.
            queue!(stdout, MoveTo(0, row), Clear(ClearType::UntilNewLine), Print(line))?;
        }
        stdout.flush()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // These calls fail only if the terminal is gone.
        drop(execute!(io::stdout(), EnableLineWrap, Show, LeaveAlternateScreen));
        drop(disable_raw_mode());
    }
}
