//! The V3 handshake.

use alloc::vec::Vec;

use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::NO_SLOT;
use crate::wire::auth::Secret;

/// The length in bytes of a client's proof that it knows the secret.
pub const PROOF_LEN: usize = 32;
/// The reply to a valid proof.
pub const WELCOME: u8 = 1;
/// The reply to an invalid proof. Clients do not reconnect after it.
pub(crate) const REJECTION: u8 = 0;
/// The fingerprint of a standalone server: the SHA-256 of `ticketing/single/v3`.
pub(crate) const SINGLE_FINGERPRINT: [u8; 32] = [
    0xff, 0x4d, 0x46, 0x98, 0xae, 0x53, 0xed, 0xe3, 0x82, 0xf9, 0x68, 0x85, 0xda, 0xde, 0xba, 0x24, 0x3d,
    0x2d, 0x12, 0x4d, 0xed, 0x96, 0x7b, 0x33, 0x69, 0x08, 0xd0, 0x03, 0x99, 0xc8, 0x7b, 0x97,
];

const MAGIC: &[u8; 8] = b"TCKCLI3\0";
const VERSION: [u8; 2] = 3_u16.to_be_bytes();
const DOMAIN: &[u8; 16] = b"TCK/CLIENT/AUTH3";

/// The server identity that a client's proof is bound to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    /// A standalone server.
    Single,
    /// A cluster node.
    Node {
        /// The node's zero-based index in the clients' node list.
        slot: u8,
        /// The cluster identifier used in V3 authentication proofs.
        fingerprint: [u8; 32],
    },
}

/// The server's challenge. A proof is valid for only one greeting.
#[derive(Clone, Debug)]
pub struct Greeting {
    place: Place,
    nonce: [u8; 16],
}

impl Greeting {
    /// Creates a greeting. `nonce` must never be reused.
    #[must_use]
    pub const fn new(place: Place, nonce: [u8; 16]) -> Self {
        Self { place, nonce }
    }

    /// Returns whether proofs also depend on the cluster's node list.
    pub(crate) const fn is_cluster_node(&self) -> bool {
        matches!(self.place, Place::Node { .. })
    }

    /// Appends the 28-byte encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (mode, slot, _) = self.parts();
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION);
        out.extend_from_slice(&[mode, slot]);
        out.extend_from_slice(&self.nonce);
    }

    /// Computes the client's proof. Clients without a secret use the empty one, which gets no special
    /// treatment.
    #[must_use]
    pub fn proof(&self, secret: &Secret) -> [u8; PROOF_LEN] {
        let (mode, slot, fingerprint) = self.parts();
        hmac(secret.expose(), &[DOMAIN, &VERSION, &[mode], &fingerprint, &[slot], &self.nonce])
    }

    /// Verifies a proof in constant time.
    #[must_use]
    pub fn accepts(&self, secret: &Secret, proof: &[u8; PROOF_LEN]) -> bool {
        self.proof(secret).ct_eq(proof).into()
    }

    /// Returns the mode, slot and fingerprint.
    const fn parts(&self) -> (u8, u8, [u8; 32]) {
        match self.place {
            Place::Single => (0, NO_SLOT, SINGLE_FINGERPRINT),
            Place::Node { slot, fingerprint } => (1, slot, fingerprint),
        }
    }
}

/// HMAC-SHA256 (RFC 2104).
fn hmac(key: &[u8], message: &[&[u8]]) -> [u8; 32] {
    const BLOCK: usize = 64;
    let hashed: [u8; 32];
    let short = if key.len() > BLOCK {
        hashed = Sha256::digest(key).into();
        &hashed[..]
    } else {
        key
    };
    let mut block = [0; BLOCK];
    for (dest, &byte) in block.iter_mut().zip(short) {
        *dest = byte;
    }
    let begin = |pad: u8| Sha256::new().chain_update(block.map(|byte| byte ^ pad));
    let mut inner = begin(0x36);
    message.iter().for_each(|part| inner.update(part));
    begin(0x5c).chain_update(inner.finalize()).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standalone_fingerprint_is_the_hash_of_its_name() {
        assert_eq!(Sha256::digest(b"ticketing/single/v3")[..], SINGLE_FINGERPRINT);
    }

    /// Test cases 2 and 6 of RFC 4231.
    #[test]
    fn hmac_matches_rfc_4231() {
        let hex = |bytes: [u8; 32]| {
            bytes.iter().map(|byte| alloc::format!("{byte:02x}")).collect::<alloc::string::String>()
        };
        assert_eq!(
            hex(hmac(b"Jefe", &[b"what do ya want ", b"for nothing?"])),
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
        assert_eq!(
            hex(hmac(&[0xaa; 131], &[b"Test Using Larger Than Block-Size Key - Hash Key First"])),
            "60e431591ee0b67f0d8a26aacbf5b77f8e0bc6213728c5140546040f0ee37f54"
        );
    }
}
