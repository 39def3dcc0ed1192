//! The metrics of jobs (`JB-12`).

use std::ops::ControlFlow;

use ticketing_host::server::ServerAdmin;

use super::key_label;
use crate::admin::checkpoints::jobs::{Job, State, visit_jobs};
use crate::admin::page::Page;
use crate::admin::scan::BATCH;

/// The maximum number of jobs that have their own series.
const MAX_LISTED: usize = 1000;

/// The jobs of one scrape.
#[derive(Default)]
pub(in crate::admin) struct JobMetrics {
    counts: [usize; State::ALL.len()],
    /// The first jobs with and without a problem. Key order keeps the selection stable between scrapes.
    problems: Vec<Job>,
    others: Vec<Job>,
    unlisted_problems: usize,
}

impl JobMetrics {
    /// Reads all jobs, and blocks. Returns `None` if this server is not the leader or has no state directory.
    pub(in crate::admin) fn read(server: &dyn ServerAdmin) -> Option<Self> {
        let mut metrics = Self::default();
        let visited = visit_jobs(
            server,
            None,
            |locks, after| {
                let batch = locks.checkpoints()?.list(b"", after).take(BATCH);
                Ok(batch.map(|(key, checkpoint)| (key.to_key(), checkpoint)).collect())
            },
            |job| {
                metrics.add(job);
                ControlFlow::Continue(())
            },
        );
        visited.is_ok().then_some(metrics)
    }

    fn add(&mut self, job: Job) {
        self.counts[job.state as usize] += 1;
        let listed = if job.problem.is_some() { &mut self.problems } else { &mut self.others };
        if listed.len() < MAX_LISTED {
            listed.push(job);
        } else if job.problem.is_some() {
            self.unlisted_problems += 1;
        }
    }

    fn listed(&self) -> impl Iterator<Item = &Job> {
        self.problems.iter().chain(&self.others).take(MAX_LISTED)
    }
}

/// Appends the metrics. Without `jobs` they have no samples, which alerts distinguish from having no problems.
pub(super) fn write(page: &mut Page, jobs: Option<&JobMetrics>) {
    let help = "Jobs by state. In a cluster, only the leader reports jobs.";
    let counts =
        jobs.iter().flat_map(|jobs| State::ALL.map(|state| (state.as_str(), jobs.counts[state as usize])));
    page.gauges("ticketing_jobs", help, "state", counts);

    let name = "ticketing_job_problems_unlisted";
    page.head(name, "gauge", "Jobs that have a problem but no series, because 1,000 others have one.");
    if let Some(jobs) = jobs {
        page.sample(name, "", jobs.unlisted_problems);
    }

    let name = "ticketing_job_state";
    let help =
        "Always 1, for up to 1,000 jobs, problems first. The problem label remains while a job runs again.";
    page.head(name, "gauge", help);
    for job in jobs.into_iter().flat_map(JobMetrics::listed) {
        let state = job.state.as_str();
        let problem = job.problem.map_or_default(State::as_str);
        page.sample(
            name,
            &format!(r#"{{key="{}",state="{state}",problem="{problem}"}}"#, key_label(&job.key)),
            1,
        );
    }

    let help = "Last success of the same jobs, in seconds since the Unix epoch, or 0 if none is known.";
    let listed = jobs.into_iter().flat_map(JobMetrics::listed);
    let successes = listed.map(|job| (key_label(&job.key), job.checkpoint.last_success()));
    page.gauges("ticketing_job_last_success_timestamp_seconds", help, "key", successes);
}
