//! An in-process shim for the model HTTP client. Each command runs on its own thread.

use std::collections::{HashMap, HashSet};
use std::io::{self, BufRead as _, PipeWriter, Write as _};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};
use ticketing_conformance::client::Shim;

use super::calls::Operation;
use super::fault::Fault;
use super::ticket::Ticket;
use super::transport::{TICK, Transport};

/// Starts a shim whose client has this bug.
pub(super) fn launch(fault: Fault) -> io::Result<Shim> {
    Shim::on_thread(move |commands, responses| {
        let lines = commands.lines().map_while(Result::ok);
        let mut commands = lines.map(|line| serde_json::from_str::<Value>(&line).expect("JSON"));
        let Some(open) = commands.next() else { return };
        let client = Client {
            transport: Arc::new(Transport::new(fault, &open)),
            poll: open["poll_ms"].as_u64().map_or(20, |poll| poll.div_ceil(1000)),
            responses: Mutex::new(responses),
            tickets: Mutex::default(),
            cancelled: Mutex::default(),
            acquiring: AtomicUsize::new(0),
            is_closed: AtomicBool::new(false),
        };
        client.respond(&open, "opened", json!({}));
        thread::scope(|scope| {
            for command in commands {
                let client = &client;
                scope.spawn(move || client.execute(&command));
            }
            client.transport.is_stopped.store(true, SeqCst);
        });
    })
}

struct Client {
    transport: Arc<Transport>,
    poll: u64,
    responses: Mutex<PipeWriter>,
    /// Indexed by the id of the acquire.
    tickets: Mutex<HashMap<Value, Arc<Ticket>>>,
    cancelled: Mutex<HashSet<Value>>,
    acquiring: AtomicUsize,
    is_closed: AtomicBool,
}

impl Client {
    fn execute(&self, command: &Value) {
        let fault = self.transport.fault;
        let interruption = || {
            let is_cancelled = self.cancelled.lock().expect("no panic").contains(&command["id"]);
            is_cancelled.then_some("cancelled").or(self.is_closed.load(SeqCst).then_some("closed"))
        };
        let operation =
            Operation { transport: &self.transport, command, poll: self.poll, interruption: &interruption };
        let ticket = self.tickets.lock().expect("no panic").get(&command["of"]).cloned();
        let result = match (command["do"].as_str(), ticket) {
            (Some("acquire"), _) => return self.acquire(&operation),
            (Some("remaining"), Some(ticket)) => {
                return self.respond(command, "remaining", describe(&ticket));
            }
            (Some("release"), Some(ticket)) => ticket.release(),
            (Some("watch"), _) => operation.watch(|state| self.respond(command, "holders", state)),
            (Some("require"), _) => "supported",
            (Some("once"), _) => {
                let mut job = command.clone();
                (job["wait_ms"], job["min_work_budget_ms"]) = (0.into(), 0.into());
                let work = || self.respond(command, "started", json!({}));
                Operation { command: &job, ..operation }.once(work).unwrap_or_else(|error| error)
            }
            (Some("cancel"), ticket) => {
                if fault != Fault::IgnoresCancellation {
                    self.cancelled.lock().expect("no panic").insert(command["of"].clone());
                }
                if let Some(ticket) = ticket.filter(|_| fault == Fault::CancellationEndsTicket) {
                    ticket.is_released.store(true, SeqCst);
                }
                "cancelled"
            }
            (Some("close"), _) => {
                self.is_closed.store(true, SeqCst);
                while self.acquiring.load(SeqCst) > 0 && fault != Fault::ClosesEarly {
                    thread::sleep(TICK);
                }
                "closed"
            }
            _ => panic!("unexpected command {command}"),
        };
        self.respond(command, result, json!({}));
    }

    fn acquire(&self, operation: &Operation) {
        let command = operation.command;
        self.acquiring.fetch_add(1, SeqCst);
        let outcome = operation.acquire();
        self.acquiring.fetch_sub(1, SeqCst);
        let ticket = match outcome {
            Ok(ticket) => Arc::new(ticket),
            Err(result) => return self.respond(command, result, json!({})),
        };
        self.tickets.lock().expect("no panic").insert(command["id"].clone(), Arc::clone(&ticket));
        self.respond(command, "ticket", describe(&ticket));
        if let Some(reason) = ticket.keep() {
            self.respond(command, "lost", json!({"reason": reason}));
        }
    }

    fn respond(&self, command: &Value, result: &str, mut fields: Value) {
        (fields["id"], fields["result"]) = (command["id"].clone(), result.into());
        // The case may have finished and closed the pipe.
        _ = self.responses.lock().expect("no panic").write_all(format!("{fields}\n").as_bytes());
    }
}

fn describe(ticket: &Ticket) -> Value {
    let remaining = ticket.remaining().as_millis() as u64;
    json!({"token": ticket.token.to_string(), "slot": ticket.slot, "remaining_ms": remaining})
}
