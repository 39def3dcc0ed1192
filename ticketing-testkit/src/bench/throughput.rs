//! Compares a server's throughput with the ceiling for its runtime.
//!
//! The ceiling is an echo server that uses the same codec but has no lock table. Each server and the load
//! generator has its own thread, and the servers alternate. Compare the ratio of the medians, because
//! absolute rates vary between machines.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use ticketing_proto::id::Token;
use ticketing_proto::wire::{Acquire, Decoder, FromClient, Release, Reply, Request, auth};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

use super::load;

/// The load shapes, as (connections, operations in flight per connection).
const SHAPES: [(usize, usize); 5] = [(1, 1), (1, 64), (64, 1), (64, 64), (1, 512)];

/// A function that sends its server's address and then serves forever.
pub type Serve = fn(&Sender<SocketAddr>) -> io::Result<()>;

/// Runs the comparison. The command line may give the rounds, the seconds per round, and shapes such as
/// `64x1`.
pub fn compare(ours: Serve, ceiling: Serve) {
    let (rounds, span) = load::rounds();
    let (ours, ceiling) = (start("ours", ours), start("ceiling", ceiling));
    println!("  C x W |   ceiling |      ours | op/s ratio | CPU ratio | us/request of ours");
    for (connections, depth) in load::selected_shapes(&SHAPES) {
        let mut measured = [Vec::new(), Vec::new()];
        for _ in 0..rounds {
            for (server, measured) in [&ceiling, &ours].into_iter().zip(&mut measured) {
                measured.push(measure(server, connections, depth, span));
            }
        }
        let [(ceiling, ceiling_cpu), (ours, ours_cpu)] = measured.map(median);
        println!(
            "{connections:3} x {depth:3} | {ceiling:9.0} | {ours:9.0} | {:10.2} | {:9.2} | {ours_cpu:.2}",
            ours / ceiling,
            ours_cpu / ceiling_cpu,
        );
    }
}

/// A server running on a named thread.
struct Measured {
    name: &'static str,
    address: SocketAddr,
}

fn start(name: &'static str, serve: Serve) -> Measured {
    let (ready, listening) = channel();
    let run = move || serve(&ready).expect("the server serves");
    std::thread::Builder::new().name(name.to_owned()).spawn(run).expect("a thread");
    Measured { name, address: listening.recv().expect("the server listens") }
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Returns the fixed challenge of the echo server, which accepts any response.
pub fn challenge() -> Vec<u8> {
    let mut challenge = Vec::new();
    auth::encode_challenge(&[b'x'; auth::TEXT_LEN], &mut challenge);
    challenge
}

/// Encodes the echo server's replies to `input`: every acquire and release succeeds.
pub fn answer(
    decoder: &mut Decoder<FromClient>,
    mut input: &[u8],
    last_token: &mut u64,
    output: &mut Vec<u8>,
) -> io::Result<()> {
    while let Some(frame) = decoder.next(&mut input).map_err(io::Error::other)? {
        let reply = match Request::parse(frame).map_err(io::Error::other)? {
            Request::Acquire(Acquire { owner, key, .. }) => {
                *last_token += 1;
                let token = Token::new(*last_token).ok_or(io::ErrorKind::InvalidData)?;
                Reply::Acquired { token, owner, key }
            }
            Request::Release(Release { token, key }) => Reply::Released { token, key },
        };
        reply.encode(output);
    }
    Ok(())
}

/// Returns the operations per second, and the server's CPU time per request in microseconds.
fn measure(server: &Measured, connections: usize, depth: usize, span: Duration) -> (f64, f64) {
    runtime().block_on(async {
        let mut links = Vec::new();
        for _ in 0..connections {
            links.push(connect(server.address).await.expect("a connection"));
        }
        let cpu = cpu_time(server.name);
        let (operations, elapsed) = load::drive(links, depth, span).await;
        let cpu = cpu_time(server.name) - cpu;
        let operations = operations as f64;
        (operations / elapsed.as_secs_f64(), cpu.as_secs_f64() * 1e6 / (2.0 * operations))
    })
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    load::authenticated(stream).await
}

/// Returns the CPU time of the named thread, or zero if the OS does not report it.
fn cpu_time(thread: &str) -> Duration {
    let read = || {
        let threads = fs::read_dir("/proc/self/task").ok()?;
        let paths = threads.filter_map(|entry| Some(entry.ok()?.path()));
        let mut ours = paths
            .filter(|path| fs::read_to_string(path.join("comm")).is_ok_and(|name| name.trim_end() == thread));
        let schedstat = fs::read_to_string(ours.next()?.join("schedstat")).ok()?;
        schedstat.split(' ').next()?.parse().ok().map(Duration::from_nanos)
    };
    read().unwrap_or_default()
}

/// Returns the median of each component separately.
fn median(mut measured: Vec<(f64, f64)>) -> (f64, f64) {
    let middle = measured.len() / 2;
    measured.sort_by(|one, other| one.0.total_cmp(&other.0));
    let rate = measured[middle].0;
    measured.sort_by(|one, other| one.1.total_cmp(&other.1));
    (rate, measured[middle].1)
}
