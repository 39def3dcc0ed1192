//! The state directory of a standalone server (`FI-8`).
//!
//! # Files
//!
//! `lock` is locked with `flock` while a server uses the directory. `tokens` is the state file:
//!
//! ```text
//! ticketing state 2
//! tokens up to 1867348242432
//! leases up to 30 s
//! file 5243108 1798227238512049311
//! check 91f6c5b0a1d2e3f4
//! ```
//!
//! - `tokens` is the end of the reserved range. A block of 2^20 tokens is persisted before any of them is
//!   granted.
//! - `leases` is the quarantine: how long the next run must grant nothing, counted from its own start. It is
//!   a duration, so a wrong wall clock cannot shorten it. While the server runs, it is the longest lease of
//!   the last few minutes. After a clean shutdown, it is the longest remaining lease.
//! - `file` is the inode number and, where known, the birth time of the state file itself. It shows whether
//!   the file is a copy, such as a restored backup. Releases that do not write this line ignore it.
//! - A line `checkpoints stored` follows once the directory has the file `checkpoints` (see [`store`]). Older
//!   releases ignore that file and drop the line.
//! - `check` is the first 8 bytes of the SHA-256 of the preceding lines.
//!
//! Format 1 has only the `tokens` line, and implies the protocol's maximum lease.
//!
//! `holds` is written only at a clean shutdown. It contains the `tokens` value (8 bytes, big-endian), then
//! the holds and their remaining leases in the encoding of cluster snapshots. If the two token values match,
//! the next run restores the holds instead of waiting. Every run reserves tokens before it serves, so holds
//! from an older run never match.
//!
//! Only the owner can read `holds`, because extended holds include their request ids (`XA-1`). A release
//! without the extension cannot decode such holds, and waits for the quarantine instead.
//!
//! # Backups
//!
//! A copy says nothing about what the original granted later. The server therefore ignores its holds, waits
//! for the longest possible lease, and starts at a time-derived token. A block-level snapshot is not
//! recognizable, so only the token rule in [`first_token::after_restart`] protects it.
//!
//! A backup that is written over the files is recognizable only if the state file has been replaced since. The server
//! therefore also replaces it after it has saved checkpoints, at most once a second.
//!
//! # Durability
//!
//! Files are replaced atomically: write `tokens.new`, fsync, rename, fsync the directory. Opening the
//! directory syncs its files and its ancestors, because whichever process created them may not have done so.
//!
//! Writes are rare, and an ordinary grant costs one comparison. A grant with a lease longer than `leases`
//! takes effect immediately, but its response waits until the new value is durable. Other requests do not
//! wait. If the write fails, the server revokes the grant and responds with `busy`.

pub(crate) mod checkpoints;
mod disk;
pub(crate) mod first_token;
mod format;
#[cfg(fuzzing)]
pub(crate) mod fuzzing;
pub(crate) mod health;
mod store;
pub(crate) mod volatile;

use std::fmt;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Access, access};
use ticketing_host::identity::{FileFacts, FileId};
use ticketing_host::owner::{inherit_owner, open, open_with};
use ticketing_host::server::StateStore;
use ticketing_proto::id::Token;
use ticketing_proto::limits::MAX_LEASE;
use ticketing_proto::lock::{Holds, ShutdownState};
use tracing::warn;

use self::disk::{Disk, System};
use self::format::State;
use self::health::StorageHealth;
use crate::failure::{Failure, SYSTEM};

/// The number of tokens in one reservation.
pub(crate) const BLOCK: u64 = 1 << 20;

/// How much of a large file is read or written at a time, so that saving and loading need little memory.
const CHUNK_LEN: usize = 16 * 1024;

const STATE: &str = "tokens";
/// The temporary file for atomic replacement.
const TEMPORARY: &str = "tokens.new";
/// The holds saved at a clean shutdown.
const HOLDS: &str = "holds";
const LOCK: &str = "lock";
/// The location of a cluster node's Raft log.
const NODE_LOG: &str = "log";

