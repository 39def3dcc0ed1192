//! Mutation tests of the extension, sharing, checkpoint and job cases. A mutant is a real server or client whose frames are
//! rewritten in transit.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::mem::DropGuard;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use ticketing_conformance::case::{CaseInfo, Outcome};
use ticketing_conformance::client::{self, Shim};
use ticketing_conformance::report::Report;
use ticketing_conformance::select::Selection;
use ticketing_conformance::server::{Limits, Node, Suite, cases, tcp};
use ticketing_conformance::wire::{self, v3::Frame};
use ticketing_host::server::{ServerConfig, fresh_tokens};
use ticketing_proto::lock::Checkpoints;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::server::Running;
use ticketing_testkit::shim;

use crate::conformance::seed;

const SECRET: &[u8] = b"the secret of this test";

type Rewrite = fn(&mut Frame);

/// A bug. `Request` and `Reply` rewrite every frame with the given op.
#[derive(Clone, Copy)]
enum Mutant {
    None,
    Request(u8, Rewrite),
    Reply(u8, Rewrite),
    /// Selects the extension whatever the mask is.
    AnyMask,
    /// Describes the server as having no secret.
    OffersNoSecret,
    /// Removes a field from the shim's commands.
    Ignores(&'static str),
    /// Sends every request with this op twice.
    Repeats(u8),
    /// Responds to the shim's `drop` commands, but keeps the tickets.
    KeepsTickets,
    /// Sends `Q` before the immediate grant of an acquire with a wait. That is legal.
    QueuesFirst,
    /// Cancels the request of a replaced copy when that copy's connection closes.
    CancelsReplacedCopies,
    /// Starts a connection with the stamp of the one that it succeeds.
    InheritsStamps,
    /// Sends a second copy of a cancel just before the connection's next acquire. That is legal.
    CancelsAgain,
    /// Selects bits 5 and 6 if they are offered. That is legal.
    SelectsDescription,
}

// Choices that the specification allows, but does not recommend.
const NO_QUEUED_TIME: Mutant = Mutant::Reply(b'A', |frame| frame.fields[8..].fill(0));
const NO_EXPLANATION: Mutant =
    Mutant::Reply(b'D', |frame| *frame = Frame { op: b'T', id: frame.id, fields: Vec::new() });
const ALWAYS_A_SLOT: Mutant = Mutant::Reply(b'A', |frame| {
    frame.op = b'G';
    frame.fields.extend([0, 0]);
});

/// Makes each copy of an acquire a new request, by mixing the attempt into the request id.
fn forget_request_id(acquire: &mut Frame) {
    acquire.fields[4] ^= acquire.fields[21];
}

/// Removes the position from an acquire with one key.
fn forget_position(acquire: &mut Frame) {
    let key = 27 + usize::from(acquire.fields[25]);
    acquire.fields.truncate(key + 1 + usize::from(acquire.fields[key]));
}

fn withdraw_as_cancel(withdraw: &mut Frame) {
    withdraw.op = b'C';
    withdraw.fields.truncate(16);
}

/// Reduces an acquire without a label to its first key.
fn first_key_only(acquire: &mut Frame) {
    acquire.fields[26] = 1;
    forget_position(acquire);
}

/// Reduces an acquire of two keys without a label to its second key.
fn second_key_only(acquire: &mut Frame) {
    if acquire.fields[26] == 2 {
        acquire.fields[26] = 1;
        acquire.fields.drain(27..28 + usize::from(acquire.fields[27]));
    }
}

const EXTENSION_SERVERS: &[(&str, Mutant)] = &[
    ("shared-locks", Mutant::Request(b'A', |frame| frame.fields[28] = b'x')),
    ("wrong-secret", Mutant::Reply(b'E', |frame| frame.fields = b"bad_request".to_vec())),
    ("invalid-mask", Mutant::AnyMask),
    ("largest-acquire", Mutant::Request(b'A', |frame| frame.fields.truncate(2048))),
    ("invalid-fields", Mutant::Request(b'A', |frame| frame.fields[24] = frame.fields[24].min(250))),
    ("malformed-frames", Mutant::Reply(b'E', |frame| frame.fields = b"bad_op".to_vec())),
    ("resume-hold", Mutant::Request(b'A', forget_request_id)),
    ("resume-waiter", Mutant::Request(b'A', |frame| frame.fields[21] = 0)),
    ("cancel", Mutant::Request(b'C', |frame| frame.fields[0] ^= 1)),
    ("failure-is-final", Mutant::Request(b'C', |frame| frame.fields[0] ^= 1)),
    ("wrong-stamp", Mutant::Request(b'A', |frame| frame.fields[..4].fill(0))),
    ("copy-after-release", Mutant::Request(b'A', forget_request_id)),
    ("withdraw", Mutant::Request(b'W', withdraw_as_cancel)),
    ("resumed-grant-is-kept", Mutant::Request(b'W', withdraw_as_cancel)),
    ("queued-time", Mutant::Reply(b'A', |frame| frame.fields[9] += 1)),
    ("silent-waiter", Mutant::Reply(b'S', |frame| frame.op = b'T')),
    ("position", Mutant::Request(b'A', forget_position)),
    ("position-after-a-close", Mutant::Request(b'A', forget_position)),
    ("queued-time-is-close", NO_QUEUED_TIME),
    ("waits-and-leases", Mutant::Request(b'A', |frame| frame.fields[22] = 0)),
    ("offer", Mutant::OffersNoSecret),
    ("pipelining", Mutant::Reply(b'P', |frame| frame.id = frame.id.map(|id| id & 0xffff_ffff))),
    ("vectors", Mutant::Request(b'W', |frame| frame.fields[0] |= 1)),
    ("whole-request-id", Mutant::Request(b'A', |frame| frame.fields[19] = 0)),
    ("attempt-order", Mutant::Request(b'A', |frame| frame.fields[20] = 0)),
    ("replaced-connection", Mutant::CancelsReplacedCopies),
    ("other-keys", Mutant::Request(b'A', first_key_only)),
    ("longer-copy", Mutant::Request(b'A', |frame| frame.fields[24] -= 2 * frame.fields[21])),
    ("shorter-copy", Mutant::Request(b'A', |frame| frame.fields[23] += 60 * frame.fields[21])),
    ("finished-holds", Mutant::Request(b'A', |frame| frame.fields[21] = 0)),
    ("finished-ids-are-kept", Mutant::Request(b'C', |frame| frame.fields[0] ^= 1)),
    ("withdraw-must-match", Mutant::Request(b'W', withdraw_as_cancel)),
    ("silent-holder", Mutant::Request(b'A', |frame| frame.fields[23] = frame.fields[23].min(10))),
    ("grant-during-silence", Mutant::Request(b'A', |frame| frame.fields[23] = frame.fields[23].min(5))),
    ("stalled-frame", Mutant::Reply(b'E', |frame| frame.fields = b"bad_op".to_vec())),
    ("closed-connection", Mutant::Reply(b'E', |frame| frame.fields = b"bad_op".to_vec())),
    ("key-set", Mutant::Request(b'A', first_key_only)),
    ("set-covers-every-key", Mutant::Request(b'A', first_key_only)),
    ("set-order", Mutant::Request(b'A', first_key_only)),
    ("set-reserves-keys", Mutant::Request(b'A', second_key_only)),
    ("set-has-one-lease", Mutant::Request(b'K', |frame| frame.fields[24] = 1)),
    ("every-renewal-counts", Mutant::Request(b'K', |frame| frame.fields[24] = 1)),
    ("longer-renewal", Mutant::Request(b'K', |frame| frame.fields[24] = 2)),
    ("refused-renewal", Mutant::Request(b'K', |frame| frame.fields[24] = frame.fields[24].min(250))),
    ("unnoticed-expiry", Mutant::Request(b'A', |frame| frame.fields[24] += 5)),
    ("renewal-at-expiry", Mutant::Reply(b'N', |frame| frame.op = b'K')),
    ("renewal-extends", Mutant::Request(b'K', |frame| frame.fields[24] = 1)),
    ("resume-renews", Mutant::Request(b'A', |frame| frame.fields[24] -= 2 * frame.fields[21])),
    ("renewal-never-shortens", Mutant::Request(b'A', |frame| frame.fields[24] = 1)),
    ("renewal-must-match", Mutant::Reply(b'N', |frame| frame.op = b'K')),
    ("renewal-never-revives", Mutant::Reply(b'N', |frame| frame.op = b'K')),
];

/// Raises the limit of a `G` to that of a reader.
fn ignore_limit(acquire: &mut Frame) {
    acquire.fields[..2].fill(0xff);
}

/// Makes a query return without waiting.
fn ignore_wait(query: &mut Frame) {
    query.fields[..2].fill(0);
}

/// Removes the version from a query.
fn forget_version(query: &mut Frame) {
    query.fields.truncate(3 + usize::from(query.fields[2]));
}

const SHARING_SERVERS: &[(&str, Mutant)] = &[
    ("negotiation", Mutant::Reply(b'T', |frame| frame.op = b'D')),
    ("invalid-limit", Mutant::Request(b'G', |frame| frame.fields[1] = frame.fields[1].max(1))),
    ("semaphore", Mutant::Reply(b'G', |frame| frame.fields[13] = 1)),
    ("readers-enter-together", Mutant::Request(b'G', |frame| frame.fields[..2].copy_from_slice(&[0, 1]))),
    ("no-overtaking", Mutant::Reply(b'D', |frame| frame.op = b'A')),
    ("mixed-limits", Mutant::Request(b'G', |frame| frame.fields[1] = 5)),
    ("head-leaves", Mutant::Request(b'W', |frame| frame.fields[0] ^= 1)),
    ("middle-waiter-leaves", Mutant::Request(b'G', ignore_limit)),
    ("dead-holders", Mutant::Request(b'G', |frame| frame.fields[26] = 60)),
    ("separate-leases", Mutant::Request(b'G', |frame| frame.fields[26] = 1)),
    ("one-hold-at-a-time", Mutant::Request(b'K', |frame| frame.fields[24] = 1)),
    ("wide-limits", Mutant::Request(b'G', |frame| frame.fields[0] = 0)),
    ("acquire-in-every-respect", Mutant::Request(b'G', |frame| frame.fields[2..6].fill(0))),
    ("first-slot-gets-a", ALWAYS_A_SLOT),
    ("vectors", Mutant::Request(b'G', |frame| frame.fields[1] = frame.fields[1].max(1))),
    ("timeout-is-explained", NO_EXPLANATION),
    // The count includes the acquire that timed out.
    (
        "blocker",
        Mutant::Reply(b'D', |frame| {
            let waiters = usize::from(frame.fields[0]) + 6;
            frame.fields[waiters] += 1;
        }),
    ),
    ("blocker-of-a-set", Mutant::Reply(b'D', |frame| frame.fields[1] = b'x')),
    ("query", Mutant::Reply(b'O', |frame| frame.fields[21] = 0)),
    ("long-list", Mutant::Reply(b'O', |frame| frame.fields[17] = 15)),
    ("needs", Mutant::Reply(b'O', |frame| frame.fields[22] = 0)),
    ("watch-wakes", Mutant::Request(b'O', ignore_wait)),
    ("watch-sleeps", Mutant::Request(b'O', ignore_wait)),
    ("query-of-other-holds", Mutant::Reply(b'O', |frame| frame.fields[21] = 0)),
    // The age includes the time in the queue.
    ("query-after-a-hand-over", Mutant::Reply(b'O', |frame| frame.fields[41] += 4)),
    ("query-does-not-wait", Mutant::Request(b'O', |frame| frame.fields[1] |= 60)),
    ("every-change-wakes", Mutant::Request(b'O', ignore_wait)),
    ("silent-watcher", Mutant::Request(b'O', |frame| frame.fields[1] = frame.fields[1].min(10))),
    ("versions", Mutant::Reply(b'O', |frame| frame.fields[..8].fill(0))),
    ("stop", Mutant::Request(b'X', |frame| frame.fields[0] ^= 1)),
];

const CHECKPOINT_SERVERS: &[(&str, Mutant)] = &[
    ("negotiation", Mutant::Reply(b'E', |frame| frame.fields = b"bad_request".to_vec())),
    ("outlives-holds", Mutant::Request(b'V', |frame| frame.fields[32..40].fill(0))),
    // A repeat with a later time overwrites the checkpoint.
    ("only-rises", Mutant::Request(b'V', |frame| frame.fields[31] += u8::from(frame.fields[39] == 0x25))),
    ("ordered", Mutant::Reply(b'N', |frame| frame.op = b'I')),
    ("must-match", Mutant::Reply(b'N', |frame| frame.op = b'V')),
    ("not-exclusive", Mutant::Reply(b'E', |frame| frame.op = b'N')),
    ("vectors", Mutant::Request(b'V', |frame| frame.fields[33] &= 0x1f)),
    ("one-per-key", Mutant::Reply(b'V', |frame| frame.fields[7] = 9)),
    ("no-renewal", Mutant::Request(b'A', |frame| frame.fields[24] = frame.fields[24].max(4))),
    ("range", Mutant::Request(b'V', |frame| frame.fields[25] &= 0x1f)),
];

const JOB_SERVERS: &[(&str, Mutant)] = &[
    ("negotiation", Mutant::Reply(b'E', |frame| frame.fields = b"bad_request".to_vec())),
    ("failures", Mutant::Request(b'J', |frame| frame.fields[33..41].fill(0))),
    // A start is recorded as a success.
    ("started", Mutant::Request(b'J', |frame| frame.fields[24] &= 2)),
    ("due-times", Mutant::Request(b'J', |frame| frame.fields[41..49].fill(0))),
    ("vectors", Mutant::Request(b'J', |frame| frame.fields[24] = frame.fields[24].min(2))),
    ("closed-numbers", Mutant::Request(b'J', |frame| frame.fields[25..29].fill(0))),
    ("advance-is-a-success", Mutant::Request(b'V', |frame| frame.fields[24..32].fill(0))),
    // The longest reply is cut short.
    ("reasons", Mutant::Reply(b'J', |frame| frame.fields.truncate(255))),
    ("needs-an-exclusive-hold", Mutant::Request(b'A', |frame| frame.fields[24] = frame.fields[24].max(4))),
    ("invalid", Mutant::Request(b'J', |frame| frame.fields[24] = frame.fields[24].min(2))),
];

/// The mutants of cases that fill or stop their server.
const EXCLUSIVE_SERVERS: &[(&str, Mutant)] = &[
    ("limits/extended-acquires", Mutant::Reply(b'B', |frame| frame.op = b'T')),
    ("limits/shared-holds", Mutant::Reply(b'G', |frame| frame.fields[12] = 0)),
    ("closing/shut-down", Mutant::Reply(b'E', |frame| frame.id = Some(0))),
];

/// Servers that lose confirmed state in a fault: the mutant before it, the mutant after it, and the violation.
const FORGETFUL_SERVERS: &[(Mutant, Mutant, &str)] = &[
    // Only the renewals that have to outlast the fault ask for more than 3 s.
    (
        Mutant::Request(b'K', |frame| frame.fields[24] = frame.fields[24].min(3)),
        Mutant::None,
        "while it was held",
    ),
    (Mutant::None, Mutant::Request(b'A', |frame| frame.fields[4] ^= frame.fields[20]), "after it had failed"),
    (Mutant::None, Mutant::Reply(b'V', |frame| frame.fields = vec![0; 25]), "checkpoint"),
    (Mutant::None, Mutant::Reply(b'O', forget_slot), "describes a hold wrongly"),
];

/// Clears the slot of the first holder that a query lists.
fn forget_slot(state: &mut Frame) {
    if state.fields[22] == 0 && state.fields.len() > 32 {
        state.fields[32] = 0;
    }
}

/// Gives an acquire the highest stamp of any connection.
fn keep_stamp(acquire: &mut Frame) {
    static HIGHEST: AtomicU8 = AtomicU8::new(0);
    HIGHEST.fetch_max(acquire.fields[3], Ordering::Relaxed);
    acquire.fields[3] = HIGHEST.load(Ordering::Relaxed);
}

const EXTENSION_CLIENTS: &[(&str, Mutant)] = &[
    ("negotiation", Mutant::Ignores("label")),
    ("base-server", Mutant::Ignores("auto_renew")),
    ("resume", Mutant::Request(b'A', forget_request_id)),
    ("frozen-connection", Mutant::Request(b'A', |frame| frame.fields[21] = 0)),
    ("stale-stamp", Mutant::Request(b'A', |frame| frame.fields[..4].fill(0))),
    ("nothing-carries-over", Mutant::Request(b'A', keep_stamp)),
    ("stamp-after-a-reconnect", Mutant::InheritsStamps),
    ("finished", Mutant::Request(b'A', |frame| frame.fields[4..20].fill(1))),
    ("cancel", Mutant::Request(b'C', |frame| frame.fields[0] ^= 1)),
    ("give-up", Mutant::Reply(b'C', |frame| *frame = Frame { op: b'I', id: frame.id, fields: Vec::new() })),
    ("queued-time", Mutant::Reply(b'A', |frame| frame.fields[8..].copy_from_slice(&2400_u32.to_be_bytes()))),
    ("position", Mutant::Request(b'A', forget_position)),
    ("position-after-a-stale-stamp", Mutant::Request(b'A', forget_position)),
    ("whole-queued-time", NO_QUEUED_TIME),
    ("whole-renewal", Mutant::Reply(b'K', |frame| frame.op = b'I')),
    ("renewal", Mutant::Reply(b'I', |frame| frame.op = b'K')),
    ("not-held", Mutant::Reply(b'N', |frame| frame.op = b'I')),
    ("expiry", Mutant::Ignores("lease_ms")),
    ("max-hold", Mutant::Ignores("max_hold_ms")),
    ("max-hold-loss", Mutant::Ignores("max_hold_ms")),
    ("ping-timeout", Mutant::Reply(b'P', |frame| frame.op = b'Z')),
    ("no-repeat", Mutant::Repeats(b'K')),
    ("results", Mutant::Reply(b'B', |frame| frame.op = b'T')),
    ("frames", Mutant::Reply(b'A', |frame| frame.fields[0] &= 0x7f)),
    ("moved", Mutant::Reply(b'M', |frame| *frame = Frame { op: b'I', id: frame.id, fields: Vec::new() })),
    ("random-ids", Mutant::Request(b'A', |frame| frame.fields[4..20].fill(1))),
    ("close", Mutant::Request(b'A', |frame| frame.fields[4] ^= 1)),
    ("short-wait", Mutant::Request(b'A', |frame| frame.fields[23] = 1)),
    // An immediate attempt waits 5 s for its reply.
    ("silent-server", Mutant::Ignores("wait_ms")),
    ("long-wait", Mutant::Request(b'A', |frame| frame.fields[22] = 0)),
    ("upgraded-server", Mutant::Ignores("auto_renew")),
    ("renewal-schedule", Mutant::Ignores("lease_ms")),
    ("drift", Mutant::Request(b'K', |frame| frame.fields[24] -= 1)),
    ("long-queue", Mutant::Ignores("lease_ms")),
    // An unknown outcome is a definite timeout.
    ("faults/acquire-replies", Mutant::Reply(b'I', |frame| frame.op = b'T')),
    ("faults/acquire-disconnects", Mutant::Request(b'A', |frame| frame.fields[21] = 0)),
    // A refused renewal extends the validity.
    ("faults/renewal-replies", Mutant::Reply(b'B', |frame| frame.op = b'K')),
    ("faults/renewal-disconnects", Mutant::Reply(b'Z', |frame| frame.op = b'K')),
    ("faults/release-replies", Mutant::KeepsTickets),
    ("faults/release-disconnects", Mutant::Reply(b'Z', |frame| frame.op = b'R')),
];

const SHARING_CLIENTS: &[(&str, Mutant)] = &[
    ("limits", Mutant::Reply(b'G', |frame| frame.fields[12] = 0)),
    ("invalid-limit", Mutant::Ignores("shared")),
    ("older-server", Mutant::Ignores("limit")),
    ("blocked", Mutant::Reply(b'D', |frame| *frame = Frame { op: b'B', id: frame.id, fields: Vec::new() })),
    ("watch-changes", Mutant::Request(b'O', ignore_wait)),
    ("watch-failures", Mutant::Request(b'O', forget_version)),
    ("watch-stops", Mutant::Request(b'X', |frame| frame.fields[0] ^= 1)),
];

/// Replaces a frame with any number of frames.
type Edit = Box<dyn FnMut(Frame) -> Vec<Frame> + Send>;

impl Mutant {
    /// Returns the edits of one connection's requests and replies. They may add requests to send at its end.
    fn edits(self, last_requests: Arc<Mutex<Vec<u8>>>) -> (Option<Edit>, Option<Edit>) {
        let rewriting = |op, rewrite: Rewrite| -> Edit {
            Box::new(move |mut frame| {
                if frame.op == op {
                    rewrite(&mut frame);
                }
                vec![frame]
            })
        };
        match self {
            Self::Request(op, rewrite) => (Some(rewriting(op, rewrite)), None),
            Self::Reply(op, rewrite) => (None, Some(rewriting(op, rewrite))),
            Self::Repeats(op) => {
                let repeat = move |frame: Frame| if frame.op == op { vec![frame; 2] } else { vec![frame] };
                (Some(Box::new(repeat)), None)
            }
            Self::QueuesFirst => queue_first(),
            Self::CancelsReplacedCopies => cancel_replaced_copies(last_requests),
            Self::InheritsStamps => (Some(inherit_stamp()), None),
            Self::CancelsAgain => (Some(cancel_again()), None),
            Self::None
            | Self::AnyMask
            | Self::OffersNoSecret
            | Self::Ignores(_)
            | Self::KeepsTickets
            | Self::SelectsDescription => (None, None),
        }
    }
}

/// Adds a cancel to `last_requests` for each acquire that gets `U`, and hides the replies to those cancels.
fn cancel_replaced_copies(last_requests: Arc<Mutex<Vec<u8>>>) -> (Option<Edit>, Option<Edit>) {
    const CANCEL_ID: u64 = u64::MAX;
    let (sender, receiver) = mpsc::channel();
    let on_request = move |frame: Frame| {
        if frame.op == b'A' {
            _ = sender.send((frame.id, frame.fields[4..20].to_vec()));
        }
        vec![frame]
    };
    let mut request_ids = BTreeMap::new();
    let on_reply = move |frame: Frame| {
        request_ids.extend(receiver.try_iter());
        if frame.op == b'U' {
            let cancel = Frame::new(b'C', CANCEL_ID, &request_ids[&frame.id][..]);
            last_requests.lock().unwrap().extend(cancel.encode());
        }
        if frame.id == Some(CANCEL_ID) { Vec::new() } else { vec![frame] }
    };
    (Some(Box::new(on_request)), Some(Box::new(on_reply)))
}

fn cancel_again() -> Edit {
    let mut copy = None;
    Box::new(move |frame| {
        if frame.op == b'C' {
            copy = Some(Frame::new(b'C', u64::MAX, &frame.fields[..]));
        }
        match copy.take_if(|_| frame.op == b'A') {
            Some(copy) => vec![copy, frame],
            None => vec![frame],
        }
    })
}

/// Raises the stamps of a connection's acquires to the last stamp of one earlier connection that has closed.
fn inherit_stamp() -> Edit {
    static LEFT_BEHIND: Mutex<Vec<u8>> = Mutex::new(Vec::new());
    let inherited = LEFT_BEHIND.lock().unwrap().pop().unwrap_or(0);
    let mut stamp = DropGuard::new(inherited, |stamp| LEFT_BEHIND.lock().unwrap().push(stamp));
    Box::new(move |mut frame| {
        if frame.op == b'A' {
            *stamp = frame.fields[3].max(*stamp);
            frame.fields[3] = *stamp;
        }
        vec![frame]
    })
}

/// Inserts a `Q` if the first reply to an acquire with a wait is a new grant.
fn queue_first() -> (Option<Edit>, Option<Edit>) {
    static TOKENS: Mutex<BTreeSet<Vec<u8>>> = Mutex::new(BTreeSet::new());
    let (sender, receiver) = mpsc::channel();
    let on_request = move |frame: Frame| {
        let wait = if frame.op == b'G' { 24..26 } else { 22..24 };
        if b"AG".contains(&frame.op) && frame.fields.get(wait) != Some(&[0, 0]) {
            _ = sender.send(frame.id);
        }
        vec![frame]
    };
    let mut unanswered = BTreeSet::new();
    let on_reply = move |frame: Frame| {
        unanswered.extend(receiver.try_iter());
        let is_first = unanswered.remove(&frame.id);
        let is_new_grant =
            b"AG".contains(&frame.op) && TOKENS.lock().unwrap().insert(frame.fields[..8].to_vec());
        if is_first && is_new_grant {
            vec![Frame { op: b'Q', id: frame.id, fields: vec![0; 16] }, frame]
        } else {
            vec![frame]
        }
    };
    (Some(Box::new(on_request)), Some(Box::new(on_reply)))
}

/// Returns the mask of bit 0 and of the bits that describe the server of `challenge` (`XN-5`).
fn mask_with_description(challenge: &str) -> String {
    const DIGITS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let offer = challenge.strip_prefix("sha256 Tkt-Ext_").unwrap();
    let offered = offer.chars().take(2).fold(0, |bits, digit| bits * 64 + DIGITS.find(digit).unwrap());
    let selected = offered & 0b110_0001;
    [selected / 64, selected % 64].map(|digit| &DIGITS[digit..=digit]).concat()
}

/// Copies a stream to its end, applying `edit` to its frames.
fn relay(mut from: impl Read, mut to: &TcpStream, edit: Option<Edit>) -> io::Result<()> {
    let Some(mut edit) = edit else { return io::copy(&mut from, &mut to).map(drop) };
    loop {
        let mut bytes = vec![0; 3];
        from.read_exact(&mut bytes)?;
        bytes.resize(3 + usize::from(u16::from_be_bytes([bytes[1], bytes[2]])), 0);
        from.read_exact(&mut bytes[3..])?;
        let (frame, _) = Frame::decode(&bytes).unwrap();
        edit(frame).iter().try_for_each(|frame| to.write_all(&frame.encode()))?;
    }
}

/// Waits until the client sends something. Returns `false` if the server closes the connection first.
fn wait_for_response(client: &TcpStream, server: &TcpStream) -> io::Result<bool> {
    client.set_read_timeout(Some(Duration::from_millis(100)))?;
    server.set_nonblocking(true)?;
    while client.peek(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
        if matches!(server.peek(&mut [0]), Ok(0)) {
            return Ok(false);
        }
    }
    client.set_read_timeout(None)?;
    server.set_nonblocking(false)?;
    Ok(true)
}

fn proxy(mut client: &TcpStream, mut server: &TcpStream, mutant: Mutant) -> io::Result<()> {
    let (mut requests, mut replies) = (BufReader::new(client), BufReader::new(server));
    let (mut challenge, mut response) = (String::new(), String::new());
    replies.read_line(&mut challenge)?;
    let mut offer = challenge.clone();
    if let Mutant::OffersNoSecret = mutant {
        offer = challenge.replace("Ext_C", "Ext_D");
    }
    client.write_all(offer.as_bytes())?;
    if !wait_for_response(client, server)? {
        return Ok(());
    }
    requests.read_line(&mut response)?;
    let [received, expected] = [&offer, &challenge]
        .map(|line| wire::response(SECRET, line.trim_start_matches("sha256 ").trim_end().as_bytes()));
    response = response.replace(&received, &expected);
    let space = response.find(' ');
    if let (Some(space), Mutant::AnyMask) = (space, mutant) {
        response.replace_range(space.., " AB\n");
    }
    if let (Some(space), Mutant::SelectsDescription) = (space, mutant) {
        response.replace_range(space.., &format!(" {}\n", mask_with_description(&challenge)));
    }
    let last_requests = Arc::new(Mutex::new(Vec::new()));
    let (on_request, on_reply) =
        if space.is_some() { mutant.edits(Arc::clone(&last_requests)) } else { (None, None) };
    server.write_all(response.as_bytes())?;
    thread::scope(|scope| {
        scope.spawn(move || {
            // The relay ends with an error at the end of the stream.
            _ = relay(requests, server, on_request);
            _ = server.write_all(&last_requests.lock().unwrap());
            server.shutdown(Shutdown::Write)
        });
        relay(replies, client, on_reply).and(client.shutdown(Shutdown::Write))
    })
}

fn connect(server: SocketAddr, mutant: Mutant) -> io::Result<TcpStream> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || proxy(&listener.accept()?.0, &tcp(server)?, mutant));
    tcp(address)
}

