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
//! check 91f6c5b0a1d2e3f4
//! ```
//!
//! - `tokens` is the end of the reserved range. A block of 2^20 tokens is persisted before any of them is
//!   granted.
//! - `leases` is the quarantine: how long the next run must grant nothing, counted from its own start. It is
//!   a duration, so a wrong wall clock cannot shorten it. While the server runs, it is the longest lease of
//!   the last few minutes. After a clean shutdown, it is the longest remaining lease.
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
//! # Durability
//!
//! Files are replaced atomically: write `tokens.new`, fsync, rename, fsync the directory. Opening the
//! directory syncs its files and its ancestors, because whichever process created them may not have done so.
//!
//! Writes are rare, and an ordinary grant costs one comparison. A grant with a lease longer than `leases`
//! takes effect immediately, but its response waits until the new value is durable. Other requests do not
//! wait. If the write fails, the server revokes the grant and responds with `busy`.

use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Access, FlockOperation, access, flock};
use rustix::io::Errno;
use sha2::{Digest as _, Sha256};
use ticketing_host::server::Record;
use ticketing_proto::id::Token;
use ticketing_proto::limits::MAX_LEASE;
use ticketing_proto::lock::{Holds, Left};

use crate::failure::{Failure, SYSTEM};
use crate::first_token;

/// How many tokens are reserved at a time.
pub(crate) const BLOCK: u64 = 1 << 20;

const STATE: &str = "tokens";
/// What is being written.
const NEW: &str = "tokens.new";
/// What a good end leaves.
const HOLDS: &str = "holds";
const LOCK: &str = "lock";
/// Where a cluster's node keeps its log.
const NODE_LOG: &str = "log";

const VERSION: &str = "ticketing state ";
const CURRENT: &str = "2";
const TOKENS: &str = "tokens up to ";
const LEASES: &str = "leases up to ";
const CHECK: &str = "check ";
/// How many digits follow.
const CHECK_LEN: usize = 16;

/// What is on record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct State {
    /// The last token that may have been granted by anyone who had this directory.
    tokens: u64,
    /// For how many seconds holds may last when the server has ended.
    leases: u64,
}

/// What a change of the file asks of the system, so that tests can have each step fail.
trait Disk: Send {
    fn write(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<usize> {
        file.write(bytes)
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        file.sync_all()
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }
}

struct System;

impl Disk for System {}

/// The state directory, locked for as long as this lives.
pub(crate) struct StateDir {
    path: PathBuf,
    /// The directory itself: a rename is durable when it is synced.
    dir: File,
    /// Locked for as long as it is open.
    _lock: File,
    /// What an earlier server has left.
    found: Option<State>,
    /// `None` in a fresh one.
    state: Option<State>,
    /// Leases up to so many seconds certainly are on record.
    leases: u64,
    /// The server has ended, and nothing may be changed any more.
    is_over: bool,
    disk: Box<dyn Disk>,
}

impl StateDir {
    /// Makes the directory if need be, takes its lock, and reads what is on record.
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        Self::open_on(path, Box::new(System))
    }

    fn open_on(path: &Path, mut disk: Box<dyn Disk>) -> Result<Self, Failure> {
        match DirBuilder::new().mode(0o700).create(path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(unusable(path, "cannot be created", &error)),
        }
        check_is_no_nodes(path)?;
        let dir = File::open(path).map_err(|error| unusable(path, "cannot be opened", &error))?;
        let lock = lock(path)?;
        let state = read_durable(path, &mut *disk)?;
        let leases = state.map_or(0, |state| state.leases);
        let path = path.to_owned();
        Ok(Self { path, dir, _lock: lock, found: state, state, leases, is_over: false, disk })
    }

    /// The first token to grant: behind all that may have been granted before, and not below `given`.
    pub(crate) fn first(&self, given: Option<u64>) -> Result<u64, Failure> {
        first(&self.path, self.state, given)
    }

    /// How long holds of an earlier life may last from the start of this one.
    pub(crate) fn earlier_leases(&self) -> Duration {
        Duration::from_secs(self.state.map_or(0, |state| state.leases))
    }

    /// The holds that the earlier life has left, if it has ended in good order. Whoever takes them over reserves tokens before it
    /// serves anybody.
    pub(crate) fn holds(&self) -> Option<Holds> {
        let written = fs::read(self.path.join(HOLDS)).ok()?;
        let (tokens, holds) = written.split_first_chunk()?;
        if self.state?.tokens != u64::from_be_bytes(*tokens) {
            return None;
        }
        Holds::read(holds, [getrandom::u64().ok()?, getrandom::u64().ok()?]).ok()
    }

    /// Reserves the block of tokens that starts at `next`, and gives its last one. On return it is durable.
    pub(crate) fn reserve(&mut self, next: u64) -> io::Result<u64> {
        let tokens = next.saturating_add(BLOCK - 1);
        self.put(State { tokens, leases: self.state.map_or(0, |state| state.leases) })?;
        Ok(tokens)
    }