/// The state file as an earlier run left it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Found {
    state: State,
    /// Whether this is a copy of the file that the server wrote. The server may have run since the copy was
    /// made.
    is_copy: bool,
}

/// An open state directory, locked until this value is dropped.
pub(crate) struct StateDir {
    path: PathBuf,
    /// The directory handle, which is synced to make a rename durable.
    dir: File,
    /// Holds the `flock` until it is closed.
    _lock: File,
    /// The state found at startup.
    found: Option<Found>,
    /// Whether the `holds` file may be outdated.
    has_unknown_holds: bool,
    /// Whether files keep their id across a rename. If not, the id cannot detect a copy.
    has_stable_ids: bool,
    /// The current state, or `None` in a new directory.
    state: Option<State>,
    /// The maximum lease, in seconds, that is known to be durable.
    leases: u64,
    /// The temporary file while the holds are being saved, or the first error in writing it.
    new_holds: Option<io::Result<File>>,
    /// Set at shutdown. All later writes fail.
    is_closed: bool,
    disk: Box<dyn Disk>,
    pub(crate) health: Arc<StorageHealth>,
}

impl StateDir {
    /// Creates the directory if necessary, locks it, and reads the state file.
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        Self::open_on(path, Box::new(System))
    }

    fn open_on(path: &Path, mut disk: Box<dyn Disk>) -> Result<Self, Failure> {
        match DirBuilder::new().mode(0o700).create(path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(unusable(path, "cannot be created", &error)),
        }
        check_not_a_node(path)?;
        let dir = File::open(path).map_err(|error| unusable(path, "cannot be opened", &error))?;
        let lock = lock(path)?;
        let found = read_durable(path, &mut *disk)?;
        let state = found.map(|found| found.state);
        let leases = state.map_or(0, |state| state.leases);
        let path = path.to_owned();
        Ok(Self {
            path,
            dir,
            _lock: lock,
            found,
            has_unknown_holds: false,
            has_stable_ids: true,
            state,
            leases,
            new_holds: None,
            is_closed: false,
            disk,
            health: Arc::default(),
        })
    }

    /// Returns the first token to grant: above every token that may have been granted, and at least `given`.
    pub(crate) fn first(&self, given: Option<u64>) -> Result<u64, Failure> {
        first(&self.path, self.found, given)
    }

    /// Returns how long the previous run's holds may last, counted from the start of this run.
    pub(crate) fn earlier_leases(&self) -> Duration {
        Duration::from_secs(self.state.map_or(0, |state| state.leases))
    }

    /// Returns whether no server had used the directory when it was opened.
    pub(crate) const fn is_new(&self) -> bool {
        self.found.is_none()
    }

    /// Returns whether the directory was a copy when it was opened.
    pub(crate) fn is_copy(&self) -> bool {
        self.found.is_some_and(|found| found.is_copy)
    }

    /// Ignores the saved holds and assumes that leases of up to `longest` are in use. The next reservation
    /// persists that, so a restart does not end the quarantine.
    pub(crate) fn assume_leases(&mut self, longest: Duration) {
        self.has_unknown_holds = true;
        if let Some(state) = &mut self.state {
            state.leases = state.leases.max(longest.as_secs());
        }
    }

    /// Returns the holds that the previous run saved at a clean shutdown. The caller must reserve tokens
    /// before it serves, which invalidates the saved holds for later runs.
    pub(crate) fn holds(&self) -> Option<Holds> {
        let tokens = self.state.filter(|_| !self.has_unknown_holds)?.tokens;
        let path = self.path.join(HOLDS);
        match read_holds(&path, tokens) {
            Ok(holds) => holds,
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                warn!(path = %path.display(), %error, "cannot restore the saved holds");
                None
            }
        }
    }

    /// Durably reserves the block of tokens that starts at `next`, and returns its last token.
    pub(crate) fn reserve(&mut self, next: u64) -> io::Result<u64> {
        let tokens = next.saturating_add(BLOCK - 1);
        self.persist_tracked(State { tokens, file: None, ..self.state.unwrap_or_default() })?;
        Ok(tokens)
    }

    /// Writes the next chunk of the holds at a clean shutdown. [`end`](Self::end) must be the next other call, and
    /// reports any failure.
    pub(crate) fn append_holds(&mut self, chunk: &[u8]) {
        self.new_holds = Some(self.write_holds(chunk));
    }

    fn write_holds(&mut self, chunk: &[u8]) -> io::Result<File> {
        let path = self.path.join(TEMPORARY);
        let mut file = match self.new_holds.take() {
            Some(file) => file?,
            None => {
                let mut file = disk::create_empty(&path, 0o600)?;
                self.disk.append(
                    &mut file,
                    &path,
                    &self.state.map_or(0, |state| state.tokens).to_be_bytes(),
                )?;
                file
            }
        };
        self.disk.append(&mut file, &path, chunk)?;
        Ok(file)
    }

    /// Saves the leases and the rest of the holds at a clean shutdown. All later writes fail.
    pub(crate) fn end(&mut self, left: &ShutdownState) -> io::Result<()> {
        let kept = left.holds.as_ref().map_or(Ok(()), |rest| {
            let file = self.write_holds(rest)?;
            self.disk.complete(&file, &self.path.join(TEMPORARY))?;
            self.rename_into_place(HOLDS)
        });
        let ended = self.record_leases(left.longest);
        self.is_closed = true;
        kept.and(ended)
    }

    /// Restores the state found at startup, after a start that served no client. If this fails, the next
    /// start waits for the quarantine.
    pub(crate) fn restore(&mut self) {
        // A copy keeps the id of its original, so that the next start also recognizes it.
        if let Some(Found { state, is_copy }) = self.found
            && let Err(error) = self.persist(State { file: state.file.filter(|_| is_copy), ..state })
        {
            warn!(%error, "failed to restore the state; the next start waits for earlier leases to expire");
        }
        // The next start must also warn that the directory is new.
        if self.is_new()
            && let Err(error) = fs::remove_file(self.path.join(STATE))
        {
            warn!(%error, "failed to remove the unused state file");
        }
        self.is_closed = true;
    }

    /// Atomically replaces the state file. After a failure, the disk may contain either version, so this run
    /// relies only on what both guarantee.
    ///
    /// Records the id of the new file, unless `state` has one.
    fn persist(&mut self, state: State) -> io::Result<()> {
        if self.is_closed {
            return Err(io::Error::other("the server has shut down"));
        }
        let records_id = self.has_stable_ids && state.file.is_none();
        let temporary = self.path.join(TEMPORARY);
        let mut file = disk::create_empty(&temporary, 0o666)?;
        let new = FileId::of(&file).map_err(|error| disk::with_path("write", &temporary, &error))?;
        let text = State { file: records_id.then_some(new).or(state.file), ..state }.encode();
        self.disk.append(&mut file, &temporary, text.as_bytes())?;
        self.disk.complete(&file, &temporary)?;
        drop(file);
        // Until the rename is durable, a crash may leave either version.
        self.leases = self.leases.min(state.leases);
        self.rename_into_place(STATE)?;
        // Some network and FUSE file systems change the id on a rename. Every restart would then look like a restore.
        if records_id && is_copy(&self.path) {
            warn!(path = %self.path.display(), "a restored backup cannot be recognized on this file system");
            self.has_stable_ids = false;
            return self.persist(state);
        }
        self.state = Some(state);
        self.leases = state.leases;
        Ok(())
    }

    /// Like [`persist`](Self::persist), for a write that acquires may depend on.
    fn persist_tracked(&mut self, state: State) -> io::Result<()> {
        Arc::clone(&self.health).tokens.track(|| self.persist(state))
    }

    /// Persists that the directory has a checkpoint store, so that a later run notices its loss.
    fn record_checkpoints(&mut self) -> io::Result<()> {
        let state = self.state.unwrap_or_default();
        if state.has_checkpoints {
            Ok(())
        } else {
            self.persist(State { has_checkpoints: true, file: None, ..state })
        }
    }

    /// Replaces the state file with an equal one, so that an earlier backup of it is recognizable.
    fn outdate_backups(&mut self) -> io::Result<()> {
        match self.state {
            // The shutdown has already replaced the file.
            Some(state) if !self.is_closed => self.persist_tracked(State { file: None, ..state }),
            _ => Ok(()),
        }
    }

    /// Renames the temporary file to `name` and syncs the directory.
    fn rename_into_place(&mut self, name: &str) -> io::Result<()> {
        self.disk.replace(&self.dir, &self.path, TEMPORARY, name)
    }
}