/// Starts a shim whose commands and connections pass through `mutant`.
fn launch(mutant: Mutant) -> io::Result<Shim> {
    let (rewritten, mut writer) = io::pipe()?;
    Shim::on_thread(move |commands, mut responses| {
        let own_responses = responses.try_clone().unwrap();
        thread::spawn(move || shim::serve(Adapter::Tokio, BufReader::new(rewritten), own_responses));
        for line in commands.lines().map_while(Result::ok) {
            let mut command: serde_json::Map<String, Value> = serde_json::from_str(&line).unwrap();
            if let Mutant::Ignores(field) = mutant {
                command.remove(field);
            }
            if matches!(mutant, Mutant::KeepsTickets) && command["do"] == "drop" {
                let response = json!({"id": command["id"], "result": "dropped"});
                _ = responses.write_all(format!("{response}\n").as_bytes());
                continue;
            }
            // A redirect names a server and not its proxy, so only a mutant that needs proxies gets them.
            if let (
                Mutant::Request(..)
                | Mutant::Reply(..)
                | Mutant::Repeats(_)
                | Mutant::InheritsStamps
                | Mutant::CancelsAgain
                | Mutant::SelectsDescription,
                Some(Value::Array(addresses)),
            ) = (mutant, command.get_mut("addresses"))
            {
                for address in addresses {
                    let server = address.as_str().unwrap().parse().unwrap();
                    *address = listen(server, mutant).unwrap().to_string().into();
                }
            }
            _ = writeln!(writer, "{}", Value::from(command));
        }
    })
}

