//! DNS resolution, and failover between the addresses of one name.
//!
//! A frozen server still accepts TCP connections, because its kernel does. If the name has another usable
//! address, the client therefore waits only 500 ms for the server's first byte. The limit doubles each time
//! the address misses it, so a slow server remains reachable.
//!
//! An address that stays silent, redirects the client or leaves a request unanswered moves to the end of the
//! rotation. It stays in the rotation because it may be, or become, the leader.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ticketing_proto::time::Instant;

use crate::clock;

/// The TCP connect timeout for each resolved address (`CC-4`).
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// For so long an address that could not be connected to comes behind those that could, whatever use they were: each try may
/// cost as much as a caller is ready to wait.
const UNREACHED: Duration = Duration::from_secs(30);
/// The maximum number of concurrent lookups per name and client, so that hung lookups neither accumulate nor
/// delay other names.
pub const MAX_LOOKUPS: usize = 2;

/// Resolves `host:port` with the system resolver.
///
/// The host may be a bracketed IPv6 literal with a scope. Unless it is an IP address, this call can block
/// indefinitely.
///
/// # Errors
/// Fails if `address` is not `host:port` or the lookup fails.
pub fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    let invalid = || {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("invalid address `{address}`: expected HOST:PORT"),
        )
    };
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let port = port.parse().map_err(|_| invalid())?;
    Ok((host, port).to_socket_addrs()?.collect())
}

/// Rotates `addresses` by the number of consecutive connection failures.
#[deprecated(note = "use `Turns::put_in_turn`")]
pub fn put_in_turn(addresses: &mut [SocketAddr], failures: usize) {
    addresses.rotate_left(failures % addresses.len().max(1));
}

/// The order in which to try the addresses of one name (`CC-4`).
///
/// The order persists across attempts: one attempt is too short to try many dead addresses, and an address
/// that accepts connections may still be unable to serve.
#[derive(Clone, Default, Debug)]
pub struct Turns {
    /// The latest one at the end.
    useless: Arc<Mutex<Vec<Useless>>>,
}

/// An address that was of no use when it was tried last.
#[derive(Debug)]
struct Useless {
    address: SocketAddr,
    /// When, if it was not reached.
    missed_at: Option<Instant>,
}

impl Turns {
    /// Sorts resolved addresses so that failed ones come last, least recent failure first.
    ///
    /// Addresses that were unreachable in the last 30 s follow all others.
    pub fn put_in_turn(&self, addresses: &mut [SocketAddr]) {
        let mut useless = self.useless.lock().unwrap_or_else(PoisonError::into_inner);
        // What the name does not stand for any more is forgotten.
        useless.retain(|known| addresses.contains(&known.address));
        let now = clock::now();
        addresses.sort_by_key(|address| {
            let at = useless.iter().position(|known| known.address == *address);
            let missed_at = at.and_then(|at| useless[at].missed_at);
            (missed_at.is_some_and(|missed_at| now < missed_at + UNREACHED), at)
        });
    }

    /// Starts tracking a connection attempt to `address`.
    #[must_use]
    pub fn begin(&self, address: SocketAddr) -> Turn {
        Turn { turns: self.clone(), address, is_reached: false, was_useful: false }
    }
}

/// Tracks one connection to a resolved address. Dropping it without calling [`end`](Self::end) records a
/// failure.
#[derive(Debug)]
pub struct Turn {
    turns: Turns,
    address: SocketAddr,
    is_reached: bool,
    was_useful: bool,
}

impl Turn {
    /// Records that the TCP connection is established.
    #[must_use]
    pub fn reached(mut self) -> Self {
        self.is_reached = true;
        self
    }

    /// Records that the connection has closed. Unless it `was_useful`, the address moves to the end of the
    /// rotation.
    pub fn end(mut self, was_useful: bool) {
        self.was_useful = was_useful;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut useless = self.turns.useless.lock().unwrap_or_else(PoisonError::into_inner);
        useless.retain(|known| known.address != self.address);
        if !self.was_useful {
            let missed_at = (!self.is_reached).then(clock::now);
            useless.push(Useless { address: self.address, missed_at });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn literals_are_their_own_addresses() {
        let one = |text: &str| look_up(text).expect("a literal");
        assert_eq!(one("127.0.0.1:7"), ["127.0.0.1:7".parse().expect("an address")]);
        assert_eq!(one("[::1]:7"), ["[::1]:7".parse().expect("an address")]);
        assert!(look_up("127.0.0.1").is_err());
        assert!(look_up("127.0.0.1:70000").is_err());
    }

    fn addresses(count: u16) -> Vec<SocketAddr> {
        (0..count).map(|port| ([192, 0, 2, 1], port).into()).collect()
    }

    fn in_turn(turns: &Turns, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        turns.put_in_turn(&mut addresses);
        addresses
    }

    #[test]
    fn after_some_failures_each_address_has_had_its_turn() {
        const TRIED_IN_10_S: usize = 3;
        let (all, turns) = (addresses(6), Turns::default());
        let mut tried = BTreeSet::new();
        for _ in 0..2 {
            // Two connections to one name fail at once.
            let (one, other) = (in_turn(&turns, all.clone()), in_turn(&turns, all.clone()));
            for (one, other) in one.into_iter().zip(other).take(TRIED_IN_10_S) {
                drop((turns.begin(one), turns.begin(other)));
                tried.insert(one);
            }
        }
        assert!(tried.iter().eq(&all), "{tried:?}");
    }

    #[test]
    fn an_address_that_was_of_use_comes_before_those_that_were_not() {
        let (all, turns) = (addresses(3), Turns::default());
        drop((turns.begin(all[0]), turns.begin(all[1])));
        assert_eq!(in_turn(&turns, all.clone()), [all[2], all[0], all[1]]);
        turns.begin(all[1]).end(true);
        assert_eq!(in_turn(&turns, all.clone()), [all[1], all[2], all[0]]);
        assert_eq!(in_turn(&turns, all[1..].to_vec()), all[1..]);
        assert_eq!(in_turn(&turns, all.clone()), all, "the first one had another life meanwhile");
        drop(turns.begin(all[0]));
        drop(turns.begin(all[1]).reached());
        assert_eq!(
            in_turn(&turns, all.clone()),
            [all[2], all[1], all[0]],
            "it takes longest not to be reached"
        );
    }
}
