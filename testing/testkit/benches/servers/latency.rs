//! Measures request latency while other connections flood the server, stop reading, or connect in a burst.
//!
//! Compare the ratios of the medians to the idle case. The 99th percentile mostly reflects other load on the
//! machine.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};
use ticketing_proto::wire::auth::{self, Secret};
use ticketing_testkit::peer::{Peer, acquire, release};

const REQUESTS: usize = 500;
const STALLED: usize = 50;
pub(crate) const BURST: u32 = 3000;

/// The probe request. Its reply has the same length.
static RELEASE: LazyLock<Vec<u8>> = LazyLock::new(|| release(1, "k"));
/// A handshake response followed by the probe request. A server without a secret accepts any response.
static HELLO: LazyLock<Vec<u8>> = LazyLock::new(|| [&[b'x'; auth::TEXT_LEN][..], b"\n", &RELEASE].concat());
/// A zero-wait acquire of a held key, which times out immediately.
static TRY: LazyLock<Vec<u8>> = LazyLock::new(|| acquire(0, 1, 1, "hot"));

pub(crate) fn compare(name: &str, address: SocketAddr) -> io::Result<()> {
    let mut holder = Peer::authenticated(address, &Secret::default());
    holder.acquire(0, 250, 2, "hot");
    let mut quiet = connect(address)?;
    println!("\n{name:19} |  median us |     p99 us | median ratio");
    let idle = requests(&mut quiet)?;
    print("idle", &idle, &idle);
    let flooding = [vec![b'\n'; 1 << 16], TRY.repeat(4000)];
    let flooding = flooding.map(|bytes| connect(address).map(|stream| flood(stream, bytes)));
    print("2 flooding clients", &requests(&mut quiet)?, &idle);
    for stream in flooding {
        stream?.shutdown(Shutdown::Both)?;
    }
    let stalled = (0..STALLED).map(|_| stall(connect(address)?)).collect::<io::Result<Vec<_>>>()?;
    print("50 stalled clients", &requests(&mut quiet)?, &idle);
    drop(stalled);

    let one_by_one = (0..100).map(|_| burst(address, 1)).collect::<io::Result<Vec<_>>>()?.concat();
    print("1 connect", &one_by_one, &one_by_one);
    print("3000 connects", &burst(address, BURST)?, &one_by_one);
    Ok(())
}

fn print(what: &str, times: &[Duration], idle: &[Duration]) {
    let [times, idle] = [times, idle].map(|times| {
        let mut times: Vec<f64> = times.iter().map(|time| time.as_secs_f64() * 1e6).collect();
        times.sort_by(f64::total_cmp);
        times
    });
    let (median, usual) = (times[times.len() / 2], idle[idle.len() / 2]);
    println!("{what:19} | {median:10.0} | {:10.0} | {:.1}", times[times.len() * 99 / 100], median / usual);
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.write_all(&HELLO)?;
    read_hello(&mut stream)?;
    Ok(stream)
}

/// Reads the challenge and the reply to the request in `HELLO`.
fn read_hello(stream: &mut TcpStream) -> io::Result<()> {
    let challenge_len = auth::ALGORITHM.len() + auth::TEXT_LEN + 2;
    stream.read_exact(&mut vec![0; challenge_len + RELEASE.len()])
}

fn requests(stream: &mut TcpStream) -> io::Result<Vec<Duration>> {
    let mut answer = vec![0; RELEASE.len()];
    let request = |_| {
        thread::sleep(Duration::from_millis(1));
        let start = Instant::now();
        stream.write_all(&RELEASE)?;
        stream.read_exact(&mut answer)?;
        Ok(start.elapsed())
    };
    (0..REQUESTS).map(request).collect()
}

/// Writes `bytes` repeatedly and discards the replies, until the connection is shut down.
fn flood(stream: TcpStream, bytes: Vec<u8>) -> TcpStream {
    let [mut reader, mut writer] = [(); 2].map(|()| stream.try_clone().expect("a descriptor"));
    thread::spawn(move || while writer.write_all(&bytes).is_ok() {});
    thread::spawn(move || {
        let mut space = vec![0; 1 << 16];
        while reader.read(&mut space).is_ok_and(|len| len > 0) {}
    });
    stream
}

/// Writes requests until the socket blocks, without reading any reply.
fn stall(mut stream: TcpStream) -> io::Result<TcpStream> {
    let frames = TRY.repeat(10_000);
    stream.set_write_timeout(Some(Duration::from_millis(50)))?;
    while stream.write_all(&frames).is_ok() {}
    Ok(stream)
}

/// Opens `count` connections concurrently. Returns each one's time from connect to first reply.
fn burst(address: SocketAddr, count: u32) -> io::Result<Vec<Duration>> {
    let begin = |_| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        let start = Instant::now();
        // A non-blocking connect returns `EINPROGRESS`.
        let _ = socket.connect(&address.into());
        socket.set_nonblocking(false)?;
        Ok((start, TcpStream::from(socket)))
    };
    let mut begun = (0..count).map(begin).collect::<io::Result<Vec<_>>>()?;
    for (_, stream) in &mut begun {
        stream.write_all(&HELLO)?;
    }
    let answered = |(start, mut stream): (Instant, TcpStream)| {
        read_hello(&mut stream)?;
        Ok(start.elapsed())
    };
    begun.into_iter().map(answered).collect()
}
