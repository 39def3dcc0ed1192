//! DNS lookups on background threads.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use mio::Waker;
use ticketing_host::names::{self, MAX_LOOKUPS};
use ticketing_host::thread;
use ticketing_proto::id::ConnectionId;

/// A function that resolves `host:port`.
pub(super) type Resolver = Arc<Resolve>;
type Resolve = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// A client's DNS lookups. Each runs on its own detached thread, because a lookup cannot be cancelled. At
/// most [`MAX_LOOKUPS`] run concurrently per name, and the rest are queued.
pub(super) struct Lookups {
    /// Replaces the system resolver, if set.
    resolver: Option<Resolver>,
    waker: Arc<Waker>,
    sender: Sender<LookupResult>,
    results: Receiver<LookupResult>,
    running: Vec<(ConnectionId, Box<str>)>,
    waiting: VecDeque<(ConnectionId, Box<str>)>,
    /// Results for IP address literals, which need no lookup.
    literals: VecDeque<(ConnectionId, SocketAddr)>,
}

/// A lookup result and the connection that requested it, which may have closed since.
pub(super) type LookupResult = (ConnectionId, io::Result<Vec<SocketAddr>>);

impl Lookups {
    pub(super) fn new(resolver: Option<Resolver>, waker: Arc<Waker>) -> Self {
        let (sender, results) = channel();
        Self {
            resolver,
            waker,
            sender,
            results,
            running: Vec::new(),
            waiting: VecDeque::new(),
            literals: VecDeque::new(),
        }
    }

    pub(super) fn begin(&mut self, id: ConnectionId, address: &str) {
        match address.parse() {
            Ok(address) if self.resolver.is_none() => self.literals.push_back((id, address)),
            _ => self.waiting.push_back((id, address.into())),
        }
        self.start_queued();
    }

    /// Cancels a queued lookup. A running lookup continues and still counts against the limit.
    pub(super) fn forget(&mut self, id: ConnectionId) {
        self.waiting.retain(|&(waiting, _)| waiting != id);
    }

    pub(super) fn poll(&mut self) -> Option<LookupResult> {
        if let Some((id, address)) = self.literals.pop_front() {
            return Some((id, Ok(vec![address])));
        }
        let found = self.results.try_recv().ok()?;
        self.running.retain(|&(running, _)| running != found.0);
        self.start_queued();
        Some(found)
    }

    fn start_queued(&mut self) {
        let has_capacity = |running: &[(_, Box<str>)], address: &str| {
            running.iter().filter(|(_, running)| **running == *address).count() < MAX_LOOKUPS
        };
        while let Some(at) = self.waiting.iter().position(|(_, address)| has_capacity(&self.running, address))
            && let Some((id, address)) = self.waiting.remove(at)
        {
            self.running.push((id, address.clone()));
            let sender = self.sender.clone();
            let waker = Arc::clone(&self.waker);
            let guard = move |found| LookupGuard { id, found, sender, waker };
            let failed = guard.clone();
            let resolver = self.resolver.clone();
            let look_up = move || guard(None).look_up(resolver.as_deref(), &address);
            if let Err(error) = thread::spawn("ticketing-lookup", look_up) {
                drop(failed(Some(Err(error))));
            }
        }
    }
}

/// Sends the lookup result on drop, so that a panic is also reported.
struct LookupGuard {
    id: ConnectionId,
    found: Option<io::Result<Vec<SocketAddr>>>,
    sender: Sender<LookupResult>,
    waker: Arc<Waker>,
}

impl LookupGuard {
    fn look_up(mut self, resolver: Option<&Resolve>, address: &str) {
        self.found = Some(resolver.map_or_else(|| names::look_up(address), |resolver| resolver(address)));
    }
}

impl Drop for LookupGuard {
    fn drop(&mut self) {
        let found =
            self.found.take().unwrap_or_else(|| Err(io::Error::other("the DNS lookup thread panicked")));
        // These calls fail only if the client is gone.
        let _ = self.sender.send((self.id, found));
        let _ = self.waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use mio::{Poll, Token};

    use super::*;

    #[test]
    fn hung_lookups_do_not_delay_other_names() {
        let poll = Poll::new().unwrap();
        let waker = Arc::new(Waker::new(poll.registry(), Token(0)).unwrap());
        let resolver = |address: &str| {
            if address == "hanging:1" {
                loop {
                    std::thread::park();
                }
            }
            Ok(Vec::new())
        };
        let mut lookups = Lookups::new(Some(Arc::new(resolver)), waker);
        let mut ids = (0..).map(ConnectionId::new);
        ids.by_ref().take(MAX_LOOKUPS + 1).for_each(|id| lookups.begin(id, "hanging:1"));
        let other = ids.next().unwrap();
        lookups.begin(other, "other:1");
        let found = loop {
            if let Some((id, _)) = lookups.poll() {
                break id;
            }
            std::thread::yield_now();
        };
        assert_eq!(found, other);
    }
}
