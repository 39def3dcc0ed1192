//! `ticketing run`: runs a command under a lock and stops it before the lease expires.
//!
//! # Processes
//!
//! ```text
//! run ── monitor ── command ── descendants
//! ```
//!
//! - **The monitor** ([`monitor`]) is this binary, started before the acquire and told of the grant first. It is
//!   a subreaper, so no descendant of the command can leave its subtree, and it has no children exactly when
//!   the work has ended. It polls a clock that includes suspend, and sends SIGTERM and SIGKILL. It notifies
//!   `run` before signalling a live command, so `run` can distinguish expiry (exit code 79) from a normal
//!   exit however late it is scheduled.
//! - **`run`** ([`work`]) takes over if the monitor is killed or stopped, and is a subreaper for that purpose.
//!   When the command exits, both wait for the remaining processes or terminate them ([`target`]), and `run`
//!   releases the lock. SIGKILL can take time, so it waits for that until the lease expires.
//! - **The command** ([`start`]) also starts as this binary, and calls `exec` directly to preserve inherited
//!   signal state ([`crate::dispositions`]). Its process group ID is the monitor's pid. `run` reaps the monitor last, so
//!   the ID cannot be reused while it may still be signalled.
//!
//! Both supervisors run the state machine in [`lifecycle`], which times the signals and decides the result.
//!
//! The interfaces that only Linux has are in [`system`]. Without them, there is no subreaper and no process
//! table, so the supervisors reach only the command and its process group.
//!
//! # Renewal
//!
//! The client in `run` renews the lease, and `run` sends each confirmed expiry to the monitor. The monitor never
//! renews. If `run` freezes or is cut off, the monitor therefore acts on the last confirmed lease. A refused
//! renewal stops the command immediately. Once the lease has caused SIGTERM, a late renewal does not
//! postpone SIGKILL.
//!
//! # If `run` is killed
//!
//! The monitor sees EOF on its pipe and terminates the command and its descendants, unless `run` was waiting for
//! the background work of a successful command: that keeps its time to finish. Once they are dead, the monitor
//! records a job's result and releases the lock ([`release`]), retrying during a leader election. Addresses,
//! secret, request ID and TLS options reach the monitor through the pipe, never through arguments or the
//! environment, and its core dumps are disabled.
//!
//! If the monitor is killed too, the kernel kills the command's process group ([`system::kill_on_close`]).
//!
//! # Job control
//!
//! The command gets the terminal immediately if `run` is in the foreground and not in a pipeline. Otherwise
//! it gets the terminal on first access, because a pager may need it. When Ctrl-Z stops the command, `run`
//! stops its own job so that the shell notices. When Ctrl-C kills the command, `run` also dies by SIGINT,
//! because bash aborts its script only in that case. When the command handles Ctrl-C and fails, `run` sends
//! SIGINT to its own job and exits normally, so the caller sees what it would see without `run`.

pub(crate) mod args;
mod conclusion;
mod context;
mod executable;
mod hold;
mod job;
mod lease;
mod lifecycle;
mod mistakes;
pub(crate) mod monitor;
mod once;
mod pipe;
mod processes;
mod reaper;
mod release;
mod requests;
mod schedule;
mod search;
pub(crate) mod start;
mod target;
mod terminal;
mod work;
mod zone;

use std::env;
use std::io::{self, PipeWriter};
use std::ops::ControlFlow::{Break, Continue};

use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgrp, getpid};
use ticketing_tokio::Instant;
use tokio::sync::Notify;

use self::args::RunArgs;
use self::context::{End, Run, end_after_signal, is_job_in_foreground};
use self::hold::MinimumHold;
use self::job::PlannedJob;
use self::lease::{CLEAN_UP, Deadlines};
use self::lifecycle::{LeftoverRule, Lifecycle};
use self::monitor::Monitor;
use self::once::JobRun;
use self::processes::ProcessTable;
use self::reaper::Reaper;
use self::release::ReleaseRequest;
use self::start::{LockInfo, SLOT};
use self::terminal::Terminal;
use self::work::{Interrupt, Work, interrupt_own_job};
use crate::clock::wall_clock;
use crate::destination::Destination;
use crate::exit::{self, Failure};
use crate::lock::acquire::{AcquireFailure, Acquisition, Verbosity};
use crate::lock::client::{Client, Held, block_on};
use crate::lock::report::{Report, ReportFields};
use crate::lock::request::Request;
use crate::lock::signals::Signals;
use crate::system;

