//! The callbacks that stop, start, pause and resume the server or its nodes.

use std::io::{self, Read as _};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::{Connector, Settings};
use crate::case::{Stop, Verdict};
use crate::detached;

/// How long a new connection must stay silent for its node to count as paused. It is short, because a case
/// has to act before the other nodes notice the pause.
const SILENCE: Duration = Duration::from_millis(100);

/// A callback that acts on the node at an address. The address is empty for a standalone server.
pub(super) type Hook = Box<dyn Fn(&str) -> io::Result<()> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Hooks {
    pub(super) stop_server: Option<Hook>,
    pub(super) stop_node: Option<Hook>,
    pub(super) start: Option<Hook>,
    pub(super) pause: Option<Hook>,
    pub(super) resume: Option<Hook>,
    /// Connects to a standalone server, to check that it is paused.
    pub(super) server: Option<Arc<dyn Connector>>,
    /// Each call's time and description.
    calls: Mutex<Vec<(Instant, String)>>,
}

impl Hooks {
    pub(super) fn calls_since(&self, start: Instant) -> Vec<(Instant, String)> {
        let calls = self.calls.lock().unwrap_or_else(PoisonError::into_inner);
        calls.iter().filter(|(at, _)| *at >= start).cloned().collect()
    }
}

/// What a hook does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Stop,
    Start,
    Pause,
    Resume,
}

impl Verb {
    const fn name(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Start => "start",
            Self::Pause => "pause",
            Self::Resume => "resume",
        }
    }
}

impl Settings {
    /// Checks that the hooks can work together.
    pub(super) fn validate_hooks(&self) -> Result<(), String> {
        if self.hooks.start.is_some() && self.hook(Verb::Stop).is_err() {
            return Err(
                "`start` requires `stop` for a standalone server, or `stop_node` for a cluster".to_owned()
            );
        }
        if (self.hooks.start.is_some() || self.hooks.pause.is_some())
            && self.is_cluster
            && self.cluster.is_none()
        {
            return Err("restarts and pauses of a cluster require the addresses of all its nodes".to_owned());
        }
        Ok(())
    }

    /// Returns a hook, or ends the case as not run.
    pub(crate) fn hook(&self, verb: Verb) -> Result<&Hook, Stop> {
        let hook = match verb {
            Verb::Stop if self.cluster.is_some() => &self.hooks.stop_node,
            Verb::Stop => &self.hooks.stop_server,
            Verb::Start => &self.hooks.start,
            Verb::Pause => &self.hooks.pause,
            Verb::Resume => &self.hooks.resume,
        };
        let name = verb.name();
        let subject = if self.cluster.is_some() { "a node" } else { "the server" };
        hook.as_ref()
            .ok_or_else(|| Stop::not_run(format!("requires a command that {name}s {subject} (--{name})")))
    }

    /// Applies a hook to a cluster node, or to a standalone server.
    pub(crate) fn call(&self, verb: Verb, node: usize) -> Verdict {
        let hook = self.hook(verb)?;
        let address = self.cluster.as_ref().map_or("", |cluster| &cluster.nodes[node].address);
        let call = format!("{} {}", verb.name(), if address.is_empty() { "the server" } else { address });
        self.hooks.calls.lock().unwrap_or_else(PoisonError::into_inner).push((Instant::now(), call.clone()));
        hook(address)
            .map_err(|error| Stop::failed(format!("cannot {call}: {error}"), "the hook succeeds"))?;
        if let Some(cluster) = &self.cluster {
            cluster.set_running(node, matches!(verb, Verb::Start | Verb::Resume));
        }
        Ok(())
    }

    /// Connects to a node in the background. The channel gets a message if the node sends anything.
    fn probe(&self, node: usize) -> Receiver<()> {
        let connector: Arc<dyn Connector> = match &self.cluster {
            Some(cluster) => Arc::new(cluster.nodes[node].clone()),
            None => self.hooks.server.clone().expect("the fault cases require an address"),
        };
        let (sender, answer) = mpsc::channel();
        detached::spawn(move || {
            if connector.connect().and_then(|mut link| link.reader.read_exact(&mut [0])).is_ok() {
                _ = sender.send(());
            }
        });
        answer
    }

    /// Waits until a new connection to each node stays silent for `silence`, and returns those probes.
    fn await_paused(&self, nodes: &[usize], silence: Duration) -> Result<Vec<Receiver<()>>, Stop> {
        // The signal of a hook may take a moment to arrive.
        let deadline = Instant::now() + self.tolerance;
        loop {
            let start = Instant::now();
            let probes: Vec<_> = nodes.iter().map(|&node| self.probe(node)).collect();
            thread::sleep(silence);
            let Some(index) = probes.iter().position(|probe| probe.try_recv().is_ok()) else {
                return Ok(probes);
            };
            if start > deadline {
                let name = self.cluster.as_ref().map_or("the server", |it| &it.nodes[nodes[index]].address);
                return Err(Stop::failed(format!("{name} still answers"), "the pause hook pauses it"));
            }
        }
    }
}

/// Nodes that are stopped or paused. Dropping it brings them back.
pub(crate) struct Outage<'a> {
    settings: &'a Settings,
    undo: Verb,
    nodes: Vec<usize>,
    /// The connections that the paused nodes have not answered.
    probes: Vec<Receiver<()>>,
}

impl<'a> Outage<'a> {
    pub(crate) fn stop(settings: &'a Settings, nodes: &[usize]) -> Result<Self, Stop> {
        let mut outage = Self { settings, undo: Verb::Start, nodes: Vec::new(), probes: Vec::new() };
        for &node in nodes {
            settings.call(Verb::Stop, node)?;
            outage.nodes.push(node);
        }
        Ok(outage)
    }

    /// Pauses nodes, and checks that the hook worked.
    pub(crate) fn pause(settings: &'a Settings, nodes: &[usize]) -> Result<Self, Stop> {
        let mut outage = Self { settings, undo: Verb::Resume, nodes: Vec::new(), probes: Vec::new() };
        for &node in nodes {
            // A hook that fails may have paused the node anyway.
            outage.nodes.push(node);
            settings.call(Verb::Pause, node)?;
        }
        outage.probes = settings.await_paused(nodes, SILENCE)?;
        Ok(outage)
    }

    /// Starts or resumes the nodes.
    pub(crate) fn end(mut self) -> Verdict {
        // A node may have been merely slow.
        if self.probes.iter().any(|probe| probe.try_recv().is_ok()) {
            self.settings.await_paused(&self.nodes, SILENCE * 10)?;
        }
        self.restore()
    }

    /// Calls the hooks concurrently, because one that waits for its node may need a quorum.
    fn restore(&mut self) -> Verdict {
        let Self { settings, undo, .. } = *self;
        thread::scope(|scope| {
            let calls: Vec<_> =
                self.nodes.drain(..).map(|node| scope.spawn(move || settings.call(undo, node))).collect();
            let panicked =
                |_| Err(Stop::failed(format!("the {} hook panicked", undo.name()), "the hook succeeds"));
            let verdicts: Vec<Verdict> =
                calls.into_iter().map(|call| call.join().unwrap_or_else(panicked)).collect();
            verdicts.into_iter().collect()
        })
    }
}

impl Drop for Outage<'_> {
    fn drop(&mut self) {
        // The case is already ending with an earlier failure.
        _ = self.restore();
    }
}
