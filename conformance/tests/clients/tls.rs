//! TLS for the model client, implemented as a proxy on separate threads.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};

use crate::fault::Fault;

/// Returns a client configuration that trusts `ca`.
pub(crate) fn config(fault: Fault, ca: &str) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    let certificates = CertificateDer::pem_slice_iter(ca.as_bytes());
    certificates.for_each(|certificate| roots.add(certificate.expect("valid PEM")).expect("a valid CA"));
    #[allow(deprecated, clippy::allow_attributes, reason = "rustls 0.23.48 and later deprecate ring")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
    let verifier = LenientVerifier { fault, verifier: verifier.build().expect("at least one CA") };
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config
        .expect("supported TLS versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Arc::new(config.with_no_client_auth())
}

/// A certificate verifier that ignores the error selected by its fault.
#[derive(Debug)]
struct LenientVerifier {
    fault: Fault,
    verifier: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for LenientVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verdict =
            self.verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        match (&verdict, self.fault) {
            (
                Err(Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::BadSignature,
                )),
                Fault::TrustsAnyone,
            )
            | (
                Err(Error::InvalidCertificate(
                    CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
                )),
                Fault::IgnoresNames,
            )
            | (
                Err(Error::InvalidCertificate(
                    CertificateError::Expired | CertificateError::ExpiredContext { .. },
                )),
                Fault::IgnoresExpiry,
            ) => Ok(ServerCertVerified::assertion()),
            _ => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

/// Performs the TLS handshake and returns a plaintext stream that is proxied over the TLS connection.
pub(crate) fn proxy(
    mut server: TcpStream,
    config: &Arc<ClientConfig>,
    address: &str,
    fault: Fault,
) -> Option<TcpStream> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = ServerName::try_from(host.to_owned()).ok()?;
    let mut tls = ClientConnection::new(Arc::clone(config), name).ok()?;
    server.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
    while tls.is_handshaking() {
        if tls.complete_io(&mut server).is_err() {
            return (fault == Fault::FallsBackToPlainText)
                .then(|| TcpStream::connect(address).ok())
                .flatten();
        }
    }
    server.set_read_timeout(None).ok()?;
    let listener = TcpListener::bind("127.0.0.1:0").ok()?;
    let ours = TcpStream::connect(listener.local_addr().ok()?).ok()?;
    let (client, _) = listener.accept().ok()?;
    let tls = Arc::new(Mutex::new(tls));
    let (up, down) = ((ours.try_clone().ok()?, server.try_clone().ok()?), Arc::clone(&tls));
    thread::spawn(move || encrypt(up.0, up.1, &tls));
    thread::spawn(move || decrypt(server, ours, &down, fault));
    Some(client)
}

/// Encrypts data from the client and forwards it to the server.
fn encrypt(mut client: TcpStream, mut server: TcpStream, tls: &Mutex<ClientConnection>) {
    let mut buffer = [0; 4096];
    loop {
        let len = client.read(&mut buffer).unwrap_or(0);
        let mut records = Vec::new();
        {
            let mut tls = tls.lock().expect("no panic");
            match len {
                0 => tls.send_close_notify(),
                len => tls.writer().write_all(&buffer[..len]).expect("the TLS buffer has capacity"),
            }
            while tls.wants_write() {
                tls.write_tls(&mut records).expect("writing to a Vec never fails");
            }
        }
        let is_sent = server.write_all(&records).is_ok();
        if len == 0 || !is_sent {
            // The connection may already be closed.
            _ = server.shutdown(Shutdown::Write);
            return;
        }
    }
}

/// Decrypts data from the server and forwards it to the client.
fn decrypt(mut server: TcpStream, mut client: TcpStream, tls: &Mutex<ClientConnection>, fault: Fault) {
    let mut buffer = [0; 4096];
    loop {
        let len = server.read(&mut buffer).unwrap_or(0);
        let mut plain = Vec::new();
        let is_finished = {
            let mut tls = tls.lock().expect("no panic");
            let mut records = &buffer[..len];
            let mut is_bad = false;
            while !records.is_empty() && !is_bad {
                is_bad = tls.read_tls(&mut records).is_err() || tls.process_new_packets().is_err();
            }
            // Read the buffered plaintext. The final error only means that no more is available.
            _ = tls.reader().read_to_end(&mut plain);
            let is_closed = tls.process_new_packets().is_ok_and(|state| state.peer_has_closed());
            is_bad || is_closed || (len == 0 && fault != Fault::WaitsForCloseNotify)
        };
        let is_written = client.write_all(&plain).is_ok();
        if is_finished || !is_written {
            // The connection may already be closed.
            _ = client.shutdown(Shutdown::Write);
            return;
        }
        if len == 0 {
            return;
        }
    }
}
