//! `ticketing run` processes that use a cluster while a test injects faults.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use ticketing_testkit::process::Process;

use crate::cluster::{Cluster, current};

/// A `run --renew` whose command lasts until [`finish`](Self::finish).
pub(crate) struct Holder {
    process: Process,
    pub(crate) token: u64,
}

impl Holder {
    /// Returns once the command is running. `arguments` end with the key.
    pub(crate) fn start(cluster: &Cluster, arguments: &str) -> Self {
        Self::start_with(cluster, &current(), arguments)
    }

    pub(crate) fn start_with(cluster: &Cluster, program: &Path, arguments: &str) -> Self {
        let mut command = cluster.client_of(program, &format!("run --renew --wait 60 {arguments} -- sh -c"));
        command.arg("echo $TICKETING_FENCE; cat").stdin(Stdio::piped()).stdout(Stdio::piped());
        let (mut process, mut line) = (Process::start(command), String::new());
        BufReader::new(process.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        Self { process, token: line.trim().parse().expect("the job did not start") }
    }

    /// Ends the command, and asserts that it had the lock throughout.
    pub(crate) fn finish(mut self) {
        drop(self.process.0.stdin.take());
        assert_eq!(self.process.0.wait().unwrap().code(), Some(0));
    }
}

/// Runs jobs on `key` one after another. The returned function stops them, and asserts that all succeeded and
/// that none overlapped another job on that key.
pub(crate) fn run_jobs(cluster: &Cluster, options: &str, key: &str) -> impl FnOnce() + use<> {
    let mut command = cluster.client(&format!("run {options} {key} -- sh -c"));
    command.arg(r#"mkdir "$0" && sleep 0.05 && rmdir "$0""#).arg(cluster.path(&format!("{key}.running")));
    let (running, stopped) = mpsc::channel::<()>();
    let jobs = thread::spawn(move || {
        let mut count = 0;
        while stopped.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
            let job = command.output().unwrap();
            assert!(job.status.success(), "{job:?}");
            count += 1;
        }
        count
    });
    move || {
        drop(running);
        let count = jobs.join().expect("a job failed");
        println!("{count} jobs succeeded");
        assert!(count > 0);
    }
}
