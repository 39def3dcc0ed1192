//! An HTTP client for the admin API.

use std::env;
use std::path::Path;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use nix::unistd::{AccessFlags, access};
use percent_encoding::{NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use ticketing_program::admin::Fault;
use ticketing_program::input::check_address;
use ticketing_program::{ADMIN_TOKEN, HttpAddress, SecretSource};
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::Secret;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use crate::destination::SERVERS_VARIABLE;
use crate::destination::fallback::check_default_admin_api;
use crate::destination::file::ClientFile;
use crate::exit::{AUTH, Failure, NO_SERVER, NOT_ACQUIRED, UNKNOWN, UNSUPPORTED};
use crate::operate::args::EndpointArgs;
use crate::options::value_parsers::List;
use crate::tls;

const DEFAULT_ADDRESS: &str = "127.0.0.1:5226";
/// How long a node in `--admin-servers` has to respond before the next one is tried.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for connecting, and separately for the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between checks that the server of a slow request is alive.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(5);
/// The response size limit in bytes, enough for 1000 locks with the longest keys.
const MAX_BODY: usize = 4 << 20;
const TOKEN_REMEDY: &str = "set --admin-token-file to a copy of the server's admin token (admin.token) or, only \
                            to read, of its read-only token (monitoring.token)";

/// The admin API's address and credentials.
pub(super) struct AdminClient {
    /// `host:port`
    pub(super) address: String,
    tls: Option<ClientTls>,
    token: Secret,
    runtime: Runtime,
}

impl AdminClient {
    /// Creates a client for `--admin`, or for the best node in `--admin-servers`.
    pub(super) fn new(args: &EndpointArgs) -> Result<Self, Failure> {
        let args = &with_client_file(args)?;
        let (None, Some(List(addresses))) = (&args.admin, &args.admin_servers) else {
            if args.admin.is_none() {
                check_default_admin_api(DEFAULT_ADDRESS)?;
            }
            return Self::at(args.admin.as_deref().unwrap_or(DEFAULT_ADDRESS), args);
        };
        let mut clients: Vec<_> = addresses.iter().map(|at| Self::at(at, args)).collect::<Result<_, _>>()?;
        let mut responsive = None;
        let ready = clients.iter().enumerate().position(|(index, client)| {
            let status = client.probe("/readyz", PROBE_TIMEOUT).map(|(status, _)| status);
            responsive = responsive.or(status.map(|_| index));
            status == Some(StatusCode::OK)
        });
        // If no node responds, the first one's request reports the cause.
        Ok(clients.swap_remove(ready.or(responsive).unwrap_or(0)))
    }

    pub(super) fn without_credentials(address: &str) -> Result<Self, Failure> {
        Self::at(address, &EndpointArgs::default())
    }

    /// Returns the response to a GET request, if one arrives within `limit`.
    pub(super) fn probe(&self, path: &str, limit: Duration) -> Option<(StatusCode, Bytes)> {
        let response =
            async { timeout(limit, self.exchange(Method::GET, path, Bytes::new(), timed_out())).await };
        let in_time = self.runtime.block_on(response).ok()?;
        in_time.ok()
    }

    fn at(address: &str, args: &EndpointArgs) -> Result<Self, Failure> {
        let invalid = |why| Failure::usage(format_args!("invalid --admin address: {why}"));
        let HttpAddress { authority: address, is_https, .. } =
            HttpAddress::parse(address).map_err(invalid)?;
        check_address(&address).map_err(|why| invalid(format!("`{address}`: {why}")))?;
        let tls = tls::client_or_default(&args.tls, is_https == Some(true))?;
        match (is_https, &tls) {
            (Some(true), None) => return Err(invalid("https:// conflicts with --tls=false".to_owned())),
            (Some(false), Some(_)) => {
                return Err(invalid(
                    "http:// conflicts with the TLS options; use https:// or --tls=false".to_owned(),
                ));
            }
            _ => {}
        }
        let token = args.admin_token_file.as_deref().map(read_token).transpose()?.unwrap_or_default();
        let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::internal)?;
        Ok(Self { address, tls, token, runtime })
    }

    pub(super) fn fetch<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.parse(&self.get(path)?)
    }

    /// Returns the unparsed body of a successful GET request.
    pub(super) fn get(&self, path: &str) -> Result<String, Failure> {
        self.request(Method::GET, path, Bytes::new(), timed_out())
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, body: &str) -> Result<T, Failure> {
        serde_json::from_str(body).map_err(|error| self.unexpected_response(&error))
    }

    pub(super) fn post<T: DeserializeOwned>(&self, path: &str, what: &impl Serialize) -> Result<T, Failure> {
        let body = serde_json::to_vec(what).map_err(Failure::internal)?;
        self.parse(&self.request(Method::POST, path, body.into(), timed_out())?)
    }

    /// Like [`post`](Self::post), but waits for as long as the server answers other requests.
    pub(super) fn post_slow<T: DeserializeOwned>(
        &self,
        path: &str,
        what: &impl Serialize,
    ) -> Result<T, Failure> {
        let body = serde_json::to_vec(what).map_err(Failure::internal)?;
        let silence = async {
            sleep(LIVENESS_INTERVAL).await;
            while self.exchange(Method::GET, "/livez", Bytes::new(), timed_out()).await.is_ok() {
                sleep(LIVENESS_INTERVAL).await;
            }
        };
        self.parse(&self.request(Method::POST, path, body.into(), silence)?)
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        give_up: impl Future<Output = ()>,
    ) -> Result<String, Failure> {
        let (status, body) = self.runtime.block_on(self.exchange(method, path, body, give_up))?;
        let body = String::from_utf8_lossy(&body).into_owned();
        if status.is_success() {
            return Ok(body);
        }
        let Fault { error, .. } = self.parse(&body)?;
        Err(match status {
            StatusCode::UNAUTHORIZED if self.token.is_empty() => {
                Failure::new(AUTH, format_args!("the admin API requires a token; {TOKEN_REMEDY}"))
            }
            StatusCode::UNAUTHORIZED => {
                Failure::new(AUTH, "the admin API rejected the token; check --admin-token-file")
            }
            StatusCode::FORBIDDEN => Failure::new(AUTH, error),
            StatusCode::NOT_FOUND | StatusCode::CONFLICT => Failure::new(NOT_ACQUIRED, error),
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => Failure::usage(error),
            StatusCode::NOT_IMPLEMENTED => Failure::new(UNSUPPORTED, error),
            StatusCode::SERVICE_UNAVAILABLE => Failure::new(NO_SERVER, error),
            StatusCode::GATEWAY_TIMEOUT => Failure::new(UNKNOWN, error),
            _ => Failure::internal(error),
        })
    }

    /// Connects, sends a request, and waits for the response until `give_up` resolves.
    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        give_up: impl Future<Output = ()>,
    ) -> Result<(StatusCode, Bytes), Failure> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, &self.address)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .map_err(|error| {
                Failure::usage(format_args!("invalid --admin address `{}`: {error}", self.address))
            })?;
        if !self.token.is_empty() {
            let mut token = HeaderValue::from_bytes(&[b"Bearer ", self.token.expose()].concat())
                .map_err(Failure::internal)?;
            token.set_sensitive(true);
            request.headers_mut().insert(AUTHORIZATION, token);
        }
        let is_change = request.method() == Method::POST;
        let late = || format!("no response within {} s", REQUEST_TIMEOUT.as_secs());
        let mut sender =
            timeout(REQUEST_TIMEOUT, self.connect()).await.map_err(|_| self.unreachable(late()))??;
        let exchange = async {
            let response = sender
                .send_request(request)
                .await
                .map_err(|error| format!("{error} (the server may require --tls)"))?;
            let status = response.status();
            let body = Limited::new(response.into_body(), MAX_BODY).collect().await;
            body.map(|body| (status, body.to_bytes())).map_err(|error| error.to_string())
        };
        let answer = tokio::select! {
            answer = exchange => answer,
            () = give_up => Err(late()),
        };
        answer.map_err(|why| match is_change {
            true => Failure::new(
                UNKNOWN,
                format_args!("{}: {why}; the change may have been applied, or may still be", self.address),
            ),
            false => self.unreachable(why),
        })
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, Failure> {
        let stream = TcpStream::connect(&self.address).await.map_err(|error| self.unreachable(error))?;
        ticketing_program::configure_socket(&stream).map_err(|error| self.unreachable(error))?;
        match &self.tls {
            None => self.http_handshake(stream).await,
            Some(tls) => {
                let name = tls.name_at(&self.address).ok_or_else(|| {
                    Failure::usage(format_args!(
                        "`{}` is not a valid TLS server name; set --tls-name",
                        self.address
                    ))
                })?;
                let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::clone(tls.config()));
                let stream = connector.connect(name, stream).await;
                self.http_handshake(stream.map_err(|error| self.refused(&error))?).await
            }
        }
    }

    async fn http_handshake(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<SendRequest<Full<Bytes>>, Failure> {
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(|error| self.unreachable(error))?;
        // A connection error also fails the request, which reports it.
        tokio::spawn(connection);
        Ok(sender)
    }

    fn unreachable(&self, why: impl std::fmt::Display) -> Failure {
        Failure::new(
            NO_SERVER,
            format_args!(
                "{}: {why}; is the admin API enabled (`ticketing serve --admin`), and is this its port?",
                self.address
            ),
        )
    }

    fn refused(&self, error: &std::io::Error) -> Failure {
        use ticketing_proto::tls::rustls::{CertificateError, Error};

        let code = if error.kind() == std::io::ErrorKind::InvalidData { AUTH } else { NO_SERVER };
        let remedy = match error.get_ref().and_then(|error| error.downcast_ref()) {
            Some(Error::InvalidCertificate(CertificateError::ExpiredContext { .. })) => {
                "; renew the certificate (`ticketing cluster renew`), copy it to the server and reload"
            }
            _ => "",
        };
        Failure::new(code, format_args!("{}: TLS handshake failed: {error}{remedy}", self.address))
    }

    fn unexpected_response(&self, error: &serde_json::Error) -> Failure {
        Failure::internal(format_args!(
            "unexpected response from {}: {error}; check that --admin is the admin port and not the HTTP \
             API's, and check the server's version",
            self.address
        ))
    }
}

