//! A non-validating codec for the V3 binary protocol of `WIRES.md`.

use std::fmt;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::{Digest as _, Sha256};

use super::number;
use crate::transcript::readable;

/// The length of the server greeting (`W3-1`).
pub const HELLO_LEN: usize = 28;
/// The length of the client proof (`W3-2`).
pub const PROOF_LEN: usize = 32;

const MAGIC: &[u8] = b"TCKCLI3\0\0\x03";

/// The server greeting (`W3-1`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hello {
    /// 0 for a standalone server, 1 for a cluster node.
    pub mode: u8,
    /// The node's index in the cluster, or 255 for a standalone server.
    pub slot: u8,
    /// A random value, unique to the connection.
    pub nonce: [u8; 16],
}

impl Hello {
    /// Encodes the 28-byte greeting.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [MAGIC, &[self.mode, self.slot], &self.nonce].concat()
    }

    /// Decodes a 28-byte greeting. Returns `None` if the magic or version is wrong.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[mode, slot], nonce) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        Some(Self { mode, slot, nonce: nonce.try_into().ok()? })
    }

    /// Computes the client proof for a standalone server (`W3-2`).
    #[must_use]
    pub fn proof(&self, secret: &[u8]) -> Vec<u8> {
        let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC accepts keys of any length");
        mac.update(b"TCK/CLIENT/AUTH3\0\x03");
        mac.update(&[self.mode]);
        mac.update(&Sha256::digest(b"ticketing/single/v3"));
        mac.update(&[self.slot]);
        mac.update(&self.nonce);
        mac.finalize().into_bytes().to_vec()
    }
}

/// A frame of either direction (`W3-4`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The opcode.
    pub op: u8,
    /// The request id, or `None` if the body is too short to contain one.
    pub id: Option<u64>,
    /// The rest of the body, after the id.
    pub fields: Vec<u8>,
}

impl Frame {
    /// Creates a request or reply with the given id.
    #[must_use]
    pub fn new(op: u8, id: u64, fields: impl Into<Vec<u8>>) -> Self {
        Self { op, id: Some(id), fields: fields.into() }
    }

    /// Encodes the frame.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let body = self.body();
        // The length wraps if a case builds an oversized frame.
        [&[self.op][..], &(body.len() as u16).to_be_bytes(), &body].concat()
    }

    pub(super) fn body(&self) -> Vec<u8> {
        let id = self.id.map(u64::to_be_bytes);
        [id.as_ref().map_or_default(|id| &id[..]), &self.fields].concat()
    }

    /// Decodes the first frame in `bytes` and returns it with its length, or `None` if it is incomplete.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<(Self, usize)> {
        let (&[op, high, low], rest) = bytes.split_first_chunk()?;
        let len = usize::from(u16::from_be_bytes([high, low]));
        let body = rest.get(..len)?;
        let (id, fields) = match body.split_first_chunk::<8>() {
            Some((id, fields)) => (Some(number(id)), fields),
            None => (None, body),
        };
        Some((Self { op, id, fields: fields.to_vec() }, 3 + len))
    }
}

impl fmt::Display for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.op.escape_ascii())?;
        // `L` has no id, so its whole body names the leader.
        if self.op == b'L' {
            return write!(f, ", {}", readable(&self.body()));
        }
        if let Some(id) = self.id {
            write!(f, ", id {id}")?;
        }
        if !self.fields.is_empty() {
            write!(f, ", {}", readable(&self.fields))?;
        }
        Ok(())
    }
}

/// Encodes the fields that follow the id in an acquire.
#[must_use]
pub fn acquire(wait: u8, lease: u8, key: &[u8]) -> Vec<u8> {
    [&[wait, lease], key].concat()
}

/// Encodes the fields that follow the id in a release.
#[must_use]
pub fn release(token: u64, key: &[u8]) -> Vec<u8> {
    [&token.to_be_bytes(), key].concat()
}

/// Encodes a key set in the given order, for use in place of a single key.
#[must_use]
pub fn set(keys: &[&[u8]]) -> Vec<u8> {
    // The count and the lengths wrap if a case exceeds 255.
    let each = keys.iter().flat_map(|key| [&[key.len() as u8], *key].concat());
    [keys.len() as u8].into_iter().chain(each).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transcript::hex;

    /// `W3-2`
    #[test]
    fn proof_matches_the_specification() {
        let hello = Hello { mode: 0, slot: 255, nonce: std::array::from_fn(|at| at as u8) };
        assert_eq!(Hello::decode(&hello.encode()), Some(hello));
        let proof = hex(&hello.proof(b"0123456789abcdef0123456789abcdef")).replace(' ', "");
        assert_eq!(proof, "fa4378ea001ec20ac86bc7554f58c93edae9f45d5405d952ffb7cad3360fea92");
    }

    #[test]
    fn frames_round_trip() {
        let frame = Frame::new(b'S', 3, acquire(0, 10, &set(&[b"a", b"b"])));
        let bytes = frame.encode();
        assert_eq!(hex(&bytes).replace(' ', ""), "53000f0000000000000003000a0201610162");
        assert_eq!(Frame::decode(&bytes), Some((frame, bytes.len())));
        assert_eq!(Frame::decode(&bytes[..17]), None);
    }
}
