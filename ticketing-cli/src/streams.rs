//! The state of the standard streams and their terminal.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Creates or truncates an output file, unless `path` leads to an inherited descriptor.
///
/// Opening `/dev/stderr` again would erase the log that it is redirected to, and fails for a socket.
pub(crate) fn create_output(path: &Path) -> io::Result<File> {
    let identity = |file: Metadata| (file.dev(), file.ino());
    if let Ok(wanted) = path.metadata().map(identity) {
        for stream in [io::stdout().as_fd(), io::stderr().as_fd()] {
            let stream = File::from(stream.try_clone_to_owned()?);
            if stream.metadata().map(identity)? == wanted {
                return Ok(stream);
            }
        }
    }
    if path.starts_with("/dev/fd") || path.starts_with("/proc/self/fd") {
        File::options().append(true).open(path)
    } else {
        File::create(path)
    }
}

/// Returns whether a stream's terminal has hung up, or the reader of its pipe has gone.
pub(crate) fn is_closed(stream: impl AsFd) -> bool {
    // Linux always reports a hang-up, but macOS ignores a descriptor for which no event is requested.
    let mut polled = [PollFd::new(stream.as_fd(), PollFlags::POLLHUP)];
    _ = poll(&mut polled, PollTimeout::ZERO);
    polled[0].revents().is_some_and(|events| events.intersects(PollFlags::POLLHUP | PollFlags::POLLERR))
}

/// Returns the terminal's width, if it is known.
pub(crate) fn columns() -> Option<usize> {
    let size = crossterm::terminal::window_size().ok()?;
    (size.columns > 0).then_some(size.columns.into())
}
