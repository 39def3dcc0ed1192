use std::assert_matches;
use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;

use nix::sys::signal::Signal;

use super::Cause::{Lease, Request, Timeout};
use super::Input::{Hangup, Interrupt, OwnGroup, Renewed, RunKilled, SignalCommand, SignalLeftovers, Stop};
use super::State::{Complete, Exited, Failed, Incomplete, Interrupted, Running, Terminated, Waiting};
use super::StopSignal::{Kill, Term};
use super::{Deadlines, Duration, ExitRequest, ExitStatus, Input, Instant, LeftoverRule, Lifecycle};
use crate::run::processes::Moment;

const TIME: Duration = Duration::from_secs(30);
const WORK: Input = Input::WindDown(LeftoverRule { time: TIME, is_work: true });
const HELPERS: Input = Input::WindDown(LeftoverRule { time: TIME, is_work: false });
const SIGTERM: Input = Input::Request(ExitRequest { signal: Signal::SIGTERM, at: Moment(0) });

fn exit(code: i32) -> Input {
    Input::Exited(ExitStatus::from_raw(code << 8))
}

fn at(seconds: u64) -> Instant {
    Instant::from_origin(Duration::from_secs(seconds))
}

/// Returns the lifecycle after `inputs` at time 0, with a lease that calls for SIGTERM at `term_at`.
fn after(term_at: u64, grace: u64, inputs: &[Input]) -> Lifecycle {
    let lease =
        Deadlines { term_at: at(term_at), kill_at: at(term_at + grace), grace: Duration::from_secs(grace) };
    let mut lifecycle = Lifecycle::new(lease, lease.kill_at);
    for &input in inputs {
        lifecycle.handle_input(at(0), input);
    }
    lifecycle
}

/// Acts as the supervisor of processes that never exit. Returns the times of the first SIGTERM and SIGKILL.
fn signal_times(lifecycle: &mut Lifecycle) -> Vec<u64> {
    let mut times = Vec::new();
    for now in 0..200 {
        let signal = lifecycle.poll_signal(at(now));
        if let Some(input) = signal.and_then(|signal| lifecycle.announcement(at(now), signal)) {
            lifecycle.handle_input(at(now), input);
            times.push(now);
        }
    }
    times
}

#[test]
fn the_inputs_decide_the_result_of_processes_that_exit_by_themselves() {
    let table: &[(&[Input], _)] = &[
        (&[], Running),
        (&[Hangup], Running),
        (&[exit(0)], Exited),
        (&[exit(0), WORK], Waiting),
        (&[exit(0), HELPERS], Complete),
        (&[exit(3), WORK], Failed),
        (&[exit(3), WORK, Interrupt], Failed),
        (&[SIGTERM, exit(0), WORK], Interrupted),
        (&[SIGTERM, exit(0), HELPERS], Interrupted),
        (&[exit(0), Interrupt, WORK], Interrupted),
        (&[exit(0), WORK, Interrupt], Incomplete(Request)),
        (&[exit(0), WORK, RunKilled], Waiting),
        (&[exit(0), WORK, RunKilled, Interrupt], Incomplete(Request)),
        (&[exit(0), HELPERS, Interrupt], Complete),
        // Only a signal shows that the work was cut short.
        (&[Stop, exit(0), WORK], Waiting),
        (&[exit(0), WORK, Stop], Waiting),
    ];
    for &(inputs, state) in table {
        assert_eq!(after(100, 3, inputs).state(), state, "{inputs:?}");
    }
}