/// Runs the command and returns the exit code.
pub(crate) fn run(args: &RunArgs) -> Result<u8, Failure> {
    // Truncate the report first, so that an earlier run's report is never mistaken for this one's.
    let report = args.report.as_deref().map(Report::create).transpose()?;
    let (plan, fallback) = args.plans()?;
    let verbosity = Verbosity::new(args.quiet, args.verbose);
    let (key, command) = args.key_and_command()?;
    let mut request = Request::new(key, &args.lock, plan, getpid())?;
    if let Some(fixed) = fallback {
        request = request.or_fixed(&args.lock, fixed, getpid())?;
    }
    let job = args.once.job(&request)?;
    let (destination, origin) = Destination::resolve(&args.client, |warning| verbosity.detail(warning))?;
    verbosity.detail(format_args!("{}", destination.describe(&origin)));
    let mut run = Run { args, request, job, command, plan, verbosity, destination: &destination };
    let mut fields = ReportFields {
        wants_blocker: report.is_some(),
        has_min_hold: !plan.hold_at_least.is_zero(),
        has_limit: args.lock.limit().is_some(),
        number: run.job.as_ref().map(PlannedJob::number),
        ..ReportFields::default()
    };
    let end = block_on(async {
        let mut signals = Signals::install()
            .map_err(|error| Failure::internal(format_args!("cannot install signal handlers: {error}")))?;
        let client = Client::new(&destination, args.lock.base_protocol)?;
        // Before the monitor starts: older kernels apply this only to later children.
        let is_subreaper = system::adopt_orphans().is_ok();
        let (monitor, launch) = io::pipe()
            .and_then(|(reader, writer)| Ok((Monitor::start(reader)?, writer)))
            .map_err(|error| Failure::internal(format_args!("cannot start the monitor process: {error}")))?;
        let reaper = Reaper::new(monitor.pid());
        let processes = Processes { monitor, launch, reaper: &reaper, is_subreaper };
        tokio::select! {
            end = run.run_to_completion(&client, processes, &mut signals, &mut fields) => Ok(end),
            never = reaper.run() => match never {},
        }
    })?;
    let mut code = match end {
        End::Code(code) | End::CodeAfterCtrlC(code) => code,
        End::Interrupted(_) => exit::by_signal(Signal::SIGINT as i32),
    };
    if let Some(report) = report
        && let Err(error) = report.write(run.request.key(), &fields, code)
    {
        run.verbosity.warn(format_args!("cannot write the report: {error}"));
        code = if code == 0 { exit::INTERNAL } else { code };
    }
    Ok(match end {
        End::Code(_) => code,
        End::CodeAfterCtrlC(_) => {
            interrupt_own_job();
            code
        }
        End::Interrupted(interrupt) => end_as_interrupted(interrupt),
    })
}

/// The handles on the processes below `run`.
struct Processes<'a> {
    monitor: Monitor,
    /// The pipe that starts the command.
    launch: PipeWriter,
    reaper: &'a Reaper,
    is_subreaper: bool,
}

