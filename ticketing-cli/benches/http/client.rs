//! The HTTP client that drives both systems.

use std::error::Error;
use std::net::SocketAddr;

use http_body_util::BodyExt as _;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::HOST;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpStream;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum System {
    Ticketing,
    Etcd,
}

/// A persistent HTTP/1.1 connection.
pub(crate) struct Connection(SendRequest<String>);

impl Connection {
    pub(crate) async fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    pub(crate) async fn get(&mut self, path: &str) -> Result<Value> {
        self.send(Method::GET, path, String::new()).await
    }

    pub(crate) async fn post(&mut self, path: &str, body: &Value) -> Result<Value> {
        self.send(Method::POST, path, body.to_string()).await
    }

    async fn send(&mut self, method: Method, path: &str, body: String) -> Result<Value> {
        let request = Request::builder().method(method).uri(path).header(HOST, "localhost").body(body)?;
        self.0.ready().await?;
        let response = self.0.send_request(request).await?;
        let status = response.status();
        let body = response.collect().await?.to_bytes();
        if !status.is_success() {
            return Err(format!("{path}: {status}: {}", String::from_utf8_lossy(&body)).into());
        }
        Ok(serde_json::from_slice(&body)?)
    }
}

/// Locks and unlocks one key, with two requests on either system.
pub(crate) struct Locker {
    connection: Connection,
    key: String,
    /// Granted before the measurement and reused, as an etcd session does.
    etcd_lease: Option<Value>,
}

impl Locker {
    pub(crate) async fn new(system: System, address: SocketAddr, index: usize) -> Result<Self> {
        let mut connection = Connection::open(address).await?;
        let etcd_lease = match system {
            System::Ticketing => None,
            System::Etcd => {
                Some(connection.post("/v3/lease/grant", &json!({"TTL": 3600})).await?["ID"].take())
            }
        };
        // The key is also valid base64, which etcd requires. It is new in every round, so that etcd need not
        // scan the tombstones of earlier rounds.
        Ok(Self { connection, key: format!("{index:08}{:08x}", fastrand::u32(..)), etcd_lease })
    }

    pub(crate) async fn lock_and_unlock(&mut self) -> Result<()> {
        let Self { connection, key, etcd_lease } = self;
        if let Some(lease) = etcd_lease {
            let held = connection.post("/v3/lock/lock", &json!({"name": key, "lease": lease})).await?;
            connection.post("/v3/lock/unlock", &json!({"key": held["key"]})).await?;
        } else {
            let request_id = format!("{:032x}", fastrand::u128(1..));
            let body = json!({"key": key, "wait": 10, "request_id": request_id});
            let held = connection.post("/v1/acquire", &body).await?;
            connection.post("/v1/release", &json!({"key": key, "token": held["token"]})).await?;
        }
        Ok(())
    }
}
