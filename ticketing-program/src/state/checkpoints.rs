//! Checks a directory's checkpoint store against its state file, and connects the store to a server (`CP-4`).

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use ticketing_host::owner::{inherit_owner, open};
use ticketing_host::server::ServerConfig;
use ticketing_proto::id::Token;
use ticketing_proto::lock::Checkpoints;

use super::disk::System;
use super::store::{Contents, STORE, Store, WatchedStore};
use super::{LOCK, STATE, StateDir, TOKENS_AFTER_LOSS, has_node_log, read};
use crate::failure::{Failure, SYSTEM};

/// The checkpoints in a standalone server's directory.
#[derive(Default)]
pub(crate) struct Stored {
    /// `None` if the directory has never had a checkpoint.
    contents: Option<Contents>,
    /// Set if the store is a copy in a directory that is not.
    pub(crate) warning: Option<String>,
    /// A token above all those in the store.
    pub(crate) least_token: u64,
}

impl Stored {
    /// Reads the store without changing anything. `given` is the value of `--first-token`.
    pub(crate) fn read(path: &Path, given: Option<u64>) -> Result<Self, Failure> {
        let found = read(path)?;
        let contents = read_store(path, found.is_some_and(|found| found.state.has_checkpoints))?;
        let checkpoints = contents.iter().flat_map(|it| it.checkpoints.iter());
        let tokens =
            checkpoints.filter_map(|(_, it)| it.token.max(it.failure.and_then(|failure| failure.token)));
        let highest = tokens.map(Token::value).max();
        // Without a token, the store comes from an import, which may precede the first start.
        if let Some(highest) = highest
            && found.is_none()
            && given.is_none_or(|given| given <= highest)
            && !has_node_log(path)
        {
            return Err(Failure::new(
                SYSTEM,
                format_args!(
                    "{} is missing although the directory has checkpoints, so the granted tokens and held locks \
                     are unknown; to start without it, wait for all leases to expire, run `ticketing checkpoints \
                     export --state-dir` on this directory, and import the result into an empty one; \
                     {TOKENS_AFTER_LOSS}",
                    path.join(STATE).display()
                ),
            ));
        }
        let has_stable_ids = found.is_some_and(|found| found.state.file.is_some() && !found.is_copy);
        let warning = contents.as_ref().filter(|it| it.is_copy && has_stable_ids).map(|_| {
            let shown = path.join(STORE);
            format!("{} is a copy; jobs that ran since the copy was made may repeat", shown.display())
        });
        Ok(Self { contents, warning, least_token: highest.map_or(0, |token| token.saturating_add(1)) })
    }

    /// Fails if [`read`](Self::read) would. It loads the store only to explain a problem.
    pub(crate) fn check(path: &Path, given: Option<u64>) -> Result<(), Failure> {
        if read(path)?.is_some() && open(&path.join(STORE)).and_then(Contents::is_intact).unwrap_or(false) {
            return Ok(());
        }
        Self::read(path, given).map(drop)
    }

    pub(crate) fn into_checkpoints(self) -> Checkpoints {
        self.contents.unwrap_or_default().checkpoints
    }

    /// Makes the server of `config` continue with these checkpoints, and save its changes in `dir`.
    pub(crate) fn attach(self, config: ServerConfig, dir: Arc<Mutex<StateDir>>) -> io::Result<ServerConfig> {
        let mut store =
            Store::new(&dir.lock().unwrap_or_else(PoisonError::into_inner).path, Box::new(System));
        if let Some(contents) = &self.contents {
            store.resume(contents)?;
            dir.lock().unwrap_or_else(PoisonError::into_inner).record_checkpoints()?;
        }
        let health = Arc::clone(&dir.lock().unwrap_or_else(PoisonError::into_inner).health);
        let replaced = Arc::clone(&dir);
        let outdate_backups =
            move || replaced.lock().unwrap_or_else(PoisonError::into_inner).outdate_backups();
        let store = WatchedStore::new(store, outdate_backups)?;
        let mut writer = Writer { store, dir, is_recorded: self.contents.is_some() };
        let save = move |records: &[u8]| health.checkpoints.track(|| writer.save(records));
        Ok(config.with_checkpoints(self.into_checkpoints(), save))
    }
}