/// Reads the token. An application's client files name a token file that it does not have, or may not read.
fn read_token(path: &Path) -> Result<Secret, Failure> {
    match SecretSource::File(path.to_owned()).read_token(ADMIN_TOKEN) {
        Err(Failure { code, message }) if access(path, AccessFlags::R_OK).is_err() => Err(Failure::new(
            code,
            format_args!("{message}; this command uses the admin API, so {TOKEN_REMEDY}"),
        )),
        result => result,
    }
}

/// Resolves [`REQUEST_TIMEOUT`] after it is first polled.
async fn timed_out() {
    sleep(REQUEST_TIMEOUT).await;
}

/// Completes `args` from the client configuration file, unless a flag or variable names a server.
fn with_client_file(args: &EndpointArgs) -> Result<EndpointArgs, Failure> {
    // With TICKETING_SERVERS, the file may describe another cluster than the one that the user means.
    let is_named = args.admin.is_some()
        || args.admin_servers.is_some()
        || env::var_os(SERVERS_VARIABLE).is_some_and(|list| !list.is_empty());
    let Some(file) = (if is_named { None } else { ClientFile::find()? }) else { return Ok(args.clone()) };
    if file.admin_servers.is_empty() {
        return Err(Failure::usage(format_args!(
            "{} has no `admin-servers`; add that key, or pass --admin",
            file.path.display()
        )));
    }
    Ok(EndpointArgs {
        admin: None,
        tls: file.tls_overridden_by(&args.tls),
        admin_servers: Some(List(file.admin_servers)),
        admin_token_file: args.admin_token_file.clone().or(file.admin_token_file),
    })
}

/// Percent-encodes a path segment or query value.
pub(super) fn encoded(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, NON_ALPHANUMERIC)
}
