//! A pool of HTTP/1.1 connections that never repeats a request.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;

use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::TcpStream;

type Connection = SendRequest<Full<Bytes>>;

#[derive(Default)]
pub(crate) struct Pool(Mutex<HashMap<SocketAddr, Vec<Connection>>>);

impl Pool {
    /// Returns the body of the response, whatever its status.
    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        to: SocketAddr,
        path: &str,
        body: String,
    ) -> io::Result<T> {
        let idle = self.0.lock().expect("not poisoned").entry(to).or_default().pop();
        let mut connection = match idle.filter(Connection::is_ready) {
            Some(connection) => connection,
            None => connect(to).await?,
        };
        let response = exchange(&mut connection, Request::post(path), body).await?;
        if connection.ready().await.is_ok() {
            self.0.lock().expect("not poisoned").entry(to).or_default().push(connection);
        }
        Ok(response)
    }
}

pub(crate) async fn get(from: SocketAddr, path: &str) -> io::Result<Value> {
    exchange(&mut connect(from).await?, Request::get(path), String::new()).await
}

async fn connect(to: SocketAddr) -> io::Result<Connection> {
    let stream = TcpStream::connect(to).await?;
    stream.set_nodelay(true)?;
    let (connection, driver) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    tokio::spawn(driver);
    Ok(connection)
}

async fn exchange<T: DeserializeOwned>(
    connection: &mut Connection,
    request: Builder,
    body: String,
) -> io::Result<T> {
    let request = request.header("host", "localhost").body(body.into()).map_err(io::Error::other)?;
    let response = connection.send_request(request).await.map_err(io::Error::other)?;
    let body = response.collect().await.map_err(io::Error::other)?;
    Ok(serde_json::from_slice(&body.to_bytes())?)
}
