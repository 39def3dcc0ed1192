//! The relay's random faults.

use std::io;
use std::ops::{ControlFlow, Range};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::tcp::WriteHalf;
use tokio::time::{Instant, sleep};

use super::{Connection, POLL};

/// The interval between faults in each direction of a connection.
const INTERVAL_MILLIS: Range<u64> = 200..20_000;
/// The duration of a stall. The range spans the server's peer timeouts.
const STALL_MILLIS: Range<u64> = 100..12_000;
const DRIP_MILLIS: Range<u64> = 1..60;
/// A due fault splits the next write, or is injected after this long without data.
pub(super) const SILENCE: Duration = Duration::from_secs(1);

/// A fault in one direction of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Closes both ends and drops the bytes in transit.
    Cut,
    /// Resets both ends, which may discard bytes that they have not read yet.
    Reset,
    /// Pauses forwarding.
    Stall,
    /// Forwards one byte at a time.
    Drip,
    /// Closes this direction and leaves the other open.
    HalfClose,
}

impl Fault {
    pub const ALL: [Self; 5] = [Self::Cut, Self::Reset, Self::Stall, Self::Drip, Self::HalfClose];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Cut => "cut",
            Self::Reset => "reset",
            Self::Stall => "stall",
            Self::Drip => "drip",
            Self::HalfClose => "half-close",
        }
    }
}

impl Connection {
    pub(super) fn next_fault(&self) -> Instant {
        Instant::now() + self.random(INTERVAL_MILLIS)
    }

    /// Writes `bytes` with a fault at a random offset, if faults are enabled. Breaks if this direction must
    /// close.
    pub(super) async fn write_with_fault(
        &self,
        bytes: &[u8],
        to: &mut WriteHalf<'_>,
    ) -> io::Result<ControlFlow<()>> {
        let (before, mut after) =
            bytes.split_at(if self.has_faults() { self.link().rng.usize(..=bytes.len()) } else { 0 });
        to.write_all(before).await?;
        match self.choose_fault() {
            None => {}
            Some(Fault::Cut) => return Err(io::ErrorKind::ConnectionAborted.into()),
            Some(Fault::Reset) => return Err(io::ErrorKind::ConnectionReset.into()),
            Some(Fault::HalfClose) => return Ok(ControlFlow::Break(())),
            Some(Fault::Stall) => {
                let end = Instant::now() + self.random(STALL_MILLIS);
                while self.has_faults() && Instant::now() < end {
                    sleep(POLL).await;
                }
            }
            Some(Fault::Drip) => {
                while self.has_faults()
                    && let Some(byte) = after.split_off(..1)
                {
                    sleep(self.random(DRIP_MILLIS)).await;
                    to.write_all(byte).await?;
                }
            }
        }
        to.write_all(after).await.map(ControlFlow::Continue)
    }

    fn choose_fault(&self) -> Option<Fault> {
        let mut link = self.link();
        let fault = link.rng.choice(Fault::ALL)?;
        link.on_fault.as_mut()?(fault);
        Some(fault)
    }

    fn has_faults(&self) -> bool {
        self.link().on_fault.is_some()
    }

    fn random(&self, millis: Range<u64>) -> Duration {
        Duration::from_millis(self.link().rng.u64(millis))
    }
}
