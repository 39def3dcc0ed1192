//! `ticketing cluster demo`: runs three nodes on loopback until it is interrupted.

use std::fs::{self, File, Permissions};
use std::net::{Ipv4Addr, TcpListener};
use std::num::NonZeroU16;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, io, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use ticketing_program::admin::NodeStatus;
use ticketing_program::{output, print_line};

use crate::exit::{Failure, SYSTEM};
use crate::operate::endpoint::AdminClient;
use crate::provision::host::{Host, Name};
use crate::provision::inventory::{Inventory, Node};
use crate::provision::{layout, random_secret};
use crate::system;

const NODES: usize = 3;
const PEER_SECRET: &str = "peers.secret";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for a node's status. A stopped node must not delay the cleanup for long.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node stays down, so that there is time to see the cluster without it.
const RESTART_DELAY: Duration = Duration::from_secs(10);

/// The queried node's own state, from `/api/status`.
#[derive(serde::Deserialize)]
struct Local {
    node: NodeStatus,
}

/// A node and its process, which is killed on drop.
struct Member {
    node: Node,
    admin: AdminClient,
    process: Child,
    exited_at: Option<Instant>,
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

pub(super) fn demo() -> Result<(), Failure> {
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP, SIGQUIT] {
        signal_hook::flag::register(signal, Arc::clone(&is_interrupted)).map_err(failed)?;
    }
    let mut builder = tempfile::Builder::new();
    let directory = builder.prefix("ticketing-demo-").permissions(Permissions::from_mode(0o700));
    let directory = directory.tempdir().map_err(failed)?;
    let inventory = write_files(directory.path())?;
    let mut members = Vec::new();
    for node in inventory.nodes.iter().cloned() {
        let admin = AdminClient::without_credentials(&node.host.admin())?;
        members.push(Member { process: start(directory.path(), &node)?, node, admin, exited_at: None });
    }
    supervise(directory.path(), &inventory, &mut members, &is_interrupted)?;
    drop(members);
    directory.close().map_err(failed)?;
    output(format_args!("\nStopped the nodes and deleted their files.\n"))
}

fn write_files(directory: &Path) -> Result<Inventory, Failure> {
    let mut inventory = Inventory::new("demo".to_owned());
    // The ports stay bound until all are chosen, so that they differ.
    let reserved: Vec<_> = (0..NODES).map(|_| reserve_ports()).collect::<Result<_, _>>()?;
    for (host, http_port, _listeners) in reserved {
        inventory.add(host, NonZeroU16::new(http_port))?;
    }
    let secret = directory.join(PEER_SECRET);
    fs::write(&secret, random_secret()?).map_err(failed)?;
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).map_err(failed)?;
    let cluster = layout::cluster(&inventory, &format!("secret-file = {PEER_SECRET:?}"));
    fs::write(directory.join(layout::CLUSTER), cluster).map_err(failed)?;
    Ok(inventory)
}

/// Finds a host and an HTTP port for one node. The ports are below the range for outgoing connections, which could
/// otherwise take the port of a node that is down.
fn reserve_ports() -> Result<(Host, u16, Vec<TcpListener>), Failure> {
    let ip = Ipv4Addr::LOCALHOST.into();
    let reserve = |_| {
        let port = 10 * fastrand::u16(2000..3000);
        let host = Host::new(Name::Ip(ip), port)?;
        let http_port = port + 3;
        let sockets = host.sockets(ip).into_iter().chain([(ip, http_port).into()]);
        let listeners: io::Result<_> = sockets.map(TcpListener::bind).collect();
        Some((host, http_port, listeners.ok()?))
    };
    (0..100).find_map(reserve).ok_or_else(|| Failure::new(SYSTEM, "cannot find free ports on 127.0.0.1"))
}

