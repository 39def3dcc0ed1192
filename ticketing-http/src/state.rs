//! State shared by all connections.

use std::sync::Arc;

use ticketing_program::admin::ConnectionSlots;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::access::Access;
use crate::backend::Backend;
use crate::metrics::Metrics;
use crate::upstream::Pool;

pub(crate) struct State {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) pool: Pool,
    pub(crate) access: watch::Sender<Access>,
    pub(crate) is_stopping: watch::Sender<bool>,
    pub(crate) connections: ConnectionSlots,
    /// Slots for acquires that may wait. There are fewer slots than connections, so that holders can still
    /// renew and release.
    pub(crate) waiting: Slots,
    pub(crate) metrics: Metrics,
}

impl State {
    pub(crate) fn new(backend: Arc<dyn Backend>, access: Access, max_connections: u32) -> Self {
        Self {
            // A client keeps an interrupted acquire for a retry only while it uses less than half of this
            // limit.
            pool: Pool::new(Arc::clone(&backend), (max_connections as usize).saturating_mul(4)),
            backend,
            access: watch::Sender::new(access),
            is_stopping: watch::Sender::new(false),
            connections: ConnectionSlots::new(max_connections as usize),
            waiting: Slots::new((max_connections - max_connections.div_ceil(10)).max(1)),
            metrics: Metrics::default(),
        }
    }

    /// Completes once shutdown has started.
    pub(crate) async fn stopping(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await;
    }
}

/// A semaphore that knows its limit.
pub(crate) struct Slots {
    pub(crate) limit: u32,
    free: Arc<Semaphore>,
}

impl Slots {
    fn new(limit: u32) -> Self {
        let limit = limit.min(Semaphore::MAX_PERMITS.try_into().unwrap_or(u32::MAX));
        Self { limit, free: Arc::new(Semaphore::new(limit as usize)) }
    }

    pub(crate) fn used(&self) -> usize {
        self.limit as usize - self.free.available_permits()
    }

    pub(crate) fn try_take(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_owned().ok()
    }
}
