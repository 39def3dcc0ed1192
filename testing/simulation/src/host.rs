//! A simulated host: a paused tokio runtime that follows simulation time.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use super::clock::Clock;
use super::network::Net;
use super::oracle;
use super::random::Random;

/// A host that runs one process.
pub(crate) struct Host {
    id: u64,
    runtime: Runtime,
    pub(crate) clock: Clock,
    net: Net,
}

impl Host {
    /// Starts a host whose clock drifts by a random rate of up to ±0.04%.
    pub(crate) fn start(id: u64, at: Duration, net: &Net, random: &mut Random) -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without I/O needs no OS resources");
        let drift_ppm = random.between(0, 800) as i64 - 400;
        let clock = {
            let _inside = runtime.enter();
            Clock::start(at, drift_ppm)
        };
        net.start(id, at, clock);
        Self { id, runtime, clock, net: net.clone() }
    }

    /// Runs `act` in the host's runtime, and attributes its events to this host.
    pub(crate) fn inside<T>(&self, act: impl FnOnce(&Runtime) -> T) -> T {
        oracle::with(|oracle| oracle.set_host(self.id, self.clock));
        let _inside = self.runtime.enter();
        act(&self.runtime)
    }

    /// Runs the host until the given simulation time.
    pub(crate) fn run(&self, until: Duration) {
        let (net, id, clock) = (self.net.clone(), self.id, self.clock);
        self.inside(|runtime| runtime.block_on(net.run(id, clock, until)));
    }

    /// Moves the host's monotonic clock forward while no time passes.
    pub(crate) fn jump(&mut self, by: Duration) {
        self.clock.jump(by);
        self.net.set_clock(self.id, self.clock);
        self.inside(|runtime| runtime.block_on(tokio::time::advance(by)));
    }

    /// Resumes a frozen host at `at`. Its overdue timers fire, and its next run receives the delayed packets.
    pub(crate) fn resume(&self, at: Duration) {
        let clock = self.clock;
        self.inside(|runtime| {
            runtime.block_on(async {
                let behind = clock.reading_at(at).saturating_duration_since(tokio::time::Instant::now());
                tokio::time::advance(behind).await;
            });
        });
    }
}
