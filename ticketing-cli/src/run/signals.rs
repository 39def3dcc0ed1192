//! The signals that `run` takes: those that it passes on, those of job control, and that a child changed its state.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::task::Poll;

use nix::sys::signal::Signal as Name;
use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

use super::dispositions::{reset, was_ignored};
use super::linux;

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

/// A forwarded signal. Unlike the type in nix, it can be a real-time signal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Signal(i32);

impl Signal {
    pub(super) const INT: Self = Self(Name::SIGINT as i32);

    pub(crate) const fn number(self) -> i32 {
        self.0
    }

    /// Returns whether the signal asks the command to exit. Many programs reload on SIGHUP instead.
    pub(super) fn is_exit_request(self) -> bool {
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

/// Streams of signals. As long as they live, the signals don't act on `run` itself.
#[derive(Debug)]
pub(crate) struct Signals {
    passed_on: Vec<(Signal, Stream)>,
    /// Only while the command runs.
    job_control: Vec<(Name, Stream)>,
    child: Stream,
    /// One came that asks for an end.
    pub(super) has_ending: bool,
    /// An INT came that is not the command's: that has ended.
    pub(super) has_interrupt: bool,
}

/// One that came.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Came {
    /// To be passed on.
    PassOn(Signal),
    /// A request to stop or resume the job.
    JobControl(Name),
    /// Some child ended, stopped or went on.
    Child,
}

impl Signals {
    /// Starts to take signals. One that was ignored when the program started (by `nohup`, or for a background job of
    /// a script) stays so, for the command too.
    pub(crate) fn install() -> io::Result<Self> {
        let mut passed_on = take(TERMINATING.into_iter().chain(HARMLESS).map(Signal::from))?;
        // Emulators and debuggers reserve some real-time signals.
        passed_on.extend(linux::extra_signals().flat_map(|number| take([Signal(number)])).flatten());
        Ok(Self {
            passed_on,
            job_control: Vec::new(),
            child: signal(SignalKind::child())?,
            has_ending: false,
            has_interrupt: false,
        })
    }

    /// From now on the terminal does not stop `run`, but tells it.
    pub(super) fn take_stops(&mut self) -> io::Result<()> {
        self.job_control = take(JOB_CONTROL)?;
        Ok(())
    }

    /// From now on the terminal stops `run` again.
    pub(super) fn leave_stops(&mut self) {
        for (name, _) in self.job_control.drain(..) {
            match reset(name) {
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// The next one. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Came {
        poll_fn(|context| {
            for (signal, stream) in &mut self.passed_on {
                if stream.poll_recv(context).is_ready() {
                    self.has_ending |= signal.is_exit_request();
                    self.has_interrupt |= *signal == Signal::INT;
                    return Poll::Ready(Came::PassOn(*signal));
                }
            }
            for (name, stream) in &mut self.job_control {
                if stream.poll_recv(context).is_ready() {
                    return Poll::Ready(Came::JobControl(*name));
                }
            }
            self.child.poll_recv(context).map(|_| Came::Child)
        })
        .await
    }

    /// Records the signals that have already arrived.
    pub(super) async fn note_pending(&mut self) {
        loop {
            tokio::select! {
                biased;
                _ = self.next() => {}
                () = std::future::ready(()) => return,
            }
        }
    }

    /// Waits for a signal that would have terminated `run`. Cancel-safe.
    pub(crate) async fn next_passed_on(&mut self) -> Signal {
        loop {
            if let Came::PassOn(signal) = self.next().await
                && !HARMLESS.map(Signal::from).contains(&signal)
            {
                return signal;
            }
        }
    }

    /// Handles a signal as if it had been sent to `run`, if it is one that `run` forwards.
    pub(super) fn raise(&self, number: i32) {
        if self.passed_on.iter().any(|(signal, _)| signal.0 == number) {
            drop(signal_hook::low_level::raise(number));
        }
    }
}

/// Takes signals, but for those that were ignored when the program started.
fn take<T: Copy + Into<Signal>>(names: impl IntoIterator<Item = T>) -> io::Result<Vec<(T, Stream)>> {
    let names = names.into_iter().filter(|&name| !was_ignored(name.into().0));
    names.map(|name| Ok((name, signal(SignalKind::from_raw(name.into().0))?))).collect()
}