/// Reads the holds file in chunks. Returns `None` unless it was saved under the reservation `tokens`.
fn read_holds(path: &Path, tokens: u64) -> io::Result<Option<Holds>> {
    let mut file = open(path)?;
    let mut saved = Vec::new();
    (&mut file).take(8).read_to_end(&mut saved)?;
    if saved != tokens.to_be_bytes() {
        return Ok(None);
    }
    let mut read = Ok(0);
    let mut fill = |buffer: &mut Vec<u8>| {
        if read.is_ok() {
            read = (&mut file).take(CHUNK_LEN as u64).read_to_end(buffer);
        }
    };
    let holds = Holds::read_chunks(&mut fill, [getrandom::u64()?, getrandom::u64()?]);
    read?;
    holds.map(Some).map_err(io::Error::other)
}

/// Reads the state file, and makes sure that what was read survives a power failure.
fn read_durable(path: &Path, disk: &mut dyn Disk) -> Result<Option<Found>, Failure> {
    let state = read(path)?;
    sync_existing(path, disk).map_err(|error| unusable(path, "cannot be synced", &error))?;
    Ok(state)
}

/// Syncs the state files, the directory, and its ancestors on the same file system.
fn sync_existing(path: &Path, disk: &mut dyn Disk) -> io::Result<()> {
    use io::ErrorKind::{NotFound, PermissionDenied};

    for name in [STATE, HOLDS] {
        match open(&path.join(name)) {
            Ok(file) => disk.sync(&file)?,
            // Nothing relies on a file that cannot be read.
            Err(error) if matches!(error.kind(), NotFound | PermissionDenied) => {}
            Err(error) => return Err(error),
        }
    }
    let dir = File::open(path)?;
    disk.sync(&dir)?;
    let mut child = dir.metadata()?;
    // `..` resolves relative paths and symbolic links to the real parent.
    let mut ancestor = path.join("..");
    loop {
        let parent = match File::open(&ancestor) {
            Ok(parent) => parent,
            // fsync needs read permission, which a service may lack above its own directory.
            Err(error) if error.kind() == PermissionDenied => {
                #[cfg(target_os = "linux")]
                rustix::fs::syncfs(&dir)?;
                #[cfg(not(target_os = "linux"))]
                rustix::fs::sync();
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let metadata = parent.metadata()?;
        if metadata.dev() != child.dev() || metadata.ino() == child.ino() {
            return Ok(());
        }
        disk.sync(&parent)?;
        child = metadata;
        ancestor.push("..");
    }
}

/// Locks the directory until the returned file is closed.
fn lock(path: &Path) -> Result<File, Failure> {
    let file = path.join(LOCK);
    let lock = open_with(File::options().write(true).create(true), &file);
    let lock = lock.map_err(|error| unwritable_lock(path, &error))?;
    inherit_owner(&file);
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            let shown = path.display();
            Err(Failure::new(
                SYSTEM,
                format_args!(
                    "the state directory {shown} is in use by another server; stop it or change --state-dir"
                ),
            ))
        }
        Err(TryLockError::Error(error)) => Err(unusable(path, "cannot be locked", &error)),
    }
}

