//! Keeps the checkpoints in a node's directory from being dropped unnoticed (`CP-4`, `CP-6`).
//!
//! Only a new cluster [commits](super::seed) them, so a node that has any refuses to join an existing one. Under
//! 0.1.4 it could join, and such a node warns until the cluster has them all. The file is then renamed, because
//! after a later start, a checkpoint that an operator has forgotten would look like one that was dropped.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ticketing_proto::key::KeyRef;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::context::NodeContext;
use crate::config::{NodeConfig, Storage};
use crate::files::{at, sync_directory};

/// The store that a standalone server or an import writes.
const FILE: &str = "checkpoints";
/// Its name once the cluster has its checkpoints. Nothing reads it.
const COMMITTED: &str = "checkpoints.committed";
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the node's state directory, if that is where its seed comes from.
pub(super) fn seed_directory(config: &NodeConfig) -> Option<PathBuf> {
    let Storage::Directory(directory) = &config.storage else { return None };
    (!config.checkpoints.is_empty() && directory.join(FILE).exists()).then(|| directory.clone())
}

impl NodeContext {
    /// Warns until the cluster has the checkpoints that were imported into `directory`, and then renames their file.
    pub(super) async fn track_import(&self, directory: &Path) {
        while !(self.state.has_epoch() && self.status().is_ready) {
            sleep(POLL_INTERVAL).await;
        }
        // A node that started without a log refused to join, so it is an initial member.
        if !self.started_empty {
            for (key, checkpoint) in self.seed.iter() {
                self.wait_for_checkpoint(directory, key, checkpoint.number).await;
            }
            self.import_warning.send_replace(None);
        }
        let directory = directory.to_owned();
        let rename = move || {
            let file = directory.join(FILE);
            if !file.exists() {
                return Ok(());
            }
            fs::rename(&file, directory.join(COMMITTED)).map_err(at(&file))?;
            sync_directory(&directory)
        };
        if let Err(error) = self.log.write_beside(self.state.environment(), rename).await {
            tracing::warn!(%error, "failed to rename the imported checkpoints, which the cluster has; remove the file");
        }
    }

    /// Warns until the cluster's checkpoint of `key` has at least this number.
    async fn wait_for_checkpoint(&self, directory: &Path, key: KeyRef<'_>, number: u64) {
        yield_now().await;
        while self.state.inspect(|holds, _| holds.checkpoints().get(key).unwrap_or_default().number) < number
        {
            let warning = missing(directory, key);
            if self.import_warning.send_replace(Some(warning.clone())).is_none() {
                tracing::warn!("{warning}");
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn missing(directory: &Path, key: KeyRef<'_>) -> String {
    format!(
        "the cluster lacks checkpoints that were imported into {}, such as that of {:?}, so jobs may repeat; copy \
         that file into an empty directory DIR, and run `ticketing checkpoints export --state-dir DIR | ticketing \
         checkpoints import -`; if they were forgotten on purpose, remove the file and restart the node",
        directory.join(FILE).display(),
        key.as_str()
    )
}
