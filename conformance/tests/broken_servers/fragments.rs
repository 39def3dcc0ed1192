//! A correct server passes however the network splits and delays its bytes.

use std::io::{self, Read, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use ticketing_conformance::select::Selection;
use ticketing_conformance::server::{Limits, Link, Suite, tcp};
use ticketing_conformance::wire;

use crate::model::{Running, SECRET};
use crate::support::seed;

/// Asserts that a correct server passes the cases with these prefixes, over the links that `link` makes.
fn assert_passes(prefixes: &[&str], link: fn(TcpStream) -> io::Result<Link>) {
    let server = Running::start(None, Limits::default());
    let address = server.address;
    let connect = move || {
        let stream = tcp(address)?;
        Ok(link(stream.try_clone()?)?.with_shutdown(move |how| stream.shutdown(how)))
    };
    let prefixes = prefixes.iter().map(|&prefix| prefix.to_owned()).collect();
    let selection = Selection { prefixes, ..Selection::default() };
    let report = Suite::new(connect).secret(SECRET).seed(seed()).select(selection).run();
    assert!(report.is_success(), "{report}");
}

/// Copies requests to the server, and pauses before each waiting acquire of owner 1.
fn relay_with_pauses(mut requests: impl Read, mut server: TcpStream) -> io::Result<()> {
    let acquire = wire::acquire(60, 60, 1, b"");
    let header = acquire.strip_suffix(b"\n").unwrap();
    let mut buffer = [0; 4096];
    while let len @ 1.. = requests.read(&mut buffer)? {
        let mut bytes = &buffer[..len];
        if let Some(at) = bytes.windows(header.len()).position(|window| window == header) {
            server.write_all(&bytes[..at])?;
            thread::sleep(Duration::from_millis(300));
            bytes = &bytes[at..];
        }
        server.write_all(bytes)?;
    }
    Ok(())
}

#[test]
fn pause_between_a_release_and_the_next_acquire_is_not_overtaking() {
    assert_passes(&["queue/no-overtaking"], |stream| {
        let (requests, writer) = io::pipe()?;
        let server = stream.try_clone()?;
        thread::spawn(move || relay_with_pauses(requests, server));
        Ok(Link::new(stream, writer))
    });
}

/// A stream that returns one byte per read.
struct Bytewise(TcpStream);

impl Read for Bytewise {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(&mut buffer[..1])
    }
}

#[test]
#[ignore = "waits for leases to expire and for a frame to time out"]
fn replies_in_many_small_writes_are_not_late() {
    assert_passes(&["framing/trickling-frame", "leases/end-for-waiters"], |stream| {
        Ok(Link::new(Bytewise(stream.try_clone()?), stream))
    });
}
