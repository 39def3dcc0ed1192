//! The calls that make a standalone server safe across restarts (`FI-8`, `CP-3`).

use core::borrow::BorrowMut;

use super::Hub;
use crate::lock::{Backend, Malformed, Table};
use crate::server::role::Role;
use crate::server::storage::{Storage, Store, StoreResult, Stored};
use crate::time::Instant;

/// Persistence for a standalone server, whose backend is a [`Table`] or contains one.
impl<L: Backend + BorrowMut<Table>> Hub<L> {
    /// Makes a new server durable, continuing from what its storage contains. It also
    /// [offers the extension](Self::offer_extension), with checkpoints and jobs.
    ///
    /// From then on, perform each write from [`poll_store`](Self::poll_store) and report it to
    /// [`handle_stored`](Self::handle_stored). The server answers `not_active` until the first one is durable.
    ///
    /// - Tokens continue above every earlier one, and stay within [`ServerConfig::tokens`](crate::server::ServerConfig).
    /// - After a clean shutdown, the holds are restored, even if they exceed the admission limits.
    /// - After a crash, the server grants nothing until every earlier lease has expired (the quarantine). A call of
    ///   [`quarantine`](Self::quarantine), before or after this one, can only lengthen that time.
    ///
    /// The server becomes active by itself. **[`set_role`](Self::set_role) overrides the quarantine, so that a key can
    /// get a second holder.** Changing the table's tokens or persistence through [`with`](Self::with) also voids these
    /// guarantees.
    ///
    /// Only one server may use the storage at a time, and an older copy must never replace its contents.
    ///
    /// ```
    /// # use ticketing_proto::{id::Token, lock::TokenRange, time::Instant, wire::auth::Secret};
    /// use ticketing_proto::server::{Hub, ServerConfig, StoreResult, Stored};
    ///
    /// # let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
    /// # let config = ServerConfig::new(Secret::default(), tokens, [1, 2]);
    /// # let now = Instant::ORIGIN;
    /// let mut disk: Option<Vec<u8>> = None;
    /// let mut hub = Hub::new(now, config)?;
    /// hub.restore(now, disk.as_deref().map_or(Stored::Nothing, Stored::Snapshot))?;
    ///
    /// // In the event loop, after each input:
    /// while let Some(store) = hub.poll_store() {
    ///     disk = Some(store.bytes().to_vec());
    ///     hub.handle_stored(now, store, StoreResult::Durable);
    /// }
    /// assert_eq!(hub.readiness(now), Ok(()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns [`Malformed`] if the bytes are corrupt, truncated or from a newer release. The server then stays
    /// inactive.
    ///
    /// # Panics
    /// If the server has accepted a connection or was already restored.
    pub fn restore(&mut self, now: Instant, stored: Stored<'_>) -> Result<(), Malformed> {
        assert!(self.next_id == 1 && self.storage.is_none(), "only a new server can be restored");
        let now = self.advance_clock(now);
        if !matches!(stored, Stored::Parts { .. }) {
            self.offer_extension(true);
        }
        let restored = Storage::restore(now, self.locks.borrow_mut(), stored);
        let (storage, quarantine) = restored.inspect_err(|_| self.set_role(now, Role::NotActive))?;
        let storage = self.storage.insert(storage);
        if storage.is_starting() || !quarantine.is_zero() {
            self.quarantine(now, now + quarantine);
        }
        Ok(())
    }

    /// Returns the next write of a [restored](Self::restore) server, if it needs one. Call it after every other
    /// call on the hub.
    ///
    /// Replace the stored data with [`Store::bytes`] atomically and durably, for example by writing a new file,
    /// syncing it, renaming it and syncing its directory. The write may run on another thread. There is only one
    /// at a time, and only the replies that depend on it wait.
    ///
    /// An ordinary grant needs no write. The server writes when it starts, about once per million tokens, when
    /// the longest recent lease changes, and for each batch of changed checkpoints. Every write contains all
    /// checkpoints. The last one follows the last connection of a [shutdown](Self::shut_down), and saves the holds.
    #[must_use]
    pub fn poll_store(&mut self) -> Option<Store> {
        let is_drained = self.is_shutting_down() && self.connections() == 0;
        self.storage.as_mut()?.poll(self.now, self.locks.borrow_mut(), is_drained)
    }

    /// Reports that a write has ended and can no longer change the storage.
    ///
    /// After a failure, requests that need the write fail, and [`poll_timeout`](Self::poll_timeout) schedules
    /// another attempt in 1 s. Exiting instead is safe at any time.
    ///
    /// # Panics
    /// If `store` is from another hub.
    #[expect(clippy::needless_pass_by_value, reason = "consuming the write prevents reporting it twice")]
    pub fn handle_stored(&mut self, now: Instant, store: Store, result: StoreResult) {
        let now = self.advance_clock(now);
        let storage = self.storage.as_mut().expect("the store belongs to this server");
        storage.finish(now, self.locks.borrow_mut(), &store, result);
        self.end_quarantine_if_due(now);
        self.route_deferred(now);
    }
}