fn unwritable_lock(path: &Path, error: &io::Error) -> Failure {
    unusable(path, "cannot be written", &format_args!("its file `{LOCK}`: {error}"))
}

fn unusable(path: &Path, what: &str, error: &dyn fmt::Display) -> Failure {
    Failure::new(SYSTEM, format_args!("the state directory {} {what}: {error}", path.display()))
}

impl StateStore for StateDir {
    fn reserve_tokens(&mut self) -> io::Result<Token> {
        let next = self.state.map_or(0, |state| state.tokens).checked_add(1);
        let exhausted =
            || io::Error::other(format!("the fencing tokens in {} are exhausted", self.path.display()));
        let next = next.ok_or_else(exhausted)?;
        let last = self.reserve(next)?;
        Token::new(last).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    fn record_leases(&mut self, longest: Duration) -> io::Result<()> {
        let leases = longest.as_secs() + u64::from(longest.subsec_nanos() > 0);
        self.persist_tracked(State { leases, file: None, ..self.state.unwrap_or_default() })
    }

    fn leases_on_record(&self) -> Duration {
        Duration::from_secs(self.leases)
    }
}

/// Ends the advice for a lost state file. Nobody knows the last token then, and a guess can be too low.
const TOKENS_AFTER_LOSS: &str =
    "the tokens then start from the clock, so set --first-token only if they were ahead of it";

/// Returns the first token to grant, given the directory's state and `--first-token`.
fn first(path: &Path, found: Option<Found>, given: Option<u64>) -> Result<u64, Failure> {
    let Some(Found { state, is_copy }) = found else { return given.map_or_else(first_token::from_clock, Ok) };
    let shown = path.display();
    let Some(next) = state.tokens.checked_add(1) else {
        return Err(Failure::usage(format_args!("the fencing tokens in {shown} are exhausted")));
    };
    match given {
        Some(given) if given >= next => Ok(given),
        _ if is_copy => first_token::after_copy(next, &first_token::clock()).map_err(|why| {
            Failure::usage(format_args!(
                "the state directory {shown} is a copy and may be outdated, and {why}"
            ))
        }),
        _ => Ok(first_token::after_restart(next, &first_token::clock())),
    }
}

/// Logs where the state is, and warns if there is none. Only the operator can tell a first start from a wrong path.
pub(crate) fn log_directory(path: &Path, is_new: bool) {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    if is_new {
        warn!(
            path = %absolute.display(),
            "created a new state directory; if this server has run before, stop it and set --state-dir to its \
             previous directory, or held locks can be granted again and finished jobs can repeat"
        );
    } else {
        tracing::info!(path = %absolute.display(), "using the existing state directory");
    }
}

/// Returns whether the directory is a copy, such as a restored backup. An unreadable one is not.
pub(crate) fn is_copy(path: &Path) -> bool {
    matches!(read(path), Ok(Some(Found { is_copy: true, .. })))
}

/// Checks that the state directory is usable or can be created. Neither changes nor locks it, because a
/// server may be using it.
pub(crate) fn check(path: &Path, given: Option<u64>) -> Result<(), Failure> {
    check_not_a_node(path)?;
    check_access(path, 1)?;
    first(path, read(path)?, given).map(drop)
}

/// Like [`check`], for a cluster node. Returns the state of a former standalone server, if any.
pub(crate) fn check_for_node(path: &Path) -> Result<Option<StandaloneState>, Failure> {
    // Unlike a standalone server, a node creates missing parent directories.
    check_access(path, usize::MAX)?;
    Ok(read(path)?.map(|found| StandaloneState { path: path.to_owned(), found, lock: None }))
}

/// Rejects a path that would create a directory for a `~` that no shell has expanded. An existing one may hold state.
pub(crate) fn check_expanded(path: &Path) -> Result<(), Failure> {
    let is_tilde = |dir: &Path| dir.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"~"));
    let is_missing = |dir: &Path| matches!(dir.try_exists(), Ok(false));
    if !path.ancestors().any(|dir| is_tilde(dir) && is_missing(dir)) {
        return Ok(());
    }
    Err(Failure::usage(format_args!(
        "the state directory {} contains a `~` that no shell has expanded; write an absolute path",
        path.display()
    )))
}

