//! Connection setup and teardown, and their effect on pending requests.

use std::io::Read as _;
use std::net::{Shutdown, TcpStream, ToSocketAddrs as _};
use std::thread;
use std::time::{Duration, Instant};

use ticketing_conformance::wire::Decoder;

use super::{Client, Input, Phase, Release};
use crate::fault::Fault;
use crate::tls;

impl Client {
    pub(super) fn connect(&mut self, link: usize) {
        let state = &mut self.links[link];
        state.session += 1;
        (state.phase, state.until) = (Phase::Connecting, Some(Instant::now() + Duration::from_secs(10)));
        let (session, inbox) = (state.session, self.inbox.clone());
        let (fault, tls) = (self.fault, self.tls.clone());
        let address = self.addresses[state.address].clone();
        if self.fault == Fault::NeverConnects {
            return;
        }
        thread::spawn(move || {
            let addresses = address.to_socket_addrs().into_iter().flatten();
            let timeout = Duration::from_secs(if fault == Fault::LongConnectTimeout { 10 } else { 3 });
            let connect = |address| TcpStream::connect_timeout(&address, timeout).ok();
            let mut stream = addresses.into_iter().find_map(connect);
            if let Some(config) = tls {
                stream = stream.and_then(|stream| tls::proxy(stream, &config, &address, fault));
            }
            let reading = stream.as_ref().and_then(|stream| stream.try_clone().ok());
            // The client may already have exited.
            _ = inbox.send(Input::Connected { link, session, stream });
            let Some(mut reading) = reading else { return };
            let mut buffer = [0; 4096];
            loop {
                let len = reading.read(&mut buffer).unwrap_or(0);
                _ = inbox.send(Input::Data { link, session, data: buffer[..len].to_vec() });
                if len == 0 {
                    return;
                }
            }
        });
    }

    pub(super) fn connected(&mut self, link: usize, session: u64, stream: Option<TcpStream>) {
        let state = &mut self.links[link];
        if state.session != session || state.phase != Phase::Connecting {
            return;
        }
        match stream {
            Some(stream) => {
                state.phase = Phase::Greeting;
                state.stream = Some(stream);
                if self.fault != Fault::KeepsPartialFrames || state.failure != "lost" {
                    state.input = Decoder::default();
                }
            }
            None => self.end_session(link, "lost"),
        }
    }

    pub(super) fn drain(&mut self, link: usize, failure: &'static str) {
        let state = &mut self.links[link];
        if state.phase != Phase::Ready {
            return;
        }
        let time = Duration::from_secs(if self.fault == Fault::DrainsForever { 3600 } else { 2 });
        (state.phase, state.until, state.failure) = (Phase::Draining, Some(Instant::now() + time), failure);
        if let Some(stream) = &state.stream {
            // If the connection is already closed, the reader reports it.
            _ = stream.shutdown(Shutdown::Write);
        }
        self.end_idle_drain(link);
    }

    pub(super) fn end_idle_drain(&mut self, link: usize) {
        let is_waited_for = self.acquires.values().any(|it| it.link == Some(link))
            || self.releases.values().any(|it| it.links.contains(&link));
        if self.links[link].phase == Phase::Draining && !is_waited_for {
            self.end_session(link, self.links[link].failure);
        }
    }

    pub(super) fn redirected(&mut self, link: usize, failure: &'static str) {
        if self.is(Fault::RedirectIsALoss) {
            return self.end_session(link, failure);
        }
        let now = Instant::now();
        let without_pause = self.is(Fault::RetriesWithoutPause);
        let pause = |pauses: u32| match without_pause {
            true => now,
            false => now + Duration::from_millis((10_u64 << pauses.min(4)).min(100)),
        };
        let owners = self.acquires.iter().filter(|(_, it)| it.link == Some(link)).map(|(&owner, _)| owner);
        for owner in owners.collect::<Vec<_>>() {
            let Some(acquire) = self.acquires.get_mut(&owner) else { continue };
            if acquire.done.is_none() || now >= acquire.deadline {
                self.end(owner, "timeout");
                continue;
            }
            acquire.link = None;
            acquire.for_leader_until = None;
            acquire.not_before = Some(pause(acquire.pauses));
            acquire.pauses += 1;
            if self.fault == Fault::AnotherOwnerForRetries
                && let Some(acquire) = self.acquires.remove(&owner)
            {
                let other = self.next_owner.unwrap_or(1);
                self.acquires.insert(other, acquire);
                self.next_owner = other.checked_add(1);
            }
        }
        for release in self.releases.values_mut().filter(|it| it.links.contains(&link)) {
            release.links.retain(|&other| other != link);
            release.not_before = Some(pause(release.pauses));
            release.pauses += 1;
        }
        self.end_session(link, failure);
    }

    pub(super) fn end_session(&mut self, link: usize, failure: &'static str) {
        let state = &mut self.links[link];
        let failure = if state.phase == Phase::Draining { state.failure } else { failure };
        let has_lived = matches!(state.phase, Phase::Ready | Phase::Draining)
            && state.since.elapsed() >= Duration::from_secs(1);
        state.hang_up();
        self.lose_requests(link);
        let is_failed = failure == "auth" || !(has_lived || matches!(failure, "redirected" | "overdue"));
        let state = &mut self.links[link];
        state.failures = if is_failed { state.failures + 1 } else { 0 };
        state.failure = failure;
        let pause = match (failure, self.fault) {
            (_, Fault::NoReconnectBackoff) => Duration::from_millis(10),
            ("auth", Fault::RetriesAuthFailureQuickly) => Duration::from_millis(100),
            ("redirected", Fault::RetriesWithoutPause) => Duration::ZERO,
            ("auth", _) => Duration::from_millis(3200),
            _ => Duration::from_millis(100 << state.failures.saturating_sub(1).min(5)),
        };
        (state.phase, state.until) = (Phase::Waiting, Some(Instant::now() + pause));
        if self.is_refused() {
            let unsent = self.acquires.iter().filter(|(_, it)| it.link.is_none()).map(|(&owner, _)| owner);
            unsent.collect::<Vec<_>>().into_iter().for_each(|owner| self.end(owner, "auth"));
        }
    }

    fn lose_requests(&mut self, link: usize) {
        let owners = self.acquires.iter().filter(|(_, it)| it.link == Some(link)).map(|(&owner, _)| owner);
        for owner in owners.collect::<Vec<_>>() {
            match self.fault {
                Fault::SendsAgainAfterALoss => {
                    if let Some(acquire) = self.acquires.get_mut(&owner) {
                        acquire.link = None;
                    }
                }
                Fault::LossIsTimeout => self.end(owner, "timeout"),
                _ => self.end(owner, "indeterminate"),
            }
        }
        let has_it = |release: &Release| release.links.contains(&link);
        let tokens = self.releases.iter().filter(|(_, it)| has_it(it)).map(|(&token, _)| token);
        for token in tokens.collect::<Vec<_>>() {
            let Some(release) = self.releases.get_mut(&token) else { continue };
            release.links.retain(|&other| other != link);
            release.not_before = None;
            match self.fault {
                Fault::ReleasesOnce => {
                    if let Some(done) = self.releases.remove(&token).and_then(|release| release.done) {
                        done("unconfirmed".into());
                    }
                }
                Fault::RestartsReleaseTimeout => release.deadline = Instant::now() + Duration::from_secs(5),
                _ => {}
            }
        }
    }
}
