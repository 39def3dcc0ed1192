//! Socket options and non-blocking I/O for clients and servers.

use std::io::{self, Read as _};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use ticketing_proto::limits::{MAX_BATCH, MAX_OWED, MAX_UNSENT, READ_BUFFER_LEN, SILENT_WAITER_TIMEOUT};

/// The idle time before the first keepalive probe, the time between probes, and their number (`TR-11`).
const KEEPALIVE: (Duration, Duration, u32) = (Duration::from_secs(60), Duration::from_secs(10), 3);
/// The timeout counts from the last packet received, so the idle time and the last interval both shorten the
/// outage that a live peer survives.
const FAST_KEEPALIVE: (Duration, Duration, u32) =
    (Duration::from_secs(1), Duration::from_secs(1), SILENT_WAITER_TIMEOUT.as_secs() as u32 - 1);

/// The listen backlog, which the OS may cap. It is large because a client whose SYN is dropped during a burst
/// retries only after a second.
const BACKLOG: i32 = 4096;
/// The `TCP_NOTSENT_LOWAT` threshold. The kernel can exceed it by one write, which is at most one batch of
/// replies.
const NOTSENT_LOWAT: usize = 4096;
/// The size of an `A` reply with a 128-byte key (`FR-5`), plus an upper bound on the TLS overhead.
const LONGEST_REPLY: usize = 146 + 29;
const _: () = assert!(NOTSENT_LOWAT + MAX_BATCH * LONGEST_REPLY <= MAX_UNSENT);
/// The maximum number of reads from a connection before its timeout is handled.
#[doc(hidden)]
pub const READS_OF_OVERDUE: usize = MAX_OWED / READ_BUFFER_LEN;
/// The maximum number of connections accepted before yielding.
#[doc(hidden)]
pub const ACCEPTS_PER_TURN: usize = 64;
/// The delay before retrying a failed accept, such as when file descriptors or memory are exhausted.
#[doc(hidden)]
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Enables `TCP_NODELAY` and dead-peer detection with TCP keepalive (`TR-1`, `TR-11`).
///
/// # Errors
/// Returns the OS error.
pub fn configure<'a>(stream: impl Into<SockRef<'a>>) -> io::Result<()> {
    let socket = stream.into();
    socket.set_tcp_nodelay(true)?;
    set_fast_keepalive(socket, false)
}

/// Makes the OS drop the connection after 10 s without a packet from the peer's host, or restores the ordinary
/// 90 s (`TR-11`). A live host answers the probes, however quiet its application is.
///
/// # Errors
/// Returns the OS error.
pub fn set_fast_keepalive<'a>(stream: impl Into<SockRef<'a>>, is_enabled: bool) -> io::Result<()> {
    let socket = stream.into();
    let (idle, interval, probes) = if is_enabled { FAST_KEEPALIVE } else { KEEPALIVE };
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(probes),
    )?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    socket.set_tcp_user_timeout(Some(idle + interval * probes))?;
    Ok(())
}

/// Applies [`configure`] to an accepted connection and, on Linux and Android, limits unsent data in the
/// kernel.
///
/// Without the limit, the kernel would buffer megabytes for a client that does not read. With it, replies
/// stay in the server, which can count them (`AD-5`) and revoke undelivered grants (`AD-6`).
///
/// # Errors
/// Returns the OS error.
pub fn configure_accepted<'a>(stream: impl Into<SockRef<'a>>) -> io::Result<()> {
    let socket = stream.into();
    #[cfg(any(target_os = "linux", target_os = "android"))]
    socket.set_tcp_notsent_lowat(NOTSENT_LOWAT as u32)?;
    configure(socket)
}

/// Makes closing the socket reset the connection, so that the kernel discards unsent data immediately
/// (`AD-6`).
///
/// # Errors
/// Returns the OS error.
pub fn reset_at_close<'a>(stream: impl Into<SockRef<'a>>) -> io::Result<()> {
    stream.into().set_linger(Some(Duration::ZERO))
}

/// The maximum number of bytes written between two polls for writability.
#[cfg(any(target_os = "linux", target_os = "android"))]
const MAX_UNPOLLED: usize = MAX_UNSENT - NOTSENT_LOWAT;