/// Checks that the directory is usable, or could be created along with at most `max_missing - 1` parents.
fn check_access(path: &Path, max_missing: usize) -> Result<(), Failure> {
    let anchored = Path::new(".").join(path);
    let missing = anchored.ancestors().take_while(|dir| dir.symlink_metadata().is_err()).count();
    let existing = anchored.ancestors().nth(missing.min(max_missing)).unwrap_or(path);
    let (what, needed) = match missing {
        0 => ("cannot be written", Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK),
        _ => ("cannot be created", Access::WRITE_OK | Access::EXEC_OK),
    };
    let failed = |error: io::Error| unusable(path, what, &error);
    if !fs::metadata(existing).map_err(failed)?.is_dir() {
        return Err(failed(io::ErrorKind::NotADirectory.into()));
    }
    access(existing, needed).map_err(|errno| failed(errno.into()))?;
    match open_with(File::options().write(true), &path.join(LOCK)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(unwritable_lock(path, &error)),
        _ => Ok(()),
    }
}

/// Rejects a cluster node's directory, because a standalone server would grant locks that the cluster's
/// clients hold.
fn check_not_a_node(path: &Path) -> Result<(), Failure> {
    if !has_node_log(path) {
        return Ok(());
    }
    let shown = path.display();
    Err(Failure::usage(format_args!(
        "the state directory {shown} belongs to a cluster node; start it with --cluster and --node"
    )))
}

