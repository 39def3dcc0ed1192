//! OpenSSL's client against each server, and each client against OpenSSL's server.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::certificates::{Authority, Identity};
use ticketing_testkit::openssl;
use ticketing_testkit::process::Process;
use ticketing_tokio::tls::TlsError;

use super::clients::Client;
use super::refusals::tls_error;
use super::servers::ServerKind;
use super::{AUTHORITY, IDENTITY, OPTIONS, SECOND, Security, trust, with_each};

/// A temporary directory for OpenSSL's PEM files.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        fs::write(&path, text).expect("written");
        path
    }
}

#[test]
#[ignore = "needs openssl"]
fn the_openssl_client_receives_the_certificate_and_challenge() {
    let files = Files::new();
    let authority = files.write("authority", &AUTHORITY.pem());
    let certificate = IDENTITY.certificate.replace("\r\n", "\n");
    with_each(ServerKind::all(), |kind| {
        let server = kind.start(Security::Tls.settings());
        let mut command = Command::new("openssl");
        command.args(["s_client", "-tls1_3", "-verify_return_error", "-CAfile"]).arg(&authority);
        command.args(["-connect", &server.address().to_string()]);
        let mut client = Process::start_piped(command);
        let mut seen = String::new();
        let mut lines = BufReader::new(client.0.stdout.take().expect("a pipe")).lines();
        while !seen.lines().last().is_some_and(|line| line.starts_with("sha256 ")) {
            let line = lines.next().unwrap_or_else(|| panic!("no challenge:\n{seen}"));
            seen.push_str(&line.expect("UTF-8"));
            seen.push('\n');
        }
        for words in [certificate.trim_end(), "TLSv1.3", "Verify return code: 0 (ok)"] {
            assert!(seen.contains(words), "no `{words}` in:\n{seen}");
        }
    });
}

#[test]
#[ignore = "needs openssl"]
fn an_openssl_server_with_a_bad_certificate_is_refused_with_the_reason() {
    let names = ["127.0.0.1"];
    let servers = [
        (Authority::new("other").identity(&names), Some(TlsError::UnknownIssuer)),
        (AUTHORITY.identity(&["locks.example"]), Some(TlsError::WrongName)),
        (AUTHORITY.expired(&names), Some(TlsError::Expired)),
        // With a valid certificate, the client waits for a challenge that OpenSSL never sends.
        (AUTHORITY.identity(&names), None),
    ];
    with_each(Adapter::ALL.to_vec(), |kind| {
        for (Identity { certificate, key }, fault) in &servers {
            let files = Files::new();
            let server = openssl::Server::start(&files.write("cert", certificate), &files.write("key", key));
            let client = Client::connect(kind, server.address, "", Some(trust()));
            match fault {
                Some(fault) => assert_eq!(tls_error(&client), *fault),
                None => {
                    let error = client.acquire("k", OPTIONS.wait(SECOND)).err();
                    assert!(error.as_ref().is_some_and(|error| error.unreached().is_some()), "{error:?}");
                    assert_eq!(client.last_failure(), None);
                }
            }
        }
    });
}
