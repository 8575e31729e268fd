//! Who owns a TCP socket of this machine.
//!
//! TCP carries no credentials, so the kernel is asked (`sock_diag(7)`). Two of its answers must not be believed:
//! - A socket that its process has closed has no inode, and is reported as root's.
//! - If the connection is gone, a listener on the client's port is reported instead.
//!
//! If the packet filter has translated the connection, no socket has the addresses that the server sees. Then those from before the
//! translation are looked up, but only if both are loopback addresses, which nothing from outside this machine has.

use std::io;
use std::net::{IpAddr, SocketAddr};

use bytes::{Buf as _, BufMut as _};
use nix::libc::{AF_INET, AF_INET6, ENOENT, IPPROTO_TCP};
use nix::sys::socket::SockProtocol;
use nix::unistd::Uid;

use crate::{conntrack, netlink};

/// From `linux/sock_diag.h`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The offset of the user id in an `inet_diag_msg`. The inode follows it.
const UID_OFFSET: usize = 64;
const TCP_LISTEN: u8 = 10;

/// Whether a user is root or this process's own user, and so could read its keys anyway.
pub fn is_trusted(user: Uid) -> bool {
    user.is_root() || user == Uid::effective()
}

/// The user whose open socket of this machine is connected from `from` to `to`.
///
/// # Errors
/// If the kernel knows no such socket, or cannot be asked.
pub fn client_owner(from: SocketAddr, to: SocketAddr) -> io::Result<Option<Uid>> {
    let owner = |from: SocketAddr, to: SocketAddr| -> io::Result<Option<Uid>> {
        Ok(find(from, to)?.and_then(|(state, user)| (state != TCP_LISTEN).then_some(user)))
    };
    let direct: io::Result<Option<Uid>> = owner(from, to);
    if matches!(direct, Ok(Some(_))) {
        return direct;
    }
    match conntrack::original(from, to) {
        Some((from, to)) if from.ip().is_loopback() && to.ip().is_loopback() => owner(from, to),
        _ => direct,
    }
}

/// Whether a trusted user listens at this address of this machine.
pub(crate) fn has_trusted_listener(address: SocketAddr) -> bool {
    // No connection has port 0, so the kernel answers with the listener.
    matches!(find(address, SocketAddr::new(address.ip(), 0)), Ok(Some((TCP_LISTEN, user))) if is_trusted(user))
}

/// The state and the user of a socket, unless it is closed.
fn find(from: SocketAddr, to: SocketAddr) -> io::Result<Option<(u8, Uid)>> {
    let answer: Vec<u8> = match netlink::ask(SockProtocol::NetlinkSockDiag, SOCK_DIAG_BY_FAMILY, &request(from, to)?) {
        // A kernel without the module answers as if there were no such socket.
        Err(error) if error.raw_os_error() == Some(ENOENT) => {
            return Err(io::Error::other(
                "the socket was not found: is the module tcp_diag available, and is its address not translated?",
            ));
        }
        answer => answer?,
    };
    let mut body: &[u8] = &answer;
    let state: u8 = body[1];
    body.advance(UID_OFFSET);
    let (uid, inode): (u32, u32) = (body.get_u32_ne(), body.get_u32_ne());
    Ok((inode != 0).then_some((state, Uid::from_raw(uid))))
}

/// An `inet_diag_req_v2` for one socket.
fn request(from: SocketAddr, to: SocketAddr) -> io::Result<Vec<u8>> {
    let byte = |number: i32| u8::try_from(number).map_err(io::Error::other);
    let is_v4: bool = from.ip().to_canonical().is_ipv4();
    let mut request: Vec<u8> = Vec::new();
    request.put_slice(&[byte(if is_v4 { AF_INET } else { AF_INET6 })?, byte(IPPROTO_TCP)?, 0, 0]);
    // Match sockets in any TCP state.
    request.put_u32_ne(u32::MAX);
    request.put_u16(from.port());
    request.put_u16(to.port());
    for address in [from, to] {
        match address.ip().to_canonical() {
            IpAddr::V4(address) => request.put_u128(u128::from(address.to_bits()) << 96),
            IpAddr::V6(address) => request.put_u128(address.to_bits()),
        }
    }
    request.put_u32_ne(match from {
        SocketAddr::V4(_) => 0,
        SocketAddr::V6(address) => address.scope_id(),
    });
    // Match any socket cookie (`INET_DIAG_NOCOOKIE`).
    request.put_u64_ne(u64::MAX);
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_on_the_client_s_port_is_not_the_client() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let found = client_owner(listener.local_addr().unwrap(), "127.0.0.1:1".parse().unwrap());
        assert_eq!(found.unwrap(), None);
    }
}
