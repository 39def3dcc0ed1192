//! The documented rotation of the peer secret.

use std::fs;

use nix::sys::signal::Signal;

use crate::cluster::{Cluster, IDS, current, wait_until};
use crate::jobs::run_jobs;

const RELOADED: &str = "peer secrets reloaded";
const STEPS: [&str; 3] = [
    "secret-file = 'peers.secret'\nextra-secret-files = ['next']",
    "secret-file = 'next'\nextra-secret-files = ['peers.secret']",
    "secret-file = 'next'",
];

fn configure(cluster: &Cluster, settings: &str) {
    // A node that is starting must not read a partial file.
    let replace = |name, text: &str| {
        fs::write(cluster.path("new"), text).unwrap();
        fs::rename(cluster.path("new"), cluster.path(name)).unwrap();
    };
    replace("next", "the next secret,\nwhich has two lines\n");
    let file = fs::read_to_string(cluster.path("cluster.toml")).unwrap();
    let rest: String = file.split_inclusive('\n').filter(|line| !line.contains("secret-file")).collect();
    replace("cluster.toml", &format!("{settings}\n{rest}"));
}

fn reload(cluster: &mut Cluster, ids: &[usize], settings: &str) {
    configure(cluster, settings);
    for &id in ids {
        let before = cluster.log(id).matches(RELOADED).count();
        cluster.process(id).signal(Signal::SIGHUP);
        wait_until(RELOADED, || cluster.log(id).matches(RELOADED).count() > before);
        cluster.wait_until_healthy();
    }
}

#[test]
#[ignore = "three server processes: .ci/full faults"]
fn the_peer_secret_rotates_without_an_election() {
    let mut cluster = Cluster::running("election-timeout = 5");
    let term = cluster.status(1)["node"]["term"].as_u64().unwrap();
    let finish = run_jobs(&cluster, "--base-protocol --wait 10", "job");
    configure(&cluster, "secret-file = 'missing'");
    cluster.process(1).signal(Signal::SIGHUP);
    wait_until("the reload is rejected", || cluster.log(1).contains("keeping the current peer secrets"));
    wait_until("the status reports the rejected reload", || {
        let output = cluster.admin(1, "cluster status");
        let text = String::from_utf8_lossy(&output.stdout);
        output.status.code() == Some(75) && text.contains("Node 1 rejected its last reload")
    });
    cluster.acquire("after-a-rejected-reload", 1);
    for settings in STEPS {
        reload(&mut cluster, &IDS, settings);
    }
    finish();
    assert_eq!(cluster.status(1)["node"]["term"], term);

    cluster.stop(3, Signal::SIGTERM);
    configure(&cluster, "secret-file = 'peers.secret'");
    cluster.start(3, &current());
    wait_until("the old secret is rejected", || {
        cluster.log(3).contains("rejected by the peer: authentication failed")
    });
}