/// Writes replies while keeping the kernel's unsent data small (`AD-6`).
///
/// Linux appends to the pending segment without checking `TCP_NOTSENT_LOWAT`, so the writer periodically
/// polls for writability. It also coalesces consecutive reply batches (`FR-11`) with `MSG_MORE`, because a
/// packet per batch is expensive for both hosts. Platforms other than Linux and Android use plain writes.
#[derive(Default, Debug)]
pub struct Writer {
    /// The bytes written since the last poll for writability.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    unpolled: usize,
    /// Whether the last write used `MSG_MORE`, so that the kernel may be holding data back.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    is_corked: bool,
}

impl Writer {
    /// Writes to a non-blocking socket, ignoring the runtime's cached readiness. On Linux, never raises
    /// `SIGPIPE`.
    ///
    /// If `is_followed` is set and all bytes are accepted, the caller must immediately write again or
    /// [`flush`](Self::flush).
    ///
    /// # Errors
    /// Returns the OS error. After `WouldBlock`, wait for a writable event before retrying.
    pub fn write_now<'a>(
        &mut self,
        stream: impl Into<SockRef<'a>>,
        bytes: &[u8],
        is_followed: bool,
    ) -> io::Result<usize> {
        let socket = stream.into();
        cfg_select! {
            any(target_os = "linux", target_os = "android") => {
                use rustix::event::{PollFd, PollFlags, Timespec, poll};
                use rustix::net::{SendFlags, send};
                if self.unpolled + bytes.len() > MAX_UNPOLLED {
                    self.flush(&*socket)?;
                    let mut fds = [PollFd::new(&*socket, PollFlags::OUT)];
                    let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
                    // A poll that finds the socket full also makes the kernel raise an event when it becomes
                    // writable.
                    if rustix::io::retry_on_intr(|| poll(&mut fds, Some(&no_wait)))? == 0 {
                        return Err(io::ErrorKind::WouldBlock.into());
                    }
                    self.unpolled = 0;
                }
                // Do not hold data back if the next write will poll, because the data would have to be flushed
                // first.
                let cork = is_followed && self.unpolled + 2 * bytes.len() <= MAX_UNPOLLED;
                let flags = if cork { SendFlags::NOSIGNAL | SendFlags::MORE } else { SendFlags::NOSIGNAL };
                let written = send(&*socket, bytes, flags)?;
                self.unpolled += written;
                self.is_corked = cork;
                Ok(written)
            }
            _ => {
                let _ = is_followed;
                socket.send(bytes)
            }
        }
    }

    /// Sends any bytes held back for coalescing.
    ///
    /// # Errors
    /// Returns the OS error.
    pub fn flush<'a>(&mut self, stream: impl Into<SockRef<'a>>) -> io::Result<()> {
        cfg_select! {
            any(target_os = "linux", target_os = "android") => {
                if core::mem::take(&mut self.is_corked) {
                    // Setting `TCP_NODELAY` again flushes the pending segment.
                    stream.into().set_tcp_nodelay(true)?;
                }
            }
            _ => {
                drop(stream);
            }
        }
        Ok(())
    }
}

/// Reads from a non-blocking socket, ignoring the runtime's cached readiness. Returns `None` if the read
/// would block.
///
/// # Errors
/// Returns the OS error.
pub fn read_now<'a>(stream: impl Into<SockRef<'a>>, buf: &mut [u8]) -> io::Result<Option<usize>> {
    let socket = stream.into();
    loop {
        return match (&*socket).read(buf) {
            Ok(len) => Ok(Some(len)),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        };
    }
}

/// Returns the number of written bytes that the peer has not acknowledged (`AD-6`), or `None` if the OS does
/// not report it.
#[must_use]
pub fn unacknowledged<'a>(stream: impl Into<SockRef<'a>>) -> Option<usize> {
    let socket = stream.into();
    cfg_select! {
        any(target_os = "linux", target_os = "android") => {
            use rustix::ioctl::{Getter, Opcode};
            #[expect(unsafe_code, reason = "no safe API exposes TIOCOUTQ")]
            // SAFETY: TIOCOUTQ, which is called SIOCOUTQ for sockets, writes one int and does nothing else.
            let count = unsafe {
                let getter = Getter::<{ libc::TIOCOUTQ as Opcode }, libc::c_int>::new();
                rustix::ioctl::ioctl(&*socket, getter)
            };
            count.ok().and_then(|count| count.try_into().ok())
        }
        _ => {
            let _ = socket;
            None
        }
    }
}