impl Run<'_> {
    async fn run_to_completion(
        &mut self,
        client: &Client,
        mut processes: Processes<'_>,
        signals: &mut Signals,
        fields: &mut ReportFields,
    ) -> End {
        let request = &self.request;
        let conflict = self.args.conflict_exit_code;
        let acquisition = Acquisition { request, plan: self.plan, verbosity: self.verbosity, conflict };
        let mut granted_until = Instant::ORIGIN;
        let send_lock = |held: &Held| {
            granted_until = held.valid_until();
            let plan = held.fallback.unwrap_or(self.plan);
            let deadlines = Deadlines::of(granted_until, plan.lease, plan.grace);
            processes.monitor.send_lock(deadlines, &self.release_request(held));
        };
        let held = match acquisition.acquire(client, signals, fields, send_lock).await {
            Ok(held) => held,
            Err(failure) => {
                processes.monitor.end();
                return match failure {
                    AcquireFailure::Code(code) => End::Code(code),
                    AcquireFailure::Signal(signal) => end_after_signal(signal),
                };
            }
        };
        if let Some(fixed) = held.fallback {
            self.plan = fixed;
            self.detail("the server cannot renew, so the lease is fixed");
        }
        let end = match self.check_job(&held, &processes.monitor, &mut granted_until, signals, fields).await {
            Continue(job) => {
                self.work_and_conclude(held, job, granted_until, &mut processes, signals, fields).await
            }
            Break(end) => {
                self.release_quietly(held, signals).await;
                end
            }
        };
        processes.monitor.end();
        // The shell also received the Ctrl-C, but aborts its script only if `run` dies by SIGINT.
        if signals.has_interrupt && is_job_in_foreground() { End::Interrupted(Interrupt::OfJob) } else { end }
    }

    async fn work_and_conclude(
        &self,
        held: Held,
        mut job: Option<JobRun<'_>>,
        valid_until: Instant,
        processes: &mut Processes<'_>,
        signals: &mut Signals,
        fields: &mut ReportFields,
    ) -> End {
        let hold = MinimumHold::new(&held, self.plan);
        hold.secure().await;
        let lease_stop = Notify::new();
        let result = tokio::select! {
            result = self.work(&held, valid_until, processes, signals, &lease_stop) => result,
            never = hold.maintain() => match never {},
            never = self.record_slow_stop(&held, job.as_mut(), &lease_stop) => match never {},
        };
        match result {
            Ok(end) => self.conclude(held, job, &end, &processes.monitor, signals, fields).await,
            Err(failure) => {
                if let Some(job) = &mut job {
                    self.record_failure(&held, job, "internal error").await;
                }
                let outcome = self.release(held, signals).await;
                fields.lost = self.report_release(outcome, false);
                self.verbosity.warn(format_args!("{}", failure.message));
                End::Code(failure.code)
            }
        }
    }

    fn release_request(&self, held: &Held) -> ReleaseRequest {
        ReleaseRequest {
            key: self.request.key().to_owned(),
            token: held.token(),
            request_id: self.job.as_ref().and_then(|_| held.request_id()),
            until: held.valid_until(),
            destination: self.destination.clone(),
            base_protocol: self.args.lock.base_protocol,
        }
    }

    /// Runs the command. `valid_until` is the end of the lease as the monitor knows it.
    async fn work(
        &self,
        held: &Held,
        valid_until: Instant,
        Processes { monitor, launch, reaper, is_subreaper }: &mut Processes<'_>,
        signals: &mut Signals,
        lease_stop: &Notify,
    ) -> Result<work::End, Failure> {
        if system::TRACKS_DESCENDANTS && (!*is_subreaper || ProcessTable::open().is_none()) {
            self.warn(
                "cannot stop descendants that leave the command's process group; this needs subreaper \
                 support and /proc mounted for this PID namespace",
            );
        }
        let command = monitor
            .wait_until_ready()
            .map_err(|error| Failure::internal(format_args!("the monitor process failed: {error}")))?;
        let terminal = Terminal::open();
        let foreground = terminal.as_ref().is_some_and(|terminal| terminal.is_foreground(getpgrp()))
            && terminal::should_start_in_foreground();
        // The slot of an enclosing semaphore still selects the command's device.
        let keeps_slot =
            self.args.lock.limit.is_none() && env::var_os(SLOT).is_some_and(|slot| !slot.is_empty());
        let info = LockInfo {
            key: self.request.key(),
            keys: &self.request.keys,
            fence: held.token().value(),
            slot: (!keeps_slot).then(|| held.slot()),
            valid_until: wall_clock(held.valid_until()),
            number: self.job.as_ref().map(PlannedJob::number),
        };
        // Handle stop signals before the command starts, so that it cannot keep running while `run` is
        // suspended.
        signals
            .handle_job_control()
            .map_err(|error| Failure::internal(format_args!("cannot install signal handlers: {error}")))?;
        let lifecycle = Lifecycle::new(self.deadlines(valid_until), valid_until);
        let mut work = Work::new(command, monitor, reaper, lifecycle, held, terminal);
        work.follow_renewal();
        // This fails only if the process has been killed, which `finish` then reports.
        drop(start::launch(launch, &self.command, &info, self.deadlines(held.valid_until()), foreground));
        let on_success = |monitor: &Monitor| self.share_success(held, monitor);
        let rule =
            LeftoverRule { time: self.args.grace.unwrap_or(CLEAN_UP), is_work: !self.args.stop_leftovers };
        work.finish(rule, signals, lease_stop, on_success, &|text| self.warn(text))
            .await
            .map_err(|error| Failure::internal(format_args!("cannot wait for the command: {error}")))
    }
}

/// Terminates `run` by SIGINT, so that the calling shell aborts its script. If only the command received the
/// Ctrl-C, also signals the rest of `run`'s job.
fn end_as_interrupted(interrupt: Interrupt) -> u8 {
    if interrupt == Interrupt::OfCommand {
        interrupt_own_job();
    }
    // The kernel does not apply default signal actions to PID 1 of a container.
    if getpid() != Pid::from_raw(1) {
        match signal_hook::low_level::emulate_default_handler(Signal::SIGINT as i32) {
            Ok(()) | Err(_) => {}
        }
    }
    exit::by_signal(Signal::SIGINT as i32)
}
