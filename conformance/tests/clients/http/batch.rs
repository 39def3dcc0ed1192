//! The state that the batches of the model HTTP client share.

use std::mem;
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::fault::Fault;

/// How long operations accumulate behind an unanswered request (`HB-4`).
const STALL: Duration = Duration::from_millis(100);

/// The status and body of a response. The error is whether the request may have been executed.
pub(super) type Response = Result<(u16, Value), bool>;

/// What a client has learned about the batch route of one address (`HB-3`).
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum BatchRoute {
    #[default]
    Open,
    FailedOnce,
    /// Retries take their own routes, to find out whether the API is reachable.
    Doubted,
    /// The API has responded since the batches failed.
    Reachable,
    Refused,
}

impl BatchRoute {
    pub(super) fn after_batch(self, fault: Fault, response: &Response) -> Self {
        match *response {
            Ok((404 | 405, _)) => Self::Refused,
            Err(false) => self,
            _ if fault == Fault::IgnoresProxyRefusals => self,
            Ok((_, ref body)) if body["results"].is_array() || body["definite"].is_boolean() => Self::Open,
            Ok((200 | 408 | 429 | 500 | 502..=504, _)) | Err(true) => match self {
                Self::Open => Self::FailedOnce,
                Self::FailedOnce | Self::Doubted => Self::Doubted,
                Self::Reachable | Self::Refused => Self::Refused,
            },
            Ok(_) => Self::Refused,
        }
    }

    pub(super) const fn takes(self, is_retry: bool) -> bool {
        match self {
            Self::Open | Self::FailedOnce | Self::Reachable => true,
            Self::Doubted => !is_retry,
            Self::Refused => false,
        }
    }
}

/// The operations of one kind for one address.
#[derive(Default)]
pub(super) struct Lane {
    queue: Mutex<Vec<(Value, mpsc::Sender<Response>)>>,
    /// When the latest request was sent, until it is answered.
    busy_since: Mutex<Option<Instant>>,
}

impl Lane {
    /// Returns the response to an operation. The first caller in the queue passes the whole batch to `send`.
    pub(super) fn exchange(
        &self,
        fault: Fault,
        operation: Value,
        send: impl Fn(&Value) -> Response,
    ) -> Response {
        let (sender, receiver) = mpsc::channel();
        let is_first = {
            let mut queue = self.queue.lock().expect("no panic");
            queue.push((operation, sender));
            queue.len() == 1
        };
        if is_first {
            self.flush(fault, send);
        }
        receiver.recv().unwrap_or(Err(true))
    }

    fn flush(&self, fault: Fault, send: impl Fn(&Value) -> Response) {
        let busy_since = || self.busy_since.lock().expect("no panic");
        while busy_since().is_some_and(|since| since.elapsed() < STALL || fault == Fault::BlockingLane) {
            thread::sleep(STALL / 10);
        }
        let sent = Instant::now();
        *busy_since() = Some(sent);
        let queue = mem::take(&mut *self.queue.lock().expect("no panic"));
        let (operations, senders): (Vec<_>, Vec<_>) = queue.into_iter().unzip();
        let response = send(&json!({"operations": operations}));
        busy_since().take_if(|since| *since == sent);
        for (index, sender) in senders.iter().enumerate() {
            let own = response.clone().and_then(|(status, body)| {
                let index = if fault == Fault::SharesResults { 0 } else { index };
                match body["results"].as_array().filter(|results| results.len() == senders.len()) {
                    Some(results) => {
                        Ok((results[index]["status"].as_u64().unwrap_or(200) as u16, results[index].clone()))
                    }
                    None if status == 200 => Err(true),
                    None => Ok((status, body)),
                }
            });
            _ = sender.send(own.map_err(|is_sent| is_sent && fault != Fault::LostBatchIsUnsent));
        }
    }
}