/// Starts a proxy for `server`, and returns its address.
fn listen(server: SocketAddr, mutant: Mutant) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            thread::spawn(move || proxy(&client, &tcp(server)?, mutant));
        }
    });
    Ok(address)
}

/// Asserts that each case of a group passes without its mutant and fails with it.
fn check_group(
    group: &str,
    cases: &[CaseInfo],
    mutants: &[(&str, Mutant)],
    run: impl Fn(Selection, Mutant) -> Report + Sync,
) {
    assert_eq!(cases.iter().filter(|case| case.id.starts_with(group)).count(), mutants.len());
    check_cases(group, cases, mutants, run);
}

/// Like [`check_group`], for some of the cases.
fn check_cases(
    group: &str,
    cases: &[CaseInfo],
    mutants: &[(&str, Mutant)],
    run: impl Fn(Selection, Mutant) -> Report + Sync,
) {
    let run = &run;
    thread::scope(|scope| {
        for &(case, mutant) in mutants {
            scope.spawn(move || {
                let id = format!("{group}{case}");
                // Other ids may start with this one.
                let others = cases.iter().filter(|other| other.id != id && other.id.starts_with(&id));
                let skipped = others.map(|other| other.id.to_owned()).collect();
                let selection = Selection { prefixes: vec![id.clone()], skipped, ..Selection::default() };
                let report = run(selection.clone(), Mutant::None);
                assert_eq!(report.cases[0].outcome, Outcome::Passed, "{report}");
                let mut report = run(selection.clone(), mutant);
                // A pause of the machine can hide a mutant's timing error.
                if !report.cases[0].is_failed() {
                    println!("{case}: the mutant passed; retrying");
                    report = run(selection, mutant);
                }
                assert!(report.cases[0].is_failed(), "{case}: {report}");
            });
        }
    });
}

