//! The messages between `run` and its monitor.
//!
//! Each is one atomic write to a non-blocking pipe, so a stopped process can never block the other.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, read};
use ticketing_tokio::Instant;

use crate::run::lease::StopSignal;
use crate::run::lifecycle::{Cause, Input, LeftoverRule};
use crate::run::processes::{Moment, Name};
use crate::run::requests::ExitRequest;

/// The signals that request an exit have numbers below this one.
const SIGNAL_LIMIT: u64 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Message {
    /// An input of the sender's lifecycle.
    Input(Instant, Input),

    // From `run` to the monitor:
    /// The command is the run of a job that is due, with this number.
    Job(u64),
    /// The job has succeeded, and its record stores this due time.
    Succeeded(u64),
    /// Nothing is left to do.
    Exit,

    // From the monitor to `run`:
    /// This process is waiting to become the command.
    Ready(Pid),
    /// The monitor is about to signal a leftover process with this name.
    Stopping(Name),
    /// The command was stopped by this signal, or has resumed.
    Suspended(Option<Signal>),
    /// The monitor received this signal.
    Signalled(i32),
    /// The command and all its descendants have exited.
    Childless,
}

impl Message {
    pub(super) fn write(self, mut pipe: &File) -> io::Result<()> {
        let (tag, value) = self.encode();
        pipe.write_all(&[&[tag][..], &value.to_ne_bytes()].concat())
    }

    /// Returns `None` if no message is waiting. Fails once the other process has exited.
    pub(super) fn read(pipe: impl AsFd) -> io::Result<Option<Self>> {
        let mut bytes = [0; 1 + size_of::<u128>()];
        match read(pipe, &mut bytes) {
            Err(Errno::EAGAIN) => return Ok(None),
            result if result? < bytes.len() => return Err(io::ErrorKind::UnexpectedEof.into()),
            _ => {}
        }
        let [tag, value @ ..] = bytes;
        Self::decode(tag, u128::from_ne_bytes(value)).map(Some).ok_or(io::ErrorKind::InvalidData.into())
    }

    /// Returns a tag and a value.
    fn encode(self) -> (u8, u128) {
        match self {
            Self::Job(number) => (1, number.into()),
            Self::Succeeded(due) => (2, due.into()),
            Self::Exit => (3, 0),
            Self::Ready(command) => (4, command.as_raw() as u128),
            Self::Stopping(name) => (5, u128::from_ne_bytes(name.0)),
            Self::Suspended(signal) => (6, signal.map_or(0, |signal| signal as u128)),
            Self::Signalled(signal) => (7, signal as u128),
            Self::Childless => (8, 0),
            Self::Input(at, input) => encode_input(at, input),
        }
    }

    fn decode(tag: u8, value: u128) -> Option<Self> {
        Some(match tag {
            1 => Self::Job(value as u64),
            2 => Self::Succeeded(value as u64),
            3 => Self::Exit,
            4 => Self::Ready(Pid::from_raw(value as i32)),
            5 => Self::Stopping(Name(value.to_ne_bytes())),
            6 => Self::Suspended(Signal::try_from(value as i32).ok()),
            7 => Self::Signalled(value as i32),
            8 => Self::Childless,
            _ => Self::Input(decode_instant(value >> u64::BITS), decode_input(tag, value as u64)?),
        })
    }
}

/// Returns a tag, and a value whose upper half is the time.
fn encode_input(at: Instant, input: Input) -> (u8, u128) {
    let (tag, value) = match input {
        Input::Request(request) => (10, request.at.0 * SIGNAL_LIMIT + request.signal as u64),
        Input::Interrupt => (11, 0),
        Input::Hangup => (12, 0),
        Input::Stop => (13, 0),
        Input::RunKilled => (14, 0),
        Input::Exited(status) => (15, status.into_raw() as u64),
        Input::WindDown(rule) => (16 + u8::from(rule.is_work), rule.time.as_nanos() as u64),
        Input::SignalCommand(signal) => (18, signal as u64),
        Input::SignalLeftovers(signal, Cause::Timeout) => (19, signal as u64),
        Input::SignalLeftovers(signal, Cause::Lease) => (20, signal as u64),
        Input::SignalLeftovers(signal, Cause::Request) => (21, signal as u64),
        Input::OwnGroup(exists) => (22, exists.into()),
        Input::Renewed(until) => (23, until.since_origin().as_nanos() as u64),
    };
    (tag, (at.since_origin().as_nanos() << u64::BITS) | u128::from(value))
}

fn decode_input(tag: u8, value: u64) -> Option<Input> {
    let signal = if value == StopSignal::Term as u64 { StopSignal::Term } else { StopSignal::Kill };
    Some(match tag {
        10 => {
            let signal = Signal::try_from((value % SIGNAL_LIMIT) as i32).ok()?;
            Input::Request(ExitRequest { signal, at: Moment(value / SIGNAL_LIMIT) })
        }
        11 => Input::Interrupt,
        12 => Input::Hangup,
        13 => Input::Stop,
        14 => Input::RunKilled,
        15 => Input::Exited(ExitStatus::from_raw(value as i32)),
        16 | 17 => Input::WindDown(LeftoverRule { time: Duration::from_nanos(value), is_work: tag == 17 }),
        18 => Input::SignalCommand(signal),
        19 => Input::SignalLeftovers(signal, Cause::Timeout),
        20 => Input::SignalLeftovers(signal, Cause::Lease),
        21 => Input::SignalLeftovers(signal, Cause::Request),
        22 => Input::OwnGroup(value != 0),
        23 => Input::Renewed(decode_instant(value.into())),
        _ => return None,
    })
}

fn decode_instant(nanos: u128) -> Instant {
    Instant::from_origin(Duration::from_nanos(nanos as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_round_trip(message: Message) {
        let (tag, value) = message.encode();
        assert_eq!(Message::decode(tag, value), Some(message));
    }

    #[test]
    fn inputs_and_names_round_trip() {
        let at = Instant::from_origin(Duration::new(400_000_000, 1));
        let time = Duration::from_millis(249_500);
        let mut inputs = vec![
            Input::Request(ExitRequest { signal: Signal::SIGTERM, at: Moment(1 << 58) }),
            Input::Interrupt,
            Input::Hangup,
            Input::Renewed(at + time),
            Input::Stop,
            Input::RunKilled,
            Input::OwnGroup(false),
            Input::OwnGroup(true),
            Input::Exited(ExitStatus::from_raw(255 << 8)),
            Input::WindDown(LeftoverRule { time, is_work: false }),
            Input::WindDown(LeftoverRule { time, is_work: true }),
        ];
        for signal in [StopSignal::Term, StopSignal::Kill] {
            inputs.push(Input::SignalCommand(signal));
            let causes = [Cause::Timeout, Cause::Lease, Cause::Request];
            inputs.extend(causes.map(|cause| Input::SignalLeftovers(signal, cause)));
        }
        for input in inputs {
            assert_round_trip(Message::Input(at, input));
        }
        assert_round_trip(Message::Stopping(Name::new(b"fifteen bytes \xff")));
    }
}
