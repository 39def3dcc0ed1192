//! Three real server processes on slow links and disks, and upgrades from the last release.
//!
//! Run them with `.ci/full faults`. `TICKETING_LAST_RELEASE` is the path of that release's `ticketing`.
//! `TICKETING_UNDER_TEST` replaces the current binary, for example to confirm that a test fails without its fix.
//!
//! For the full-size failover tests, set `TICKETING_JOB_SECONDS=600` and `TICKETING_FAULTS=50`.

mod balancer;
mod capacity;
mod checkpoints;
mod cluster;
mod descriptors;
mod disks;
mod failover;
mod gateways;
mod http;
mod imports;
mod jobs;
mod levels;
mod listings;
mod network;
mod restarts;
mod secrets;
mod steady_leaders;
mod upgrade;
