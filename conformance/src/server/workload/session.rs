//! A client of a workload. It pipelines requests, records their outcomes, and reconnects after a fault.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::{Duration, Instant};

use super::connection::{Connection, Input};
use super::record::{Action, Answer, Claim, Record, Request, Ticket};
use super::{Workload, codec};
use crate::case::{Stop, Verdict};
use crate::wire::Reply;
use crate::wire::layout::EXTENDED_REPLIES;
use crate::wire::v3::Frame;

const NO_REPLY: Answer = Answer::Unknown("no reply");
const CLOSED: Answer = Answer::Unknown("the connection was closed");
/// The pause before a client tries another node.
const BACKOFF: Duration = Duration::from_millis(100);

pub(crate) struct Session<'a> {
    workload: &'a Workload,
    client: u64,
    pub(crate) is_extended: bool,
    /// How long the session waits for a reply, in addition to the request's wait.
    pub(crate) timeout: Duration,
    /// The node of the next connection.
    node: usize,
    /// Whether the node's last reply suggests trying another one.
    has_failed: bool,
    /// The leader that the last redirect named.
    redirect: Option<Vec<u8>>,
    connection: Option<Connection>,
    pending: BTreeMap<u64, Record>,
    /// The outcomes that the caller has not collected.
    ended: BTreeMap<u64, Record>,
}

impl<'a> Session<'a> {
    pub(super) fn new(workload: &'a Workload, client: u64, is_extended: bool) -> Self {
        Self {
            workload,
            client,
            is_extended,
            timeout: workload.settings.timeout,
            node: workload.settings.cluster.as_ref().map_or(0, |cluster| cluster.leader()),
            has_failed: false,
            redirect: None,
            connection: None,
            pending: BTreeMap::new(),
            ended: BTreeMap::new(),
        }
    }

    /// Returns a new acquire of the keys with these ascending names.
    pub(crate) fn claim(&self, names: &[&str], limit: u16, lease: u8) -> Arc<Claim> {
        self.workload.claim(names, limit, lease, self.is_extended)
    }

    /// Sends requests in one write, and returns their ids.
    pub(crate) fn post(&mut self, requests: impl IntoIterator<Item = Request>) -> Result<Vec<u64>, Stop> {
        let connected = self.connect();
        let began = Instant::now();
        let mut ids = Vec::new();
        let mut bytes = Vec::new();
        for Request { claim, action } in requests {
            let id = self.workload.next_id();
            let record = Record {
                client: self.client,
                claim,
                action,
                began,
                queued: None,
                ended: began,
                answer: NO_REPLY,
            };
            bytes.extend(match &self.connection {
                Some(connection) if self.is_extended => codec::extended(id, &record, connection.stamp),
                Some(_) => codec::base(id, &record),
                None => Vec::new(),
            });
            self.pending.insert(id, record);
            ids.push(id);
        }
        if let Err(error) = connected {
            self.close(&Answer::NotServed(format!("cannot connect: {error}")));
            if error.kind() == io::ErrorKind::TimedOut && !self.workload.has_faults {
                return Err(Stop::late(error.to_string(), "a new connection"));
            }
        }
        if let Some(connection) = &mut self.connection {
            connection.send(&bytes);
        }
        Ok(ids)
    }

    /// Waits for the outcome of a request. Without faults, anything but a decision ends the workload.
    pub(crate) fn wait(&mut self, id: u64) -> Result<Record, Stop> {
        self.receive_until(id, |_| false)?;
        let record = self.ended.remove(&id).expect("each outcome is collected once");
        if self.workload.has_faults || record.answer.is_decided() {
            return Ok(record);
        }
        let got = record.to_string();
        Err(match record.answer {
            NO_REPLY => Stop::late(got, format!("a reply within {:?}", self.timeout)),
            _ if self.workload.settings.is_cluster => Stop::disturbed(got, "a stable leader"),
            _ => Stop::failed(got, "the server serves every valid request"),
        })
    }

