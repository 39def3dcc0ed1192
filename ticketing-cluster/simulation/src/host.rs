//! A host: a runtime whose time is that of the simulation, and what survives in it when its process ends.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use super::clock::Clock;
use super::oracle;
use super::random::Random;
use super::wires::Net;

/// A host on which a process runs.
pub(crate) struct Host {
    id: u64,
    runtime: Runtime,
    pub(crate) clock: Clock,
    net: Net,
}

impl Host {
    /// Starts a host, with a clock of a rate that is its own: by up to 0.04 % each way.
    pub(crate) fn start(id: u64, at: Duration, net: &Net, random: &mut Random) -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without sockets needs nothing of the system");
        let fast_by = random.between(0, 800) as i64 - 400;
        let clock = {
            let _inside = runtime.enter();
            Clock::start(at, fast_by)
        };
        net.start(id, at, clock);
        Self { id, runtime, clock, net: net.clone() }
    }

    /// Does something inside the host, as its process.
    pub(crate) fn inside<T>(&self, act: impl FnOnce(&Runtime) -> T) -> T {
        oracle::with(|oracle| oracle.look_at(self.id, self.clock));
        let _inside = self.runtime.enter();
        act(&self.runtime)
    }

    /// Lets the host run until a time.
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

    /// The host stood still until a time: its timers are late, and what has come meanwhile comes now.
    pub(crate) fn thaw(&self, at: Duration) {
        let clock = self.clock;
        self.inside(|runtime| {
            runtime.block_on(async {
                let behind = clock.shows(at).saturating_duration_since(tokio::time::Instant::now());
                tokio::time::advance(behind).await;
            });
        });
    }
}
