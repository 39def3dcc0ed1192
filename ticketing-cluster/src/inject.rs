//! Injection points for the deterministic simulation.
//!
//! A node reaches the outside world only through [`Environment`], [`Network`](crate::network::Network),
//! [`Store`], [`Frontend`] and tokio's clock. To keep simulated runs reproducible, code in this crate
//! also uses only biased `select!`s and ordered maps, and has at most one task wait on each
//! `tokio::sync::watch` channel.

pub use crate::drive::drive_frontend;
pub use crate::environment::{Blocking, Environment, Probe, Randomness};
pub use crate::frontend::Frontend;
pub use crate::log::{Durable, Journal, Watermark};
pub use crate::opened::{Opened, Store};
pub use crate::record::{Ballot, Change, Content, Members, Place, Record};
pub use crate::state::{Archive, Snapshots};
