//! Saves checkpoints on a background thread.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use ticketing_host::server::CheckpointWriter;
use ticketing_host::thread;
use ticketing_proto::lock::{Locks as _, Table};
use ticketing_proto::server::Server as Core;
use ticketing_proto::time::Instant;

use super::handle::Shared;

/// A thread that saves one batch at a time and reports each result to the core. It exits when this is dropped.
pub(super) struct CheckpointThread(Sender<Vec<u8>>);

impl CheckpointThread {
    pub(super) fn start(writer: CheckpointWriter, shared: Arc<Shared>) -> io::Result<Self> {
        let (sender, batches) = channel::<Vec<u8>>();
        thread::spawn("ticketing-checkpoints", move || {
            for changes in batches {
                shared.handle_checkpoints_saved(writer.save(&changes));
            }
        })?;
        Ok(Self(sender))
    }

    /// Starts the next write, if the core has changes and no write is in flight.
    pub(super) fn turn(&self, now: Instant, core: &mut Core) {
        if core.hub().locks().has_unsaved_checkpoints()
            && let Some(changes) = core.change(now, |hub| hub.with(now, Table::take_checkpoint_changes))
        {
            // The thread outlives this sender.
            drop(self.0.send(changes));
        }
    }
}