fn start_server(max_keys: Option<u32>) -> Running {
    let mut config = ServerConfig::new(Secret::new(SECRET), fresh_tokens().unwrap())
        .with_checkpoints(Checkpoints::default(), |_| Ok(()));
    config.limits.keys = max_keys.unwrap_or(config.limits.keys);
    Running::on(Adapter::Tokio.flavours()[0], &["127.0.0.1:0".parse().unwrap()], config).unwrap()
}

fn suite(server: &Running, mutant: Mutant) -> Suite {
    let address = server.address();
    Suite::new(move || connect(address, mutant)).secret(SECRET).seed(seed())
}

fn check_servers(group: &str, mutants: &[(&str, Mutant)]) {
    check_group(group, &cases(), mutants, |selection, mutant| {
        // Runs with one seed use the same keys, so each needs its own server.
        let server = start_server(None);
        suite(&server, mutant).select(selection).run()
    });
}

fn check_clients(group: &str, mutants: &[(&str, Mutant)]) {
    check_group(group, &client::cases(), mutants, |selection, mutant| {
        client::Suite::new(move || launch(mutant)).seed(seed()).select(selection).run()
    });
}

#[test]
#[ignore = "some mutants are detected only by a timeout"]
fn each_extension_case_for_servers_detects_its_mutant() {
    check_servers("extension/", EXTENSION_SERVERS);
}

