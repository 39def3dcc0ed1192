//! hyper drops the handler of a client that disconnects. The handler's blocking work must keep its lock.

use std::io::Write as _;
use std::mem::DropGuard;
use std::net::TcpStream;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::routing::post;
use ticketing_tokio::{Client, ClientBuilder, LockOptions, Secret, Server, ServerConfig, fresh_tokens};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

#[derive(Debug)]
enum Event {
    /// The work has started, and ends when the sender is dropped.
    Working(oneshot::Sender<()>),
    HandlerEnded,
}

fn options() -> LockOptions {
    LockOptions::renewing().wait(Duration::from_secs(60)).lease(Duration::from_secs(250))
}

async fn handler(State((client, events)): State<(Client, mpsc::UnboundedSender<Event>)>) {
    let _end = DropGuard::new(events.clone(), |events| _ = events.send(Event::HandlerEnded));
    let options = options();
    let call = client.with_lock(&["k"], &options, async |ticket| {
        let guard = ticket.guard();
        let work = move || {
            let (finish, finished) = oneshot::channel();
            events.send(Event::Working(finish)).unwrap();
            _ = finished.blocking_recv();
            assert_eq!(guard.loss(), None);
        };
        tokio::task::spawn_blocking(work).await
    });
    call.await.unwrap();
}

#[tokio::test]
async fn the_retry_of_a_disconnected_request_waits_for_its_blocking_work() {
    let config = ServerConfig::new(Secret::default(), fresh_tokens().unwrap());
    let server = Server::bind("127.0.0.1:0", config).await.unwrap();
    let client = ClientBuilder::new().address(server.local_addrs()[0].to_string()).build().unwrap();
    tokio::spawn(server.serve());
    let (sender, mut events) = mpsc::unbounded_channel();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let routes = Router::new().route("/", post(handler)).with_state((client.clone(), sender));
    tokio::spawn(axum::serve(listener, routes).into_future());
    let request = || {
        let mut connection = TcpStream::connect(address).unwrap();
        connection.write_all(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        connection
    };

    let test = async {
        let first = request();
        let Some(Event::Working(finish)) = events.recv().await else { panic!("the work did not start") };
        drop(first);
        assert!(matches!(events.recv().await, Some(Event::HandlerEnded)));
        let _retry = request();
        while client.holders("k").await.unwrap().waiting == 0 {
            assert!(events.is_empty(), "the retry is a second holder");
        }
        assert!(events.is_empty(), "the retry is a second holder");
        drop(finish);
        assert!(matches!(events.recv().await, Some(Event::Working(_))));
    };
    tokio::time::timeout(Duration::from_secs(60), test).await.unwrap();
}
