//! The operating system facilities that POSIX lacks.
//!
//! The rest of the crate uses only POSIX. There are two implementations: `linux`, and `portable` for macOS.
//! Building with `TICKETING_PORTABLE=1` selects the portable one on Linux, for tests.

#[cfg(not(portable))]
mod linux;
#[cfg(portable)]
mod portable;

#[cfg(not(portable))]
use self::linux as selected;
#[cfg(portable)]
use self::portable as selected;
pub(crate) use self::selected::{
    Handle, Poller, SignalQueue, TRACKS_DESCENDANTS, adopt_orphans, extra_signals, hide_memory,
    ignored_signals, kill_on_close, program, resume_when_orphaned, set_name,
};