#[test]
#[ignore = "some mutants are detected only by a timeout"]
fn each_sharing_case_for_servers_detects_its_mutant() {
    check_servers("sharing/", SHARING_SERVERS);
}

#[test]
#[ignore = "some mutants are detected only by a timeout"]
fn each_checkpoint_case_for_servers_detects_its_mutant() {
    check_servers("checkpoints/", CHECKPOINT_SERVERS);
}

#[test]
#[ignore = "some mutants are detected only by a timeout"]
fn each_job_case_for_servers_detects_its_mutant() {
    check_servers("jobs/", JOB_SERVERS);
}

#[test]
#[ignore = "some mutants are detected only by a timeout"]
fn each_case_that_needs_its_own_server_detects_its_mutant() {
    check_cases("", &cases(), EXCLUSIVE_SERVERS, |selection, mutant| {
        let limits = Limits { keys: Some(400), ..Limits::default() };
        let server = start_server(limits.keys);
        let handle = server.handle.clone();
        let stop = move || {
            handle.shut_down();
            Ok(())
        };
        suite(&server, mutant).limits(limits).stop(stop).select(selection).run()
    });
}

/// Acts as a follower that forwards a client to `leader`.
fn follow(mut client: &TcpStream, leader: SocketAddr, checks_secret: bool) -> io::Result<()> {
    const NONCE: &str = "Tkt-Ext_ADcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8";
    writeln!(client, "sha256 {NONCE}")?;
    let mut response = String::new();
    BufReader::new(client).read_line(&mut response)?;
    if checks_secret && !response.starts_with(&wire::response(SECRET, NONCE.as_bytes())) {
        return client.write_all(b"Eauth_failed\n");
    }
    proxy(client, &tcp(leader)?, Mutant::None)
}

