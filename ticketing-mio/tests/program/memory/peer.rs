//! A client that pipelines frames of the extended protocol, and retries nothing.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use ticketing_proto::label::Label;
use ticketing_proto::limits::Lease;
use ticketing_proto::wire::FromServer;
use ticketing_proto::wire::extended::{Acquire, Decoder, Features, Reply, encode_selection};
use ticketing_test_support::messages;

const FEATURES: Features = Features::SHARING.union(Features::JOBS);
/// The frame id of the ping that ends a batch.
const SENTINEL: u64 = u64::MAX;

/// Returns a number that is unique in this process, for frames, requests and keys.
pub(crate) fn fresh() -> u64 {
    static NEXT: AtomicUsize = AtomicUsize::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed) as u64
}

/// Returns a key of the maximum length.
pub(crate) fn long_key(number: u64) -> String {
    format!("{number:0128}")
}

/// Returns two requests that are answered immediately, and that the server does not remember.
pub(crate) fn two_queries() -> Vec<u8> {
    [1, 2].map(|id| messages::query(id, "free", None, 0)).concat()
}

pub(crate) struct Peer {
    pub(crate) stream: TcpStream,
    decoder: Decoder<FromServer>,
    stamp: u32,
}

impl Peer {
    /// Returns `None` if the server closes the connection instead of sending a challenge.
    pub(crate) fn connect(address: &str) -> Option<Self> {
        let mut stream = TcpStream::connect(address).expect("the server is alive");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("TCP");
        stream.set_nodelay(true).expect("TCP");
        let mut byte = [0];
        while byte != *b"\n" {
            stream.read_exact(&mut byte).ok()?;
        }
        let mut response = vec![b'A'; 43];
        encode_selection(FEATURES, &mut response);
        response.push(b'\n');
        stream.write_all(&response).expect("written");
        Some(Self { stream, decoder: Decoder::with_features(FEATURES), stamp: 0 })
    }

    /// Encodes an acquire with the longest label and lease. `number` is its frame id and request id.
    pub(crate) fn acquire(&self, number: u64, keys: &str, limit: u16, wait: u16) -> Vec<u8> {
        self.acquire_labeled(number, keys, limit, wait, &long_key(number))
    }

    pub(crate) fn acquire_labeled(
        &self,
        number: u64,
        keys: &str,
        limit: u16,
        wait: u16,
        label: &str,
    ) -> Vec<u8> {
        messages::acquire_limited(number, number, keys, limit, |copy: &mut Acquire<'_>| {
            copy.stamp = self.stamp;
            copy.wait = wait;
            copy.lease = Lease::from_secs(250).expect("a lease");
            copy.label = Label::truncated(label);
        })
    }

    /// Pings until the result is dropped, because the waiters of a silent connection leave their queues.
    pub(crate) fn keep_alive(mut self) -> Sender<()> {
        let (guard, dropped) = channel();
        thread::spawn(move || {
            while dropped.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                // The test may have stopped the server.
                drop(self.stream.write_all(&messages::ping(SENTINEL)));
            }
        });
        guard
    }

    /// Sends `requests`, and passes on replies until `expected` have arrived and a ping after them is answered.
    pub(crate) fn call(&mut self, requests: &[u8], expected: usize, each: impl FnMut(Reply<'_>)) {
        self.send(requests);
        self.receive(expected, each);
    }

    /// Sends three requests at once, and awaits their replies.
    pub(crate) fn exchange_batch(&mut self) {
        self.call(&two_queries(), 2, |_| {});
    }

    /// Sends `requests` and a ping.
    pub(crate) fn send(&mut self, requests: &[u8]) {
        self.stream.write_all(&[requests, &messages::ping(SENTINEL)].concat()).expect("the server is alive");
    }

    /// Passes on replies until `expected` have arrived and the ping of [`send`](Self::send) is answered.
    pub(crate) fn receive(&mut self, expected: usize, mut each: impl FnMut(Reply<'_>)) {
        let mut received = 0;
        let mut has_pong = false;
        let mut buffer = [0; 16 * 1024];
        while received < expected || !has_pong {
            let len = self.stream.read(&mut buffer).expect("the server is alive");
            assert!(len > 0, "the server closed the connection");
            let mut input = &buffer[..len];
            while let Some(frame) = self.decoder.next(&mut input).expect("a frame") {
                let reply = Reply::parse(frame).expect("a reply");
                match reply {
                    Reply::Pong { .. } => has_pong = true,
                    Reply::Stale { stamp, .. } => self.stamp = stamp,
                    _ => {}
                }
                if !matches!(reply, Reply::Pong { .. } | Reply::LeaderChanged { .. }) {
                    received += 1;
                    each(reply);
                }
            }
        }
    }
}

/// A client that holds the keys for which the flood of waiters queues.
pub(crate) struct Holder {
    pub(crate) peer: Peer,
    request: u64,
    token: u64,
}

impl Holder {
    /// Returns the largest key set.
    pub(crate) fn keys() -> String {
        Vec::from_iter((0..16).map(|number| long_key(u64::MAX - 16 + number))).join(",")
    }

    pub(crate) fn acquire(mut peer: Peer) -> Self {
        let request = fresh();
        let mut held = 0;
        peer.call(&peer.acquire(request, &Self::keys(), 1, 0), 1, |reply| match reply {
            Reply::Acquired { token, .. } => held = token.value(),
            other => panic!("the keys are free: {other:?}"),
        });
        Self { peer, request, token: held }
    }

    pub(crate) fn renew(&mut self) {
        let renewal = messages::renew(1, self.request, self.token, &long_key(u64::MAX - 1));
        self.peer.call(&renewal, 1, |reply| assert_eq!(reply, Reply::Renewed { id: 1 }));
    }
}