    /// The server has ended in good order, and this is left. Nothing can be changed from then on.
    pub(crate) fn end(&mut self, left: &Left) -> io::Result<()> {
        let kept = left.holds.as_ref().map_or(Ok(()), |holds| {
            let tokens = self.state.map_or(0, |state| state.tokens);
            self.write(&[&tokens.to_be_bytes()[..], holds].concat(), 0o600)?;
            self.put_in_place(HOLDS)
        });
        let ended = self.record_leases(left.longest);
        self.is_over = true;
        kept.and(ended)
    }

    /// Nobody was served: what an earlier server has left counts as before. Where that fails, the next one waits.
    pub(crate) fn restore(&mut self) {
        if let Some(found) = self.found {
            match self.put(found) {
                Ok(()) | Err(_) => {}
            }
        }
        self.is_over = true;
    }

    /// Puts a new file in the place of the old one. Where that fails either is there, and this one's lifetime goes on
    /// with what was on record before: nobody has relied on more.
    fn put(&mut self, state: State) -> io::Result<()> {
        if self.is_over {
            return Err(io::Error::other("the server has shut down"));
        }
        self.write(state.written().as_bytes(), 0o666)?;
        // From here on until the end it may be either.
        self.leases = self.leases.min(state.leases);
        self.put_in_place(STATE)?;
        (self.state, self.leases) = (Some(state), state.leases);
        Ok(())
    }

    /// Writes a new file, durably.
    fn write(&mut self, bytes: &[u8], mode: u32) -> io::Result<()> {
        let path = self.path.join(NEW);
        // A file left by a failed write would keep its permissions.
        if path.is_file() {
            fs::remove_file(&path)?;
        }
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(path)?;
        Steps { disk: &mut *self.disk, file: &mut file }.write_all(bytes)?;
        self.disk.sync(&file)
    }

    /// Puts the new file in the place of another one, durably.
    fn put_in_place(&mut self, name: &str) -> io::Result<()> {
        self.disk.rename(&self.path.join(NEW), &self.path.join(name))?;
        self.disk.sync(&self.dir)
    }
}

/// Reads the state file, and makes sure that what was read survives a power failure.
fn read_durable(path: &Path, disk: &mut dyn Disk) -> Result<Option<State>, Failure> {
    let state = read(path)?;
    sync_existing(path, disk).map_err(|error| unusable(path, "cannot be synced", &error))?;
    Ok(state)
}

