//! Drives a server connection in memory.

use ticketing_proto::id::Token;
use ticketing_proto::lock::{Backend, TokenRange};
use ticketing_proto::server::{Connection, Hub, ServerConfig};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::{self, Secret};
use ticketing_proto::wire::extended::{Features, encode_selection};

const NOW: Instant = Instant::ORIGIN;
const KEY_LEN: usize = 16;
pub const GRANT_LEN: usize = 1 + 16 + KEY_LEN + 1;
const RELEASE_LEN: usize = GRANT_LEN - 8;

/// A hub with one authenticated connection.
pub struct InMemoryServer {
    hub: Hub,
    connection: Connection,
    /// The output of the last `serve` call.
    pub out: Vec<u8>,
}

impl InMemoryServer {
    pub fn new(features: Features) -> Self {
        let token = |value| Token::new(value).expect("not 0");
        let tokens = TokenRange { next: token(1), last: token(u64::MAX) };
        let config = ServerConfig::new(Secret::default(), tokens, [1, 2]);
        let mut hub = Hub::new(NOW, config).expect("no limit is 0");
        hub.with(NOW, Backend::keep_history);
        hub.offer_extension(features != Features::NONE);
        let connection = hub.accept(NOW, [7; auth::NONCE_LEN]).expect("below the connection limit");
        let mut server = Self { hub, connection, out: Vec::new() };
        server.serve(&[]);
        let mut response = auth::respond(&Secret::default(), &server.out[7..50]).to_vec();
        if features != Features::NONE {
            encode_selection(features, &mut response);
        }
        response.push(b'\n');
        server.serve(&response);
        server
    }

    /// Processes `input` and collects the replies, as an adapter would.
    pub fn serve(&mut self, input: &[u8]) {
        let Self { hub, connection, out } = self;
        out.clear();
        hub.receive(NOW, connection, input);
        loop {
            let before = out.len();
            if !connection.poll_transmit(out) {
                break;
            }
            connection.handle_transmitted(NOW, out.len() - before);
        }
        if connection.wants_update() {
            hub.update(NOW, connection);
        }
    }

    /// Encodes a release for each grant in the last output.
    ///
    /// # Panics
    /// If any reply is not a grant.
    pub fn releases(&self) -> Vec<u8> {
        let (replies, rest) = self.out.as_chunks::<GRANT_LEN>();
        assert!(rest.is_empty() && replies.iter().all(|reply| reply[0] == b'A'), "all are granted");
        let release = |reply: &[u8; GRANT_LEN]| [&b"R"[..], &reply[1..9], &reply[17..]].concat();
        replies.iter().flat_map(release).collect()
    }

    /// # Panics
    /// Unless the last output is exactly `count` successful releases.
    pub fn assert_released(&self, count: usize) {
        assert_eq!(self.out.len(), count * RELEASE_LEN);
        assert!(self.out.iter().step_by(RELEASE_LEN).all(|&op| op == b'R'), "all are released");
    }
}

/// Encodes `count` acquires of distinct 16-byte keys, numbered from `first`.
pub fn acquires(first: usize, count: usize) -> Vec<u8> {
    let mut acquires = Vec::new();
    for number in first..first + count {
        acquires.extend_from_slice(&[b'A', 0, 30]);
        acquires.extend_from_slice(&(number as u64 + 1).to_be_bytes());
        acquires.extend_from_slice(format!("{number:016x}\n").as_bytes());
    }
    acquires
}