/// Saves a server's changes. Dropping `dir` after `store` keeps the directory locked until the last write has returned.
struct Writer {
    store: WatchedStore,
    dir: Arc<Mutex<StateDir>>,
    /// Whether the state file says that the store exists.
    is_recorded: bool,
}

impl Writer {
    fn save(&mut self, records: &[u8]) -> io::Result<()> {
        self.store.save(records)?;
        // The state file may mention the store only once that exists, and must before the first reply.
        if !self.is_recorded {
            self.dir.lock().unwrap_or_else(PoisonError::into_inner).record_checkpoints()?;
            self.is_recorded = true;
        }
        Ok(())
    }
}

fn read_store(path: &Path, has_existed: bool) -> Result<Option<Contents>, Failure> {
    let store = path.join(STORE);
    let dir = path.display();
    let (fault, first) = match open(&store).and_then(|file| Contents::read(&file)) {
        Ok(contents) => return Ok(Some(contents)),
        Err(error) => match error.kind() {
            io::ErrorKind::NotFound if !has_existed => return Ok(None),
            io::ErrorKind::NotFound => ("is missing".to_owned(), ""),
            io::ErrorKind::InvalidData => (format!("is unusable: {error}"), "move it away and "),
            _ => {
                return Err(Failure::new(
                    SYSTEM,
                    format_args!("{} cannot be read: {error}", store.display()),
                ));
            }
        },
    };
    let remedy = match has_node_log(path) {
        true => format!("if this node's cluster has served, remove the files `{STORE}` and `{STATE}`"),
        false => format!(
            "restore it from a backup, or {first}run `ticketing checkpoints import --state-dir {dir} FILE` with \
             an export, or with {{\"checkpoints\": []}} to start without them"
        ),
    };
    let shown = store.display();
    Err(Failure::new(SYSTEM, format_args!("{shown} {fault}; every job would run again without it; {remedy}")))
}

/// Reads the checkpoints in a standalone server's state directory, without changing or locking it.
///
/// # Errors
/// Fails if the directory is not a state directory, or its store is damaged or missing.
pub fn read_checkpoints(path: &Path) -> Result<Checkpoints, Failure> {
    // An intact store is worth reading even if the state file is not.
    let has_store = path.join(STORE).exists();
    let found = if has_store { None } else { read(path)? };
    if !has_store && found.is_none() {
        return Err(Failure::usage(format_args!(
            "{} is not a state directory, or its node has never served",
            path.display()
        )));
    }
    let contents = read_store(path, found.is_some_and(|found| found.state.has_checkpoints))?;
    Ok(contents.unwrap_or_default().checkpoints)
}

/// Creates the store in a directory that has none, for a standalone server or a new cluster to start with.
///
/// # Errors
/// Fails if the directory is in use or cannot be written, or already has checkpoints or a Raft log.
pub fn create_checkpoints(path: &Path, checkpoints: &Checkpoints) -> Result<(), Failure> {
    let refuse = |what: &str| {
        let shown = path.display();
        Err(Failure::usage(format_args!(
            "{shown} already has {what}; import through the admin API of its server, or move a damaged store away first"
        )))
    };
    if has_node_log(path) {
        return refuse("a cluster node's Raft log");
    }
    super::check_expanded(path)?;
    let is_new = !path.exists();
    let _locked = StateDir::open(path)?;
    if is_new {
        inherit_owner(path);
        inherit_owner(&path.join(LOCK));
    }
    if path.join(STORE).exists() {
        return refuse("checkpoints");
    }
    let mut records = Vec::new();
    checkpoints.write(&mut records);
    Store::new(path, Box::new(System)).save(&records).map_err(|error| Failure::new(SYSTEM, error))
}