#[test]
fn the_inputs_and_the_lease_decide_when_and_why_processes_are_stopped() {
    let table: &[(_, _, &[Input], &[u64], _)] = &[
        (100, 3, &[], &[100, 103], Terminated),
        (100, 3, &[SIGTERM], &[100, 103], Terminated),
        (100, 3, &[Stop], &[0, 3], Terminated),
        (100, 3, &[RunKilled], &[0, 3], Terminated),
        (100, 3, &[exit(3), WORK], &[2, 5], Failed),
        (1, 3, &[exit(3), WORK], &[1, 4], Failed),
        (100, 3, &[SIGTERM, exit(0), WORK], &[2, 30], Interrupted),
        (10, 3, &[SIGTERM, exit(0), WORK], &[2, 13], Interrupted),
        (100, 3, &[SIGTERM, exit(0), WORK, RunKilled], &[0, 3], Interrupted),
        (100, 3, &[exit(0), WORK], &[30, 33], Incomplete(Timeout)),
        (100, 0, &[exit(0), WORK], &[30], Incomplete(Timeout)),
        (31, 3, &[exit(0), WORK], &[30, 33], Incomplete(Timeout)),
        (29, 3, &[exit(0), WORK], &[29, 32], Incomplete(Lease)),
        (29, 0, &[exit(0), WORK], &[29], Incomplete(Lease)),
        (100, 3, &[exit(0), WORK, Stop], &[0, 3], Incomplete(Lease)),
        (100, 3, &[exit(0), WORK, RunKilled], &[30, 33], Incomplete(Timeout)),
        (20, 3, &[exit(0), WORK, RunKilled], &[20, 23], Incomplete(Lease)),
        (100, 3, &[exit(0), WORK, Interrupt], &[2, 5], Incomplete(Request)),
        (1, 3, &[exit(0), WORK, Interrupt], &[1, 4], Incomplete(Request)),
        (100, 3, &[exit(0), HELPERS], &[2, 5], Complete),
        (1, 3, &[exit(0), HELPERS], &[1, 4], Complete),
        (100, 3, &[exit(0), HELPERS, RunKilled], &[2, 5], Complete),
        (100, 3, &[Renewed(at(153))], &[150, 153], Terminated),
        (100, 3, &[Renewed(at(153)), Renewed(at(120)), Renewed(at(153))], &[150, 153], Terminated),
        (100, 3, &[Stop, Renewed(at(153))], &[0, 3], Terminated),
        (20, 3, &[exit(0), WORK, Renewed(at(153))], &[30, 33], Incomplete(Timeout)),
        // `run` is suspended or killed before it has seen the exit.
        (100, 3, &[exit(0)], &[100, 103], Incomplete(Lease)),
        (100, 3, &[exit(0), RunKilled], &[0, 3], Incomplete(Lease)),
    ];
    for &(term_at, grace, inputs, times, state) in table {
        let mut lifecycle = after(term_at, grace, inputs);
        assert_eq!(signal_times(&mut lifecycle), times, "{term_at} {grace} {inputs:?}");
        assert_eq!(lifecycle.state(), state, "{term_at} {grace} {inputs:?}");
    }
}

#[test]
fn the_supervisors_agree_if_their_inputs_cross() {
    let expiry = SignalLeftovers(Term, Lease);
    // The inputs that both have, those of `run`, and those of the monitor.
    let table: &[(&[Input], &[Input], &[Input], _)] = &[
        (&[], &[SIGTERM], &[exit(0)], Interrupted),
        (&[], &[SIGTERM], &[exit(3)], Interrupted),
        (&[], &[Hangup], &[exit(0)], Interrupted),
        (&[], &[SIGTERM], &[exit(0), expiry], Interrupted),
        (&[], &[SIGTERM], &[SignalCommand(Term), exit(0)], Terminated),
        (&[], &[SignalCommand(Kill)], &[exit(0)], Terminated),
        (&[exit(0)], &[WORK], &[expiry], Incomplete(Lease)),
        (&[exit(0)], &[HELPERS], &[expiry], Complete),
        (&[exit(0), WORK], &[Interrupt], &[Interrupt], Incomplete(Request)),
    ];
    for &(both, run, monitor, state) in table {
        for inputs in [[both, run, monitor].concat(), [both, monitor, run].concat()] {
            assert_eq!(after(100, 3, &inputs).state(), state, "{inputs:?}");
        }
    }
}

/// Returns the inputs that `run` and the monitor can each send after both have seen `history`.
fn possible_inputs(history: &[Input]) -> (Vec<Input>, Vec<Input>) {
    let lifecycle = after(100, 3, history);
    let mut run = vec![Renewed(at(153)), Stop];
    let mut monitor = Vec::new();
    let mut either = Vec::new();
    if lifecycle.status().is_none() {
        run.push(Hangup);
        monitor.extend([OwnGroup(true), exit(0), exit(3)]);
        either.extend([SIGTERM, SignalCommand(Term), SignalCommand(Kill)]);
    } else {
        monitor.push(OwnGroup(false));
        for signal in [Term, Kill] {
            either.extend([SignalLeftovers(signal, Timeout), SignalLeftovers(signal, Lease)]);
        }
        if !history.iter().any(|input| matches!(input, Input::WindDown(_))) {
            run.extend([WORK, HELPERS]);
        }
    }
    match lifecycle.state() {
        Exited => run.push(Interrupt),
        Waiting => either.push(Interrupt),
        _ => {}
    }
    run.extend(&either);
    monitor.extend(&either);
    (run, monitor)
}

