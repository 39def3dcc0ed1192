//! The errors of `with_lock` and `once` keep the causes of the work's error.

use std::io;

use anyhow::Context as _;
use ticketing_host::client::OnceOptions;
use ticketing_proto::client::LockOptions;
use ticketing_proto::lock::Checkpoints;
use ticketing_testkit::adapter::{Adapter, single_threaded};
use ticketing_testkit::client::Client;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::server::{Running, config};

on_each_adapter! {
    failed_work_keeps_its_causes,
    work_that_lost_its_lock_keeps_its_causes,
}

const CHAIN: &str = "saving the report: disk full";

fn save() -> anyhow::Result<()> {
    Err(io::Error::other("disk full")).context("saving the report")
}

/// Returns the error of `with_lock` or `once`, after `?` has converted it.
fn error(adapter: Adapter, is_job: bool, breaks_lock: bool) -> anyhow::Error {
    let server = Running::with(Adapter::Mio, config().with_checkpoints(Checkpoints::default(), |_| Ok(())));
    let address = server.address().to_string();
    let operator = ticketing_mio::ClientBuilder::new().address(&*address).build().unwrap();
    let work = |token| {
        if breaks_lock {
            operator.begin_release("k", token).unwrap().wait().unwrap();
        }
        save()
    };
    let lock = LockOptions::renewing();
    let job = OnceOptions::default();
    let call = || -> anyhow::Result<()> {
        match Client::builder(adapter).address(address).build()? {
            Client::Mio(client) if is_job => _ = client.once("k", 7, &job, |it, _| work(it.token()))?,
            Client::Mio(client) => client.with_lock(&["k"], &lock, |it, _| work(it.token()))?,
            Client::Tokio(client) | Client::AsyncStd(client) if is_job => {
                _ = single_threaded().block_on(client.once("k", 7, &job, async |it| work(it.token())))?;
            }
            Client::Tokio(client) | Client::AsyncStd(client) => {
                single_threaded().block_on(client.with_lock(&["k"], &lock, async |it| work(it.token())))?;
            }
        }
        Ok(())
    };
    call().unwrap_err()
}

fn expect_message(adapter: Adapter, breaks_lock: bool, message: &str) {
    for is_job in [false, true] {
        let error = error(adapter, is_job, breaks_lock);
        assert_eq!(format!("{error}"), message);
        assert_eq!(format!("{error:#}"), message);
        // A backtrace may follow.
        assert_eq!(format!("{error:?}").lines().next(), Some(message));
    }
}

fn failed_work_keeps_its_causes(adapter: Adapter) {
    expect_message(adapter, false, CHAIN);
}

fn work_that_lost_its_lock_keeps_its_causes(adapter: Adapter) {
    let message = format!("the lock was lost: the server no longer has the hold; the work failed: {CHAIN}");
    expect_message(adapter, true, &message);
}
