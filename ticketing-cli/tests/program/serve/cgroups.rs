//! What a server admits in a cgroup. The cgroup's files are mocked, so that both versions run on any host.

use std::fs;
use std::io::Read as _;
use std::iter::repeat_with;
use std::net::TcpStream;
use std::process::Command;

use super::refusals::is_refusing;
use crate::operate::AdminServer;
use crate::support::{Evidence, TEST_TIMEOUT, eventually, program};

const LIMIT: usize = 24 << 20;
/// The content of `/proc/self/cgroup`, and the file with the limit.
const VERSION_1: [&str; 2] = ["4:memory:/", "memory/memory.limit_in_bytes"];
const VERSION_2: [&str; 2] = ["0::/", "memory.max"];

fn serve([membership, file]: [&str; 2], arguments: &[&str]) -> AdminServer {
    let evidence = Evidence::new();
    fs::create_dir_all(evidence.path("tree/memory")).expect("created");
    evidence.write(&format!("tree/{file}"), LIMIT.to_string());
    evidence.write("membership", membership);
    let script = r#"mount --bind "$0/tree" /sys/fs/cgroup &&
        mount --bind "$0/membership" /proc/$$/cgroup &&
        exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", script, &evidence.text("")]).arg(program()).arg("serve");
    AdminServer::spawn(command, evidence, arguments)
}

/// Returns a connection that has received its challenge, or `None` if the server refuses it.
fn connect(fixture: &AdminServer) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(fixture.server.address()).expect("the server listens");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("TCP");
    stream.read_exact(&mut [0]).ok()?;
    Some(stream)
}

#[test]
#[ignore = "needs root and thousands of sockets: .ci/full slow-tests"]
fn version_2_leaves_a_page_for_each_connection() {
    // An idle socket, a page of queued data, and the connection's heap.
    const COST: usize = 4096 + 4096 + 1500;
    let fixture = serve(VERSION_2, &["--max-unauthenticated=10000"]);
    let open = Vec::from_iter(repeat_with(|| connect(&fixture)).take(LIMIT / COST).map_while(|it| it));
    assert!((1500..LIMIT / COST).contains(&open.len()), "{} connections", open.len());
    eventually("a warning", || fixture.evidence.read("log").contains("may be refused: connections"));
}

#[test]
#[ignore = "needs root and thousands of sockets: .ci/full slow-tests"]
fn silent_http_connections_count_with_the_memory_that_they_will_need() {
    // A connection with a waiting request, if all of its buffers are resident.
    const COST: usize = 27_000;
    for version in [VERSION_1, VERSION_2] {
        let fixture = serve(version, &["--listen-http=127.0.0.1:0"]);
        let connect = || TcpStream::connect(fixture.server.addresses[1]).expect("the server listens");
        let _silent = Vec::from_iter(repeat_with(connect).take(1500));
        eventually("a shortage", || is_refusing(&fixture, "memory"));
        let (_, metrics) = fixture.get("/metrics");
        let admitted = metrics.lines().find_map(|line| line.strip_prefix("ticketing_http_connections "));
        let admitted: usize = admitted.expect("the gauge").parse().expect("a number");
        assert!((400..LIMIT / COST).contains(&admitted), "{admitted} connections in {version:?}");
    }
}

/// glibc reserves 64 MiB of inaccessible addresses for each further arena.
#[test]
#[ignore = "needs root: .ci/full slow-tests"]
fn all_threads_share_one_arena() {
    let fixture = serve(VERSION_1, &[]);
    assert_eq!(fixture.get("/readyz").0, 200);
    let maps = fs::read_to_string(format!("/proc/{}/maps", fixture.server.child.id())).expect("readable");
    let address = |text| usize::from_str_radix(text, 16).expect("an address");
    let reserved = maps.lines().filter_map(|line| line.split_once(" ---p ")?.0.split_once('-'));
    let largest = reserved.map(|(start, end)| address(end) - address(start)).max();
    assert!(largest.expect("the guard page of a stack") < 32 << 20, "{maps}");
}
