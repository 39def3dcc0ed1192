//! The state of the standard streams and their terminal.

use std::os::fd::AsFd;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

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
