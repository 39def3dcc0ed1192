//! A TCP relay that adds a fixed delay in each direction, to benchmark clusters with distant peers.
//!
//! Usage: `delay_relay ONE_WAY_MICROSECONDS LISTEN=TARGET...`

use std::error::Error;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, thread};

const USAGE: &str = "usage: delay_relay ONE_WAY_MICROSECONDS LISTEN=TARGET...";

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let delay = Duration::from_micros(arguments.next().ok_or(USAGE)?.parse()?);
    let mut routes = Vec::new();
    for route in arguments {
        let (listen, target) = route.split_once('=').ok_or(USAGE)?;
        routes.push((TcpListener::bind(listen)?, target.parse::<SocketAddr>()?));
    }
    thread::scope(|scope| {
        for (listener, target) in routes {
            scope.spawn(move || {
                for client in listener.incoming().flatten() {
                    // The target may not be up yet, and the client retries.
                    let Ok(server) = TcpStream::connect(target) else { continue };
                    if let Err(error) = forward(&client, &server, delay).and(forward(&server, &client, delay))
                    {
                        eprintln!("cannot relay to {target}: {error}");
                    }
                }
            });
        }
    });
    Ok(())
}

/// Copies one direction in the background. Threads sleep more precisely than tokio's millisecond timer.
fn forward(from: &TcpStream, to: &TcpStream, delay: Duration) -> io::Result<()> {
    let (mut from, mut to) = (from.try_clone()?, to.try_clone()?);
    to.set_nodelay(true)?;
    let (sender, chunks) = mpsc::sync_channel(4096);
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(len @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..len].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&chunk)?;
        }
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}
