//! Socket setup for `io_uring`: blocking mode, `TCP_NODELAY`, delayed acknowledgements, and timeouts that detect dead
//! peers.

use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use cairn_core::SEND_BYTES_MAX;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socket, sockopt};

/// `TCP_USER_TIMEOUT` for links to peers: how long sent bytes may stay unacknowledged. It outlasts a lost packet or
/// two, and is far shorter than the kernel's default of about 15 minutes.
const USER_TIMEOUT_MS: u32 = 10_000;
/// `TCP_USER_TIMEOUT` for clients, which may be suspended for a while. Without it, a client whose host died while it
/// was owed a reply would keep its volume for 15 minutes: the kernel sends no keepalives while bytes are
/// unacknowledged.
const CLIENT_TIMEOUT_MS: u32 = 60_000;
/// The idle time, in seconds, after which an accepted connection gets its first TCP keepalive probe.
const KEEPALIVE_IDLE_S: u32 = 15;
/// The interval between TCP keepalive probes, in seconds.
const KEEPALIVE_INTERVAL_S: u32 = 5;

/// Prepares a socket from tokio for io_uring. It must be blocking, because with `O_NONBLOCK` the ring would not wait
/// for it. A TCP socket also gets `TCP_NODELAY` and keepalive.
pub(crate) fn prepare_adopted(descriptor: &OwnedFd) -> nix::Result<()> {
    let flags = OFlag::from_bits_retain(fcntl(descriptor, FcntlArg::F_GETFL)?);
    fcntl(descriptor, FcntlArg::F_SETFL(flags - OFlag::O_NONBLOCK))?;
    // Sockets other than TCP have no such options, and need none.
    let _ = enable_keepalive(descriptor);
    Ok(())
}

/// Enables TCP keepalive, a user timeout and `TCP_NODELAY`. Without keepalive, an idle connection to a host that lost
/// power would stay open for ever. The user timeout overrides the probe count, so a dead client is dropped after a
/// minute, idle or not.
pub fn enable_keepalive(descriptor: &impl AsFd) -> nix::Result<()> {
    setsockopt(descriptor, sockopt::TcpNoDelay, &true)?;
    setsockopt(descriptor, sockopt::TcpUserTimeout, &CLIENT_TIMEOUT_MS)?;
    setsockopt(descriptor, sockopt::KeepAlive, &true)?;
    setsockopt(descriptor, sockopt::TcpKeepIdle, &KEEPALIVE_IDLE_S)?;
    setsockopt(descriptor, sockopt::TcpKeepInterval, &KEEPALIVE_INTERVAL_S)
}

/// Whether the other end has closed its side, even if what it sent before has not been read.
pub fn has_peer_left(socket: &impl AsFd) -> bool {
    has_event(socket, PollFlags::from_bits_retain(libc::POLLRDHUP))
}

/// Whether the other end is known to receive nothing more either. Over TCP, only a reset shows that.
pub(crate) fn is_disconnected(socket: &impl AsFd) -> bool {
    has_event(socket, PollFlags::POLLHUP)
}

fn has_event(socket: &impl AsFd, events: PollFlags) -> bool {
    let mut asked = [PollFd::new(socket.as_fd(), events)];
    // A failed `poll` says nothing about the peer. The next receive detects a broken connection.
    poll(&mut asked, PollTimeout::ZERO).is_ok_and(|told| told > 0)
}

/// Enables delayed ACKs, of at most 40 ms. An incoming link never sends, so the kernel would otherwise acknowledge each
/// message with a packet of its own, before it is processed. The kernel reverts to that after 40 ms of silence.
pub(crate) fn delay_acks(socket: &impl AsFd) {
    // This fails only for sockets other than TCP, which send no ACKs.
    let _ = rustix::net::sockopt::set_tcp_quickack(socket, false);
}

/// A TCP socket for an outgoing link.
pub(crate) fn for_link(address: &SocketAddr) -> nix::Result<OwnedFd> {
    let family = if address.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    let descriptor = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&descriptor, sockopt::TcpNoDelay, &true)?;
    setsockopt(&descriptor, sockopt::TcpUserTimeout, &USER_TIMEOUT_MS)?;
    limit_unsent(&descriptor, SEND_BYTES_MAX)?;
    Ok(descriptor)
}

/// Sets `TCP_NOTSENT_LOWAT`, so that a slow link's backlog stays in the send queue, where urgent messages can overtake
/// it.
#[allow(clippy::cast_possible_truncation, reason = "both sizes are small")]
pub(crate) fn limit_unsent(socket: &impl AsFd, bytes: usize) -> nix::Result<()> {
    let bytes: u32 = bytes as u32;
    let length: libc::socklen_t = size_of::<u32>() as libc::socklen_t;
    // SAFETY: the descriptor is open, and the kernel reads `length` bytes of `bytes`, which outlives the call.
    let status: libc::c_int = unsafe {
        libc::setsockopt(
            socket.as_fd().as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_NOTSENT_LOWAT,
            (&raw const bytes).cast(),
            length,
        )
    };
    Errno::result(status).map(drop)
}
