//! Signal handling in `run`: forwarded signals, job control and SIGCHLD.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use nix::sys::signal::Signal as Name;
use ticketing_tokio::{Instant, now};
use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

use crate::dispositions::{reset, was_ignored};
use crate::system;

/// Forwarded signals that terminate a process by default. Before or after the command, they interrupt `run`.
///
/// SIGPIPE and the signals for faults, such as SIGSEGV, are about `run` itself and are not forwarded.
const TERMINATING: [Name; 13] = [
    Name::SIGTERM,
    Name::SIGINT,
    Name::SIGHUP,
    Name::SIGQUIT,
    Name::SIGUSR1,
    Name::SIGUSR2,
    Name::SIGALRM,
    Name::SIGVTALRM,
    Name::SIGPROF,
    Name::SIGABRT,
    Name::SIGIO,
    Name::SIGXCPU,
    Name::SIGXFSZ,
];

/// Forwarded signals that have no effect by default, and none on `run`.
const HARMLESS: [Name; 2] = [Name::SIGWINCH, Name::SIGURG];

const JOB_CONTROL: [Name; 4] = [Name::SIGTSTP, Name::SIGTTIN, Name::SIGTTOU, Name::SIGCONT];

/// A signal that reaches both `run` and the monitor within this time was sent to both, and counts once.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(1);

/// A command that runs for this long after SIGHUP took it as a request to reload, not to exit.
const RELOAD_AFTER: Duration = Duration::from_secs(30);

/// The time of the last forwarded SIGHUP.
#[derive(Default, Debug)]
pub(crate) struct Hangup(Option<Instant>);

impl Hangup {
    pub(crate) const fn record(&mut self, now: Instant) {
        self.0 = Some(now);
    }

    /// Returns whether a command that exits at `now` counts as interrupted.
    pub(crate) fn explains_exit(&self, now: Instant) -> bool {
        self.0.is_some_and(|at| now < at + RELOAD_AFTER)
    }
}

/// A forwarded signal. Unlike the type in nix, it can be a real-time signal.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Signal(i32);

impl Signal {
    pub(crate) const INT: Self = Self(Name::SIGINT as i32);
    pub(crate) const HUP: Self = Self(Name::SIGHUP as i32);

    pub(crate) const fn number(self) -> i32 {
        self.0
    }

    /// Returns whether the signal asks the command to exit. Many programs reload on SIGHUP instead.
    pub(crate) fn is_exit_request(self) -> bool {
        matches!(Name::try_from(self.0), Ok(Name::SIGTERM | Name::SIGINT | Name::SIGQUIT))
    }
}

impl From<Name> for Signal {
    fn from(name: Name) -> Self {
        Self(name as i32)
    }
}

impl From<Signal> for rustix::process::Signal {
    #[expect(unsafe_code, reason = "rustix has no safe constructor for real-time signals")]
    fn from(signal: Signal) -> Self {
        // SAFETY: the signal has a name or is in `SIGRTMIN..=SIGRTMAX`, so libc does not reserve it.
        unsafe { Self::from_raw_unchecked(signal.0) }
    }
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Name::try_from(self.0) {
            Ok(name) => name.fmt(f),
            Err(_) => write!(f, "signal {}", self.0),
        }
    }
}

/// How a signal reached `run`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Route {
    Direct,
    Monitor,
}

/// The last arrival of each signal.
#[derive(Default, Debug)]
struct Recent(HashMap<Signal, (Route, Instant)>);

impl Recent {
    /// Records an arrival. Returns whether it repeats one that came by the other route.
    fn is_duplicate(&mut self, signal: Signal, route: Route, now: Instant) -> bool {
        let last = self.0.remove(&signal);
        let is_duplicate = last.is_some_and(|(other, at)| other != route && now < at + DUPLICATE_WINDOW);
        if !is_duplicate {
            self.0.insert(signal, (route, now));
        }
        is_duplicate
    }
}

/// The signal streams. Handled signals do not have their default effect on `run`.
#[derive(Debug)]
pub(crate) struct Signals {
    forwarded: Vec<(Signal, Stream)>,
    /// Only while the command runs.
    job_control: Vec<(Name, Stream)>,
    child: Stream,
    /// Signals that the monitor received.
    relayed: VecDeque<Signal>,
    recent: Recent,
    /// A signal has requested an exit.
    pub(crate) has_exit_request: bool,
    /// SIGINT arrived after the command exited, so it is meant for `run` itself.
    pub(crate) has_interrupt: bool,
}

/// A received signal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SignalEvent {
    /// A signal to forward to the command.
    Forward(Signal),
    /// A request to stop or resume the job.
    JobControl(Name),
    /// A child exited, stopped or resumed.
    Child,
}

