//! A raw client for the length-prefixed protocols: extended and V3.

use std::assert_matches;
use std::io::Read as _;
use std::net::SocketAddr;

use ticketing_proto::wire::auth::{Secret, respond};
use ticketing_proto::wire::v3::{Greeting, Place};
use ticketing_testkit::peer::Peer;

/// Sends one request at a time.
pub(crate) struct Frames {
    peer: Peer,
    last_id: u64,
}

impl Frames {
    pub(crate) fn extended(address: SocketAddr, secret: &str) -> Self {
        Self::selecting(address, secret, b" AB\n")
    }

    pub(crate) fn sharing(address: SocketAddr, secret: &str) -> Self {
        Self::selecting(address, secret, b" AF\n")
    }

    pub(crate) fn checkpoints(address: SocketAddr) -> Self {
        Self::selecting(address, "", b" AV\n")
    }

    pub(crate) fn jobs(address: SocketAddr) -> Self {
        Self::selecting(address, "", b" CV\n")
    }

    fn selecting(address: SocketAddr, secret: &str, features: &[u8]) -> Self {
        let mut peer = Peer::connect(address);
        let response = respond(&Secret::new(secret.as_bytes()), &peer.challenge());
        peer.send(&[&response[..], features].concat());
        Self { peer, last_id: 0 }
    }

    pub(crate) fn v3(address: SocketAddr, secret: &str) -> Self {
        let mut client = Self { peer: Peer::connect(address), last_id: 0 };
        let nonce = client.read(28)[12..].try_into().expect("16 bytes");
        client.peer.send(&Greeting::new(Place::Single, nonce).proof(&Secret::new(secret.as_bytes())));
        assert_eq!(client.read(1), [1]);
        client
    }

    /// Returns the reply's op and the fields after its id.
    pub(crate) fn call(&mut self, op: u8, fields: &[&[u8]]) -> (u8, Vec<u8>) {
        self.last_id += 1;
        let body = [&self.last_id.to_be_bytes()[..], &fields.concat()].concat();
        self.peer.send(&[&[op][..], &(body.len() as u16).to_be_bytes(), &body].concat());
        loop {
            let head = self.read(3);
            let mut body = self.read(u16::from_be_bytes([head[1], head[2]]).into());
            // A cluster node also announces its leader.
            if head[0] != b'L' {
                return (head[0], body.split_off(8));
            }
        }
    }

    /// Sends an extended acquire with a wait and a lease of 250 s.
    pub(crate) fn acquire(
        &mut self,
        request: &[u8; 16],
        attempt: u8,
        label: &str,
        keys: &[&str],
    ) -> (u8, Vec<u8>) {
        let set: Vec<u8> = keys.iter().flat_map(|key| field(key)).collect();
        self.call(
            b'A',
            &[&[0; 4], request, &[0, attempt, 0, 250, 250], &field(label), &[keys.len() as u8], &set],
        )
    }

    /// Acquires `key` as a reader for 250 s, and returns the token.
    pub(crate) fn share(&mut self, request: u128, label: &str, key: &str) -> u64 {
        let terms = [&[0xff, 0xff, 0, 0, 0, 0][..], &request.to_be_bytes(), &[0, 0, 0, 0, 250]].concat();
        let (op, fields) = self.call(b'G', &[&terms, &field(label), &[1], &field(key)]);
        assert_matches!(op, b'A' | b'G', "{op}: {fields:?}");
        u64::from_be_bytes(fields[..8].try_into().expect("8 bytes"))
    }

    fn read(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.peer.stream.read_exact(&mut bytes).expect("a reply");
        bytes
    }
}

/// Encodes a key or label.
pub(crate) fn field(text: &str) -> Vec<u8> {
    [&[text.len() as u8], text.as_bytes()].concat()
}
