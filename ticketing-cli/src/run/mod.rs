//! `ticketing run`: runs a command under a lock and stops it before the lease expires.
//!
//! # Processes
//!
//! - **The guard** ([`guard`]) is this binary, started before the acquire and told of the grant first. It
//!   leads the command's process group with all signals blocked, so the group ID cannot be reused while it
//!   may still be signalled. It polls a clock that includes suspend, and sends SIGTERM and SIGKILL. It
//!   notifies `run` before signalling a live command, so `run` can distinguish expiry (exit code 79) from a
//!   normal exit however late it is scheduled.
//! - **`run`** ([`work`]) takes over if the guard is killed or stopped. It reaps the guard last, which also
//!   reserves the group ID. It releases the lock only once the group is empty; SIGKILL can take time, so it
//!   waits for that until the lease expires.
//! - **The command** ([`start`]) also starts as this binary. It takes the terminal, checks the clock and its
//!   parent once more, and calls `exec` directly to preserve inherited signal state ([`dispositions`]).
//!   Both supervisors hold a pidfd, so the command cannot escape by leaving the group. Its descendants can.
//!
//! # Renewal
//!
//! The client in `run` renews the lease, and `run` sends each confirmed expiry to the guard. The guard never
//! renews. If `run` freezes or is cut off, the guard therefore acts on the last confirmed lease. A refused
//! renewal stops the command immediately. Once SIGTERM has been sent, a late renewal does not postpone SIGKILL.
//!
//! # If `run` is killed
//!
//! The guard sees EOF on its pipe, moves to another process group, and terminates the command's group.
//! Once the group and the command are dead, it releases the lock ([`give_back`]), retrying during a leader
//! election. Addresses, secret and TLS options reach the guard through the pipe, never
//! through arguments or the environment, and its core dumps are disabled.
//!
//! # Job control
//!
//! The command gets the terminal immediately if `run` is in the foreground and not in a pipeline. Otherwise
//! it gets the terminal on first access, because a pager may need it. When Ctrl-Z stops the command, `run`
//! stops its own job so that the shell notices. When Ctrl-C kills the command, `run` also dies by SIGINT,
//! because a shell aborts its script only in that case.

pub(crate) mod args;
pub(crate) mod ask;
mod dispositions;
mod give_back;
pub(crate) mod guard;
mod lease;
pub(crate) mod lock;
mod progress;
pub(crate) mod report;
pub(crate) mod request;
pub(crate) mod rules;
pub(crate) mod signals;
pub(crate) mod start;
mod target;
mod terminal;
mod unusable;
mod work;

use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::{SystemTime, UNIX_EPOCH};

use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgrp, getpid};
use ticketing_program::Escaped;
use ticketing_tokio::{Instant, Secret, now};
use tokio::time::sleep;

use self::args::RunArgs;
use self::ask::{Asking, Voice, Without};
use self::give_back::GiveBack;
use self::guard::Guard;
use self::lease::{Ends, kill_ahead};
use self::lock::{Client, Held, Outcome, block_on};
use self::report::{Facts, Report};
use self::request::Request;
use self::rules::{Plan, seconds};
use self::signals::Signals;
use self::start::LockInfo;
use self::target::Target;
use self::terminal::Terminal;
use self::work::{Interrupt, Others, Work};
use crate::clock::nap;
use crate::exit::{self, Failure};
use crate::tls;

/// Runs the command and gives the exit code.
pub(crate) fn run(args: &RunArgs) -> Result<u8, Failure> {
    // First of all, so that what an earlier run has left is never taken for this one's.
    let report = args.report.as_deref().map(Report::create).transpose()?;
    let plan = Plan::new(args)?;
    let voice = Voice::new(args.quiet, args.verbose);
    let (key, command) = args.key_and_command(|warning| voice.warn(warning))?;
    let request = Request::new(key, &args.lock, plan, getpid())?;
    let secret = args.client.secret(|warning| voice.detail(warning))?;
    let tls = tls::client(&args.client.tls)?;
    let run = Run { args, request, command, plan, voice, secret: &secret };
    let mut facts = Facts::default();
    let end = block_on(async {
        let mut signals = Signals::install()
            .map_err(|error| Failure::internal(format_args!("cannot install signal handlers: {error}")))?;
        let client = Client::new(args.client.addresses(), secret.clone(), tls, args.lock.base_protocol)?;
        let guard = Guard::start()
            .map_err(|error| Failure::internal(format_args!("cannot start the guard process: {error}")))?;
        Ok(run.whole(&client, guard, &mut signals, &mut facts).await)
    })?;
    let mut code = match end {
        End::Code(code) => code,
        End::Interrupted(_) => exit::by_signal(Signal::SIGINT as i32),
    };
    if let Some(report) = report
        && let Err(error) = report.write(run.request.key(), &facts, code)
    {
        run.voice.warn(format_args!("cannot write the report: {error}"));
        code = if code == 0 { exit::INTERNAL } else { code };
    }
    Ok(match end {
        End::Code(_) => code,
        End::Interrupted(interrupt) => end_as_interrupted(interrupt),
    })
}

