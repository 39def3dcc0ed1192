//! The builder and the handle. The CLI's tests cover the options and the running server in depth.

use std::assert_matches;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use ticketing_server::{
    Builder, ClusterConfig, ErrorKind, NodeAddresses, NotReady, Secret, Security, Server,
};
use ticketing_tokio::{AcquireOptions, Client, ClientBuilder};
use tokio::net::TcpSocket;
use tokio::time::timeout;

const ANY_PORT: &str = "127.0.0.1:0";
const SECRET: &str = "correct horse battery staple";
const HANG: Duration = Duration::from_secs(60);
const ACQUIRE: &str = r#"{"key": "report", "lease": 200, "wait": 0}"#;

fn with_apis() -> Builder {
    Server::builder().listen_http(ANY_PORT).admin(ANY_PORT)
}

/// Node 1 of a cluster. Other members never start.
fn node(directory: &Path, others: &[u64]) -> Builder {
    let own = NodeAddresses { id: 1, peer: ANY_PORT.into(), client: "localhost:0".into(), client_t2: None };
    let other = |&id: &u64| NodeAddresses {
        id,
        // Nothing can listen on port 0.
        peer: format!("127.0.0.{id}:0"),
        client: format!("127.0.1.{id}:0"),
        client_t2: None,
    };
    let nodes = [own].into_iter().chain(others.iter().map(other)).collect();
    let cluster = ClusterConfig::new("test".into(), nodes, Security::Secret(Secret::new(SECRET.as_bytes())));
    with_apis().listen(ANY_PORT).cluster(cluster, 1).state_dir(directory)
}

/// Sends one HTTP request and returns the status code.
fn request(address: Option<SocketAddr>, line: &str, secret: &str, body: &str) -> u16 {
    let mut stream = TcpStream::connect(address.unwrap()).unwrap();
    stream.set_read_timeout(Some(HANG)).unwrap();
    let token = if secret.is_empty() { String::new() } else { format!("Authorization: Bearer {secret}\r\n") };
    let head = format!("Host: localhost\r\nConnection: close\r\n{token}Content-Length: {}", body.len());
    write!(stream, "{line} HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split(' ').nth(1).unwrap().parse().unwrap()
}

fn acquire(server: &Server, secret: &str) -> u16 {
    request(server.http_addr(), "POST /v1/acquire", secret, ACQUIRE)
}

fn client(server: &Server) -> Client {
    ClientBuilder::new().address(server.addr().to_string()).build().unwrap()
}

/// Returns a builder for the same ports as `server`, which can start only if they are free.
fn successor(builder: Builder, server: &Server) -> Builder {
    builder.listen(server.addr()).listen_http(server.http_addr().unwrap()).admin(server.admin_addr().unwrap())
}

#[test]
fn servers_in_one_process_are_independent_and_need_no_runtime() {
    let servers = [with_apis().start().unwrap(), with_apis().start().unwrap()];
    for server in &servers {
        assert_eq!(server.readiness(), Ok(()));
        assert_eq!(request(server.admin_addr(), "GET /readyz", "", ""), 200);
        assert_eq!([acquire(server, ""), acquire(server, "")], [200, 409]);
    }
    assert!(!tracing::dispatcher::has_been_set());
}

#[tokio::test]
async fn drop_closes_connections_frees_the_ports_and_saves_the_holds() {
    let directory = tempfile::tempdir().unwrap();
    let server = with_apis().state_dir(directory.path()).start().unwrap();
    assert_eq!(acquire(&server, ""), 200);
    let addresses = [server.addr(), server.http_addr().unwrap(), server.admin_addr().unwrap()];
    let idle = addresses.map(|address| TcpStream::connect(address).unwrap());
    let (next, stopped) =
        (successor(Server::builder().state_dir(directory.path()), &server), server.stopped());
    drop(server);

    let next = next.start().unwrap();
    assert_eq!((next.readiness(), acquire(&next, "")), (Ok(()), 409));
    assert_eq!(stopped.await, Ok(()));
    for mut stream in idle {
        stream.set_read_timeout(Some(HANG)).unwrap();
        let closed = stream.read_to_end(&mut Vec::new()).map(drop).map_err(|error| error.kind());
        assert_matches!(closed, Ok(()) | Err(std::io::ErrorKind::ConnectionReset));
    }
}

#[tokio::test]
async fn shutdown_frees_everything_while_the_handle_lives() {
    let directory = tempfile::tempdir().unwrap();
    let server = with_apis().state_dir(directory.path()).start().unwrap();
    assert_eq!(acquire(&server, ""), 200);
    // The shutdown does not depend on its future.
    drop(server.shut_down());
    timeout(HANG, server.stopped()).await.unwrap().unwrap();

    let next = successor(Server::builder().state_dir(directory.path()), &server).start().unwrap();
    assert_eq!(acquire(&next, ""), 409);
    assert_eq!(server.shut_down().await, Ok(()));
    assert_eq!(server.readiness(), Err(NotReady::NotServing));
    assert_eq!(server.ready().await.unwrap_err().kind(), ErrorKind::Stopped);
    assert_eq!(server.reload().unwrap_err().kind(), ErrorKind::Stopped);
}

#[tokio::test]
async fn node_keeps_its_holds_after_a_drop_and_after_a_shutdown() {
    let directory = tempfile::tempdir().unwrap();
    let start = async || {
        let server = node(directory.path(), &[]).start().unwrap();
        timeout(HANG, server.ready()).await.unwrap().unwrap();
        server
    };
    assert_eq!(acquire(&start().await, ""), 200);
    let second = start().await;
    assert_eq!(acquire(&second, ""), 409);
    second.shut_down().await.unwrap();
    assert_eq!(second.node().unwrap().status(), None);

    let third = start().await;
    let options = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::ZERO);
    assert!(client(&third).acquire("other", options).await.is_ok());
    assert_eq!(acquire(&third, ""), 409);
}

