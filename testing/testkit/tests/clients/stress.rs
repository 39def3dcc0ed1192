//! Trouble inside the client's own process is not blamed on the server, and leaks nothing.

use std::assert_matches;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use ticketing_proto::client::{AcquireOptions, CallError};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;
use ticketing_testkit::port::Port;
use ticketing_testkit::scoped::{connect, options};
use ticketing_testkit::server::{Running, config};

on_each_adapter! {
    async
    a_blocked_task_still_gets_a_free_key,
    a_try_does_not_race_the_cancel_of_the_one_before,
    waiting_for_a_loss_retains_nothing,
    #[ignore = "waits 9 s for a stale view: .ci/full slow-tests"]
    a_watch_reports_a_stale_view_and_its_recovery,
}

/// On tokio the client's own task is blocked too, before it has connected.
async fn a_blocked_task_still_gets_a_free_key(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let client = connect(adapter, &server);
    if adapter != Adapter::Tokio {
        soon(client.wait_ready()).await.unwrap();
    }
    let acquiring = client.acquire_with(&["k"], &options().wait(Duration::from_secs(1)));
    thread::sleep(Duration::from_secs(2));
    assert_eq!(soon(acquiring).await.unwrap().loss(), None);
}

async fn a_try_does_not_race_the_cancel_of_the_one_before(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let (client, once) = (connect(adapter, &server), AcquireOptions::new(Duration::ZERO));
    for round in 0..200 {
        let cancelled = client.acquire("k", once);
        for _ in 0..round % 7 {
            tokio::task::yield_now().await;
        }
        drop(cancelled);
        drop(soon(client.acquire("k", once)).await.unwrap_or_else(|error| panic!("round {round}: {error}")));
    }
}

async fn waiting_for_a_loss_retains_nothing(adapter: Adapter) {
    struct Counted;
    #[expect(clippy::manual_noop_waker, reason = "the test counts the references")]
    impl Wake for Counted {
        fn wake(self: Arc<Self>) {}
    }
    let server = Running::start(Adapter::Mio);
    let ticket = soon(connect(adapter, &server).acquire_with(&["k"], &options())).await.unwrap();
    let counted = Arc::new(Counted);
    for _ in 0..100 {
        let waker = Waker::from(Arc::clone(&counted));
        assert!(pin!(ticket.lost()).poll(&mut Context::from_waker(&waker)).is_pending());
    }
    assert_eq!(Arc::strong_count(&counted), 1);
}

async fn a_watch_reports_a_stale_view_and_its_recovery(adapter: Adapter) {
    let port = Port::reserve();
    let start = || Running::on(Adapter::Mio.default_flavour(), &[port.address()], config()).unwrap();
    let server = start();
    let mut watch = connect(adapter, &server).watch("k").report_stale();
    let first = soon(watch.next()).await.unwrap().unwrap();
    drop(server);
    assert_eq!(soon(watch.next()).await, Some(Err(CallError::Stale)));
    let _server = start();
    assert_eq!(soon(watch.next()).await, Some(Ok(first)));
}

#[cfg(target_os = "linux")]
#[test]
fn the_thread_limit_hides_no_loss_and_does_no_lasting_harm() {
    use std::os::unix::fs::MetadataExt as _;
    use std::os::unix::process::CommandExt as _;
    use std::process::Command;
    use std::{env, fs};

    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    use ticketing_mio::{ClientBuilder, LockError};

    const CHILD: &str = "TICKETING_TEST_THREAD_LIMIT";
    if env::var_os(CHILD).is_none() {
        let mut child = Command::new("/proc/self/exe");
        child.args(["--exact", thread::current().name().unwrap()]).env(CHILD, "");
        // The limit does not apply to root.
        if fs::metadata("/proc/self").unwrap().uid() == 0 {
            child.uid(65_534);
        }
        let report = String::from_utf8(child.output().unwrap().stdout).unwrap();
        return assert!(report.contains("ok. 1 passed"), "{report}");
    }
    let port = Port::reserve();
    let start = || Running::on(Adapter::Mio.default_flavour(), &[port.address()], config()).unwrap();
    let (server, address) = (start(), port.address());
    let client = ClientBuilder::new().address("name:1").resolver(move |_| Ok(vec![address])).build().unwrap();
    let (soft, hard) = getrlimit(Resource::RLIMIT_NPROC).unwrap();
    let result = client.with_lock(&["k"], &options().lease(Duration::from_secs(2)), |_, stop| {
        setrlimit(Resource::RLIMIT_NPROC, 0, hard).unwrap();
        thread::Builder::new().spawn(|| ()).unwrap_err();
        drop(server);
        stop.wait();
        setrlimit(Resource::RLIMIT_NPROC, soft, hard)
    });
    assert_matches!(result, Err(LockError::Lost { work_error: None, .. }));
    let _server = start();
    drop(client.acquire_with(&["k"], &options()).unwrap());
}
