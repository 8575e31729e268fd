//! Who owns a TCP socket of this machine.
//!
//! TCP carries no credentials, so the kernel is asked (`sock_diag(7)`). These answers must not be believed:
//! - A socket that its process has closed has no inode, and is reported as root's.
//! - If the connection is gone, a listener on the client's port is reported instead.
//! - A socket that is still connecting may have taken over the addresses of one that has gone.
//! - If the packet filter has translated the connection, a socket with the addresses that the server sees belongs to another connection.
//!
//! So the addresses from before a translation are looked up, but only if both are loopback addresses, which nothing from outside this
//! network namespace has.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;

use bytes::{Buf as _, BufMut as _};
use nix::libc::{AF_INET, AF_INET6, ENOENT, IPPROTO_TCP};
use nix::sys::socket::SockProtocol;
use nix::unistd::Uid;

use crate::conntrack::{self, Translation};
use crate::netlink;

/// From `linux/sock_diag.h`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The offset of the user id in an `inet_diag_msg`. The inode follows it.
const UID_OFFSET: usize = 64;
const TCP_LISTEN: u8 = 10;
/// The states of a client that has connected and can receive: `TCP_ESTABLISHED`, `TCP_FIN_WAIT1` and `TCP_FIN_WAIT2`.
const CONNECTED: [u8; 3] = [1, 4, 5];

/// Whether a user is root or this process's own user, and so could read its keys anyway.
pub fn is_trusted(user: Uid) -> bool {
    user.is_root() || user == Uid::effective()
}

/// The user whose open socket of this machine has made the connection that `accepted` has from `from` to `to`.
///
/// # Errors
/// If the kernel knows no such socket, or cannot be asked.
pub fn client_owner(accepted: BorrowedFd<'_>, from: SocketAddr, to: SocketAddr) -> io::Result<Option<Uid>> {
    owner_by(from, to, || conntrack::translation(accepted, from, to), find)
}

fn owner_by(
    from: SocketAddr,
    to: SocketAddr,
    translation: impl Fn() -> io::Result<Translation>,
    find: impl Fn(SocketAddr, SocketAddr) -> io::Result<Option<(u8, Uid)>>,
) -> io::Result<Option<Uid>> {
    let found: Option<(u8, Uid)> = match translation()? {
        Translation::Unchanged => find(from, to)?,
        before @ Translation::From((from, to)) if from.ip().is_loopback() && to.ip().is_loopback() => {
            let found: Option<(u8, Uid)> = find(from, to)?;
            // A new connection with the same addresses would have replaced the entry.
            if translation()? == before { found } else { None }
        }
        Translation::From(_) => None,
    };
    Ok(found.and_then(|(state, user)| CONNECTED.contains(&state).then_some(user)))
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
                "the socket was not found: is the module tcp_diag available?",
            ));
        }
        answer => answer?,
    };
    let mut body: &[u8] = answer
        .get(UID_OFFSET..UID_OFFSET + 8)
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    let state: u8 = answer[1];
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
        let (from, to) = (listener.local_addr().unwrap(), "127.0.0.1:1".parse().unwrap());
        assert_eq!(owner_by(from, to, || Ok(Translation::Unchanged), find).unwrap(), None);
    }

    #[test]
    fn a_socket_of_root_counts_only_for_its_own_connection() {
        let [seen, own, client, alias] = [1, 2, 3, 4].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let (root, user) = (Uid::from_raw(0), Uid::from_raw(1000));
        // Root has every socket but the client's.
        let owner = |state: u8, mut answers: Vec<io::Result<Translation>>| {
            answers.reverse();
            let answers = std::cell::RefCell::new(answers);
            let sockets = |from: SocketAddr, _: SocketAddr| Ok(Some((state, if from == client { user } else { root })));
            let found = owner_by(seen, own, || answers.borrow_mut().pop().unwrap(), sockets);
            found.ok().flatten()
        };
        let from = |address: SocketAddr| Ok(Translation::From((address, alias)));
        assert_eq!(owner(1, vec![Ok(Translation::Unchanged)]), Some(root));
        assert_eq!(owner(2, vec![Ok(Translation::Unchanged)]), None);
        assert_eq!(owner(1, vec![from(client), from(client)]), Some(user));
        assert_eq!(owner(1, vec![from(seen), from(client)]), None);
        assert_eq!(owner(1, vec![from(([192, 0, 2, 1], 3).into())]), None);
        assert_eq!(owner(1, vec![Err(io::ErrorKind::PermissionDenied.into())]), None);
    }
}
