//! The messages between `run` and its guard.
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

use crate::run::lease::WindDown;
use crate::run::processes::Moment;
use crate::run::requests::ExitRequest;

/// The signals that request an exit have numbers below this one.
const SIGNAL_LIMIT: i64 = 16;

/// A message from `run` to the guard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Instruction {
    /// A renewal was confirmed, and the lease now lasts until this instant.
    Extend(Instant),
    /// The lock is lost, or `run` cannot wait for the command.
    Stop,
    /// The command has exited.
    WindDown(WindDown),
    /// `run` is about to forward this request.
    Request(ExitRequest),
    /// `run` is about to send the one SIGTERM in the guard's place.
    Terminated,
    /// The command is the run of a job that is due, with this number.
    Job(u64),
    /// The job has succeeded, and its record stores this due time.
    Succeeded(u64),
    /// `run` is about to ask the command to exit, so it may leave no daemons whatever its exit code.
    Interrupted,
    /// `run` is about to forward SIGHUP.
    Hangup,
    /// Nothing is left to do.
    Exit,
}

/// A message from the guard to `run`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Event {
    /// This process is waiting to become the command.
    Ready(Pid),
    /// The guard is about to signal the command, which is still alive.
    Terminating,
    /// The guard is about to signal the processes that the command has left.
    StoppingLeftovers,
    /// The guard is about to send the one SIGTERM.
    Terminated,
    /// The command was stopped by this signal, or has resumed.
    Suspended(Option<Signal>),
    /// The guard received this signal.
    Signalled(i32),
    /// The exit that is reported next follows a hangup, or an interrupt from the terminal.
    Interrupted,
    /// The command's process group has received this request from the terminal.
    Request(ExitRequest),
    Exited(ExitStatus),
    /// The command and all its descendants have exited.
    Childless,
}

pub(super) trait Message: Copy {
    /// Returns a tag and a value.
    fn encode(self) -> (u8, i64);
    fn decode(tag: u8, value: i64) -> Option<Self>;

    fn write(self, mut pipe: &File) -> io::Result<()> {
        let (tag, value) = self.encode();
        pipe.write_all(&[&[tag][..], &value.to_ne_bytes()].concat())
    }

    /// Returns `None` if no message is waiting. Fails once the other process has exited.
    fn read(pipe: impl AsFd) -> io::Result<Option<Self>> {
        let mut bytes = [0; 1 + size_of::<i64>()];
        match read(pipe, &mut bytes) {
            Err(Errno::EAGAIN) => return Ok(None),
            result if result? < bytes.len() => return Err(io::ErrorKind::UnexpectedEof.into()),
            _ => {}
        }
        let [tag, value @ ..] = bytes;
        Self::decode(tag, i64::from_ne_bytes(value)).map(Some).ok_or(io::ErrorKind::InvalidData.into())
    }
}

impl Message for Instruction {
    fn encode(self) -> (u8, i64) {
        match self {
            Self::Extend(until) => (0, encode_duration(until.since_origin())),
            Self::Stop => (1, 0),
            Self::Interrupted => (2, 0),
            Self::Exit => (3, 0),
            Self::Hangup => (4, 0),
            Self::WindDown(WindDown::Linger) => (5, 0),
            Self::WindDown(WindDown::CleanUp(time)) => (6, encode_duration(time)),
            Self::Request(request) => (7, encode_request(request)),
            Self::Terminated => (8, 0),
            Self::Job(number) => (9, number.cast_signed()),
            Self::Succeeded(due) => (10, due.cast_signed()),
            Self::WindDown(WindDown::Finish(time)) => (11, encode_duration(time)),
        }
    }

    fn decode(tag: u8, value: i64) -> Option<Self> {
        Some(match tag {
            0 => Self::Extend(Instant::from_origin(decode_duration(value)?)),
            1 => Self::Stop,
            2 => Self::Interrupted,
            3 => Self::Exit,
            4 => Self::Hangup,
            5 => Self::WindDown(WindDown::Linger),
            6 => Self::WindDown(WindDown::CleanUp(decode_duration(value)?)),
            7 => Self::Request(decode_request(value)?),
            8 => Self::Terminated,
            9 => Self::Job(value.cast_unsigned()),
            10 => Self::Succeeded(value.cast_unsigned()),
            11 => Self::WindDown(WindDown::Finish(decode_duration(value)?)),
            _ => return None,
        })
    }
}

impl Message for Event {
    fn encode(self) -> (u8, i64) {
        let (tag, value) = match self {
            Self::Ready(command) => (0, command.as_raw()),
            Self::Terminating => (1, 0),
            Self::Suspended(signal) => (2, signal.map_or(0, |signal| signal as i32)),
            Self::Signalled(signal) => (3, signal),
            Self::Exited(status) => (4, status.into_raw()),
            Self::Childless => (5, 0),
            Self::Interrupted => (6, 0),
            Self::Terminated => (7, 0),
            Self::Request(request) => return (8, encode_request(request)),
            Self::StoppingLeftovers => (9, 0),
        };
        (tag, value.into())
    }

    fn decode(tag: u8, value: i64) -> Option<Self> {
        let number = i32::try_from(value).ok();
        Some(match tag {
            0 => Self::Ready(Pid::from_raw(number?)),
            1 => Self::Terminating,
            2 => Self::Suspended(Signal::try_from(number?).ok()),
            3 => Self::Signalled(number?),
            4 => Self::Exited(ExitStatus::from_raw(number?)),
            5 => Self::Childless,
            6 => Self::Interrupted,
            7 => Self::Terminated,
            8 => Self::Request(decode_request(value)?),
            9 => Self::StoppingLeftovers,
            _ => return None,
        })
    }
}

fn encode_duration(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or_default()
}

fn decode_duration(value: i64) -> Option<Duration> {
    value.try_into().ok().map(Duration::from_nanos)
}

const fn encode_request(request: ExitRequest) -> i64 {
    request.at.0.cast_signed() * SIGNAL_LIMIT + request.signal as i64
}

fn decode_request(value: i64) -> Option<ExitRequest> {
    let signal = Signal::try_from((value % SIGNAL_LIMIT) as i32).ok()?;
    Some(ExitRequest { signal, at: Moment((value / SIGNAL_LIMIT).cast_unsigned()) })
}
