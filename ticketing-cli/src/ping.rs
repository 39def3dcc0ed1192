//! `ticketing ping`: times each step of one connection.
//!
//! The client library retries and reconnects, which would hide the failures that `ping` exists to show. This
//! module therefore drives the protocol and rustls directly on a blocking socket. It never repeats a request,
//! and tries a hostname's next address only if the previous one is unreachable or silent during the
//! handshake.

use std::io::Write as _;
use std::time::{Duration, Instant};

use ticketing_program::{Escaped, report};
use ticketing_proto::id::Owner;
use ticketing_proto::key::Key;
use ticketing_proto::limits::{Lease, READ_BUFFER_LEN, Wait};
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::{Acquire, Reason, Release, Reply, Request};

use crate::arguments::PingArgs;
use crate::connection::transport::Patience;
use crate::connection::{Connection, Failed, Step, first_responsive, resolve};
use crate::exit::{Failure, NO_SECRET, WRONG_SECRET, say, secret_advice};
use crate::tls;

/// How long the lock of a ping lasts if its release gets lost.
const LEASE: u8 = 5;

/// What a server says to an acquire.
enum Answer {
    /// With this token.
    Granted(u64),
    /// It does not lead; this one does.
    Moved(String),
}

/// How a server answers.
struct Pong {
    /// How long each step took.
    laps: Vec<(Step, Duration)>,
    /// Who leads, if this one does not.
    leader: Option<String>,
    offers_extension: bool,
}

/// Pings each server and gives the exit code.
pub(crate) fn ping(args: &PingArgs) -> Result<u8, Failure> {
    let secret = args.client.secret(say)?;
    let tls = tls::client(&args.client.tls)?;
    let (mut code, mut has_granted) = (0, false);
    for address in args.client.addresses() {
        let random = getrandom::u64().map_err(|error| {
            Failure::internal(format_args!("cannot get random bytes from the OS: {error}"))
        })?;
        let prefix = args.key_prefix.as_deref().unwrap_or_default();
        let key = Key::new(format!("{prefix}ticketing-ping-{random:016x}").as_bytes())
            .map_err(|error| Failure::usage(format_args!("--key-prefix makes an invalid key: {error}")))?;
        match ping_one(&address, tls.as_ref(), &secret, &key, args.timeout) {
            Ok(Pong { laps, leader, offers_extension }) => {
                let mut said: Vec<String> = laps
                    .iter()
                    .map(|(step, time)| format!("{step} {:.3} ms", time.as_secs_f64() * 1000.0))
                    .collect();
                match leader {
                    None => has_granted = true,
                    Some(leader) => said.push(format!("follower (the leader is {})", Escaped(&leader))),
                }
                if args.verbose {
                    let protocol = if offers_extension { "extended protocol" } else { "base protocol only" };
                    said.push(protocol.to_owned());
                }
                report(format_args!("{}: {}\n", Escaped(&address), said.join(", ")))?;
            }
            Err(Failed(step, why)) => {
                say(format_args!("{}: {step} failed: {}", Escaped(&address), Escaped(&why)));
                code = if code == 0 { step.exit_code() } else { code };
            }
        }
    }
    if code == 0 && !has_granted {
        say(format_args!("none of these servers is the leader; add the leader's address to --server"));
        code = Step::Acquire.exit_code();
    }
    Ok(code)
}

