//! Relays TCP with a fixed delay in each direction, to benchmark clusters with distant peers.

use std::error::Error;
use std::time::Duration;
use std::{env, thread};

use ticketing_testkit::relay::Relay;

const USAGE: &str = "usage: delay_relay ONE_WAY_MICROSECONDS LISTEN=TARGET...";

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let delay = Duration::from_micros(arguments.next().ok_or(USAGE)?.parse()?);
    let start = |route: String| -> Result<Relay, Box<dyn Error>> {
        let (listen, target) = route.split_once('=').ok_or(USAGE)?;
        let relay = Relay::bind(listen.parse()?, target.parse()?)?;
        relay.link().round_trip = 2 * delay;
        Ok(relay)
    };
    let _relays = arguments.map(start).collect::<Result<Vec<_>, _>>()?;
    loop {
        thread::park();
    }
}
