//! The callbacks that stop, start, pause and resume the server or its nodes.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use super::Settings;
use crate::case::{Stop, Verdict};

/// A callback that acts on the node at an address. The address is empty for a standalone server.
pub(super) type Hook = Box<dyn Fn(&str) -> io::Result<()> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Hooks {
    pub(super) stop_server: Option<Hook>,
    pub(super) stop_node: Option<Hook>,
    pub(super) start: Option<Hook>,
    pub(super) pause: Option<Hook>,
    pub(super) resume: Option<Hook>,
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
}

/// Nodes that are stopped or paused. Dropping it brings them back.
pub(crate) struct Outage<'a> {
    settings: &'a Settings,
    undo: Verb,
    nodes: Vec<usize>,
}

impl<'a> Outage<'a> {
    pub(crate) fn stop(settings: &'a Settings, nodes: &[usize]) -> Result<Self, Stop> {
        let mut outage = Self { settings, undo: Verb::Start, nodes: Vec::new() };
        for &node in nodes {
            settings.call(Verb::Stop, node)?;
            outage.nodes.push(node);
        }
        Ok(outage)
    }

    pub(crate) fn pause(settings: &'a Settings, nodes: &[usize]) -> Result<Self, Stop> {
        let mut outage = Self { settings, undo: Verb::Resume, nodes: Vec::new() };
        for &node in nodes {
            // A hook that fails may have paused the node anyway.
            outage.nodes.push(node);
            settings.call(Verb::Pause, node)?;
        }
        Ok(outage)
    }

    /// Starts or resumes the nodes.
    pub(crate) fn end(mut self) -> Verdict {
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
