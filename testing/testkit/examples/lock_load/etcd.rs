//! The three unary gRPC calls that etcd locks need. The `etcd-client` crate would require `protoc` to build.

use bytes::Bytes;
use h2::client::SendRequest;
use prost::Message;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::{Locker, Result};

/// Longer than a benchmark, so that lease expiry adds no work to later rounds.
pub(crate) const LEASE_SECONDS: i64 = 3600;
/// A gRPC message starts with a compression flag and a 32-bit length.
const PREFIX_LEN: usize = 5;

#[derive(Message)]
struct LeaseGrantRequest {
    #[prost(int64, tag = "1")]
    ttl: i64,
}

#[derive(Message)]
struct LeaseGrantResponse {
    #[prost(int64, tag = "2")]
    id: i64,
}

#[derive(Message)]
struct LockRequest {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Message)]
struct LockResponse {
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

#[derive(Message)]
struct UnlockRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

/// A lease that one task reuses for all its locks.
pub(crate) struct Session {
    channel: SendRequest<Bytes>,
    lease: i64,
}

/// Opens `count` sessions on one multiplexed connection.
pub(crate) async fn sessions(address: &str, count: usize) -> Result<Vec<Session>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (channel, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(connection);
    let mut sessions = JoinSet::new();
    for channel in vec![channel; count] {
        sessions.spawn(async move {
            let request = LeaseGrantRequest { ttl: LEASE_SECONDS };
            let LeaseGrantResponse { id } =
                call(channel.clone(), "etcdserverpb.Lease/LeaseGrant", request).await?;
            Ok(Session { channel, lease: id })
        });
    }
    sessions.join_all().await.into_iter().collect()
}

impl Locker for Session {
    type Guard = Vec<u8>;

    async fn lock(&mut self, key: &str) -> Result<Vec<u8>> {
        let request = LockRequest { name: key.into(), lease: self.lease };
        let LockResponse { key } = call(self.channel.clone(), "v3lockpb.Lock/Lock", request).await?;
        Ok(key)
    }

    async fn unlock(&mut self, _: &str, key: Vec<u8>) -> Result<()> {
        call(self.channel.clone(), "v3lockpb.Lock/Unlock", UnlockRequest { key }).await
    }
}

async fn call<R: Message + Default>(
    channel: SendRequest<Bytes>,
    method: &str,
    request: impl Message,
) -> Result<R> {
    let head = http::Request::post(format!("http://etcd/{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())?;
    let mut message = vec![0];
    message.extend(u32::try_from(request.encoded_len())?.to_be_bytes());
    request.encode(&mut message)?;
    let (response, mut sender) = channel.ready().await?.send_request(head, false)?;
    sender.send_data(message.into(), true)?;

    let (head, mut body) = response.await?.into_parts();
    let mut message = Vec::new();
    while let Some(chunk) = body.data().await.transpose()? {
        body.flow_control().release_capacity(chunk.len())?;
        message.extend_from_slice(&chunk);
    }
    let status = body.trailers().await?.unwrap_or(head.headers);
    match message.get(PREFIX_LEN..) {
        Some(message) if status.get("grpc-status").is_some_and(|code| code == "0") => Ok(R::decode(message)?),
        _ => Err(format!("{method} failed: {status:?}").into()),
    }
}
