//! Three real server processes on slow links and disks, and upgrades from the last release.
//!
//! Run them with `.ci/full faults`. `TICKETING_RELEASED` names the released binary. `TICKETING_UNDER_TEST` replaces
//! the current binary, for example to confirm that a test fails without its fix.
//!
//! For the full-size failover tests, set `TICKETING_JOB_SECONDS=600` and `TICKETING_FAULTS=50`.

mod cluster;
mod disks;
mod failover;
mod jobs;
mod network;
mod relay;
mod restarts;
mod secrets;
mod upgrade;
