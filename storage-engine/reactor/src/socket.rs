//! Socket setup for `io_uring`: blocking mode, `TCP_NODELAY`, delayed acknowledgements, and timeouts that detect dead
//! peers.

use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use cairn_core::SEND_BYTES_MAX;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socket, sockopt};

/// How long bytes sent to a peer may stay unacknowledged, in milliseconds, before the kernel gives the link up: longer
/// than a lost packet or two, shorter than the quarter of an hour it would try on its own.
const USER_TIMEOUT_MS: u32 = 10_000;
/// The same for connections of clients. They may be suspended for a while, but one whose host died while it was owed a reply would keep its
/// volume for a quarter of an hour: with bytes unacknowledged, the kernel asks for no sign of life.
const CLIENT_TIMEOUT_MS: u32 = 60_000;
/// An adopted connection that has been silent for so many seconds is asked for a sign of life,
const KEEPALIVE_IDLE_S: u32 = 15;
/// and then at this interval, until the kernel's usual number of questions has gone unanswered.
const KEEPALIVE_INTERVAL_S: u32 = 5;

/// Makes a connection that tokio had usable here: blocking, because the ring waits for the socket itself and takes
/// `O_NONBLOCK` to mean that it should not; and without Nagle's delay.
pub(crate) fn prepare_adopted(descriptor: &OwnedFd) -> nix::Result<()> {
    let flags = OFlag::from_bits_retain(fcntl(descriptor, FcntlArg::F_GETFL)?);
    fcntl(descriptor, FcntlArg::F_SETFL(flags - OFlag::O_NONBLOCK))?;
    // Sockets other than TCP have no such options, and need none.
    let _ = notice_the_dead(descriptor);
    Ok(())
}

/// A connection whose other end has lost power, and which owes us nothing, says nothing for ever: keepalive asks. The longer limit
/// rules over the number of questions, so that both ways a client is gone after a minute.
pub fn notice_the_dead(descriptor: &impl AsFd) -> nix::Result<()> {
    setsockopt(descriptor, sockopt::TcpNoDelay, &true)?;
    setsockopt(descriptor, sockopt::TcpUserTimeout, &CLIENT_TIMEOUT_MS)?;
    setsockopt(descriptor, sockopt::KeepAlive, &true)?;
    setsockopt(descriptor, sockopt::TcpKeepIdle, &KEEPALIVE_IDLE_S)?;
    setsockopt(descriptor, sockopt::TcpKeepInterval, &KEEPALIVE_INTERVAL_S)
}

/// Whether the other end has closed its side, even if what it sent before has not been read.
pub fn has_peer_left(socket: &impl AsFd) -> bool {
    let mut asked = [PollFd::new(
        socket.as_fd(),
        PollFlags::from_bits_retain(libc::POLLRDHUP),
    )];
    // A refusal says nothing about the peer; a broken connection is found by the next receive.
    poll(&mut asked, PollTimeout::ZERO).is_ok_and(|told| told > 0)
}

/// Lets acknowledgements wait for the next bytes, at most 40 ms. A link is received on and never sent on, so the kernel would acknowledge each
/// message by itself: a packet more, before the message is even looked at. It goes back to that once nothing came for so long.
pub(crate) fn acknowledge_late(socket: &impl AsFd) {
    // Connections other than TCP acknowledge nothing.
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

/// Keeps the backlog of a slow link out of its socket, where nothing could overtake it.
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
