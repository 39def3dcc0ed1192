//! The simulated server adapter.

use std::time::Duration;

use ticketing_proto::limits::READ_BUFFER_LEN;
use ticketing_proto::server::ServerEvent;
use ticketing_proto::time::Instant;

use super::facts::{Cause, Departure, Event, LinkNo, ProcessNo};
use super::link::{Piece, Remote};
use super::wire::{Frame, Offered};
use super::world::{Server, Wake, World, piece_len};

/// The observations from one server turn.
#[derive(Default)]
pub(super) struct Turn {
    departed: Vec<(LinkNo, Departure)>,
    withdrawn: Vec<(LinkNo, Frame)>,
    pub(super) shown: Vec<(LinkNo, Frame)>,
    pub(super) delivered: Vec<(LinkNo, Frame)>,
    max_buffered: usize,
}

impl Turn {
    fn has_departed(&self, link: LinkNo) -> bool {
        self.departed.iter().any(|&(departed, _)| departed == link)
    }
}

impl World {
    /// Passes one input to the server, then drains its events and output. `frames` are the frames that the
    /// input completes.
    pub(super) fn serve(
        &mut self,
        cause: Cause,
        frames: Vec<(LinkNo, Frame)>,
        input: impl FnOnce(&mut Server, Instant),
    ) {
        self.turn(cause, Vec::new(), frames, input);
    }

    pub(super) fn turn(
        &mut self,
        cause: Cause,
        departed: Vec<(LinkNo, Departure)>,
        frames: Vec<(LinkNo, Frame)>,
        input: impl FnOnce(&mut Server, Instant),
    ) {
        let now = self.server_now();
        let Some(server) = &mut self.host.server else { return };
        input(server, now);
        let mut turn = Turn { departed, ..Turn::default() };
        loop {
            self.handle_events(&mut turn);
            self.propose();
            self.start_sync();
            if !self.deliver_set_replies(&mut turn) {
                break;
            }
        }
        self.report(cause, now, turn, frames);
        if self.transport.is_extended {
            self.report_extended();
        }
        std::mem::take(&mut self.held_sets).iter().for_each(|event| self.see(event));
        let Some(server) = &self.host.server else { return };
        self.host.due = server.poll_timeout().map(|at| self.host.clock.when(at));
        if let Some(back_after) = self.host.back_after
            && server.is_drained()
        {
            self.host.server = None;
            self.host.due = None;
            self.wake_at(self.now + back_after, Wake::StartServer);
        }
    }

    fn handle_events(&mut self, turn: &mut Turn) {
        loop {
            while let Some(event) = self.host.server.as_mut().and_then(Server::poll_event) {
                self.handle_server_event(event, turn);
            }
            // Poll blocked links too, so that the oracle sees newly queued frames.
            for link in self.host.blocked.clone() {
                self.send_down(link, turn);
            }
            match self.host.server.as_mut().and_then(Server::poll_event) {
                Some(event) => self.handle_server_event(event, turn),
                None => return,
            }
        }
    }

    fn handle_server_event(&mut self, event: ServerEvent, turn: &mut Turn) {
        match event {
            ServerEvent::Transmit(id) => self.send_down(self.host.links[&id], turn),
            ServerEvent::ResumeRead(id) => self.wake_at(self.now, Wake::Up(self.host.links[&id])),
            // Input is read on arrival, so there is nothing left to read first.
            ServerEvent::Overdue(id) => {
                let now = self.server_now();
                if let Some(server) = &mut self.host.server {
                    server.handle_overdue(now, id);
                }
            }
            ServerEvent::ShutdownWrite(id) => self.push_down(self.host.links[&id], Piece::End),
            ServerEvent::Close { connection, .. } => {
                if let Some(link) = self.host.links.remove(&connection) {
                    self.close_server_end(link, turn);
                }
            }
            _ => {}
        }
    }

    fn close_server_end(&mut self, number: LinkNo, turn: &mut Turn) {
        turn.departed.push((number, Departure::Gone));
        self.host.blocked.remove(&number);
        let link = &mut self.links[number];
        turn.withdrawn.extend(link.server_sent.end().into_iter().map(|frame| (number, frame)));
        link.is_server_open = false;
        // A close with unread input makes the kernel send a reset.
        let end = if link.up.len == 0 { Piece::End } else { Piece::Reset };
        self.push_down(number, end);
        self.wake_at(self.now, Wake::Up(number));
    }

