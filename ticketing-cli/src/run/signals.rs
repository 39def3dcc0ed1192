//! The signals that `run` takes: those that it passes on, those of job control, and that a child changed its state.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use nix::sys::signal::Signal as Name;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::dispositions::{reset, was_ignored};

/// What is passed on to the command; before it runs, each of them ends the wait.
const PASSED_ON: [Name; 6] =
    [Name::SIGTERM, Name::SIGINT, Name::SIGHUP, Name::SIGQUIT, Name::SIGUSR1, Name::SIGUSR2];

/// By which a terminal stops `run`'s own process group.
const STOPPING: [Name; 3] = [Name::SIGTSTP, Name::SIGTTIN, Name::SIGTTOU];

/// Streams of signals. As long as they live, the signals don't act on `run` itself.
#[derive(Debug)]
pub(crate) struct Signals {
    passed_on: Vec<(Name, Signal)>,
    /// While a command works on a terminal.
    stopping: Vec<(Name, Signal)>,
    child: Signal,
    /// One came that asks for an end.
    pub(super) has_ending: bool,
    /// An INT came that is not the command's: that has ended.
    pub(super) has_interrupt: bool,
}

/// One that came.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Came {
    /// To be passed on.
    PassOn(Name),
    /// The terminal stops the job, of which the command's group is no part.
    Stop(Name),
    /// Some child ended, stopped or went on.
    Child,
}

impl Signals {
    /// Starts to take signals. One that was ignored when the program started (by `nohup`, or for a background job of
    /// a script) stays so, for the command too.
    pub(crate) fn install() -> io::Result<Self> {
        let (passed_on, stopping) = (take(&PASSED_ON)?, Vec::new());
        Ok(Self {
            passed_on,
            stopping,
            child: signal(SignalKind::child())?,
            has_ending: false,
            has_interrupt: false,
        })
    }

    /// From now on the terminal does not stop `run`, but tells it.
    pub(super) fn take_stops(&mut self) -> io::Result<()> {
        self.stopping = take(&STOPPING)?;
        Ok(())
    }

    /// From now on the terminal stops `run` again.
    pub(super) fn leave_stops(&mut self) {
        for (name, _) in self.stopping.drain(..) {
            match reset(name) {
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// The next one. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Came {
        poll_fn(|context| {
            for (name, signal) in &mut self.passed_on {
                if signal.poll_recv(context).is_ready() {
                    self.has_ending |= matches!(name, Name::SIGTERM | Name::SIGINT | Name::SIGQUIT);
                    self.has_interrupt |= *name == Name::SIGINT;
                    return Poll::Ready(Came::PassOn(*name));
                }
            }
            for (name, signal) in &mut self.stopping {
                if signal.poll_recv(context).is_ready() {
                    return Poll::Ready(Came::Stop(*name));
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

    /// The next one that is not about a child. Cancel-safe.
    pub(crate) async fn next_passed_on(&mut self) -> Name {
        loop {
            if let Came::PassOn(name) = self.next().await {
                return name;
            }
        }
    }
}

/// Takes signals, but for those that were ignored when the program started.
fn take(names: &[Name]) -> io::Result<Vec<(Name, Signal)>> {
    let names = names.iter().filter(|name| !was_ignored(**name));
    names.map(|name| Ok((*name, signal(SignalKind::from_raw(*name as i32))?))).collect()
}