#[tokio::test]
async fn node_without_a_quorum_is_not_ready_and_still_shuts_down() {
    let directory = tempfile::tempdir().unwrap();
    let server = node(directory.path(), &[2, 3]).start().unwrap();
    assert_eq!(server.readiness(), Err(NotReady::NoLeader));
    let (ready, stopped) =
        timeout(HANG, async { tokio::join!(server.ready(), server.shut_down()) }).await.unwrap();
    assert_eq!((ready.unwrap_err().kind(), stopped), (ErrorKind::Stopped, Ok(())));
}

#[test]
fn failed_start_leaves_nothing_running() {
    let taken = TcpListener::bind(ANY_PORT).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let standalone = with_apis().state_dir(directory.path().join("standalone"));
    for builder in [standalone, node(&directory.path().join("node"), &[])] {
        // The admin API starts last.
        let error = builder.clone().admin(taken.local_addr().unwrap()).start().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::System);
        assert!(error.to_string().contains(&taken.local_addr().unwrap().to_string()), "{error}");
        let _server = builder.clone().start().unwrap();
        assert_eq!(builder.start().unwrap_err().kind(), ErrorKind::System, "the directory is in use");
    }
}

#[test]
fn reload_applies_a_valid_secret_and_rejects_an_invalid_one() {
    let directory = tempfile::tempdir().unwrap();
    let (file, new) = (directory.path().join("secret"), "a second horse and its battery");
    fs::write(&file, SECRET).unwrap();
    let server = with_apis().option("secret-file", &file).start().unwrap();
    assert_eq!([acquire(&server, new), acquire(&server, SECRET)], [401, 200]);

    fs::write(&file, new).unwrap();
    server.reload().unwrap();
    fs::write(&file, "short").unwrap();
    let error = server.reload().unwrap_err();
    assert!(error.kind() == ErrorKind::Config && error.to_string().contains("too short"), "{error}");
    assert_eq!([acquire(&server, new), acquire(&server, SECRET)], [409, 401]);
}

