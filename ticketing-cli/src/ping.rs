//! `ticketing ping`: times each step of one connection.
//!
//! The client library retries and reconnects, which would hide the failures that `ping` exists to show. This
//! module therefore drives the protocol and rustls directly on a blocking socket. It never retries after a
//! failure, and tries a hostname's next address only if the previous one is unreachable or silent during the
//! handshake.

use std::time::{Duration, Instant};

use ticketing_program::{Escaped, output};
use ticketing_proto::client::WrongService;
use ticketing_proto::key::Key;
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::HANDSHAKE_REFUSED;
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::extended::Features;

use crate::connection::transport::{CLOSED, NO_RESPONSE, REFUSED, StepTimeout};
use crate::connection::{Connection, Failed, NOT_FORWARDED, Step, current_secret, first_responsive, resolve};
use crate::destination::{Destination, Origin};
use crate::exit::{Failure, USAGE, WRONG_SECRET, say};
use crate::options::flags::PingArgs;
use crate::probe::request;
use crate::probe::response::Response;
use crate::services::{self, Check, random_key};
use crate::{tls, wrong_port};

/// The result of a successful ping.
struct Pong {
    /// The duration of each step.
    laps: Vec<(Step, Duration)>,
    /// The leader's address, if the server is a follower.
    leader: Option<String>,
    offer: Features,
}

/// Pings each server and returns the exit code.
pub(crate) fn ping(args: &PingArgs) -> Result<u8, Failure> {
    let (destination, origin) = Destination::resolve(&args.client, say)?;
    if args.verbose || origin != Origin::Flag {
        say(format_args!("{}", destination.describe(&origin)));
    }
    let Destination { addresses, secret, secret_path, tls, expects_secret } = destination;
    let tls = tls::client(&tls)?;
    let prefix = args.key_prefix.as_deref().unwrap_or_default();
    let mut responsive = Vec::new();
    let mut code = 0;
    let mut has_granted = false;
    let entries = addresses.len();
    let mut fit = Ok(());
    for address in addresses {
        let key = random_key(prefix)?;
        let secret = current_secret(&secret, secret_path.as_deref());
        match ping_one(&address, tls.as_ref(), &secret, &key, args) {
            Ok(Pong { laps, leader, offer }) => {
                fit = fit.and(WrongService::check(offer, entries, expects_secret));
                let mut parts: Vec<String> = laps
                    .iter()
                    .map(|(step, time)| format!("{step} {:.3} ms", time.as_secs_f64() * 1000.0))
                    .collect();
                match leader {
                    None => has_granted = true,
                    Some(leader) => parts.push(format!("follower (the leader is {})", Escaped(&leader))),
                }
                if args.verbose {
                    let offers_extension = offer.contains(Features::EXTENDED);
                    let protocol = if offers_extension { "extended protocol" } else { "base protocol only" };
                    parts.push(protocol.to_owned());
                }
                output(format_args!("{}: {}\n", Escaped(&address), parts.join(", ")))?;
                responsive.push(address);
            }
            Err(Failed(step, why)) => {
                say(format_args!("{}: {step} failed: {}", Escaped(&address), Escaped(&why)));
                code = if code == 0 { step.exit_code() } else { code };
            }
        }
    }
    let has_several = responsive.len() > 1;
    let check = Check {
        addresses: responsive,
        tls,
        secret: current_secret(&secret, secret_path.as_deref()),
        key: random_key(prefix)?,
        timeout: args.timeout,
    };
    if let Some(warning) = services::uncompared_warning(&check.run()?).filter(|_| has_several) {
        say(format_args!("{warning}"));
    }
    if let Err(error) = fit {
        say(format_args!("{error}"));
        code = if code == 0 { USAGE } else { code };
    }
    if code == 0 && !has_granted {
        say(format_args!(
            "none of these servers is the leader; add the leader's address to --server, or pass --forward"
        ));
        code = Step::Acquire.exit_code();
    }
    Ok(code)
}

fn ping_one(
    address: &str,
    tls: Option<&ClientTls>,
    secret: &Secret,
    key: &Key,
    &PingArgs { timeout, forward, .. }: &PingArgs,
) -> Result<Pong, Failed> {
    let mut last = Instant::now();
    let mut lap = |step, end: Instant| (step, end.duration_since(std::mem::replace(&mut last, end)));

    // The connect time includes the DNS lookup and any addresses that were skipped.
    let (mut wire, steps) = first_responsive(&resolve(address, timeout)?, |socket| {
        let mut wire = Connection::connect(socket, timeout)?;
        let mut steps = vec![(Step::Connect, Instant::now())];
        if let Some(tls) = tls {
            wire.stream = wire.stream.tls_handshake(tls, address, &mut StepTimeout::new(timeout))?;
            steps.push((Step::Tls, Instant::now()));
        }
        let wanted = if forward { Features::FORWARDED } else { Features::EXTENDED };
        wire.negotiate(secret, wanted, timeout).map_err(|why| match why.as_str() {
            WRONG_SECRET => Response::WrongSecret.explain(secret, key),
            HANDSHAKE_REFUSED => Response::HandshakeRefused.explain(secret, key),
            NOT_FORWARDED => Failed(Step::Acquire, why),
            _ if why.starts_with(NO_RESPONSE) || why == CLOSED || why == REFUSED => {
                let mistake = wrong_port::explain(&[address.to_owned()], tls);
                mistake.map_or(Failed::in_handshake(why), |mistake| Failed(Step::Connect, mistake))
            }
            _ => Failed(Step::Authenticate, why),
        })?;
        steps.push((Step::Authenticate, Instant::now()));
        Ok((wire, steps))
    })?;
    let mut laps: Vec<_> = steps.into_iter().map(|(step, end)| lap(step, end)).collect();

    let key_ref = key.as_key_ref();
    let offer = wire.offer;
    let token = match request::acquire(&mut wire, key_ref, request::LEASE, timeout)
        .map_err(|why| Failed(Step::Acquire, why))?
    {
        Response::Granted(token) => token,
        Response::Moved(leader) => return Ok(Pong { laps, leader: Some(leader), offer }),
        refusal => return Err(refusal.explain(secret, key)),
    };
    laps.push(lap(Step::Acquire, Instant::now()));

    match request::release(&mut wire, key_ref, token, timeout).map_err(|why| Failed(Step::Release, why))? {
        Response::Released => laps.push(lap(Step::Release, Instant::now())),
        refusal => return Err(Failed(Step::Release, refusal.explain(secret, key).1)),
    }

    Ok(Pong { laps, leader: None, offer })
}