#[test]
fn the_forwarding_case_detects_a_follower_that_ignores_the_secret() {
    for checks_secret in [true, false] {
        let server = start_server(None);
        let leader = server.address();
        let follower = move || {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let address = listener.local_addr()?;
            thread::spawn(move || follow(&listener.accept()?.0, leader, checks_secret));
            tcp(address)
        };
        let nodes = [Node::new("leader", move || tcp(leader)), Node::new("follower", follower)];
        let selection = Selection { prefixes: vec!["cluster/forwarding".to_owned()], ..Selection::default() };
        let report = Suite::of_cluster(nodes).secret(SECRET).seed(seed()).select(selection).run();
        assert_eq!(report.exit_code(), u8::from(!checks_secret), "{report}");
    }
}

#[test]
#[ignore = "waits for leases to expire"]
fn legal_choices_fail_only_should_cases() {
    for (mutant, prefix, recommendation) in [
        (NO_QUEUED_TIME, "extension/", "extension/queued-time-is-close"),
        (NO_EXPLANATION, "sharing/", "sharing/timeout-is-explained"),
        (ALWAYS_A_SLOT, "SH-12", "sharing/first-slot-gets-a"),
    ] {
        let server = start_server(None);
        // The proxy cannot relay the base error that an invalid mask gets.
        let skipped = ["extension/invalid-mask", "sharing/negotiation"].map(str::to_owned).to_vec();
        let selection = Selection { prefixes: vec![prefix.to_owned()], skipped, quick: true, long: false };
        let report = suite(&server, mutant).select(selection).run();
        assert!(report.is_success(), "{report}");
        assert_eq!(report.failed_ids(), [recommendation], "{report}");
    }
}

