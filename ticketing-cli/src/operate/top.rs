//! `ticketing top`.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::event::{Event, KeyCode, KeyEventKind, KeyModifiers, poll, read};
use crossterm::style::Print;
use crossterm::terminal::{
    Clear, ClearType, DisableLineWrap, EnableLineWrap, EnterAlternateScreen, LeaveAlternateScreen,
    disable_raw_mode, enable_raw_mode, size,
};
use crossterm::{execute, queue};
use signal_hook::consts::{SIGHUP, SIGTERM};
use ticketing_program::admin::{Labeled, LabeledLocks, Lock, Status, Totals};

use super::args::{Order, TopArgs};
use super::endpoint::Endpoint;
use super::screen::{OTHERS, View, lines};
use crate::exit::{self, Failure, SYSTEM};

/// The refresh interval.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a refresh may be overdue before the display is marked as out of date.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long each loop iteration waits for keyboard input.
const NAP: Duration = Duration::from_millis(50);

/// The sort order and the number of locks to fetch.
type Question = (Order, u16);

/// The server's state at one instant.
struct Seen {
    at: Instant,
    status: Status,
    locks: Vec<Labeled<Lock>>,
}

/// Shows live server activity until the user quits, and returns the exit code.
pub(crate) fn top(args: &TopArgs) -> Result<u8, Failure> {
    if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Err(Failure::usage("`top` requires a terminal; use `ticketing status --json` in scripts"));
    }
    let failed = |error: io::Error| Failure::new(SYSTEM, format_args!("terminal I/O failed: {error}"));
    let endpoint = Endpoint::new(&args.endpoint)?;
    let address = endpoint.address.clone();
    let mut order = args.order;
    let limit = || size().map(|(_, rows)| rows.saturating_sub(OTHERS).clamp(1, 1000)).map_err(failed);
    // Fetch before switching screens, so that an initial error is printed normally.
    let mut seen = look(&endpoint, (order, limit()?))?;
    let mut before: Option<(Instant, Totals)> = None;
    let (questions, answers) = look_beside(endpoint);
    let (mut due, mut is_answered, mut trouble) = (Instant::now() + PERIOD, true, None);
    let told = Arc::new(AtomicUsize::new(0));
    for signal in [SIGTERM, SIGHUP] {
        let number = usize::try_from(signal).expect("it is positive");
        signal_hook::flag::register_usize(signal, Arc::clone(&told), number).map_err(failed)?;
    }
    let terminal = Terminal::take().map_err(failed)?;
    let mut is_old = true;
    loop {
        if is_old {
            let (columns, rows) = size().map_err(failed)?;
            let since = before.as_ref().map(|(then, totals)| (seen.at - *then, totals));
            let Seen { status, locks, .. } = &seen;
            let trouble = trouble.as_deref();
            let view = View { address: &address, trouble, status, before: since, order, locks };
            terminal.draw(&lines(&view, columns, rows)).map_err(failed)?;
            is_old = false;
        }
        let wish = wait(Instant::now() + NAP).map_err(failed)?;
        match (wish, told.load(Ordering::Relaxed)) {
            (Wish::Leave, 0) => return Ok(0),
            (_, signal @ 1..) => return Ok(exit::by_signal(i32::try_from(signal).unwrap_or(SIGTERM))),
            (Wish::Order(wanted), _) => (order, is_old, due) = (wanted, true, Instant::now()),
            (Wish::Nothing, _) => {}
        }
        if let Ok(answer) = answers.try_recv() {
            (is_answered, is_old) = (true, true);
            trouble = answer
                .map(|new| {
                    let old = std::mem::replace(&mut seen, new);
                    before = Some((old.at, old.status.totals));
                })
                .err()
                .map(|failure| failure.message);
        }
        let now = Instant::now();
        if !is_answered && trouble.is_none() && now >= due + PATIENCE {
            (trouble, is_old) = (Some(format!("{address} is not responding")), true);
        }
        if is_answered && now >= due {
            (due, is_answered) = (now + PERIOD, false);
            questions.send((order, limit()?)).map_err(Failure::internal)?;
        }
    }
}

/// Runs queries on a background thread, so that the user can quit while the server hangs.
fn look_beside(endpoint: Endpoint) -> (Sender<Question>, Receiver<Result<Seen, Failure>>) {
    let (questions, asked) = channel();
    let (answer, answers) = channel();
    thread::spawn(move || {
        for question in asked {
            if answer.send(look(&endpoint, question)).is_err() {
                return;
            }
        }
    });
    (questions, answers)
}

fn look(endpoint: &Endpoint, (order, limit): Question) -> Result<Seen, Failure> {
    let status = endpoint.look("/api/status")?;
    let at = Instant::now();
    let LabeledLocks { locks, .. } =
        endpoint.look(&format!("/api/locks?limit={limit}&order={}", order.as_str()))?;
    Ok(Seen { at, status, locks })
}

/// The action bound to a key.
enum Wish {
    Nothing,
    Leave,
    Order(Order),
}

/// Waits for a key press until the deadline.
fn wait(until: Instant) -> io::Result<Wish> {
    while poll(until.saturating_duration_since(Instant::now()))? {
        let Event::Key(key) = read()? else { continue };
        if key.kind == KeyEventKind::Release {
            continue;
        }
        match key.code {
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Ok(Wish::Leave),
            KeyCode::Char('q') | KeyCode::Esc => return Ok(Wish::Leave),
            KeyCode::Char('a') => return Ok(Wish::Order(Order::Age)),
            KeyCode::Char('w') => return Ok(Wish::Order(Order::Queue)),
            KeyCode::Char('l') => return Ok(Wish::Order(Order::Lease)),
            _ => {}
        }
    }
    Ok(Wish::Nothing)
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
            queue!(stdout, MoveTo(0, row), Print(line), Clear(ClearType::UntilNewLine))?;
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
