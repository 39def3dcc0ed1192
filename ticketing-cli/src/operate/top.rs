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

/// How often it looks.
const PERIOD: Duration = Duration::from_secs(1);
/// What is shown is called old when it should have been replaced so long ago.
const PATIENCE: Duration = Duration::from_secs(2);
/// For how long it only listens to the keyboard.
const NAP: Duration = Duration::from_millis(50);

/// What is asked for: the order of the locks, and how many.
type Question = (Order, u16);

/// What the server was like, and when.
struct Seen {
    at: Instant,
    status: Status,
    locks: Vec<Labeled<Lock>>,
}

/// Shows a server until somebody has seen enough, and gives the exit code.
pub(crate) fn top(args: &TopArgs) -> Result<u8, Failure> {
    if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Err(Failure::usage("`top` requires a terminal; use `ticketing status --json` in scripts"));
    }
    let failed = |error: io::Error| Failure::new(SYSTEM, format_args!("terminal I/O failed: {error}"));
    let endpoint = Endpoint::new(&args.endpoint)?;
    let address = endpoint.address.clone();
    let mut order = args.order;
    let limit = || size().map(|(_, rows)| rows.saturating_sub(OTHERS).clamp(1, 1000)).map_err(failed);
    // What is wrong from the beginning is said on the terminal as it was.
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

/// Looks at the server whenever that is asked for, on a thread of its own: one that hangs keeps nobody from leaving.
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

/// What somebody wants who presses a key.
enum Wish {
    Nothing,
    Leave,
    Order(Order),
}

/// Waits for a key, until then.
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

/// The terminal, until it is given back as it was.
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
        // Nothing more can be done for a terminal that is gone.
        drop(execute!(io::stdout(), EnableLineWrap, Show, LeaveAlternateScreen));
        drop(disable_raw_mode());
    }
}
