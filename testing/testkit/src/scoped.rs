//! Set-up for the tests of scoped calls.

use std::time::Duration;

use ticketing_host::client::Client;
use ticketing_proto::client::LockOptions;

use crate::adapter::Adapter;
use crate::peer::TEST_TIMEOUT;
use crate::server::Running;

/// Returns options whose lease outlasts any test.
pub fn options() -> LockOptions {
    LockOptions::new(Duration::ZERO).wait(TEST_TIMEOUT).lease(Duration::from_secs(250))
}

pub fn connect(adapter: Adapter, server: &Running) -> Client {
    let builder = crate::client::Client::builder(adapter);
    Client::clone(&builder.address(server.address().to_string()).build().expect("a valid address"))
}
