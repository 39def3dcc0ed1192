use std::net::SocketAddr;

use ticketing_host::server::{Addresses, Overseen, Overview};
use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{HoldView, WaiterView};
use ticketing_proto::server::NotReady;
use ticketing_proto::wire::auth::Secret;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::*;
use crate::admin::exchange::EXCHANGE;
use crate::admin::live::PAGES;
use crate::admin::{Admin, Credentials};
use crate::credentials::{Access, Loaded};

const PEER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);
const LIVE: &[u8] = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// A stub server for requests that do not access server state.
struct Nobody;

impl Overseen for Nobody {
    fn overview(&self) -> Overview {
        unreachable!("nobody asks")
    }

    fn list(&self, _: u32, _: &[u8], _: &mut Vec<HoldView>) -> Option<u32> {
        None
    }

    fn inspect(&self, _: KeyRef<'_>, _: usize) -> Option<(HoldView, Vec<WaiterView>)> {
        None
    }

    fn kept_for(&self, _: KeyRef<'_>) -> u32 {
        0
    }

    fn break_hold(&self, _: KeyRef<'_>, _: Token) -> Result<bool, NotReady> {
        Ok(false)
    }

    fn connections_behind(&self, _: Option<ConnectionId>, _: usize) -> Vec<(ConnectionId, bool)> {
        Vec::new()
    }

    fn addresses(&self) -> &Addresses {
        unreachable!("nobody asks")
    }
}

fn state() -> Arc<State> {
    Arc::new(State::new(Arc::new(Nobody), None, Credentials::new(&Loaded::default(), &Access::default())))
}

#[tokio::test(start_paused = true)]
async fn who_reads_or_writes_slowly_is_given_up() {
    for (request, limit) in [(LIVE, EXCHANGE), (&LIVE[..20], HEAD)] {
        // The buffer is too small for the response, and the client never reads.
        let (mut operator, stream) = duplex(LIVE.len());
        operator.write_all(request).await.expect("there is room");
        let start = Instant::now();
        serve_one(stream, Exchange::begin(PEER), state()).await;
        assert_eq!(start.elapsed().as_secs(), limit.as_secs());
    }
}

#[tokio::test(start_paused = true)]
async fn beyond_so_many_connections_others_wait_for_one_to_end() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(serve(listener, state()));
    let ask = async || {
        let (start, mut answer) = (Instant::now(), String::new());
        let mut operator = TcpStream::connect(address).await.expect("it listens");
        operator.write_all(LIVE).await.expect("sent");
        operator.read_to_string(&mut answer).await.expect("an answer");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        start.elapsed()
    };
    let mut silent = Vec::new();
    for _ in 1..CONNECTIONS {
        silent.push(TcpStream::connect(address).await.expect("it listens"));
    }
    assert!(ask().await < HEAD, "there is room for one");
    silent.push(TcpStream::connect(address).await.expect("it listens"));
    assert!(ask().await >= HEAD, "it waits until the first silent ones are given up");
}

/// Opens a connection with a buffer of the given size. Returns the client's end and the task that serves it.
fn watch(state: &Arc<State>, room: usize) -> (DuplexStream, JoinHandle<()>) {
    let (page, stream) = duplex(room);
    let state = Arc::clone(state);
    let served = tokio::spawn(async move {
        serve_one(stream, Exchange::begin(PEER), state).await;
    });
    (page, served)
}

const WATCH: &[u8] = b"GET /api/events HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// Returns a state that publishes an event every second.
fn with_news() -> Arc<State> {
    let state = state();
    let told = Arc::clone(&state);
    tokio::spawn(async move {
        loop {
            sleep(Duration::from_secs(1)).await;
            told.live.tell(&"x".repeat(4096));
        }
    });
    state
}

async fn status_of(page: &mut DuplexStream) -> String {
    page.write_all(WATCH).await.expect("there is room");
    let mut line = [0; "HTTP/1.1 200".len()];
    page.read_exact(&mut line).await.expect("an answer");
    String::from_utf8_lossy(&line[9..]).into_owned()
}

#[tokio::test(start_paused = true)]
async fn a_page_is_told_for_as_long_as_it_reads() {
    let state = with_news();
    let start = Instant::now();
    let (mut reading, served) = watch(&state, 1 << 16);
    let (mut silent, given_up) = watch(&state, 1 << 10);
    assert_eq!([status_of(&mut reading).await, status_of(&mut silent).await], ["200", "200"]);
    let reader = tokio::spawn(async move {
        let mut seen = 0;
        let mut space = [0; 1 << 13];
        while start.elapsed() < 10 * EXCHANGE {
            seen += reading.read(&mut space).await.expect("it is told more");
        }
        seen
    });
    given_up.await.expect("no panic");
    assert!((EXCHANGE..2 * EXCHANGE).contains(&start.elapsed()), "{:?}", start.elapsed());
    let seconds = usize::try_from(EXCHANGE.as_secs()).expect("few");
    assert!(reader.await.expect("no panic") > 9 * seconds * 4096, "it misses nothing");
    served.await.expect("who leaves is noticed");
}

#[tokio::test(start_paused = true)]
async fn so_many_pages_are_told_and_no_more() {
    let state = with_news();
    let mut pages = Vec::new();
    for _ in 0..PAGES {
        let (mut page, served) = watch(&state, 1 << 16);
        assert_eq!(status_of(&mut page).await, "200");
        pages.push((page, served));
    }
    assert_eq!(status_of(&mut watch(&state, 1 << 16).0).await, "503");
    let (page, served) = pages.pop().expect("there are some");
    drop(page);
    served.await.expect("no panic");
    sleep(Duration::from_secs(2)).await;
    assert_eq!(status_of(&mut watch(&state, 1 << 16).0).await, "200", "there is room again");
}

#[tokio::test(start_paused = true)]
async fn who_had_another_token_is_told_no_more() {
    let state = with_news();
    let admin = Admin { state: Arc::clone(&state) };
    let (mut page, served) = watch(&state, 1 << 20);
    assert_eq!(status_of(&mut page).await, "200");
    admin.reload(&Loaded::default());
    sleep(2 * EXCHANGE).await;
    assert!(!served.is_finished(), "the token is the same");
    let admin_token = Secret::new(*b"another token for operators");
    admin.reload(&Loaded { admin_token, ..Loaded::default() });
    served.await.expect("no panic");
}