#[test]
#[ignore = "waits for acquires to time out"]
fn a_late_copy_of_a_cancel_is_not_taken_for_the_next_cancel() {
    let selection =
        Selection { prefixes: vec!["client/extension/give-up".to_owned()], ..Selection::default() };
    let report = client::Suite::new(|| launch(Mutant::CancelsAgain)).seed(seed()).select(selection).run();
    assert_eq!(report.cases[0].outcome, Outcome::Passed, "{report}");
}

#[test]
fn a_client_may_select_the_bits_that_describe_the_server() {
    let selection =
        Selection { prefixes: vec!["client/extension/negotiation".to_owned()], ..Selection::default() };
    let suite = client::Suite::new(|| launch(Mutant::SelectsDescription));
    let report = suite.seed(seed()).select(selection).run();
    assert_eq!(report.cases[0].outcome, Outcome::Passed, "{report}");
}

#[test]
#[ignore = "waits for leases to expire"]
fn position_before_an_immediate_grant_fails_no_case() {
    let server = start_server(None);
    let prefixes = ["extension/", "sharing/", "checkpoints/", "jobs/"].map(str::to_owned).to_vec();
    // The proxy relays neither malformed frames nor the base error that an invalid mask gets.
    let skipped = [
        "XF-3",
        "extension/invalid-mask",
        "sharing/negotiation",
        "checkpoints/negotiation",
        "jobs/negotiation",
    ];
    let selection =
        Selection { prefixes, skipped: skipped.map(str::to_owned).to_vec(), ..Selection::default() };
    let report = suite(&server, Mutant::QueuesFirst).strict(true).select(selection).run();
    assert!(report.is_success(), "{report}");
}

