//! A replication-only baseline: three local nodes that replicate batches without consensus or locks.
//!
//! The leader responds once a request is on two of the three disks. Batches run sequentially, and each
//! contains all requests received since the previous one. Use `ticketing bench` to generate load.
//!
//! ```console
//! $ cargo run --release -p ticketing-testkit -F tools --example three_nodes -- 127.0.0.1:5225 DIRECTORY
//! ```

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::net::{TcpListener as FollowerListener, TcpStream as LeaderStream};
use std::path::Path;
use std::sync::mpsc;
use std::{env, thread};

use ticketing_proto::wire::{Decoder, auth};
use ticketing_testkit::echo::{answer, challenge};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The maximum batch size in bytes.
const MAX_BATCH: usize = 1 << 24;

/// The size at which a log is truncated.
const MAX_LOG: u64 = 1 << 26;

/// An event that a connection's task sends to the leader.
enum Event {
    Connected(OwnedWriteHalf),
    Sent(Vec<u8>),
    Disconnected,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let mut arguments = env::args().skip(1);
    let (Some(address), Some(directory)) = (arguments.next(), arguments.next()) else {
        return Err(io::Error::other("missing arguments; usage: three_nodes ADDRESS DIRECTORY"));
    };
    let log = |name: &str| Log::new(&Path::new(&directory).join(name));
    let (batches, written) = own_log(log("leader")?);
    let followers = [follower(log("one")?).await?, follower(log("other")?).await?];
    let mut nodes = Nodes { batches, written, followers, unacked: [0; 3] };

    let listener = TcpListener::bind(&address).await?;
    let (events, mut happened) = unbounded_channel();
    tokio::spawn(async move {
        for client in 0.. {
            let Ok((stream, _)) = listener.accept().await else { break };
            let events = events.clone();
            tokio::spawn(async move {
                drop(listen(client, stream, &events).await);
                drop(events.send((client, Event::Disconnected)));
            });
        }
    });

    let mut clients = HashMap::new();
    let mut last_token = 0;
    while let Some(first) = happened.recv().await {
        let mut next = Some(first);
        let (mut batch, mut inputs) = (Vec::new(), Vec::new());
        while let Some((client, event)) = next {
            match event {
                Event::Connected(writer) => drop(clients.insert(client, (writer, Decoder::new()))),
                Event::Disconnected => drop(clients.remove(&client)),
                Event::Sent(input) => {
                    batch.extend(&input);
                    inputs.push((client, input));
                }
            }
            next = happened.try_recv().ok();
        }
        if inputs.is_empty() {
            continue;
        }
        nodes.replicate(batch).await?;
        for (client, input) in inputs {
            let Some((writer, decoder)) = clients.get_mut(&client) else { continue };
            let mut output = Vec::new();
            answer(decoder, &input, &mut last_token, &mut output)?;
            // The client may have disconnected.
            drop(writer.write_all(&output).await);
        }
    }
    Ok(())
}

struct Log(File);

impl Log {
    fn new(path: &Path) -> io::Result<Self> {
        File::create(path).map(Self)
    }

    fn append(&mut self, batch: &[u8]) -> io::Result<()> {
        if self.0.stream_position()? >= MAX_LOG {
            self.0.set_len(0)?;
            self.0.rewind()?;
        }
        self.0.write_all(batch)?;
        self.0.sync_data()
    }
}

/// Spawns the leader's log writer. Returns a channel for batches, and one that signals each completed fsync.
fn own_log(mut log: Log) -> (mpsc::Sender<Vec<u8>>, UnboundedReceiver<()>) {
    let (batches, incoming) = mpsc::channel::<Vec<u8>>();
    let (written, told) = unbounded_channel();
    thread::spawn(move || {
        while let Ok(batch) = incoming.recv()
            && log.append(&batch).is_ok()
            && written.send(()).is_ok()
        {}
    });
    (batches, told)
}

/// Spawns a follower thread and connects to it. The follower acknowledges each synced batch with one byte.
async fn follower(mut log: Log) -> io::Result<TcpStream> {
    let listener = FollowerListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        let mut follow = |mut leader: LeaderStream| -> io::Result<()> {
            leader.set_nodelay(true)?;
            let mut batch = vec![0; MAX_BATCH];
            loop {
                let mut len = [0; 4];
                leader.read_exact(&mut len)?;
                let batch = &mut batch[..u32::from_be_bytes(len) as usize];
                leader.read_exact(batch)?;
                log.append(batch)?;
                leader.write_all(&[1])?;
            }
        };
        listener.accept().and_then(|(leader, _)| follow(leader))
    });
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

struct Nodes {
    batches: mpsc::Sender<Vec<u8>>,
    written: UnboundedReceiver<()>,
    followers: [TcpStream; 2],
    /// The number of unacknowledged batches per node, starting with the leader.
    unacked: [usize; 3],
}

impl Nodes {
    /// Sends `batch` to all nodes and waits until two of them have synced every batch.
    async fn replicate(&mut self, batch: Vec<u8>) -> io::Result<()> {
        let Self { batches, written, followers: [one, other], unacked } = self;
        let len = u32::try_from(batch.len()).map_err(io::Error::other)?;
        let message = [&len.to_be_bytes()[..], &batch].concat();
        one.write_all(&message).await?;
        other.write_all(&message).await?;
        batches.send(batch).map_err(io::Error::other)?;
        *unacked = unacked.map(|unacked| unacked + 1);
        let confirmed = |len: io::Result<usize>| match len? {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
            len => Ok(len),
        };
        let (mut from_one, mut from_other) = ([0; 64], [0; 64]);
        while unacked.iter().filter(|&&unacked| unacked == 0).count() < 2 {
            tokio::select! {
                told = written.recv() => unacked[0] -= told.map(|()| 1).ok_or(io::ErrorKind::UnexpectedEof)?,
                len = one.read(&mut from_one) => unacked[1] -= confirmed(len)?,
                len = other.read(&mut from_other) => unacked[2] -= confirmed(len)?,
            }
        }
        Ok(())
    }
}

/// Performs the handshake and forwards a client's input to the leader.
async fn listen(
    client: usize,
    mut stream: TcpStream,
    events: &UnboundedSender<(usize, Event)>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.write_all(&challenge()).await?;
    let mut response = [0; auth::TEXT_LEN + 1];
    stream.read_exact(&mut response).await?;
    let (mut reader, writer) = stream.into_split();
    drop(events.send((client, Event::Connected(writer))));
    let mut space = vec![0; 1 << 16];
    loop {
        let len = reader.read(&mut space).await?;
        if len == 0 {
            return Ok(());
        }
        drop(events.send((client, Event::Sent(space[..len].to_vec()))));
    }
}