    pub(crate) fn wait_all(&mut self, ids: &[u64]) -> Result<Vec<Record>, Stop> {
        ids.iter().map(|&id| self.wait(id)).collect()
    }

    /// Waits for the outcomes of requests, and returns the grants among them.
    pub(crate) fn tickets(&mut self, ids: &[u64]) -> Result<Vec<Ticket>, Stop> {
        Ok(self.wait_all(ids)?.iter().filter_map(Record::ticket).collect())
    }

    /// Waits until these acquires are queued or have ended.
    pub(crate) fn wait_queued(&mut self, ids: &[u64]) -> Verdict {
        ids.iter().try_for_each(|&id| self.receive_until(id, |record| record.queued.is_some()))
    }

    pub(crate) fn call(&mut self, request: Request) -> Result<Record, Stop> {
        let ids = self.post([request])?;
        self.wait(ids[0])
    }

    pub(crate) fn release_all(&mut self, tickets: &[Ticket]) -> Verdict {
        let ids = self.post(tickets.iter().map(Ticket::release))?;
        self.wait_all(&ids).map(drop)
    }

    /// Repeats a request until a serving node decides it.
    pub(crate) fn insist(&mut self, mut request: Request) -> Result<Record, Stop> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let record = self.call(request.clone())?;
            if record.answer.is_decided() {
                return Ok(record);
            }
            if Instant::now() > deadline {
                return Err(Stop::late(record.to_string(), format!("a decision within {:?}", self.timeout)));
            }
            if let Action::Acquire { attempt, .. } = &mut request.action {
                *attempt = attempt.saturating_add(1);
            }
        }
    }

    /// Acquires a lock that no other client uses.
    pub(crate) fn hold(&mut self, names: &[&str], limit: u16, lease: u8) -> Result<Ticket, Stop> {
        let record = self.insist(self.claim(names, limit, lease).acquire(0))?;
        record.ticket().ok_or_else(|| Stop::disturbed(record.to_string(), "a grant"))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Leaves the current node. The next request goes to `node`.
    pub(super) fn move_to(&mut self, node: usize) {
        self.close(&CLOSED);
        self.has_failed = false;
        self.node = node;
    }

    /// Connects if necessary. After a failure, it follows the redirect or tries the next node.
    fn connect(&mut self) -> io::Result<()> {
        if self.has_failed && self.pending.is_empty() {
            thread::sleep(BACKOFF);
            let redirect = self.redirect.take();
            let cluster = self.workload.settings.cluster.as_ref();
            self.move_to(cluster.map_or(0, |cluster| cluster.next_after(self.node, redirect.as_deref())));
        }
        if self.connection.is_none() {
            let features = if self.is_extended { self.workload.features } else { 0 };
            let may_forward = self.is_extended && self.workload.has_faults && self.client % 4 == 1;
            let deadline = Instant::now() + self.timeout;
            let mut connection = self.workload.connect(self.node)?;
            connection.authenticate(&self.workload.settings.secret, features, may_forward, deadline)?;
            self.connection = Some(connection);
        }
        Ok(())
    }

    /// Processes replies until the request `id` has ended or satisfies `is_enough`.
    fn receive_until(&mut self, id: u64, is_enough: fn(&Record) -> bool) -> Verdict {
        let start = Instant::now();
        while let Some(record) = self.pending.get(&id).filter(|record| !is_enough(record))
            && let Some(connection) = &mut self.connection
        {
            let wait = if let Action::Acquire { wait, .. } = record.action { wait } else { 0 };
            let deadline = start + Duration::from_secs(wait.into()) + self.timeout;
            let input = connection.recv(deadline);
            let at = connection.received_at;
            match input {
                Ok(Input::Base(reply)) => self.on_base(&reply, at).ok_or_else(|| invalid(&reply))?,
                Ok(Input::Extended(frame)) => {
                    self.on_extended(&frame, at)
                        .ok_or_else(|| invalid(&EXTENDED_REPLIES.describe(&frame)))?;
                }
                Ok(Input::Malformed(malformed)) => return Err(invalid(&malformed)),
                Err(RecvTimeoutError::Timeout) => self.close(&NO_REPLY),
                Err(RecvTimeoutError::Disconnected) => self.close(&CLOSED),
            }
            // A server may keep sending frames that end nothing.
            if at > deadline && self.pending.contains_key(&id) {
                self.close(&NO_REPLY);
            }
        }
        Ok(())
    }

    /// Returns `None` if no pending request can get this reply.
    fn on_base(&mut self, reply: &Reply, at: Instant) -> Option<()> {
        let acquire = |owner: u64, key: &[u8]| {
            let record = self.pending.get(&owner)?;
            (record.action.token().is_none() && record.claim.keys[0] == key).then_some(owner)
        };
        let release = |token: u64, key: &[u8]| {
            let is_match =
                |record: &Record| record.action.token() == Some(token) && record.claim.keys[0] == key;
            self.pending.iter().find(|(_, record)| is_match(record)).map(|(&id, _)| id)
        };
        match reply {
            Reply::Acquired { token, owner, key } => {
                self.end(acquire(*owner, key)?, Answer::Granted { token: *token, slot: 0, queued_ms: 0 }, at);
            }
            Reply::TimedOut { owner, key } => self.end(acquire(*owner, key)?, Answer::TimedOut, at),
            Reply::Busy { owner, key } => self.end(acquire(*owner, key)?, Answer::Busy, at),
            Reply::Released { token, key } => self.end(release(*token, key)?, Answer::Confirmed, at),
            Reply::NotHeld { token, .. } if self.workload.is_id(codec::sentinel(*token)) => {
                if let Some(record) = self.pending.get_mut(&codec::sentinel(*token)) {
                    record.queued = Some(at);
                }
            }
            Reply::NotHeld { token, key } => self.end(release(*token, key)?, Answer::NotHeld, at),
            Reply::Moved { leader } => {
                self.redirect = Some(leader.clone());
                self.close(&codec::moved(leader));
            }
            Reply::Error { reason } => self.close(&codec::error(reason).filter(|it| !it.is_decided())?),
            Reply::LeaderChanged { .. } => {}
        }
        Some(())
    }

    /// Returns `None` if no pending request can get this reply.
    fn on_extended(&mut self, frame: &Frame, at: Instant) -> Option<()> {
        if frame.op == b'L' {
            return Some(());
        }
        if *frame == Frame::new(b'E', 0, *b"not_active") {
            // Unlike in the base protocol, this says nothing about the unanswered requests (`XF-3`).
            self.close(&CLOSED);
            return Some(());
        }
        let id = frame.id?;
        let record = self.pending.get_mut(&id)?;
        let connection = self.connection.as_mut()?;
        match (record.action, frame.op) {
            (Action::Acquire { .. }, b'Q') => record.queued = Some(at),
            (Action::Acquire { .. }, b'S') => {
                connection.stamp =
                    connection.stamp.max(u32::from_be_bytes(frame.fields[..].try_into().ok()?));
                record.queued = None;
                connection.send(&codec::extended(id, record, connection.stamp));
            }
            (action, op) => {
                if op == b'M' {
                    self.redirect = Some(frame.fields.clone());
                }
                self.end(id, codec::answer(action, frame)?, at);
            }
        }
        Some(())
    }

    fn end(&mut self, id: u64, answer: Answer, ended: Instant) {
        let pending = self.pending.remove(&id).expect("only a pending request ends");
        self.has_failed |= !answer.is_decided();
        let record = Record { answer, ended: ended.max(pending.began), ..pending };
        self.workload.record(record.clone());
        self.ended.insert(id, record);
    }

    /// Closes the connection, and ends the pending requests with `answer`.
    fn close(&mut self, answer: &Answer) {
        self.connection = None;
        self.has_failed = true;
        while let Some(&id) = self.pending.keys().next() {
            self.end(id, answer.clone(), Instant::now());
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.close(&NO_REPLY);
    }
}

fn invalid(reply: &impl ToString) -> Stop {
    Stop::failed(reply.to_string(), "one valid reply to each request")
}