/// This program's file: the very one that runs, also when another has been put in its place meanwhile.
fn program() -> PathBuf {
    let own = PathBuf::from("/proc/self/exe");
    if own.exists() { own } else { env::current_exe().unwrap_or(own) }
}

/// How `run` ends.
enum End {
    Code(u8),
    /// By an INT from the keyboard: shells look for that, to end a script.
    Interrupted(Interrupt),
}

struct Run<'a> {
    args: &'a RunArgs,
    request: Request,
    command: Vec<OsString>,
    plan: Plan,
    voice: Voice,
    secret: &'a Secret,
}

impl Run<'_> {
    async fn whole(
        &self,
        client: &Client,
        mut guard: Guard,
        signals: &mut Signals,
        facts: &mut Facts,
    ) -> End {
        let (request, conflict) = (&self.request, self.args.conflict_exit_code);
        let asking = Asking { request, plan: self.plan, voice: self.voice, conflict };
        let entrust = |held: &Held| guard.entrust(self.ends(held.valid_until()), &self.give_back(held));
        let held = match asking.ask(client, signals, facts, entrust).await {
            Ok(held) => held,
            Err(without) => {
                guard.end();
                return match without {
                    Without::Code(code) => End::Code(code),
                    Without::Signal(signal) => broken_off(signal),
                };
            }
        };
        let end = match self.work(&held, &mut guard, signals).await {
            Ok(end) => {
                (facts.status, facts.lease_over) = (Some(end.status), Some(end.lease_over));
                if !end.lease_over && end.seen_at >= held.valid_until() && !held.is_lost() {
                    let key = Escaped(self.request.key());
                    self.voice.detail(format_args!(
                        "{key}: the command exited on its own, but this was noticed after the lease \
                         expired"
                    ));
                }
                // Others take HUP for a word to read their files again.
                let hung_up = end.status.signal() == Some(Signal::SIGHUP as i32);
                let is_done = end.lease_over || end.interrupted.is_some() || signals.has_ending || hung_up;
                let cause = self.stop_cause(&held);
                let is_dead = matches!(end.others, Others::None | Others::Ended);
                if is_dead && (is_done || self.linger(&held, signals).await) {
                    facts.lost = self.release(held, end.lease_over, signals).await;
                } else {
                    held.keep();
                }
                self.judge(&end, cause, facts.lost == Some(true))
            }
            Err(failure) => {
                facts.lost = self.release(held, false, signals).await;
                self.voice.warn(format_args!("{}", failure.message));
                End::Code(failure.code)
            }
        };
        guard.end();
        // The shell has got it too, and ends its script only if `run` ends by it.
        if signals.has_interrupt && is_job_in_front() { End::Interrupted(Interrupt::OfJob) } else { end }
    }

    fn ends(&self, valid_until: Instant) -> Ends {
        Ends::of(valid_until, self.plan.lease, self.plan.grace)
    }

    fn give_back(&self, held: &Held) -> GiveBack {
        let (key, secret) = (self.request.key(), self.secret.clone());
        GiveBack::new(key, held.token(), held.valid_until(), self.args, secret)
    }

    /// Runs the command, which the guard watches.
    async fn work(
        &self,
        held: &Held,
        guard: &mut Guard,
        signals: &mut Signals,
    ) -> Result<work::End, Failure> {
        let valid_until = held.valid_until();
        let ends = self.ends(valid_until);
        guard
            .wait_until_ready()
            .map_err(|error| Failure::internal(format_args!("the guard process failed: {error}")))?;
        let terminal = Terminal::open();
        let foreground = terminal.as_ref().is_some_and(|terminal| terminal.is_held_by(getpgrp()))
            && terminal::is_for_command();
        let info = LockInfo {
            key: self.request.key(),
            keys: &self.request.keys,
            fence: held.token().value(),
            valid_until: wall_clock(held.valid_until()),
        };
        let group = guard.group();
        if terminal.is_some() {
            // Before there is a command that would go on alone.
            signals.take_stops().map_err(|error| {
                Failure::internal(format_args!("cannot install signal handlers: {error}"))
            })?;
        }
        let command = match start::start(&self.command, &info, group, ends, foreground) {
            Ok(command) => command,
            Err(error) => {
                signals.leave_stops();
                Target::new(group).kill();
                let too_long = error.kind() == ErrorKind::ArgumentListTooLong;
                let code = if too_long { exit::NOT_EXECUTABLE } else { exit::INTERNAL };
                return Err(Failure::new(code, format_args!("cannot start the command: {error}")));
            }
        };
        let warn = |text: &str| {
            terminal::from_behind(|| {
                self.voice.warn(format_args!("{}: {text}", Escaped(self.request.key())));
            });
        };
        Work::new(command, guard, ends, valid_until, held, terminal)
            .finish(signals, &warn)
            .await
            .map_err(|error| Failure::internal(format_args!("cannot wait for the command: {error}")))
    }

    /// Keeps the lock for as long as `--hold-at-least` wants, or until a signal comes. Tells whether it is to be given back:
    /// where the lease can't be relied on any more, the server ends the hold, which is not earlier.
    async fn linger(&self, held: &Held, signals: &mut Signals) -> bool {
        let until = held.since + self.plan.hold_at_least;
        let left = until.saturating_since(now());
        if !left.is_zero() {
            let (key, left) = (Escaped(self.request.key()), seconds(left));
            self.voice.detail(format_args!("{key}: the command exited; holding the lock for another {left}"));
        }
        while now() < until {
            if now() >= held.valid_until() {
                return self.plan.renews;
            }
            tokio::select! {
                _ = signals.next_passed_on() => return true,
                () = sleep(nap(now(), until.min(held.valid_until()))) => {}
            }
        }
        true
    }

    /// Gives the lock back. Tells whether it had been lost, if that is known.
    async fn release(&self, held: Held, lease_over: bool, signals: &mut Signals) -> Option<bool> {
        let outcome = held.release(signals.next_passed_on()).await;
        signals.note_pending().await;
        let key = Escaped(self.request.key());
        match outcome {
            Outcome::Lost | Outcome::Unconfirmed { .. } if !lease_over => {
                self.voice.warn(format_args!("{key}: {outcome}"));
            }
            _ => self.voice.detail(format_args!("{key}: {outcome}")),
        }
        match outcome {
            Outcome::Released => Some(false),
            Outcome::Lost => Some(true),
            Outcome::Late | Outcome::Over | Outcome::Unconfirmed { .. } => None,
        }
    }

    /// Returns why the command had to stop, and advice to append to that message.
    fn stop_cause(&self, held: &Held) -> (&'static str, &'static str) {
        let hold_time = held.valid_until().saturating_since(held.since) + kill_ahead(self.plan.lease);
        if held.is_lost() {
            ("the lock was lost", "; another client may have held it")
        } else if self.plan.max_hold.is_some_and(|max_hold| hold_time >= max_hold) {
            ("--max-hold was reached", "")
        } else if self.plan.renews {
            ("the lease could not be renewed in time", "")
        } else {
            ("the lease expired", "; use --renew for longer jobs")
        }
    }

    fn judge(&self, end: &work::End, (cause, advice): (&str, &str), lost: bool) -> End {
        if end.others == Others::Ended {
            self.voice.detail(format_args!("the command left processes in its group; they have now exited"));
        }
        if end.lease_over {
            let (key, status) = (Escaped(self.request.key()), end.status);
            let became = match end.others {
                Others::GoOn => {
                    "the command's processes owned by another user are still running without the lock"
                }
                _ if end.out_of_reach => "the command kept running until it exited on its own",
                _ => "the command was stopped",
            };
            self.voice.warn(format_args!("{key}: {cause} and {became} ({status}){advice}"));
            End::Code(exit::LEASE_OVER)
        } else if let Some(interrupt) = end.interrupted {
            End::Interrupted(interrupt)
        } else if lost && end.status.success() {
            End::Code(exit::LOST)
        } else {
            End::Code(code(end.status))
        }
    }
}

