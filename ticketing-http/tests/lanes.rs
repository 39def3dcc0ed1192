//! Requests that keep or end a hold do not share a connection with acquires and watches.
#![cfg(unix)]

use std::future::pending;
use std::net::SocketAddr;
use std::num::NonZeroU32;

use ticketing_http::{Access, Backend, Connecting, Gateway, Transport};
use ticketing_proto::server::Keyring;
use ticketing_tokio::{Secret, Server, ServerConfig, fresh_tokens};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// A leader that only holders can reach.
struct Congested(SocketAddr);

impl Backend for Congested {
    fn connect(&self) -> Connecting {
        Box::pin(pending())
    }

    fn connect_for_holders(&self) -> Connecting {
        let address = self.0;
        Box::pin(async move { Ok(Box::new(TcpStream::connect(address).await?) as Box<dyn Transport>) })
    }

    fn readiness(&self) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test]
async fn holders_get_through_while_other_requests_are_stuck() {
    let config = ServerConfig::new(Secret::default(), fresh_tokens().unwrap());
    let server = Server::bind("127.0.0.1:0", config).await.unwrap();
    let (backend, access) =
        (Congested(server.local_addrs()[0]), Access::new(Keyring::new(Secret::default(), None), None));
    tokio::spawn(server.serve());
    let gateway = Gateway::start(([127, 0, 0, 1], 0).into(), NonZeroU32::MAX, access, backend).unwrap();
    let send = async |operation: &str, body: &str| {
        let mut stream = TcpStream::connect(gateway.local_addr()).await.unwrap();
        let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
        let request = format!("POST /v1/{operation} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    };
    let _stuck =
        [send("acquire", r#"{"key": "k", "wait": 60}"#).await, send("watch", r#"{"key": "k"}"#).await];
    let id = r#""request_id": "7d444840-9dc0-41d1-b245-5ffdce74fad2""#;
    for (operation, body, expected) in [
        ("renew", format!(r#"{{"key": "k", "token": 1, {id}}}"#), r#""code":"not_held""#),
        ("release", r#"{"key": "k", "token": 1}"#.to_owned(), r#""released":false"#),
        ("cancel", format!("{{{id}}}"), r#""cancelled":"nothing""#),
        ("advance", format!(r#"{{"key": "k", "token": 1, "number": 0, {id}}}"#), r#""definite":true"#),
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
    let stuck = batch(r#""op": "acquire", "key": "k", "wait": 60"#).await;
    assert!(stuck.starts_with("HTTP/1.1 200") && stuck.contains(r#""code":"unavailable""#), "{stuck}");
    let cancelled = batch(r#""op": "cancel""#).await;
    assert!(cancelled.contains(r#""cancelled":"nothing""#), "{cancelled}");
}