/// The state that a cluster node inherits from a standalone server that used its directory (`CL-18`).
#[derive(Debug)]
pub(crate) struct StandaloneState {
    path: PathBuf,
    found: Found,
    /// Prevents the standalone server from running.
    pub(crate) lock: Option<File>,
}

impl StandaloneState {
    /// Locks the directory and reads its standalone state, if it has any.
    pub(crate) fn open(path: &Path) -> Result<Option<Self>, Failure> {
        if !path.join(STATE).exists() {
            return Ok(None);
        }
        let lock = Some(lock(path)?);
        Ok(read_durable(path, &mut System)?.map(|found| Self { path: path.to_owned(), found, lock }))
    }

    /// Returns a token above all that the server may have granted, and not below `given`.
    pub(crate) fn first(&self, given: Option<u64>) -> Result<u64, Failure> {
        first(&self.path, Some(self.found), given)
    }

    /// Returns how long the server's holds may last from now. For a copy, that is at least `max_lease`.
    pub(crate) fn leases(&self, max_lease: Duration) -> Duration {
        let recorded = Duration::from_secs(self.found.state.leases);
        if self.found.is_copy { recorded.max(max_lease) } else { recorded }
    }
}

/// Returns whether the directory contains a cluster node's Raft log.
pub(crate) fn has_node_log(path: &Path) -> bool {
    path.join(NODE_LOG).exists()
}

/// Reads the state file. Returns `None` if it does not exist.
fn read(path: &Path) -> Result<Option<Found>, Failure> {
    let state = path.join(STATE);
    let shown = state.display();
    let mut bytes = Vec::new();
    let actual = match open(&state)
        .and_then(|mut file| file.read_to_end(&mut bytes).and_then(|_| FileFacts::of(&file)))
    {
        Ok(actual) => actual,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Failure::new(SYSTEM, format_args!("{shown} cannot be read: {error}"))),
    };
    let found =
        |state: State| Some(Found { state, is_copy: state.file.is_some_and(|file| actual.is_copy_of(file)) });
    State::parse(&String::from_utf8_lossy(&bytes)).map(found).map_err(|fault| {
        let longest = MAX_LEASE.as_secs();
        Failure::new(
            SYSTEM,
            format_args!(
                "{shown} {fault}, so the granted tokens and held locks are unknown; to start without it, \
                 wait for all leases to expire ({longest} s unless longer ones were allowed), and remove the \
                 file; {TOKENS_AFTER_LOSS}"
            ),
        )
    })
}

#[cfg(test)]
mod tests;