    /// Reports a turn to the oracle in a fixed order that is independent of the server's: departures, input,
    /// then output. Grants come last, in token order.
    fn report(&mut self, cause: Cause, now: Instant, mut turn: Turn, frames: Vec<(LinkNo, Frame)>) {
        if !self.oracle.facts.sees_wire {
            return;
        }
        self.see(&Event::TurnBegins { now });
        if !self.oracle.facts.sees_requests {
            // In a cluster, only grants and their withdrawal can be checked.
            turn.departed.clear();
            turn.delivered.clear();
            for frames in [&mut turn.withdrawn, &mut turn.shown] {
                frames.retain(|(_, frame)| matches!(frame, Frame::Acquired { .. }));
            }
        }
        let told = turn.shown.iter().filter(|(_, frame)| matches!(frame, Frame::Error(_)));
        turn.departed.extend(told.map(|&(link, _)| (link, Departure::Notified)));
        for &(link, how) in &turn.departed {
            self.see(&Event::Departed { link, how });
        }
        let is_checked = self.oracle.facts.sees_requests;
        for (link, frame) in frames.into_iter().filter(|_| is_checked) {
            // The input of a connection that closed in the same turn was not executed.
            if !turn.has_departed(link) {
                self.see(&Event::Received { link, process: self.process_at(link), frame });
            }
        }
        for (link, frame) in turn.withdrawn {
            self.see(&Event::Withdrawn { link, frame });
        }
        turn.shown.sort_by_key(|(_, frame)| match frame {
            Frame::Acquired { token, .. } => *token,
            _ => 0,
        });
        for (link, frame) in turn.shown {
            self.see(&Event::Shown { link, process: self.process_at(link), frame });
        }
        for (link, frame) in turn.delivered {
            self.see(&Event::Delivered { link, frame });
        }
        if let Some(server) = self.host.server.as_ref().filter(|_| is_checked) {
            let usage = (!self.oracle.hides_counters).then(|| server.hub().usage());
            let ended = self.ended_links();
            self.see(&Event::TurnEnds { cause, usage, max_buffered: turn.max_buffered, ended });
        }
    }

    /// Returns the process that owns `link`, or `ProcessNo::MAX` for a multi-key user.
    fn process_at(&self, link: LinkNo) -> ProcessNo {
        self.links.get(link).map_or(ProcessNo::MAX, |link| link.process)
    }

    /// Returns the entirely unsent frames queued for clients that have sent EOF.
    fn ended_links(&self) -> Vec<(LinkNo, Frame)> {
        let blocked = self.host.blocked.iter().filter(|link| self.oracle.facts.ended.contains(link));
        let waiting = |&link: &LinkNo| {
            self.links[link].server_sent.waiting.iter().map(move |offered| (link, offered.frame.clone()))
        };
        blocked.flat_map(waiting).collect()
    }

    /// Writes as much of the server's output as the transport accepts.
    fn send_down(&mut self, number: LinkNo, turn: &mut Turn) {
        loop {
            let now = self.host.clock.read(self.now);
            let sees_wire = self.oracle.facts.sees_wire;
            let link = &mut self.links[number];
            let Remote::Server(id) = link.remote else { return };
            let Some(server) = self.host.server.as_mut().filter(|_| link.is_server_open) else { return };
            let mut bytes = Vec::new();
            let has_any = server.poll_transmit(id, &mut bytes);
            turn.max_buffered = turn.max_buffered.max(bytes.len());
            if sees_wire {
                let earlier = link.server_sent.offer(&bytes);
                compare(number, earlier, &link.server_sent.waiting, turn);
            }
            if !has_any {
                self.host.blocked.remove(&number);
                return;
            }
            let room = link.down.room().min(bytes.len());
            let taken =
                if link.down.is_full { 0 } else { piece_len(&mut link.random, self.network.splits, room) };
            server.handle_transmitted(now, id, taken);
            if sees_wire {
                let (_, done) = link.server_sent.take(taken);
                turn.delivered.extend(done.into_iter().map(|frame| (number, frame)));
            }
            if taken < bytes.len() {
                let waits = !std::mem::replace(&mut link.down.is_full, true);
                if waits && taken < room {
                    self.wake_at(self.now, Wake::DownRoom(number));
                }
                self.host.blocked.insert(number);
            }
            let is_blocked = taken < bytes.len();
            if taken > 0 {
                bytes.truncate(taken);
                self.push_down(number, Piece::Bytes(bytes));
            }
            if is_blocked {
                return;
            }
        }
    }

    pub(super) fn push_down(&mut self, number: LinkNo, piece: Piece) {
        self.oracle.note(self.now, || format!("down {number} {piece:?}"));
        if !self.links[number].is_client_open {
            // The client has closed, so the bytes are dropped and the server gets a reset.
            if matches!(piece, Piece::Bytes(_)) {
                self.push_up(number, Piece::Reset);
            }
            return;
        }
        let at = self.arrival(number);
        if let Some(at) = self.links[number].down.push(at, piece) {
            self.wake_at(at, Wake::Down(number));
        }
    }

    pub(super) fn room_down(&mut self, number: LinkNo) {
        if self.host.paused_until > self.now {
            return self.wake_at(self.host.paused_until, Wake::DownRoom(number));
        }
        if std::mem::take(&mut self.links[number].down.is_full) {
            // Run a separate turn so that the oracle sees the frames.
            self.host.blocked.insert(number);
            self.serve(Cause::Other, Vec::new(), |_, _| ());
        }
    }

