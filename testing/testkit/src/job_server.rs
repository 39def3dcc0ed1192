//! A server for one job, whose replies to advances a test chooses. It grants and renews every lock, and does not
//! offer reports.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use ticketing_proto::id::Token;
use ticketing_proto::wire::FromClient;
use ticketing_proto::wire::extended::{Decoder, Features, Reason, Reply, Request};

use crate::peer::{Peer, TEST_TIMEOUT};

/// The token of every grant.
pub const TOKEN: Token = Token::new(7).unwrap();

/// A reply to an advance.
#[derive(Clone, Copy, Debug)]
pub enum Answer {
    /// The checkpoint has the advance's number and token.
    Confirm,
    /// The checkpoint has the advance's number and another token.
    ConfirmOther,
    Unknown,
    NotHeld,
    Refuse(Reason),
}

/// Chooses the reply to an advance from its number and the count of earlier advances.
pub type Script = fn(u64, usize) -> Answer;

#[derive(Debug)]
pub struct JobServer {
    address: SocketAddr,
    requests: Receiver<String>,
}

impl JobServer {
    /// Starts the server. It replies to each release that the lock was not held.
    pub fn start(script: Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, (log, requests)) = (listener.local_addr().unwrap(), channel());
        // Clients open two connections to one address. Serving one at a time keeps the requests in order.
        thread::spawn(move || {
            let mut advances = 0;
            for stream in listener.incoming().map_while(Result::ok) {
                _ = serve(stream, script, &mut advances, &log);
            }
        });
        Self { address, requests }
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Returns the next of `acquire`, `advance NUMBER`, `renew` and `release`.
    pub fn next_request(&self) -> String {
        self.requests.recv_timeout(TEST_TIMEOUT).expect("a request")
    }

    /// Returns the requests up to the release, without renewals and repeats.
    pub fn requests(&self) -> String {
        let all = std::iter::repeat_with(|| self.next_request()).take_while(|it| it != "release");
        let mut requests: Vec<_> = all.filter(|it| it != "renew").collect();
        requests.dedup();
        requests.join(", ")
    }
}

fn serve(stream: TcpStream, script: Script, advances: &mut usize, log: &Sender<String>) -> io::Result<()> {
    let Peer { mut stream, .. } = Peer::from_stream(stream);
    stream.write_all(format!("sha256 Tkt-Ext_AR{}\n", "A".repeat(33)).as_bytes())?;
    stream.read_exact(&mut [0; 47])?;
    let mut decoder = Decoder::<FromClient>::with_features(Features::CHECKPOINTS);
    let mut space = [0; 4096];
    while let len @ 1.. = stream.read(&mut space)? {
        let (mut input, mut output) = (&space[..len], Vec::new());
        while let Some(frame) = decoder.next(&mut input).unwrap() {
            let request = Request::parse(frame).unwrap().unwrap();
            let id = request.id();
            let (name, reply) = match request {
                Request::Acquire(_) => ("acquire".into(), Reply::Acquired { id, token: TOKEN, queued_ms: 0 }),
                Request::Renew { .. } => ("renew".into(), Reply::Renewed { id }),
                Request::Release { .. } => ("release".into(), Reply::NotHeld { id }),
                Request::Advance { number, time, .. } => {
                    let checkpoint = |token| Reply::Checkpoint { id, number, token, time, label: "" };
                    let reply = match script(number, *advances) {
                        Answer::Confirm => checkpoint(Some(TOKEN)),
                        Answer::ConfirmOther => checkpoint(None),
                        Answer::Unknown => Reply::Unknown { id },
                        Answer::NotHeld => Reply::NotHeld { id },
                        Answer::Refuse(reason) => Reply::Error { id, reason },
                    };
                    *advances += 1;
                    (format!("advance {number}"), reply)
                }
                _ => {
                    Reply::Pong { id }.encode(&mut output);
                    continue;
                }
            };
            drop(log.send(name));
            reply.encode(&mut output);
        }
        stream.write_all(&output)?;
    }
    Ok(())
}
