//! Ticketing's HTTP API and etcd's HTTP gateway, with one connection per task and no batches.

use http_body_util::BodyExt as _;
use hyper::Request;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::etcd::LEASE_SECONDS;
use crate::{Locker, Result};

/// A persistent HTTP/1.1 connection. An operation takes two requests on either service.
pub(crate) struct Session {
    connection: SendRequest<String>,
    /// Granted before the measurement and reused, as an etcd session does.
    etcd_lease: Option<Value>,
}

/// Opens `count` sessions, spread over the comma-separated addresses.
pub(crate) async fn sessions(addresses: &str, count: usize, is_etcd: bool) -> Result<Vec<Session>> {
    let mut sessions = Vec::new();
    for address in addresses.split(',').cycle().take(count) {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (connection, driver) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(driver);
        let mut session = Session { connection, etcd_lease: None };
        if is_etcd {
            let mut lease = session.post("/v3/lease/grant", json!({"TTL": LEASE_SECONDS})).await?;
            session.etcd_lease = Some(lease["ID"].take());
        }
        sessions.push(session);
    }
    Ok(sessions)
}

impl Session {
    async fn post(&mut self, path: &str, body: Value) -> Result<Value> {
        let request = Request::post(path).header(HOST, "localhost").body(body.to_string())?;
        self.connection.ready().await?;
        let response = self.connection.send_request(request).await?;
        let status = response.status();
        let body = response.collect().await?.to_bytes();
        if !status.is_success() {
            return Err(format!("{path}: {status}: {}", String::from_utf8_lossy(&body)).into());
        }
        Ok(serde_json::from_slice(&body)?)
    }
}

impl Locker for Session {
    /// The response to the acquire.
    type Guard = Value;

    async fn lock(&mut self, key: &str) -> Result<Value> {
        if let Some(lease) = &self.etcd_lease {
            // A key has 16 hexadecimal digits, so it is also the base64 that etcd requires.
            self.post("/v3/lock/lock", json!({"name": key, "lease": lease})).await
        } else {
            let request_id = format!("{:032x}", fastrand::u128(1..));
            self.post("/v1/acquire", json!({"key": key, "wait": 10, "request_id": request_id})).await
        }
    }

    async fn unlock(&mut self, key: &str, held: Value) -> Result<()> {
        if self.etcd_lease.is_some() {
            self.post("/v3/lock/unlock", json!({"key": held["key"]})).await?;
        } else {
            self.post("/v1/release", json!({"key": key, "token": held["token"]})).await?;
        }
        Ok(())
    }
}
