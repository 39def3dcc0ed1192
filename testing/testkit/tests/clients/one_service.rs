//! A client with several addresses refuses a standalone server (`XN-6`).

use std::time::Duration;

use ticketing_proto::client::{AcquireError, AcquireOptions, WrongService};
use ticketing_testkit::adapter::{Adapter, block_on};
use ticketing_testkit::client::Client;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::server::Running;

on_each_adapter! {
    a_standalone_server_among_several_is_refused,
    a_repeated_address_is_one_server,
}

const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::ZERO).wait(Duration::from_secs(20));

fn a_standalone_server_among_several_is_refused(adapter: Adapter) {
    let first = Running::start(adapter);
    let second = Running::start(adapter);
    for base_protocol in [false, true] {
        let addresses = format!("{},{}", first.address(), second.address());
        let client =
            Client::builder(adapter).address(addresses).base_protocol(base_protocol).build().unwrap();
        let error = block_on(client.acquire("k", OPTIONS)).unwrap_err();
        assert_eq!(error, AcquireError::WrongService(WrongService::Standalone));
        block_on(client.close());
    }
}

fn a_repeated_address_is_one_server(adapter: Adapter) {
    let server = Running::start(adapter);
    let client = Client::builder(adapter).address(format!("{0},{0}", server.address())).build().unwrap();
    drop(block_on(client.acquire("k", OPTIONS)).expect("the lock is free"));
    block_on(client.close());
}
