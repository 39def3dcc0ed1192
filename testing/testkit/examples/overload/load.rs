//! Generates load, and counts what is confirmed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

use crate::caller::{Acquire, Caller, GROUP_LEN, Hold};

/// The numbers of concurrent groups among which the capacity is the best result.
const CONCURRENCIES: [usize; 2] = [8, 20];
const SETTLING_TIME: Duration = Duration::from_secs(1);
const MEASURING_TIME: Duration = Duration::from_secs(4);
/// How long the requests of a load may still be answered after its end. A scoped acquire can wait 5 s for its first
/// reply, and its cancel or release follows.
const DRAINING_TIME: Duration = Duration::from_secs(10);
/// The resolution of a recovery time, and the number of such steps over which the rate is averaged.
const STEP: Duration = Duration::from_millis(250);
const STEPS_PER_SAMPLE: usize = 8;

#[derive(Clone)]
pub(crate) enum Work {
    Acquires(Acquire),
    Renewals(Arc<[Hold]>),
}

/// Dropping a load ends it.
pub(crate) struct Load {
    /// The number of confirmed operations.
    confirmed: Arc<AtomicUsize>,
    /// The operations in a unit of work: an acquire and its release, or a renewal.
    unit: f64,
    generators: JoinSet<()>,
}

/// Returns the highest rate of a closed-loop load, in units per second.
pub(crate) async fn capacity(caller: &Caller, work: &Work) -> f64 {
    let mut highest: f64 = 0.0;
    for concurrency in CONCURRENCIES {
        let load = Load::closed(caller, work, concurrency);
        sleep(SETTLING_TIME).await;
        highest = highest.max(load.rate_over(MEASURING_TIME).await);
        drop(load);
        sleep(SETTLING_TIME).await;
    }
    highest
}

async fn run_group(caller: Caller, work: Work, confirmed: Arc<AtomicUsize>) {
    let count = match work {
        Work::Acquires(acquire) => caller.acquire_and_release(acquire).await,
        Work::Renewals(holds) => caller.renew(&holds).await,
    };
    confirmed.fetch_add(count, Ordering::Relaxed);
}

impl Load {
    fn new(work: &Work) -> Self {
        let unit = if matches!(work, Work::Acquires(_)) { 2.0 } else { 1.0 };
        Self { confirmed: Arc::default(), unit, generators: JoinSet::new() }
    }

    fn group(&self, caller: &Caller, work: &Work) -> impl Fn() -> tokio::task::JoinHandle<()> + use<> {
        let caller = caller.clone();
        let work = work.clone();
        let confirmed = Arc::clone(&self.confirmed);
        move || tokio::spawn(run_group(caller.clone(), work.clone(), Arc::clone(&confirmed)))
    }

    fn closed(caller: &Caller, work: &Work, concurrency: usize) -> Self {
        let mut load = Self::new(work);
        for _ in 0..concurrency {
            let start_group = load.group(caller, work);
            load.generators.spawn(async move { while start_group().await.is_ok() {} });
        }
        load
    }

    /// Offers `rate` units per second, however many are unanswered. No failed operation is repeated.
    pub(crate) fn open(caller: &Caller, work: &Work, rate: f64) -> Self {
        let mut load = Self::new(work);
        let start_group = load.group(caller, work);
        let mut ticks = interval(Duration::from_secs_f64(GROUP_LEN as f64 / rate));
        load.generators.spawn(async move {
            loop {
                ticks.tick().await;
                start_group();
            }
        });
        load
    }

    /// Ends the load, and waits for its last requests.
    pub(crate) async fn finish(self) {
        drop(self);
        sleep(DRAINING_TIME).await;
    }

    fn units(&self) -> f64 {
        self.confirmed.load(Ordering::Relaxed) as f64 / self.unit
    }

    /// Returns the confirmed units per second over the next `span`.
    pub(crate) async fn rate_over(&self, span: Duration) -> f64 {
        let start = Instant::now();
        let before = self.units();
        sleep(span).await;
        (self.units() - before) / start.elapsed().as_secs_f64()
    }

    /// Observes the load for `span`. Returns the time from which every sample has at least `rate`, or `None` if the
    /// last one has less.
    pub(crate) async fn time_to_reach(&self, rate: f64, span: Duration) -> Option<Duration> {
        let mut ticks = interval(STEP);
        let mut totals = Vec::new();
        for _ in 0..=span.as_millis() / STEP.as_millis() {
            ticks.tick().await;
            totals.push(self.units());
        }
        let expected = rate * STEP.as_secs_f64() * STEPS_PER_SAMPLE as f64;
        let mut samples =
            totals.windows(STEPS_PER_SAMPLE + 1).map(|totals| totals[STEPS_PER_SAMPLE] - totals[0]);
        let count = samples.len();
        let first_normal = samples.rposition(|sample| sample < expected).map_or(0, |last_low| last_low + 1);
        (first_normal < count).then(|| STEP * first_normal as u32)
    }
}
