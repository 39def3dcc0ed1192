//! Lets the monitor record a job's result and release the lock if `run` is killed.
//!
//! The data is sent through the monitor's pipe, because other users could read arguments or environment
//! variables.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::time::UNIX_EPOCH;

use ticketing_proto::checkpoint::{Report, RunResult};
use ticketing_tokio::{Instant, Label, RequestId, Secret, Token};

use crate::clock::{from_argument, to_argument};
use crate::destination::Destination;
use crate::lock::client::{Client, block_on};
use crate::options::flags::TlsArgs;

/// The size limit of a field, far above any real address, path or secret.
const MAX_LEN: usize = 1 << 24;

/// The reason for the failure of a job whose `run` has died.
pub(super) const KILLED: &str = "ticketing run was killed";
/// The reason for the failure of a job whose background work had to be stopped.
pub(super) const LEFTOVERS: &str = "background work was stopped";
/// The reason for the failure of a job whose work outlasted its lease.
pub(super) const LEASE_ENDED: &str = "stopped as the lease ended";

/// A held lock and the connection settings needed to release it.
pub(crate) struct ReleaseRequest {
    pub(crate) key: String,
    pub(crate) token: Token,
    /// Only for a job, whose reports it authorizes.
    pub(crate) request_id: Option<RequestId>,
    /// The end of the last confirmed lease.
    pub(crate) until: Instant,
    pub(crate) destination: Destination,
    pub(crate) base_protocol: bool,
}

impl ReleaseRequest {
    /// Releases the lock, blocking until that is confirmed or the client gives up. First records a job's `result`.
    pub(crate) fn release(self, result: Option<Report>) {
        // The monitor has no stderr, and an unconfirmed release ends with the lease.
        drop(block_on(async {
            let client = Client::new(&self.destination, self.base_protocol)?;
            if let Some((report, request_id)) = result.zip(self.request_id) {
                client.report(&self.key, self.token, request_id, report).await;
            }
            client.release_with_retries(&self.key, self.token, self.until).await;
            Ok(())
        }));
    }

    /// Encodes the message for [`read`](Self::read).
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Destination { addresses, secret, secret_path, tls, .. } = &self.destination;
        let TlsArgs { tls, tls_ca, tls_name, tls_dangerously_without_verification: unverified } = tls;
        let token = self.token.value().to_be_bytes();
        let until = to_argument(self.until);
        let switches =
            [*tls == Some(true), *tls == Some(false), *unverified, self.base_protocol].map(u8::from);
        let mut fields = vec![self.key.as_bytes(), &token, until.as_bytes(), secret.expose(), &switches];
        // An empty field means `None`, since paths and server names are never empty.
        fields.push(tls_ca.as_ref().map_or_default(|file| file.as_os_str().as_bytes()));
        fields.push(tls_name.as_ref().map_or_default(String::as_bytes));
        fields.push(secret_path.as_ref().map_or_default(|file| file.as_os_str().as_bytes()));
        let request_id = self.request_id.map_or_default(RequestId::expose);
        fields.push(&request_id);
        fields.extend(addresses.iter().map(String::as_bytes));
        let mut bytes = Vec::new();
        for field in fields {
            put(&mut bytes, field);
        }
        let mut whole = Vec::new();
        put(&mut whole, &bytes);
        whole
    }

    /// Decodes the output of [`encode`](Self::encode). Returns `None` if the input is truncated or malformed.
    pub(crate) fn read(from: &mut impl Read) -> Option<Self> {
        let whole = take(from)?;
        let mut rest = whole.as_slice();
        let mut next = || take(&mut rest);
        let key = text(next()?)?;
        let token = Token::new(u64::from_be_bytes(next()?.try_into().ok()?))?;
        let until = from_argument(&text(next()?)?)?;
        let secret = Secret::new(next()?);
        let [on, off, unverified, base_protocol] =
            <[u8; 4]>::try_from(next()?).ok()?.map(|switch| switch == 1);
        let file = next()?;
        let name = text(next()?)?;
        let secret_path =
            Some(next()?).filter(|path| !path.is_empty()).map(|path| OsString::from_vec(path).into());
        let request_id = RequestId::from_bytes(next()?.try_into().ok()?);
        let tls = TlsArgs {
            tls: (on || off).then_some(on),
            tls_ca: (!file.is_empty()).then(|| OsString::from_vec(file).into()),
            tls_name: (!name.is_empty()).then_some(name),
            tls_dangerously_without_verification: unverified,
        };
        let mut addresses = Vec::new();
        while !rest.is_empty() {
            addresses.push(text(take(&mut rest)?)?);
        }
        Some(Self {
            key,
            token,
            request_id,
            until,
            destination: Destination { addresses, secret, secret_path, tls, expects_secret: false },
            base_protocol,
        })
    }
}

/// Returns the report of a job's failure. It needs no due time, because the read before the work stored one (`JB-9`).
pub(super) fn failure(number: u64, reason: &str) -> Report {
    Report::new(RunResult::Failure(Label::truncated(reason)), number, unix_time(), 0)
}

/// Returns the report of a job's success.
pub(super) fn success(number: u64, due: u64) -> Report {
    Report::new(RunResult::Success, number, unix_time(), due)
}

fn unix_time() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Appends a length-prefixed field.
pub(super) fn put(bytes: &mut Vec<u8>, field: &[u8]) {
    bytes.extend_from_slice(&field.len().to_be_bytes());
    bytes.extend_from_slice(field);
}

/// Reads a length-prefixed field.
pub(super) fn take(from: &mut impl Read) -> Option<Vec<u8>> {
    let mut len = [0; size_of::<usize>()];
    from.read_exact(&mut len).ok()?;
    let mut field = vec![0; Some(usize::from_be_bytes(len)).filter(|&len| len <= MAX_LEN)?];
    from.read_exact(&mut field).ok()?;
    Some(field)
}

fn text(bytes: Vec<u8>) -> Option<String> {
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn encoding_round_trips_and_truncated_input_is_rejected() {
        let tls = TlsArgs {
            tls: None,
            tls_ca: Some("/etc/ca.pem".into()),
            tls_name: Some("locks.example".to_owned()),
            tls_dangerously_without_verification: false,
        };
        let sent = ReleaseRequest {
            key: "schlüssel".to_owned(),
            token: Token::new(u64::MAX).expect("not 0"),
            request_id: RequestId::from_bytes([7; 16]),
            until: Instant::from_origin(Duration::from_nanos(12_345)),
            destination: Destination {
                addresses: vec!["a:1".to_owned(), "[::1]:2".to_owned()],
                secret: Secret::new(*b"\0\xff, any bytes"),
                secret_path: Some("/etc/secret".into()),
                tls,
                expects_secret: false,
            },
            base_protocol: true,
        };
        let bytes = sent.encode();
        let got = ReleaseRequest::read(&mut bytes.as_slice()).expect("what was sent");
        assert_eq!((&got.key, got.token, got.until), (&sent.key, sent.token, sent.until));
        assert!(got.base_protocol);
        assert_eq!(got.request_id, sent.request_id);
        let (got, sent) = (got.destination, sent.destination);
        assert_eq!((&got.addresses, &got.secret), (&sent.addresses, &sent.secret));
        assert_eq!((got.tls.tls, &got.tls.tls_ca), (None, &sent.tls.tls_ca));
        assert_eq!(got.tls.tls_name, sent.tls.tls_name);
        assert_eq!(got.secret_path, sent.secret_path);
        for len in 0..bytes.len() {
            assert!(ReleaseRequest::read(&mut &bytes[..len]).is_none(), "{len} bytes");
        }
    }
}
