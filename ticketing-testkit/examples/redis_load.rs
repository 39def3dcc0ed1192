//! A closed-loop load of Redis locks. Prints the acquire/release pairs per second.
//!
//! `redis-benchmark` cannot release the keys that it has set. Like `ticketing bench`, this program writes to
//! the socket directly, so that no client library limits the result.

use std::io;
use std::time::{Duration, Instant};

use clap::Parser;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

#[derive(Parser)]
struct Arguments {
    /// Address of the Redis server
    address: String,
    /// SHA-1 of a loaded compare-and-delete script
    script: String,
    /// Number of connections
    connections: usize,
    /// Concurrent operations per connection
    window: usize,
    /// Duration of the load
    seconds: f64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let Arguments { address, script, connections, window, seconds } = Arguments::parse();
    let (start, duration) = (Instant::now(), Duration::try_from_secs_f64(seconds)?);
    let mut tasks = JoinSet::new();
    for connection in 0..connections {
        let mut stream = TcpStream::connect(&address).await?;
        stream.set_nodelay(true)?;
        let keys = (0..window).map(|slot| format!("{connection:08x}{slot:08x}"));
        let locks: String =
            keys.clone().map(|key| encode(&["SET", &key, "1", "NX", "PX", "30000"])).collect();
        let unlocks: String = keys.map(|key| encode(&["EVALSHA", &script, "1", &key, "1"])).collect();
        let (locked, unlocked) = ("+OK\r\n".repeat(window), ":1\r\n".repeat(window));
        tasks.spawn(async move {
            let mut operations = 0;
            while start.elapsed() < duration {
                exchange(&mut stream, &locks, &locked).await?;
                exchange(&mut stream, &unlocks, &unlocked).await?;
                operations += window;
            }
            Ok(operations)
        });
    }
    let counts = timeout(duration + Duration::from_secs(10), tasks.join_all()).await?;
    let operations = counts.into_iter().sum::<io::Result<usize>>()?;
    println!("{}", operations as f64 / start.elapsed().as_secs_f64());
    Ok(())
}

fn encode(command: &[&str]) -> String {
    let words: Vec<_> = command.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{}", words.len(), words.concat())
}

async fn exchange(stream: &mut TcpStream, requests: &str, expected: &str) -> io::Result<()> {
    stream.write_all(requests.as_bytes()).await?;
    let mut replies = vec![0; expected.len()];
    stream.read_exact(&mut replies).await?;
    if replies != expected.as_bytes() {
        return Err(io::Error::other(format!("unexpected replies: {}", replies.escape_ascii())));
    }
    Ok(())
}
