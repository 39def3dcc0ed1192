//! Ticketing is a lock service with leases and fencing tokens. This is what makes several nodes of it one service: a log
//! that they agree on, and on each node the holds that follow from it.
//!
//! It knows no clients, no waiters and no leases that run out: that is for who leads, and stands above this. What it
//! says to them is little. A [`Node`] has a [`Role`]; in a [leadership](Role::Leading) it takes [entries](Node::propose),
//! each some commands that the leader has carried out already; and of each entry it says whether it is
//! [committed](Proposal::Committed), is [without effect for good](Proposal::NotProposed), or [may be
//! either](Proposal::Unknown).
//!
//! # A node in a program of yours
//!
//! [`drive`] joins it with a server for clients, here that of `ticketing-tokio`. This cluster has one node; three are made in the same
//! way, each with the same file and an id of its own.
//!
//! ```
//! use std::time::Duration;
//! use ticketing_cluster::{ClusterConfig, Node, NodeConfig, Storage, drive};
//! use ticketing_tokio::{AcquireOptions, ClientBuilder, ClusterServer, Secret, ServerConfig, fresh_tokens};
//! use tokio::sync::oneshot;
//!
//! # let directory = tempfile::tempdir()?;
//! # let directory = directory.path();
//! # let port = || std::net::TcpListener::bind("127.0.0.1:0");
//! # let [peer, client] = [port()?, port()?].map(|port| port.local_addr().expect("it is bound"));
//! # std::fs::write(directory.join("peers.secret"), "correct horse battery staple")?;
//! # let file = format!(
//! #     "cluster = 'shop'\nsecret-file = 'peers.secret'\nnode = [{{ id = 1, peer = '{peer}', client = '{client}' }}]"
//! # );
//! # std::fs::write(directory.join("cluster.toml"), file)?;
//! let cluster = ClusterConfig::read(&directory.join("cluster.toml"))?;
//! let address = cluster.node(1).expect("the file has it").client.clone();
//! let tokens = fresh_tokens()?;
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! // The secret is that of clients; here they need none.
//! let config = ServerConfig::new(Secret::default(), tokens.clone());
//! let (server, lead) = ClusterServer::bind_node(address.as_str(), config, &address).await?;
//! let handle = server.handle();
//! let serving = tokio::spawn(server.serve());
//!
//! let storage = Storage::Directory(directory.join("n1"));
//! let node = Node::start(NodeConfig::new(cluster, 1, storage, tokens.next)).await?;
//! let (leave, leaves) = oneshot::channel::<()>();
//! let driving = tokio::spawn(async move {
//!     let driven = drive(&node, &lead, async { drop(leaves.await) }).await;
//!     node.stop().await;
//!     driven
//! });
//!
//! let client = ClientBuilder::new().address(address).build()?;
//! let options = AcquireOptions::new(Duration::from_secs(5)).wait(Duration::from_secs(20));
//! client.acquire("nightly-report", options).await?.release().await?;
//!
//! // The end in good order: another node leads first, where there is one.
//! drop(leave);
//! driving.await??;
//! handle.shut_down();
//! serving.await??;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The log by itself
//!
//! ```
//! use std::path::Path;
//! use ticketing_cluster::{ClusterConfig, Node, NodeConfig, Proposal, Role, Storage};
//! use ticketing_proto::id::Token;
//! use ticketing_proto::key::KeyRef;
//! use ticketing_proto::limits::LeaseSecs;
//! use ticketing_proto::lock::{Command, Keys};
//!
//! # let directory = tempfile::tempdir()?;
//! # let directory = directory.path();
//! # let port = || std::net::TcpListener::bind("127.0.0.1:0");
//! # let [peer, client] = [port()?, port()?].map(|port| port.local_addr().expect("it is bound"));
//! std::fs::write(directory.join("peers.secret"), "correct horse battery staple")?;
//! let file = format!(
//!     r#"
//!     cluster = "shop"
//!     secret-file = "peers.secret"
//!     [[node]]
//!     id = 1
//!     peer = "{peer}"
//!     client = "{client}"
//!     "#
//! );
//! let cluster = ClusterConfig::parse(&file, directory)?; // in earnest: `ClusterConfig::read("cluster.toml")`
//! let first_token = Token::new(1).expect("not 0"); // in earnest: that of `TokenRange::fresh`
//! let storage = Storage::Directory(directory.join("n1"));
//!
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! let node = Node::start(NodeConfig::new(cluster, 1, storage, first_token)).await?;
//! let mut role = node.role();
//! let role = role.wait_for(|role| matches!(role, Role::Leading { .. })).await?.clone();
//! let Role::Leading { leadership } = role else { unreachable!("that was waited for") };
//!
//! let key = KeyRef::new(b"nightly-report")?;
//! let mut entry = Vec::new();
//! Command::Grant { keys: Keys::one(key), lease: LeaseSecs::new(30).expect("not 0") }.write(&mut entry);
//! assert_eq!(node.propose(leadership, entry).await, Proposal::Committed);
//! let hold = node.inspect(|holds, _| holds.hold(key)).expect("it was granted");
//! assert_eq!(hold.token, first_token);
//! node.stop().await;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # What is asked of the host
//!
//! - **Unix**, as files are read and written at the same time.
//! - **Disks that keep what they have synced.** A node that can't write stops, and the others go on ([`Role::Stopped`]).
//! - **Clocks that run at about the same rate.** Nothing depends on what they show.
//! - **A state directory for each node, and no other use of it.** A node that has lost it is another node, and joins
//!   under a new id ([`Order::Add`]).
//!
//! Clauses such as `CL-5` are those of the replicated server, clauses such as `FI-6` those of the protocol,
//! `conformance/SPEC.md` in the project's repository.
#![forbid(unsafe_code)]

mod config;
mod drive;
mod engine;
mod frontend;
#[doc(hidden)]
pub mod inject;
mod log;
pub mod network;
mod node;
mod order;
mod peer;
mod record;
mod runtime;
mod state;
mod store;

pub use self::config::{
    ClusterConfig, ClusterConfigError, NodeAddresses, NodeConfig, Security, SecurityFiles, Storage,
};
pub use self::drive::drive;
pub use self::node::{
    Leadership, MAX_ENTRY, MAX_LAG, MemberStatus, Node, NodeHandle, Proposal, Role, StartError, Status,
};
pub use self::order::{MembersError, Order, Report, Survey, Surveyed};
pub use self::peer::{PeerTls, PeerTlsError};
pub use self::record::Member;
pub use self::state::Ages;
