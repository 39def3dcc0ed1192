//! State shared by all connections.

use std::sync::Arc;

use ticketing_host::server::{InUse, Limiter};
use ticketing_program::connection_slots::ConnectionSlots;
use tokio::sync::watch;

use crate::access::Access;
use crate::backend::Backend;
use crate::capacity::Capacity;
use crate::metrics::Metrics;
use crate::polls::Polls;
use crate::upstream::Pool;

pub(crate) struct State {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) pool: Pool,
    pub(crate) access: watch::Sender<Access>,
    pub(crate) in_use: InUse,
    pub(crate) is_stopping: watch::Sender<bool>,
    pub(crate) connections: ConnectionSlots,
    pub(crate) capacity: Capacity,
    pub(crate) polls: Polls,
    pub(crate) metrics: Metrics,
    pub(crate) overload_warnings: Limiter<1>,
}

impl State {
    pub(crate) fn new(backend: Arc<dyn Backend>, access: Access, max_connections: u32) -> Self {
        Self {
            // A client keeps an interrupted acquire for a retry only while it uses less than half of this
            // limit.
            pool: Pool::new(Arc::clone(&backend), (max_connections as usize).saturating_mul(4)),
            backend,
            access: watch::Sender::new(access),
            in_use: InUse::default(),
            is_stopping: watch::Sender::new(false),
            connections: ConnectionSlots::new(max_connections as usize),
            capacity: Capacity::new(max_connections),
            polls: Polls::default(),
            metrics: Metrics::default(),
            overload_warnings: Limiter::default(),
        }
    }

    /// Completes once shutdown has started.
    pub(crate) async fn stopping(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await;
    }
}