impl Signals {
    /// Installs the handlers. A signal that was ignored at startup, as under `nohup` or in a script's
    /// background job, stays ignored for both `run` and the command.
    pub(crate) fn install() -> io::Result<Self> {
        let mut forwarded = take(TERMINATING.into_iter().chain(HARMLESS).map(Signal::from))?;
        // Emulators and debuggers reserve some real-time signals.
        forwarded.extend(system::extra_signals().flat_map(|number| take([Signal(number)])).flatten());
        Ok(Self {
            forwarded,
            job_control: Vec::new(),
            child: signal(SignalKind::child())?,
            relayed: VecDeque::new(),
            recent: Recent::default(),
            has_exit_request: false,
            has_interrupt: false,
        })
    }

    /// Starts handling job control signals, so that they no longer stop `run`.
    pub(crate) fn handle_job_control(&mut self) -> io::Result<()> {
        self.job_control = take(JOB_CONTROL)?;
        Ok(())
    }

    /// Restores the default action of the job control signals.
    pub(crate) fn restore_job_control(&mut self) {
        for (name, _) in self.job_control.drain(..) {
            match reset(name) {
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) -> SignalEvent {
        loop {
            let (event, route) = poll_fn(|context| self.poll(context)).await;
            if let SignalEvent::Forward(signal) = event {
                if self.recent.is_duplicate(signal, route, now()) {
                    continue;
                }
                self.has_exit_request |= signal.is_exit_request();
                self.has_interrupt |= signal == Signal::INT;
            }
            return event;
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<(SignalEvent, Route)> {
        if let Some(signal) = self.relayed.pop_front() {
            return Poll::Ready((SignalEvent::Forward(signal), Route::Monitor));
        }
        for (signal, stream) in &mut self.forwarded {
            if stream.poll_recv(context).is_ready() {
                return Poll::Ready((SignalEvent::Forward(*signal), Route::Direct));
            }
        }
        for (name, stream) in &mut self.job_control {
            if stream.poll_recv(context).is_ready() {
                return Poll::Ready((SignalEvent::JobControl(*name), Route::Direct));
            }
        }
        self.child.poll_recv(context).map(|_| (SignalEvent::Child, Route::Direct))
    }

    /// Records the signals that have already arrived. Returns whether SIGHUP was among them.
    pub(crate) async fn note_pending(&mut self) -> bool {
        let mut has_hangup = false;
        loop {
            tokio::select! {
                biased;
                event = self.next() => has_hangup |= matches!(event, SignalEvent::Forward(Signal::HUP)),
                () = std::future::ready(()) => return has_hangup,
            }
        }
    }

    /// Waits for a signal that would have terminated `run`. Cancel-safe.
    pub(crate) async fn next_terminating(&mut self) -> Signal {
        loop {
            if let SignalEvent::Forward(signal) = self.next().await
                && !HARMLESS.map(Signal::from).contains(&signal)
            {
                return signal;
            }
        }
    }

    /// Queues a signal that the monitor received, if it is one that `run` forwards.
    pub(crate) fn relay(&mut self, number: i32) {
        if self.forwarded.iter().any(|(signal, _)| signal.0 == number) {
            self.relayed.push_back(Signal(number));
        }
    }
}

/// Installs handlers for the given signals, except those that were ignored at startup.
fn take<T: Copy + Into<Signal>>(names: impl IntoIterator<Item = T>) -> io::Result<Vec<(T, Stream)>> {
    let names = names.into_iter().filter(|&name| !was_ignored(name.into().0));
    names.map(|name| Ok((name, signal(SignalKind::from_raw(name.into().0))?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exit_soon_after_the_last_sighup_counts_as_interrupted() {
        let at = |seconds| Instant::from_origin(Duration::from_secs(seconds));
        let mut hangup = Hangup::default();
        assert!(!hangup.explains_exit(at(0)));
        for sent in [100, 200] {
            hangup.record(at(sent));
            assert_eq!([0, 29, 30].map(|later| hangup.explains_exit(at(sent + later))), [true, true, false]);
        }
    }

    #[test]
    fn a_signal_sent_to_both_run_and_the_monitor_counts_once() {
        let (int, hup) = (Signal::INT, Signal::from(Name::SIGHUP));
        let mut recent = Recent::default();
        for (millis, signal, route, is_duplicate) in [
            (0, int, Route::Direct, false),
            (1, hup, Route::Monitor, false),
            (2, int, Route::Monitor, true),
            (3, hup, Route::Direct, true),
            (4, int, Route::Monitor, false),
            (5, int, Route::Monitor, false),
            (1005, int, Route::Direct, false),
        ] {
            let now = Instant::from_origin(Duration::from_millis(millis));
            assert_eq!(recent.is_duplicate(signal, route, now), is_duplicate, "at {millis} ms");
        }
    }
}
