//! Platform-specific assumptions about socket readiness.

/// Whether a short read proves that the socket is drained, and a short write that it is full.
///
/// If so, the next event reports any change, which saves one system call per read. On other platforms, a
/// socket counts as ready until it returns `WouldBlock`. EOF is handled separately, because it may be pending
/// behind the data of a short read.
pub(crate) const SHORT_IO_CLEARS_READINESS: bool = cfg!(any(target_os = "linux", target_os = "android"));
