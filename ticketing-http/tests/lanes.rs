//! Requests that keep or end a hold do not share a connection with acquires and watches.
#![cfg(unix)]

use std::net::SocketAddr;
use std::num::NonZeroU32;

use ticketing_http::{Access, Backend, Connecting, Gateway, Transport};
use ticketing_proto::server::Keyring;
use ticketing_tokio::{Secret, Server, ServerConfig, fresh_tokens};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, copy, duplex, split};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// A leader that receives nothing more from a stream once the stream has named the key `stuck`.
struct Congested {
    leader: SocketAddr,
    /// Receives each stalled stream's unsent bytes, whenever they grow.
    stalled: UnboundedSender<String>,
}

async fn relay(gateway: DuplexStream, leader: TcpStream, stalled: UnboundedSender<String>) {
    let (mut requests, mut to_gateway) = split(gateway);
    let (mut replies, mut to_leader) = leader.into_split();
    tokio::spawn(async move { copy(&mut replies, &mut to_gateway).await });
    let mut buffer = [0; 4096];
    let mut unsent = Vec::new();
    while let Ok(len @ 1..) = requests.read(&mut buffer).await {
        unsent.extend_from_slice(&buffer[..len]);
        let text = String::from_utf8_lossy(&unsent).into_owned();
        if text.contains("stuck") {
            drop(stalled.send(text));
        } else {
            to_leader.write_all(&unsent).await.unwrap();
            unsent.clear();
        }
    }
}

impl Backend for Congested {
    fn connect(&self) -> Connecting {
        let leader = self.leader;
        let stalled = self.stalled.clone();
        Box::pin(async move {
            let (near, far) = duplex(4096);
            tokio::spawn(relay(far, TcpStream::connect(leader).await?, stalled));
            Ok(Box::new(near) as Box<dyn Transport>)
        })
    }

    fn readiness(&self) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test]
async fn holders_get_through_while_other_requests_are_stuck() {
    let config = ServerConfig::new(Secret::default(), fresh_tokens().unwrap());
    let server = Server::bind("127.0.0.1:0", config).await.unwrap();
    let (sender, mut stalled) = unbounded_channel();
    let backend = Congested { leader: server.local_addrs()[0], stalled: sender };
    let access = Access::new(Keyring::new(Secret::default(), None), None);
    tokio::spawn(server.serve());
    let gateway = Gateway::start(([127, 0, 0, 1], 0).into(), NonZeroU32::MAX, access, backend).unwrap();
    let send = async |operation: &str, body: &str| {
        let mut stream = TcpStream::connect(gateway.local_addr()).await.unwrap();
        let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
        let request = format!("POST /v1/{operation} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    };
    let mut stuck = Vec::new();
    for (operation, key, rest) in
        [("acquire", "stuck-acquire", r#", "wait": 60"#), ("watch", "stuck-watch", "")]
    {
        stuck.push(send(operation, &format!(r#"{{"key": "{key}"{rest}}}"#)).await);
        while !stalled.recv().await.unwrap().contains(key) {}
    }
    let id = r#""request_id": "7d444840-9dc0-41d1-b245-5ffdce74fad2""#;
    for (operation, body, expected) in [
        ("renew", format!(r#"{{"key": "held", "token": 1, {id}}}"#), r#""code":"not_held""#),
        ("release", r#"{"key": "held", "token": 1}"#.to_owned(), r#""released":false"#),
        ("cancel", format!("{{{id}}}"), r#""cancelled":"nothing""#),
        ("advance", format!(r#"{{"key": "held", "token": 1, "number": 0, {id}}}"#), r#""definite":true"#),
    ] {
        let mut response = String::new();
        send(operation, &body).await.read_to_string(&mut response).await.unwrap();
        assert!(response.contains(expected), "{response}");
    }
    let batch = async |operation: &str| {
        let mut response = String::new();
        let mut stream = send("batch", &format!(r#"{{"operations": [{{{operation}, {id}}}]}}"#)).await;
        stream.read_to_string(&mut response).await.unwrap();
        response
    };
    let stuck = batch(r#""op": "acquire", "key": "stuck-batch", "wait": 60"#).await;
    assert!(stuck.starts_with("HTTP/1.1 200") && stuck.contains(r#""code":"still_waiting""#), "{stuck}");
    let cancelled = batch(r#""op": "cancel""#).await;
    assert!(cancelled.contains(r#""cancelled":"nothing""#), "{cancelled}");
    while let Ok(unsent) = stalled.try_recv() {
        assert!(!unsent.contains("held"), "{unsent}");
    }
}