#[test]
fn secret_set_in_code_is_required_and_never_printed() {
    let builder = with_apis().secret(Secret::new(SECRET.as_bytes()));
    assert!(!format!("{builder:?}").contains("horse"));
    let server = builder.start().unwrap();
    server.reload().unwrap();
    assert_eq!([acquire(&server, ""), acquire(&server, SECRET)], [401, 200]);
}

/// Returns a port that stays reserved. A server can bind it, because the socket never listens.
fn fixed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(ANY_PORT.parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

fn assert_refused(builder: Builder, cause: &str) {
    let error = builder.start().unwrap_err();
    assert!(error.kind() == ErrorKind::Config && error.to_string().contains(cause), "{cause}: {error}");
}

#[test]
fn a_fixed_port_needs_a_state_directory_or_in_memory() {
    for option in ["listen", "listen-http", "listen-v3", "listen-t2"] {
        let (_reserved, address) = fixed_port();
        let directory = tempfile::tempdir().unwrap();
        let builder = || Server::builder().listen(ANY_PORT).option(option, &address);
        assert_refused(builder(), "`Builder::state_dir`");
        assert_refused(builder().option("in-memory", "false"), "`Builder::state_dir`");
        assert_refused(builder().option("in-memory", "true").state_dir(directory.path()), "conflicts");
        drop(builder().option("in-memory", "true").start().unwrap());
        drop(builder().state_dir(directory.path()).start().unwrap());
    }
    drop(Server::builder().option("in-memory", "true").start().unwrap());
}

#[test]
fn a_fixed_port_needs_a_protected_admin_api() {
    let (_reserved, client) = fixed_port();
    let directory = tempfile::tempdir().unwrap();
    let (file, token) = (directory.path().join("token"), "a second horse and its battery");
    fs::write(&file, token).unwrap();
    let secret = || Secret::new(SECRET.as_bytes());
    let standalone = Server::builder().listen(&client).option("in-memory", "true");
    // A node listens on its `client` address by default.
    let own = NodeAddresses { id: 1, peer: ANY_PORT.into(), client, client_t2: None };
    let cluster = ClusterConfig::new("test".into(), vec![own], Security::Secret(secret()));
    let node = Server::builder().cluster(cluster, 1).state_dir(directory.path().join("state"));
    for builder in [standalone, node] {
        drop(builder.clone().admin(ANY_PORT).start().unwrap());
        let builder = builder.secret(secret()).admin(ANY_PORT);
        assert_refused(builder.clone(), "add --admin-token-file");
        let builder = builder.option("admin-token-file", &file);
        assert_refused(builder.clone().admin("0.0.0.0:0"), "sent unencrypted");
        let server = builder.start().unwrap();
        let status = |token| request(server.admin_addr(), "GET /metrics", token, "");
        assert_eq!([status(""), status(token)], [401, 200]);
    }
}

#[test]
fn invalid_options_are_errors_that_name_the_cause() {
    let (new, directory) = (Server::builder, tempfile::tempdir().unwrap());
    let secret = |text: &str| new().secret(Secret::new(text.as_bytes()));
    let empty =
        ClusterConfig::new("test".into(), Vec::new(), Security::Secret(Secret::new(SECRET.as_bytes())));
    for (builder, cause) in [
        (new().option("max-kyes", "5"), "no option `max-kyes`"),
        (new().option("in-memory", "true").state_dir(directory.path()), "--in-memory conflicts"),
        (new().option("log-level", "debug"), "`tracing` subscriber"),
        (new().option("check-config", "true"), "no option `check-config`"),
        (new().option("max-keys", "0"), "--max-keys: 0 is not"),
        (new().listen("not-an-address"), "--listen: "),
        (new().listen_peers(ANY_PORT.parse().unwrap()), "requires a cluster"),
        (secret(""), "the secret is empty"),
        (secret("short"), "16 bytes or more in the configuration"),
        (secret(SECRET).option("secret-file", "secret"), "either"),
        (new().cluster(empty, 1), "no nodes are configured"),
        (new().cluster_file(directory.path().join("missing.toml"), 1), "missing.toml"),
        (node(directory.path(), &[]).state_dir(""), "the path is empty"),
    ] {
        assert_refused(builder, cause);
    }
}
