//! The single-threaded, closed-loop load generator.
//!
//! One operation acquires and releases an uncontended 16-byte key. `C x W` means C connections with W
//! operations in flight on each.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ticketing_proto::id::Owner;
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::{Lease, Wait};
use ticketing_proto::wire::auth::{self, Secret};
use ticketing_proto::wire::{Acquire, Decoder, FromServer, Release, Reply, Request};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// A connection to a server.
pub(crate) trait Link: Send + 'static {
    /// Writes all of `bytes`.
    fn send(&mut self, bytes: &[u8]) -> impl Future<Output = io::Result<()>> + Send;

    /// Reads into `space`, and returns 0 at EOF.
    fn receive(&mut self, space: &mut [u8]) -> impl Future<Output = io::Result<usize>> + Send;
}

impl Link for TcpStream {
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).await
    }

    async fn receive(&mut self, space: &mut [u8]) -> io::Result<usize> {
        self.read(space).await
    }
}

/// Returns the shapes on the command line (such as `64x1`), or `default` if there are none.
pub(crate) fn shapes(default: &[(usize, usize)]) -> Vec<(usize, usize)> {
    let shape = |argument: String| {
        let (connections, depth) = argument.split_once('x')?;
        connections.parse().ok().zip(depth.parse().ok())
    };
    let shapes: Vec<_> = std::env::args().skip(1).filter_map(shape).collect();
    if shapes.is_empty() { default.into() } else { shapes }
}

/// Returns the number and duration of rounds from the command line. Without `--bench`, the defaults give a
/// quick smoke test.
pub(crate) fn rounds() -> (usize, Duration) {
    let is_bench = std::env::args().any(|argument| argument == "--bench");
    let mut numbers = std::env::args().skip(1).filter_map(|argument| argument.parse::<f64>().ok());
    let rounds = numbers.next().unwrap_or(if is_bench { 5.0 } else { 1.0 }) as usize;
    let span = Duration::from_secs_f64(numbers.next().unwrap_or(if is_bench { 1.0 } else { 0.05 }));
    (rounds.max(1), span)
}

/// Generates load for `span`. Returns the number of completed operations and the elapsed time.
pub(crate) async fn drive(links: Vec<impl Link>, depth: usize, span: Duration) -> (u64, Duration) {
    let is_over = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    for (client, link) in links.into_iter().enumerate() {
        clients.spawn(operate(link, client, depth, Arc::clone(&is_over)));
    }
    let start = Instant::now();
    tokio::time::sleep(span).await;
    is_over.store(true, Ordering::Relaxed);
    let counts = clients.join_all().await;
    (counts.into_iter().map(|count| count.expect("the load completes without errors")).sum(), start.elapsed())
}

/// Performs the handshake without a secret.
pub(crate) async fn authenticated<L: Link>(mut link: L) -> io::Result<L> {
    let mut challenge = [0; auth::ALGORITHM.len() + 1 + auth::TEXT_LEN + 1];
    let mut len = 0;
    while len < challenge.len() {
        match link.receive(&mut challenge[len..]).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            more => len += more,
        }
    }
    let nonce = &challenge[auth::ALGORITHM.len() + 1..len - 1];
    link.send(&[&auth::respond(&Secret::default(), nonce)[..], b"\n"].concat()).await?;
    Ok(link)
}

/// Keeps `depth` operations in flight until `is_over` is set. Returns the number completed.
async fn operate(
    mut link: impl Link,
    client: usize,
    depth: usize,
    is_over: Arc<AtomicBool>,
) -> io::Result<u64> {
    let (mut space, mut decoder) = (vec![0; 64 * 1024], Decoder::<FromServer>::new());
    let mut output = Vec::new();
    for slot in 0..depth {
        let key = format!("{client:08x}{slot:08x}");
        acquire(slot as u64, KeyRef::for_client(&key).map_err(io::Error::other)?, &mut output);
    }
    let (mut in_flight, mut operations) = (depth, 0);
    loop {
        link.send(&output).await?;
        output.clear();
        if in_flight == 0 {
            return Ok(operations);
        }
        let len = link.receive(&mut space).await?;
        if len == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let is_over = is_over.load(Ordering::Relaxed);
        let mut input = &space[..len];
        while let Some(frame) = decoder.next(&mut input).map_err(io::Error::other)? {
            match Reply::parse(frame).map_err(io::Error::other)? {
                Reply::Acquired { token, key, .. } => {
                    Request::Release(Release { token: token.value(), key }).encode(&mut output);
                }
                Reply::Released { key, .. } => {
                    operations += 1;
                    if is_over {
                        in_flight -= 1;
                    } else {
                        let slot = u64::from_str_radix(&key.as_str()[8..], 16);
                        acquire(slot.map_err(io::Error::other)?, key, &mut output);
                    }
                }
                other => return Err(io::Error::other(format!("unexpected reply {other:?}"))),
            }
        }
    }
}

fn acquire(slot: u64, key: KeyRef<'_>, output: &mut Vec<u8>) {
    let owner = Owner::new(slot + 1).unwrap_or(Owner::FIRST);
    Request::Acquire(Acquire { wait: Wait::NONE, lease: Lease::DEFAULT, owner, key }).encode(output);
}