    pub(super) fn accept(&mut self, number: LinkNo) {
        if self.host.paused_until > self.now {
            return self.wake_at(self.host.paused_until, Wake::Accept(number));
        }
        if self.links[number].remote != Remote::Backlog || !self.links[number].is_server_open {
            return;
        }
        let mut nonce = [0; 32];
        nonce[..8].copy_from_slice(&self.random.next().to_be_bytes());
        let now = self.server_now();
        let accepted = self.host.server.as_mut().and_then(|server| server.accept(now, nonce).ok());
        match accepted {
            Some(id) => {
                self.links[number].remote = Remote::Server(id);
                self.host.links.insert(id, number);
                self.serve(Cause::Other, Vec::new(), |_, _| ());
                self.wake_at(self.now, Wake::Up(number));
            }
            None => {
                self.links[number].is_server_open = false;
                self.push_down(number, Piece::Reset);
            }
        }
    }

    /// Delivers the input that has arrived at the server's end.
    pub(super) fn deliver_up(&mut self, number: LinkNo) {
        loop {
            let link = &mut self.links[number];
            let Some(at) = link.up.arrival() else { return };
            if at > self.now {
                return self.wake_at(at, Wake::Up(number));
            }
            if !link.is_server_open {
                link.up.kill();
                return self.make_room_up(number);
            }
            match link.remote {
                Remote::Backlog => return,
                Remote::Impostor(_) => {
                    let Some(piece) = link.up.read(self.now, usize::MAX) else { return };
                    self.make_room_up(number);
                    self.answer_as_impostor(number, piece);
                    continue;
                }
                Remote::Server(id) => {
                    if self.host.paused_until > self.now {
                        return self.wake_at(self.host.paused_until, Wake::Up(number));
                    }
                    if !self.host.server.as_ref().is_some_and(|server| server.wants_read(id)) {
                        return;
                    }
                    let Some(piece) = link.up.read(self.now, READ_BUFFER_LEN) else { return };
                    self.make_room_up(number);
                    self.read(number, piece);
                }
            }
        }
    }

    fn read(&mut self, number: LinkNo, piece: Piece) {
        let Remote::Server(id) = self.links[number].remote else { return };
        self.oracle.note(self.now, || format!("server reads {number} {piece:?}"));
        match piece {
            Piece::Bytes(bytes) => {
                let mut rest = &bytes[..];
                while !rest.is_empty() {
                    let link = &mut self.links[number];
                    let (part, behind) =
                        rest.split_at(piece_len(&mut link.random, self.network.splits, rest.len()));
                    rest = behind;
                    let mut frames = Vec::new();
                    if self.oracle.facts.sees_wire && !self.oracle.facts.departed.contains(&number) {
                        link.server_received.push(part, &mut frames);
                    }
                    let frames = frames.into_iter().map(|frame| (number, frame)).collect();
                    self.serve(Cause::Due, frames, |server, now| server.handle_data(now, id, part));
                }
            }
            Piece::End => {
                let departed = vec![(number, Departure::Ended)];
                self.turn(Cause::Due, departed, Vec::new(), |server, now| server.handle_eof(now, id));
            }
            Piece::Reset => {
                let departed = vec![(number, Departure::Gone)];
                self.turn(Cause::Other, departed, Vec::new(), |server, now| {
                    server.handle_disconnected(now, id);
                });
            }
        }
    }

    pub(super) fn reset_server_end(&mut self, number: LinkNo) {
        if let Remote::Server(_) = self.links[number].remote {
            self.read(number, Piece::Reset);
        }
        self.links[number].is_server_open = false;
    }

    /// Starts a graceful shutdown, which notifies every connection and removes all waiters (TR-8). The server
    /// restarts `down` after it has drained.
    pub(crate) fn shut_server_down(&mut self, down: Duration) -> bool {
        if self.host.server.is_none() || self.host.back_after.is_some() {
            return false;
        }
        self.leave_all_sets();
        self.host.back_after = Some(down);
        let departed = self.host.links.values().map(|&link| (link, Departure::Notified)).collect();
        self.turn(Cause::Other, departed, Vec::new(), Server::shut_down);
        true
    }
}

/// Compares two successive offers, and records the added frames as shown and the missing ones as withdrawn.
fn compare(link: LinkNo, earlier: Vec<Offered>, now: &[Offered], turn: &mut Turn) {
    let mut now = now.iter().peekable();
    for offered in earlier {
        if now.peek().is_some_and(|next| **next == offered) {
            now.next();
        } else {
            turn.withdrawn.push((link, offered.frame));
        }
    }
    turn.shown.extend(now.map(|offered| (link, offered.frame.clone())));
}