/// Returns every possible sequence of at most `len` inputs.
fn histories(len: usize) -> Vec<Vec<Input>> {
    let mut all = vec![Vec::new()];
    if len > 0 {
        for history in histories(len - 1) {
            let (run, monitor) = possible_inputs(&history);
            all.extend(run.into_iter().chain(monitor).map(|input| [&history[..], &[input]].concat()));
        }
    }
    all
}

const fn kind(input: Input) -> &'static str {
    match input {
        Input::Request(_) => "Request",
        Interrupt => "Interrupt",
        Hangup => "Hangup",
        Renewed(_) => "Renewed",
        Stop => "Stop",
        RunKilled => "RunKilled",
        OwnGroup(_) => "OwnGroup",
        Input::Exited(_) => "Exited",
        Input::WindDown(_) => "WindDown",
        SignalCommand(_) => "SignalCommand",
        SignalLeftovers(..) => "SignalLeftovers",
    }
}

#[test]
fn only_the_listed_pairs_of_crossing_inputs_depend_on_their_order() {
    // The input of `run`, that of the monitor, and what their order changes.
    let exceptions = BTreeSet::from([
        // The first input is the reason for the failure. Before the wind-down, an interrupt also ends the success.
        ("Interrupt", "SignalLeftovers", "state"),
        ("Interrupt", "SignalLeftovers", "signal times"),
        ("SignalLeftovers", "Interrupt", "state"),
        ("SignalLeftovers", "SignalLeftovers", "state"),
        // Work that has already been signalled gets no more time.
        ("WindDown", "SignalLeftovers", "signal times"),
    ]);
    let mut found = BTreeSet::new();
    for history in histories(3) {
        let (run, monitor) = possible_inputs(&history);
        for (&ours, &theirs) in run.iter().flat_map(|ours| monitor.iter().map(move |theirs| (ours, theirs))) {
            let mut one = after(100, 3, &[&history[..], &[ours, theirs]].concat());
            let mut other = after(100, 3, &[&history[..], &[theirs, ours]].concat());
            if one.state() != other.state() {
                found.insert((kind(ours), kind(theirs), "state"));
                // The supervisors never disagree on whether the work has failed.
                for state in [one.state(), other.state()] {
                    assert_matches!(state, Interrupted | Incomplete(_), "{history:?} {ours:?} {theirs:?}");
                }
            }
            if signal_times(&mut one) != signal_times(&mut other) {
                found.insert((kind(ours), kind(theirs), "signal times"));
            }
        }
    }
    assert_eq!(found, exceptions);
}

#[test]
fn a_renewal_is_passed_on_only_if_it_can_postpone_the_signals() {
    let mut lifecycle = after(100, 3, &[]);
    assert_eq!(lifecycle.renewal(at(103)), None);
    assert_eq!(lifecycle.renewal(at(104)), Some(Renewed(at(104))));
    assert_eq!(lifecycle.poll_signal(at(100)), Some(Term));
    assert_eq!(lifecycle.renewal(at(104)), None);
}

/// This order matters too, because a due signal makes the schedule final before its input is sent.
#[test]
fn a_renewal_that_crosses_the_monitors_sigterm_postpones_only_the_sigkill_of_run() {
    let mut monitor = after(100, 3, &[]);
    assert_eq!(monitor.poll_signal(at(100)), Some(Term));
    monitor.handle_input(at(100), SignalCommand(Term));
    monitor.handle_input(at(100), Renewed(at(153)));
    let mut run = after(100, 3, &[Renewed(at(153)), SignalCommand(Term)]);
    for lifecycle in [&monitor, &run] {
        assert_eq!((lifecycle.state(), lifecycle.valid_until()), (Terminated, at(153)));
    }
    assert_eq!(signal_times(&mut monitor), [103]);
    assert_eq!(signal_times(&mut run), [153]);
}

#[test]
fn a_sighup_that_the_command_outlives_by_30_s_was_a_reload() {
    for (exit_at, state) in [(29, Interrupted), (30, Exited)] {
        let mut lifecycle = after(100, 3, &[Hangup]);
        lifecycle.handle_input(at(exit_at), exit(0));
        assert_eq!(lifecycle.state(), state);
    }
}

#[test]
fn a_signal_of_the_other_supervisor_is_repeated_only_if_it_is_sigkill() {
    let mut lifecycle = after(10, 3, &[SignalCommand(Term)]);
    assert_eq!(lifecycle.poll_signal(at(10)), None);
    lifecycle.handle_input(at(13), SignalCommand(Kill));
    assert_eq!(lifecycle.poll_signal(at(13)), Some(Kill));
    assert_eq!(lifecycle.announcement(at(13), Kill), None);
}
