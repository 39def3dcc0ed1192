//! The extended protocol and credentials on each adapter, and in-process connections.

use std::assert_matches;
use std::future::poll_fn;
use std::io::{self, Read, Write};

use ticketing_host::server::{LocalStream, Selection};
use ticketing_proto::key::KeyRef;
use ticketing_proto::label::Label;
use ticketing_proto::server::{Credential, Credentials};
use ticketing_proto::wire::auth::{self, Secret};
use ticketing_test_support::messages::*;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::server::{Running, ServerHandle, config, from_token_one};

on_each_adapter! {
    a_hold_is_resumed_renewed_and_passed_on,
    the_base_protocol_can_be_forced,
    credentials_are_enforced_and_reloaded,
    operators_see_labels,
}

pub(crate) struct Client<S>(S);

impl<S: Read + Write> Client<S> {
    pub(crate) fn new(mut stream: S, secret: &str) -> Self {
        let mut challenge = [0; 51];
        stream.read_exact(&mut challenge).unwrap();
        // A standalone server, with or without a secret (`XN-5`).
        assert_matches!(&challenge[..17], b"sha256 Tkt-Ext_C1" | b"sha256 Tkt-Ext_D1");
        stream.write_all(&auth::respond(&Secret::new(secret.as_bytes()), &challenge[7..50])).unwrap();
        stream.write_all(b" AB\n").unwrap();
        Self(stream)
    }

    pub(crate) fn reply(&mut self) -> String {
        let mut frame = vec![0; 3];
        self.0.read_exact(&mut frame).unwrap();
        frame.resize(3 + usize::from(u16::from_be_bytes([frame[1], frame[2]])), 0);
        self.0.read_exact(&mut frame[3..]).unwrap();
        replies(&frame).concat()
    }

    pub(crate) fn call(&mut self, request: &[u8]) -> String {
        self.0.write_all(request).unwrap();
        self.reply()
    }
}

fn a_hold_is_resumed_renewed_and_passed_on(adapter: Adapter) {
    for server in Running::of_each_flavour(adapter, from_token_one) {
        let [mut first, mut second, mut waiter] =
            [""; 3].map(|secret| Client::new(server.unauthenticated_peer().stream, secret));
        assert_eq!(first.call(&acquire(1, 1, "a,b")), "acquired id=1 token=1 queued_ms=0");
        assert_eq!(waiter.call(&acquire(1, 2, "b")), "queued id=1");
        drop(first);
        assert_eq!(second.call(&resume(1, 1, "a,b")), "acquired id=1 token=1 queued_ms=0");
        assert_eq!(second.call(&renew(2, 1, 1, "b")), "renewed id=2");
        assert_eq!(second.call(&release(3, 1, "a")), "released id=3");
        assert!(waiter.reply().starts_with("acquired id=1"));
        let counts = server.handle.statistics();
        assert_eq!((counts.renewals, counts.resumed_holds), (1, 1));
        server.handle.shut_down();
        assert_eq!(waiter.reply(), "error id=0 reason=not_active");
    }
}

fn the_base_protocol_can_be_forced(adapter: Adapter) {
    let server = Running::with(adapter, config().base_protocol());
    assert!(!server.unauthenticated_peer().challenge().starts_with(b"Tkt-Ext_"));
}

fn named(secret: &str, prefix: &str) -> Credentials {
    Credentials::new(vec![Credential::new("team", Secret::new(secret.as_bytes()), [prefix]).unwrap()])
        .unwrap()
}

fn credentials_are_enforced_and_reloaded(adapter: Adapter) {
    let server = Running::with(adapter, from_token_one().with_credentials(named("old", "a/")));
    server.handle.reload(None, Secret::default());
    assert_eq!(
        Client::new(server.unauthenticated_peer().stream, "").reply(),
        "error id=0 reason=auth_failed"
    );
    let mut client = Client::new(server.unauthenticated_peer().stream, "old");
    assert_eq!(client.call(&acquire(1, 1, "b/k")), "error id=1 reason=forbidden");
    server.handle.reload_credentials(None, Secret::default(), Some(named("old", "b/")));
    assert_eq!(client.call(&acquire(1, 1, "b/k")), "acquired id=1 token=1 queued_ms=0");
    server.handle.reload_credentials(None, Secret::default(), Some(named("new", "b/")));
    assert_eq!(client.reply(), "error id=0 reason=not_active");
}

fn operators_see_labels(adapter: Adapter) {
    let server = Running::start(adapter);
    let mut client = Client::new(server.unauthenticated_peer().stream, "");
    for (id, label) in [(1, "holder"), (2, ""), (3, "waiter")] {
        client.call(&acquire_with(id, id, "k", |acquire| acquire.label = Label::new(label).unwrap()));
    }
    let admin = server.handle.admin();
    let holds = admin.page(0, b"").holds;
    let selection = Selection { after: 0, holds: 1, waiters: 10 };
    let key = admin.describe(KeyRef::new(b"k").unwrap(), selection).unwrap();
    let holder = Some(key.holds[0].1.label.clone());
    let labels = [&holds[0].1, &holder, &key.waiters[0].0.1, &key.waiters[1].0.1]
        .map(|label| label.as_ref().map(Label::as_str));
    assert_eq!(labels, [Some("holder"), Some("holder"), None, Some("waiter")]);
}

struct Blocking(LocalStream);

impl Read for Blocking {
    fn read(&mut self, space: &mut [u8]) -> io::Result<usize> {
        async_io::block_on(poll_fn(|cx| self.0.poll_read(cx, space)))
    }
}

impl Write for Blocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        async_io::block_on(poll_fn(|cx| self.0.poll_write(cx, bytes)))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_local_connection_is_scoped_multiplexes_callers_and_ends_with_the_server() {
    for adapter in [Adapter::Tokio, Adapter::AsyncStd] {
        let mut config = from_token_one().with_credentials(named("s", "k"));
        config.limits.acquires_per_connection = 1;
        let server = Running::with(adapter, config);
        let ServerHandle::Host(handle) = server.handle.clone() else { unreachable!() };
        let [mut holder, mut gateway] =
            ["s"; 2].map(|secret| Client::new(Blocking(handle.connect_local().unwrap()), secret));
        assert_eq!(holder.call(&acquire(1, 1, "other")), "error id=1 reason=forbidden");
        holder.call(&acquire(1, 1, "k"));
        // This fills the buffers in both directions.
        let requests: Vec<u8> = (2..2000).flat_map(|id| acquire(id, id, "k")).collect();
        gateway.0.write_all(&requests).unwrap();
        for id in 2..2000 {
            assert_eq!(gateway.reply(), format!("queued id={id}"));
        }
        holder.call(&release(2, 1, "k"));
        assert!(gateway.reply().starts_with("acquired id=2 token=2"));
        gateway.0.0.shut_down_write();
        assert_eq!(gateway.0.read(&mut [0]).unwrap(), 0);
        assert_eq!(handle.usage().waiters.used, 0);
        handle.shut_down();
        server.join().unwrap();
        assert_eq!(holder.reply(), "error id=0 reason=not_active");
        assert!(handle.connect_local().is_err());
    }
}
