//! `HT-5`, `HT-6`: secrets and TLS.

use std::fs;

use tempfile::NamedTempFile;

use super::super::harness::{HTTP_LEASE, HTTP_SECRET, Harness, http_args, secs};
use super::super::http::{Response, Route};
use super::super::protocol::ClientOptions;
use super::super::servers::Greeting;
use super::super::timeline::{Event, HttpRequest};
use super::super::trust::{Certificate, Trust};
use crate::case::{Case, Stop, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "http/security/bearer-token",
        &["HT-5"],
        "Acquires, renewals, releases and cancels carry the secret.",
        bearer_token,
    ),
    Case::new(
        "http/security/rotated-secret",
        &["HT-5"],
        "After a 401, an acquire or a renewal is repeated with the new contents of the secret file.",
        rotated_secret,
    ),
    Case::new(
        "http/security/tls",
        &["HT-6"],
        "The client uses a node with a valid certificate, and sends no request to one whose certificate is \
         untrusted, expired or for another host.",
        tls,
    ),
];

fn bearer_token(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let (ticket, ..) = harness.hold_http(&http_args("a"), secs(40))?;
    harness.next_http_for(&ticket, Route::Renew)?;
    harness.release(&ticket)?;
    harness.next_http(Route::Release)?;
    let call = harness.acquire(&http_args("b"))?;
    harness.next_http_for(&call, Route::Acquire)?;
    harness.cancel(&call)?;
    harness.next_http(Route::Cancel)?;
    harness.http_requests().iter().try_for_each(|request| expect_secret(request, HTTP_SECRET))
}

fn expect_secret(request: &HttpRequest, secret: &str) -> Verdict {
    let what = format!("the Authorization header of the {:?} request", request.route);
    expect_eq(&what, &request.authorization, &Some(format!("Bearer {secret}")))
}

/// A temporary file that the client reads.
struct File(NamedTempFile);

impl File {
    fn new(contents: &str) -> Result<Self, Stop> {
        let file = Self(NamedTempFile::new().map_err(|error| Self::not_run(&error))?);
        file.write(contents).map(|()| file)
    }

    fn write(&self, contents: &str) -> Verdict {
        fs::write(&self.0, contents).map_err(|error| Self::not_run(&error))
    }

    fn path(&self) -> String {
        self.0.path().display().to_string()
    }

    fn not_run(error: &std::io::Error) -> Stop {
        Stop::not_run(format!("cannot write a temporary file: {error}"))
    }
}

fn rotated_secret(harness: &mut Harness) -> Verdict {
    let file = File::new("first-secret\n")?;
    let options = harness.http_nodes(1)?;
    harness.open_http_as(ClientOptions { secret: None, secret_file: Some(file.path()), ..options })?;
    let call = harness.acquire(&http_args("k"))?;
    let rotate = |harness: &Harness, route, old: &str, new: &str| {
        let request = harness.next_http_for(&call, route)?;
        expect_secret(&request, old)?;
        file.write(&format!("{new}\n"))?;
        harness.respond(&request, &Response::error("unauthorized"));
        let repeat = harness.next_http_for(&call, route)?;
        expect_secret(&repeat, new).map(|()| repeat)
    };
    let acquire = rotate(harness, Route::Acquire, "first-secret", "second-secret")?;
    harness.grant_http(&call, &acquire, secs(40))?;
    rotate(harness, Route::Renew, "second-secret", "third-secret").map(drop)
}

fn tls(harness: &mut Harness) -> Verdict {
    const CERTIFICATES: [Certificate; 4] =
        [Certificate::Valid, Certificate::UntrustedCa, Certificate::WrongName, Certificate::Expired];
    let trust = Trust::new()?;
    let ca = File::new(&trust.ca())?;
    let mut options = ClientOptions { ca_file: Some(ca.path()), ..harness.http_nodes(0)? };
    for certificate in CERTIFICATES {
        let address = harness.add_secured_node(Greeting::Http, trust.security("127.0.0.1", certificate)?)?;
        options.addresses.push(format!("https://{address}"));
    }
    harness.open_http_as(options)?;
    let call = harness.acquire(&http_args("k"))?;
    // The valid node fails until the client has tried all others.
    loop {
        let request = harness.next_http_for(&call, Route::Acquire)?;
        let certificate = CERTIFICATES[request.peer.node];
        if certificate != Certificate::Valid {
            let got = format!("a request to the node whose certificate is {certificate:?}");
            return Err(Stop::failed(got, "requests only to the node with a valid certificate"));
        }
        let tried = harness.seen(|event| match event {
            Event::Connected(peer) => Some(peer.node),
            _ => None,
        });
        if (0..CERTIFICATES.len()).all(|node| tried.iter().any(|&(_, other)| other == node)) {
            return harness.grant_http(&call, &request, HTTP_LEASE).map(drop);
        }
        harness.respond(&request, &Response::error("unavailable"));
    }
}