/// How `run` ends when a signal came before the lock.
fn broken_off(signal: Signal) -> End {
    if signal == Signal::SIGINT && is_job_in_front() {
        End::Interrupted(Interrupt::OfJob)
    } else {
        End::Code(exit::by_signal(signal as i32))
    }
}

/// Whether the terminal sends `run`'s own job what the keyboard says.
fn is_job_in_front() -> bool {
    Terminal::open().is_some_and(|terminal| terminal.is_held_by(getpgrp()))
}

/// The exit code of a command, as shells give it.
fn code(status: ExitStatus) -> u8 {
    match (status.code(), status.signal()) {
        (Some(code), _) => u8::try_from(code).unwrap_or(u8::MAX),
        (None, Some(signal)) => exit::by_signal(signal),
        (None, None) => exit::INTERNAL,
    }
}

/// A point in time by the wall clock: seconds since 1970, rounded down.
pub(crate) fn wall_clock(at: Instant) -> u64 {
    let at = SystemTime::now() + at.saturating_since(now());
    at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Ends the program by INT: a shell that runs a script ends that only then. What the command alone has got, the rest
/// of the job gets too.
fn end_as_interrupted(interrupt: Interrupt) -> u8 {
    if interrupt == Interrupt::OfCommand {
        match nix::sys::signal::kill(Pid::from_raw(0), Signal::SIGINT) {
            Ok(()) | Err(_) => {}
        }
    }
    // The first process of a container has no signal that ends it by default.
    if getpid() != Pid::from_raw(1) {
        match signal_hook::low_level::emulate_default_handler(Signal::SIGINT as i32) {
            Ok(()) | Err(_) => {}
        }
    }
    exit::by_signal(Signal::SIGINT as i32)
}