/// Syncs the state files, the directory, and its ancestors on the same file system.
fn sync_existing(path: &Path, disk: &mut dyn Disk) -> io::Result<()> {
    use io::ErrorKind::{NotFound, PermissionDenied};

    for name in [STATE, HOLDS] {
        match File::open(path.join(name)) {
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

/// Locks a directory, for as long as the file is open.
fn lock(path: &Path) -> Result<File, Failure> {
    let lock = File::options().create(true).truncate(false).write(true).open(path.join(LOCK));
    let lock = lock.map_err(|error| unusable(path, "cannot be written", &error))?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(lock),
        Err(Errno::WOULDBLOCK) => {
            let shown = path.display();
            Err(Failure::new(
                SYSTEM,
                format_args!(
                    "the state directory {shown} is in use by another server; stop it or change --state-dir"
                ),
            ))
        }
        Err(errno) => Err(unusable(path, "cannot be locked", &errno)),
    }
}

fn unusable(path: &Path, what: &str, error: &dyn fmt::Display) -> Failure {
    Failure::new(SYSTEM, format_args!("the state directory {} {what}: {error}", path.display()))
}

impl Record for StateDir {
    fn reserve_tokens(&mut self) -> io::Result<Token> {
        let next = self.state.map_or(0, |state| state.tokens).checked_add(1);
        let last = self.reserve(next.ok_or_else(|| io::Error::other("fencing tokens are exhausted"))?)?;
        Token::new(last).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    fn record_leases(&mut self, longest: Duration) -> io::Result<()> {
        let leases = longest.as_secs() + u64::from(longest.subsec_nanos() > 0);
        self.put(State { tokens: self.state.map_or(0, |state| state.tokens), leases })
    }

    fn leases_on_record(&self) -> Duration {
        Duration::from_secs(self.leases)
    }
}

/// Writes by the steps of a [`Disk`].
struct Steps<'a> {
    disk: &'a mut dyn Disk,
    file: &'a mut File,
}

impl io::Write for Steps<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.disk.write(self.file, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl State {
    fn written(self) -> String {
        let Self { tokens, leases } = self;
        let text = format!("{VERSION}{CURRENT}\n{TOKENS}{tokens}\n{LEASES}{leases} s\n");
        let check = check_line(&text);
        text + &check
    }

    /// What a file says; an error says why it is not understood.
    fn parse(text: &str) -> Result<Self, String> {
        let number = |line: Option<&str>, before: &str, behind: &str| -> Option<u64> {
            line?.strip_prefix(before)?.strip_suffix(behind)?.parse().ok()
        };
        let Some(versioned) = text.strip_prefix(VERSION) else {
            // The first version: how long leases were it does not say.
            let tokens = number(Some(text), TOKENS, "\n");
            return tokens.map(|tokens| Self { tokens, leases: MAX_LEASE.as_secs() }).ok_or_else(damaged);
        };
        match versioned.split_once('\n') {
            Some((CURRENT, _)) => {}
            Some((version, _)) if version.parse::<u32>().is_ok() => {
                return Err(format!("has format version {version}, which requires a newer binary"));
            }
            _ => return Err(damaged()),
        }
        let check_at = text.len().saturating_sub(CHECK.len() + CHECK_LEN + 1);
        let (said, check) = text.split_at_checked(check_at).ok_or_else(damaged)?;
        let mut lines = said.lines().skip(1);
        let (tokens, leases) = (number(lines.next(), TOKENS, ""), number(lines.next(), LEASES, " s"));
        match (tokens, leases) {
            (Some(tokens), Some(leases)) if check == check_line(said) => Ok(Self { tokens, leases }),
            _ => Err(damaged()),
        }
    }
}

fn damaged() -> String {
    "is corrupt".to_owned()
}

/// The last line, of those before it.
fn check_line(text: &str) -> String {
    let digest = Sha256::digest(text);
    let digits: String = digest.iter().take(CHECK_LEN / 2).map(|byte| format!("{byte:02x}")).collect();
    format!("{CHECK}{digits}\n")
}

/// The first token to grant after those that are reserved in a directory.
fn first(path: &Path, state: Option<State>, given: Option<u64>) -> Result<u64, Failure> {
    let Some(State { tokens, .. }) = state else { return given.map_or_else(first_token::from_clock, Ok) };
    match tokens.checked_add(1) {
        Some(next) => Ok(next.max(given.unwrap_or_default())),
        None => Err(Failure::usage(format_args!("the fencing tokens in {} are exhausted", path.display()))),
    }
}

/// Checks a state directory, or that it could be made, without changing it and without its lock: a server may be
/// using it.
pub(crate) fn check(path: &Path, given: Option<u64>) -> Result<(), Failure> {
    check_is_no_nodes(path)?;
    check_access(path, 1)?;
    first(path, read(path)?, given).map(drop)
}

/// Like [`check`], for a cluster node. Returns the next token of a former standalone server, if any.
pub(crate) fn check_for_node(path: &Path) -> Result<Option<u64>, Failure> {
    // Unlike a standalone server, a node creates missing parent directories.
    check_access(path, usize::MAX)?;
    read(path)?.map(|state| first(path, Some(state), None)).transpose()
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
    match File::options().write(true).open(path.join(LOCK)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(error)),
        _ => Ok(()),
    }
}

/// Refuses the directory of a cluster's node: a server alone would grant what the cluster's clients hold.
fn check_is_no_nodes(path: &Path) -> Result<(), Failure> {
    if !has_node_log(path) {
        return Ok(());
    }
    let shown = path.display();
    Err(Failure::usage(format_args!(
        "the state directory {shown} belongs to a cluster node; start it with --cluster and --node"
    )))
}

/// What a cluster's node takes over from a server that had its directory alone (`CL-18`).
#[derive(Debug)]
pub(crate) struct Legacy {
    /// The first token behind all that may have been granted.
    pub(crate) next: u64,
    /// For how long holds may last from now on.
    pub(crate) leases: Duration,
    /// So that server does not run, nor starts.
    pub(crate) lock: File,
}

impl Legacy {
    /// Looks for it in a node's directory, and locks it.
    pub(crate) fn open(path: &Path) -> Result<Option<Self>, Failure> {
        if !path.join(STATE).exists() {
            return Ok(None);
        }
        let lock = lock(path)?;
        let state = read_durable(path, &mut System)?;
        let leases = Duration::from_secs(state.map_or(0, |state| state.leases));
        Ok(Some(Self { next: first(path, state, None)?, leases, lock }))
    }
}

/// Whether a cluster's node has a log in a directory.
pub(crate) fn has_node_log(path: &Path) -> bool {
    path.join(NODE_LOG).exists()
}

/// What is on record in a directory; `None` in a fresh one.
fn read(path: &Path) -> Result<Option<State>, Failure> {
    let state = path.join(STATE);
    let shown = state.display();
    let bytes = match fs::read(&state) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Failure::new(SYSTEM, format_args!("{shown} cannot be read: {error}"))),
    };
    State::parse(&String::from_utf8_lossy(&bytes)).map(Some).map_err(|fault| {
        let longest = MAX_LEASE.as_secs();
        Failure::new(
            SYSTEM,
            format_args!(
                "{shown} {fault}, so the granted tokens and held locks are unknown; to start without it, \
                 wait for all leases to expire ({longest} s unless longer ones were allowed), remove the \
                 file, and set --first-token above every token ever granted"
            ),
        )
    })
}

#[cfg(test)]
mod tests;