fn ping_one(
    address: &str,
    tls: Option<&ClientTls>,
    secret: &Secret,
    key: &Key,
    timeout: Duration,
) -> Result<Pong, Failed> {
    let mut last = Instant::now();
    let mut lap = |step, end: Instant| (step, end.duration_since(std::mem::replace(&mut last, end)));

    // The connect time includes the DNS lookup and any addresses that were skipped.
    let (mut wire, steps) = first_responsive(&resolve(address, timeout)?, |socket| {
        let mut wire = Connection::connect(socket, timeout)?;
        let mut steps = vec![(Step::Connect, Instant::now())];
        if let Some(tls) = tls {
            wire.stream = wire.stream.shake_hands(tls, address, &mut Patience::new(timeout))?;
            steps.push((Step::Tls, Instant::now()));
        }
        wire.authenticate(secret, timeout).map_err(|why| Failed(Step::Authenticate, why))?;
        steps.push((Step::Authenticate, Instant::now()));
        Ok((wire, steps))
    })?;
    let mut laps: Vec<_> = steps.into_iter().map(|(step, end)| lap(step, end)).collect();

    let offers_extension = wire.offers_extension;
    let answer = wire.acquire(key, timeout).map_err(|failed| match failed {
        Failed(Step::Authenticate, _) if secret.is_empty() => {
            Failed(Step::Authenticate, NO_SECRET.to_owned())
        }
        Failed(Step::Authenticate, why) => Failed(Step::Authenticate, why + &secret_advice(secret)),
        failed => failed,
    })?;
    let token = match answer {
        Answer::Granted(token) => token,
        Answer::Moved(leader) => return Ok(Pong { laps, leader: Some(leader), offers_extension }),
    };
    laps.push(lap(Step::Acquire, Instant::now()));

    let request = Request::Release(Release { token, key: key.as_key_ref() });
    wire.ask(&request, timeout, |reply| match reply {
        Reply::Released { token: released, .. } if released == token => Ok(()),
        other => Err(unexpected(&other)),
    })
    .map_err(|why| Failed(Step::Release, why))?;
    laps.push(lap(Step::Release, Instant::now()));

    Ok(Pong { laps, leader: None, offers_extension })
}

impl Connection {
    fn acquire(&mut self, key: &Key, timeout: Duration) -> Result<Answer, Failed> {
        let (Some(lease), Some(owner)) = (Lease::from_secs(LEASE), Owner::new(1)) else {
            return Err(Failed(Step::Acquire, "internal error: invalid ping request".to_owned()));
        };
        let request = Request::Acquire(Acquire { wait: Wait::NONE, lease, owner, key: key.as_key_ref() });
        let answer = self.ask(&request, timeout, |reply| match reply {
            Reply::Acquired { token, .. } => Ok(Ok(Answer::Granted(token.value()))),
            Reply::Moved { leader } => Ok(Ok(Answer::Moved(leader.to_owned()))),
            Reply::Error(Reason::AuthFailed) => Ok(Err(WRONG_SECRET.to_owned())),
            other => Err(unexpected(&other)),
        });
        match answer {
            Ok(Ok(answer)) => Ok(answer),
            // The response to the challenge was wrong, which only shows now.
            Ok(Err(why)) => Err(Failed(Step::Authenticate, why)),
            Err(why) => Err(Failed(Step::Acquire, why)),
        }
    }

    /// Sends a request and takes the next reply that is one.
    fn ask<T>(
        &mut self,
        request: &Request<'_>,
        timeout: Duration,
        take: impl Fn(Reply<'_>) -> Result<T, String>,
    ) -> Result<T, String> {
        let mut patience = Patience::new(timeout);
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        // The server may have said why before it closed: that is worth more than the write's error.
        let written = self.stream.write_all(&bytes);
        loop {
            let pending = std::mem::take(&mut self.pending);
            let mut input = pending.as_slice();
            while let Some(frame) = self.decoder.next(&mut input).map_err(|error| error.to_string())? {
                match Reply::parse(frame).map_err(|error| error.to_string())? {
                    // A push, no answer (`RD-3`).
                    Reply::LeaderChanged { .. } => {}
                    reply => {
                        let taken = take(reply)?;
                        self.pending = input.to_vec();
                        return Ok(taken);
                    }
                }
            }
            let mut buffer = [0; READ_BUFFER_LEN];
            let len = self.read(&mut buffer, &mut patience).map_err(|why| match &written {
                Ok(()) => why,
                Err(error) => error.to_string(),
            })?;
            self.pending.extend_from_slice(buffer.get(..len).unwrap_or_default());
        }
    }
}

fn unexpected(reply: &Reply<'_>) -> String {
    match reply {
        Reply::TimedOut { .. } => "the key is already held".to_owned(),
        Reply::Busy { .. } => {
            "the server is busy, or the secret does not cover the key (see --key-prefix)".to_owned()
        }
        Reply::NotHeld { .. } => "the lock was not held".to_owned(),
        Reply::Error(Reason::NotActive) => {
            "the server is shutting down, or is waiting for leases to expire after a restart".to_owned()
        }
        Reply::Error(Reason::NoLeader) => "the cluster has no leader".to_owned(),
        Reply::Error(reason) => format!("the server returned the error {reason}"),
        _ => "the server's response does not match the request".to_owned(),
    }
}