#[test]
#[ignore = "delays replies until the client repeats its query"]
fn a_repeated_first_query_fails_no_watch_case() {
    let late_reply = Mutant::Reply(b'O', |_| thread::sleep(Duration::from_millis(1500)));
    let selection = Selection { prefixes: vec!["client/sharing/watch-".to_owned()], ..Selection::default() };
    let report = client::Suite::new(move || launch(late_reply)).seed(seed()).select(selection).run();
    assert!(report.is_success(), "{report}");
}

#[test]
#[ignore = "some mutants are detected only by a timeout"]
fn each_extension_case_for_clients_detects_its_mutant() {
    check_clients("client/extension/", EXTENSION_CLIENTS);
}

#[test]
#[ignore = "some mutants are detected only by a timeout"]
fn each_sharing_case_for_clients_detects_its_mutant() {
    check_clients("client/sharing/", SHARING_CLIENTS);
}

/// Every fault case uses the same audit, so a pause that refuses connections and switches the mutant stands for all faults.
#[test]
#[ignore = "waits for leases to expire after each fault"]
fn the_audit_after_a_fault_detects_lost_state() {
    let server = start_server(None);
    let address = server.address();
    thread::scope(|scope| {
        for &(before, after, violation) in FORGETFUL_SERVERS {
            scope.spawn(move || {
                let current = Arc::new(Mutex::new(Some(before)));
                let switch_to = |mutant| {
                    let current = Arc::clone(&current);
                    move |_: &str| {
                        *current.lock().unwrap() = mutant;
                        Ok(())
                    }
                };
                let [pause, resume] = [None, Some(after)].map(switch_to);
                let selection =
                    Selection { prefixes: vec!["faults/pause".to_owned()], ..Selection::default() };
                let suite = Suite::new(move || {
                    let mutant = *current.lock().unwrap();
                    connect(address, mutant.ok_or(io::ErrorKind::ConnectionRefused)?)
                });
                let report = suite.secret(SECRET).seed(seed()).pause(pause, resume).select(selection).run();
                let outcome = &report.cases[0].outcome;
                assert_matches!(outcome, Outcome::Failed(it) if it.got.contains(violation), "{report}");
            });
        }
    });
}