fn start(directory: &Path, node: &Node) -> Result<Child, Failure> {
    let log =
        File::options().create(true).append(true).open(directory.join(log_name(node))).map_err(failed)?;
    let mut serve = Command::new(system::program());
    serve.arg("serve").args(["--cluster", layout::CLUSTER, "--node", &node.id.to_string()]);
    serve.args(["--state-dir", &node.directory(), "--admin", &node.host.admin()]);
    serve.args(node.http().map(|address| format!("--listen-http={address}")));
    // The shell may be set up for a real cluster.
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("TICKETING_")) {
        serve.env_remove(name);
    }
    serve.current_dir(directory).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    system::spawn_self(serve.arg0("ticketing")).map_err(failed)
}

fn log_name(node: &Node) -> String {
    format!("{}.log", node.directory())
}

/// Announces each leader and restarts the nodes that exit.
fn supervise(
    directory: &Path,
    inventory: &Inventory,
    members: &mut [Member],
    is_interrupted: &AtomicBool,
) -> Result<(), Failure> {
    let mut last_term = None;
    loop {
        thread::sleep(POLL_INTERVAL);
        for member in &mut *members {
            let exit = member.process.try_wait().map_err(failed)?;
            // Ctrl-C also reaches the nodes, so check for it before reporting an exit.
            if is_interrupted.load(Ordering::Relaxed) {
                return Ok(());
            }
            let id = member.node.id;
            match (exit, member.exited_at) {
                (Some(_), _) if last_term.is_none() => {
                    let log = fs::read_to_string(directory.join(log_name(&member.node))).map_err(failed)?;
                    return Err(Failure::new(SYSTEM, format_args!("node {id} failed to start:\n{log}")));
                }
                (Some(_), None) => {
                    print_line(format_args!(
                        "Node {id} is down. It restarts in {} s.",
                        RESTART_DELAY.as_secs()
                    ));
                    member.exited_at = Some(Instant::now());
                }
                (Some(_), Some(at)) if at.elapsed() >= RESTART_DELAY => {
                    member.process = start(directory, &member.node)?;
                    member.exited_at = None;
                    print_line(format_args!("Node {id} has restarted."));
                }
                (Some(_), Some(_)) => {}
                (None, _) => {
                    let Some(term) = leader_term(member).filter(|&term| Some(term) > last_term) else {
                        continue;
                    };
                    if last_term.replace(term).is_none() {
                        output(format_args!("{}", instructions(directory, inventory)))?;
                    }
                    print_line(format_args!(
                        "Node {id} is the leader. Web UI: http://{}/  To kill it: kill -9 {}",
                        member.node.host.admin(),
                        member.process.id()
                    ));
                }
            }
        }
    }
}

/// Returns the term if the member is a leader that can grant locks.
fn leader_term(member: &Member) -> Option<u64> {
    let (_, body) = member.admin.probe("/api/status", QUERY_TIMEOUT)?;
    let Local { node } = serde_json::from_slice(&body).ok()?;
    (node.is_leading && node.is_ready).then_some(node.term)
}

fn instructions(directory: &Path, inventory: &Inventory) -> String {
    let servers = inventory.list(Host::client);
    let admin = inventory.list(Host::admin);
    let urls = inventory.urls("http").unwrap_or_default();
    format!(
        "Three nodes are running on loopback, without TLS or a client secret. Their logs are in {}.
Ctrl-C stops them and deletes their files.

In another terminal, take a lock:

  unset TICKETING_TLS_CA TICKETING_SECRET_FILE TICKETING_ADMIN_TOKEN_FILE
  export TICKETING_SERVERS={servers}
  export TICKETING_ADMIN_SERVERS={admin}
  export TICKETING_URL={urls}
  ticketing run --renew --lease 15 demo -- sh -c 'while sleep 1; do echo token $TICKETING_FENCE; done'

Then kill the leader. The job keeps its lock, and `ticketing cluster status` shows the new leader.

",
        directory.display()
    )
}

#[expect(clippy::needless_pass_by_value, reason = "this is an argument of `map_err`")]
fn failed(error: io::Error) -> Failure {
    Failure::new(SYSTEM, format_args!("cannot run the demo cluster: {error}"))
}
