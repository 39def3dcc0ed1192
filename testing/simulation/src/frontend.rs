//! The simulated counterpart of `ServerHandle` and `LeaderHandle`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ticketing_cluster::inject::Frontend;
use ticketing_cluster::network::Stream;
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{Change, Command, Holds, Inheritance, Keys, Leader};
use ticketing_proto::server::{Hub, Role};
use ticketing_server::internal::LockServer;

use crate::server::Shared;
use crate::{oracle, random};

/// The most padding added to one entry, in bytes.
const PADDING_PER_ENTRY: usize = 200_000;

#[derive(Clone)]
pub(crate) struct Server(pub(crate) Arc<Shared>);

impl LockServer for Server {
    fn frontend(&self) -> &impl Frontend {
        self
    }

    fn connect_local(&self) -> io::Result<Stream> {
        Ok(self.0.connect(Hub::accept_local))
    }

    fn connect_forwarded(&self) -> io::Result<Stream> {
        Ok(self.0.connect(Hub::accept_forwarded))
    }

    fn forward_with(&self, forward: impl Fn(Stream) + Send + Sync + 'static) {
        self.0.forwarder.get_or_init(|| Box::new(forward));
        self.0.call(|hub| hub.offer_forwarding(true));
    }

    fn shut_down(&self) {
        self.0.call(|hub| hub.shut_down(self.0.clock.now()));
    }
}

impl Frontend for Server {
    async fn wait_for_entry(&self) {
        self.0.entry_ready.notified().await;
    }

    fn take_entry(&self) -> Option<Vec<u8>> {
        self.0.call(|hub| hub.with(self.0.clock.now(), Leader::take_entry)).map(add_stale_expiries).map(pad)
    }

    fn withheld_replies(&self) -> usize {
        self.0.inspect(|hub| hub.locks().withheld_replies())
    }

    fn handle_committed(&self) {
        let now = self.0.clock.now();
        self.0.call(|hub| hub.with(now, |leader| leader.handle_committed(now)));
    }

    fn inherit(&self, holds: &Holds, age: impl Fn(Token) -> Duration) -> Inheritance {
        Inheritance::new(self.0.clock.now(), holds, age, [random::u64(), random::u64()])
    }

    fn lead(&self, mut with: Inheritance) -> Inheritance {
        let now = self.0.clock.now();
        self.0.call(|hub| {
            hub.with(now, |locks| locks.lead(now, &mut with));
            hub.set_role(now, Role::Active);
        });
        with
    }

    fn hand_over(&self, role: Role) {
        self.0.call(|hub| hub.set_role(self.0.clock.now(), role));
    }

    fn follow(&self, role: Role) {
        let now = self.0.clock.now();
        self.0.call(|hub| {
            hub.with(now, Leader::step_down);
            hub.set_role(now, role);
        });
    }
}

/// Appends commands without effect while a [burst](crate::plan::Fault::Burst) lasts.
fn pad(mut entry: Vec<u8>) -> Vec<u8> {
    let padding = oracle::with(|oracle| {
        let padding = oracle.padding.min(PADDING_PER_ENTRY);
        oracle.padding -= padding;
        padding
    });
    let keys = Keys::one(KeyRef::new(&[b'x'; 128]).expect("a valid key"));
    let command = Command::Release { keys, token: Token::new(1).expect("not 0") };
    let len = entry.len() + padding;
    while entry.len() < len {
        command.write(&mut entry);
    }
    entry
}

/// Injects [`Fault::StaleExpiries`](crate::plan::Fault::StaleExpiries).
fn add_stale_expiries(entry: Vec<u8>) -> Vec<u8> {
    let (mut rest, mut stale) = (&entry[..], Vec::new());
    oracle::with(|oracle| {
        while oracle.stale_expiries > 0
            && let Ok(change) = Change::read(&mut rest)
        {
            let Change::Renew { key, token, .. } = change else { continue };
            let keys = Keys::one(key);
            oracle.stale_expiries -= 1;
            match oracle.last_renewal(key.as_bytes(), token) {
                Some(renewal) => Change::Expire { keys, token, renewal }.write(&mut stale),
                None => Command::Expire { keys, token }.write(&mut stale),
            }
        }
    });
    [entry, stale].concat()
}