/// Creates a non-blocking listener on `address`.
///
/// An IPv6 address accepts only IPv6 connections. On Unix, `SO_REUSEADDR` allows binding while old
/// connections linger. Two servers can never share a port.
///
/// # Errors
/// Returns the OS error, with the address added to its message.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listen = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_nonblocking(true)?;
        // On Windows the same option would let two servers share the port.
        #[cfg(unix)]
        socket.set_reuse_address(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        Ok(socket.into())
    };
    listen().map_err(|error: io::Error| {
        io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
    })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write as _;
    use std::net::{Ipv4Addr, TcpStream};
    use std::os::unix::thread::JoinHandleExt as _;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;

    use super::*;

    fn connected() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("bound to loopback");
        let ours = TcpStream::connect(listener.local_addr().expect("a local address")).expect("connected");
        (ours, listener.accept().expect("a connected socket").0)
    }

    /// A signal that interrupts the poll for writability must not be reported as a write error.
    #[test]
    fn write_to_a_full_socket_would_block_despite_signals() {
        let (_peer, mut full) = connected();
        full.set_nonblocking(true).expect("a socket");
        while full.write(&[0; 4096]).is_ok() {}
        signal_hook::flag::register(libc::SIGUSR1, Arc::default()).expect("handler registered");
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let writer = thread::spawn(move || {
            let mut writer = Writer { unpolled: MAX_UNPOLLED, is_corked: false };
            while !stopped.load(Ordering::Relaxed) {
                let error = writer.write_now(&full, b"x", false).expect_err("the socket is full");
                assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
            }
        });
        for _ in 0..100_000 {
            #[expect(unsafe_code, reason = "there is no safe way to send a signal to a thread")]
            // SAFETY: the thread is not joined yet.
            unsafe {
                libc::pthread_kill(writer.as_pthread_t(), libc::SIGUSR1);
            }
        }
        stop.store(true, Ordering::Relaxed);
        writer.join().expect("every write returned WouldBlock");
    }

    /// The kernel counts data held back by `MSG_MORE` as unsent, and would report the socket as full until it
    /// is flushed.
    #[test]
    fn corked_bytes_do_not_make_the_socket_full() {
        let (mut peer, ours) = connected();
        configure_accepted(&ours).expect("a connected socket");
        ours.set_nonblocking(true).expect("a socket");
        let mut writer = Writer::default();
        for _ in 0..10 {
            for len in [MAX_UNPOLLED / 2, MAX_UNPOLLED] {
                let written = writer.write_now(&ours, &vec![0; len], true).expect("the socket has capacity");
                assert_eq!(written, len);
            }
            peer.read_exact(&mut [0; MAX_UNPOLLED / 2 + MAX_UNPOLLED]).expect("all bytes arrive");
        }
    }

    /// TR-11
    #[test]
    fn the_fast_keepalive_probes_every_second_until_its_timeout() {
        let (_peer, ours) = connected();
        set_fast_keepalive(&ours, true).expect("a connected socket");
        let socket = SockRef::from(&ours);
        assert_eq!(socket.tcp_keepalive_time().expect("a socket"), Duration::from_secs(1));
        assert_eq!(socket.tcp_keepalive_interval().expect("a socket"), Duration::from_secs(1));
        assert_eq!(socket.tcp_keepalive_retries().expect("a socket"), 9);
        assert_eq!(socket.tcp_user_timeout().expect("a socket"), Some(Duration::from_secs(10)));
    }

    /// TR-1, TR-11
    #[test]
    fn both_ends_enable_keepalive_and_nodelay() {
        let (ours, accepted) = connected();
        configure(&ours).expect("a connected socket");
        configure_accepted(&accepted).expect("a connected socket");
        for stream in [ours, accepted] {
            let socket = SockRef::from(&stream);
            assert!(socket.tcp_nodelay().expect("a socket"));
            assert!(socket.keepalive().expect("a socket"));
            assert_eq!(socket.tcp_keepalive_time().expect("a socket"), Duration::from_secs(60));
            assert_eq!(socket.tcp_keepalive_interval().expect("a socket"), Duration::from_secs(10));
            assert_eq!(socket.tcp_keepalive_retries().expect("a socket"), 3);
            assert_eq!(socket.tcp_user_timeout().expect("a socket"), Some(Duration::from_secs(90)));
        }
    }
}
