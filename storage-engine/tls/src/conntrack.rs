//! The addresses that a TCP connection had before this machine's packet filter translated them.
//!
//! `SO_ORIGINAL_DST` tells any process whether a connection is tracked, and where its client sent it. It lacks the client's own port, which
//! the kernel may have changed to one that another user's socket has. The connection's entry has that, but reading it needs
//! `CAP_NET_ADMIN`. Without it, a connection with a translated destination has no known client.
//!
//! The kernel finds an entry by either of its directions, whichever the question names. One that it has picked up in mid-stream may have
//! the server as its origin, and the server's socket must not be taken for the client's. So both directions of an answer are checked.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf as _, BufMut as _};
use nix::libc::{AF_INET, AF_INET6, EACCES, EINVAL, EOPNOTSUPP, EPERM, EPROTONOSUPPORT, IPPROTO_TCP};
use nix::sys::socket::SockProtocol;
use rustix::net::sockopt::{ip_original_dst, ipv6_original_dst};

use crate::netlink;

/// Constants from `linux/netfilter/nfnetlink_conntrack.h` and `linux/netlink.h`.
const CT_GET: u16 = 0x101;
const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const TUPLE_IP: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
const PROTOCOL_NUMBER: u16 = 1;
const NESTED: u16 = 0x8000;
/// The attributes of a tuple's source and destination.
const IP_V4: [u16; 2] = [1, 2];
const IP_V6: [u16; 2] = [3, 4];
const PORTS: [u16; 2] = [2, 3];
/// The length of an attribute's header, and of an `nfgenmsg`.
const HEADER_BYTES: usize = 4;

/// The errors with which the kernel says that this process will never read an entry: it lacks the right, or a module is missing.
const LASTING: [i32; 5] = [EPERM, EACCES, EPROTONOSUPPORT, EOPNOTSUPP, EINVAL];

/// A source and a destination.
pub(crate) type Ends = (SocketAddr, SocketAddr);

/// What the packet filter has done to a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Translation {
    /// The client's socket has the addresses that the server sees.
    Unchanged,
    /// The client's socket has these.
    From(Ends),
}

/// How the connection was translated that `accepted` has at `own` from `peer`.
///
/// # Errors
/// If it may have been, and the kernel does not say how.
pub(crate) fn translation(accepted: BorrowedFd<'_>, peer: SocketAddr, own: SocketAddr) -> io::Result<Translation> {
    // For a module that is missing, the kernel runs `modprobe` at every question, and waits for it.
    static IS_UNREADABLE: AtomicBool = AtomicBool::new(false);
    let (peer, own): Ends = (bare(peer), bare(own));
    let sent_to: Option<SocketAddr> = match peer {
        SocketAddr::V4(_) => ip_original_dst(accepted).ok().map(SocketAddr::V4),
        SocketAddr::V6(_) => ipv6_original_dst(accepted).ok().map(SocketAddr::V6),
    };
    let Some(sent_to) = sent_to else {
        return Ok(Translation::Unchanged);
    };
    let unknown = || io::Error::other("its address is translated, and reading the original one needs CAP_NET_ADMIN");
    if !IS_UNREADABLE.load(Ordering::Relaxed) {
        let request: Vec<u8> = request((own, peer)).ok_or(io::ErrorKind::InvalidInput)?;
        match netlink::ask(SockProtocol::NetlinkNetFilter, CT_GET, &request) {
            Ok(entry) => return read(&entry, peer, own).ok_or_else(|| io::ErrorKind::InvalidData.into()),
            Err(error) if error.raw_os_error().is_some_and(|number| LASTING.contains(&number)) => {
                IS_UNREADABLE.store(true, Ordering::Relaxed);
            }
            Err(error) => return Err(error),
        }
    }
    (bare(sent_to) == own)
        .then_some(Translation::Unchanged)
        .ok_or_else(unknown)
}

/// The address as connection tracking has it: without a scope, and IPv4 not mapped to IPv6.
fn bare(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

const fn family(address: SocketAddr) -> (i32, [u16; 2]) {
    match address {
        SocketAddr::V4(_) => (AF_INET, IP_V4),
        SocketAddr::V6(_) => (AF_INET6, IP_V6),
    }
}

fn request(reply: Ends) -> Option<Vec<u8>> {
    let mut request: Vec<u8> = vec![u8::try_from(family(reply.0).0).ok()?, 0, 0, 0];
    request.extend(tuple(TUPLE_REPLY, reply)?);
    Some(request)
}

fn tuple(direction: u16, (from, to): Ends) -> Option<Vec<u8>> {
    let mut ips: Vec<u8> = Vec::new();
    let mut ports: Vec<u8> = attribute(PROTOCOL_NUMBER, &[u8::try_from(IPPROTO_TCP).ok()?])?;
    for (end, address) in [from, to].into_iter().enumerate() {
        ips.extend(match address.ip() {
            IpAddr::V4(ip) => attribute(IP_V4[end], &ip.octets())?,
            IpAddr::V6(ip) => attribute(IP_V6[end], &ip.octets())?,
        });
        ports.extend(attribute(PORTS[end], &address.port().to_be_bytes())?);
    }
    let mut both: Vec<u8> = attribute(TUPLE_IP | NESTED, &ips)?;
    both.extend(attribute(TUPLE_PROTOCOL | NESTED, &ports)?);
    attribute(direction | NESTED, &both)
}

/// `None` if the entry is incomplete, or not that of a connection from `peer` to `own`.
fn read(entry: &[u8], peer: SocketAddr, own: SocketAddr) -> Option<Translation> {
    let address = |direction: u16, end: usize| -> Option<SocketAddr> {
        let tuple: &[u8] = find(entry.get(HEADER_BYTES..)?, direction)?;
        let octets: &[u8] = find(find(tuple, TUPLE_IP)?, family(peer).1[end])?;
        let ip: IpAddr = match <[u8; 4]>::try_from(octets) {
            Ok(octets) => octets.into(),
            Err(_) => <[u8; 16]>::try_from(octets).ok()?.into(),
        };
        let mut port: &[u8] = find(find(tuple, TUPLE_PROTOCOL)?, PORTS[end])?;
        Some(SocketAddr::new(ip, port.try_get_u16().ok()?))
    };
    let ends = |direction: u16| address(direction, 0).zip(address(direction, 1));
    let (original, reply): (Ends, Ends) = (ends(TUPLE_ORIGINAL)?, ends(TUPLE_REPLY)?);
    if [original, reply] == [(peer, own), (own, peer)] || [original, reply] == [(own, peer), (peer, own)] {
        return Some(Translation::Unchanged);
    }
    (reply == (own, peer)).then_some(Translation::From(original))
}

fn attribute(kind: u16, value: &[u8]) -> Option<Vec<u8>> {
    let mut bytes: Vec<u8> = Vec::new();
    bytes.put_u16_ne(u16::try_from(HEADER_BYTES + value.len()).ok()?);
    bytes.put_u16_ne(kind);
    bytes.put_slice(value);
    bytes.resize(bytes.len().next_multiple_of(HEADER_BYTES), 0);
    Some(bytes)
}

/// The value of the attribute of this kind.
fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let mut header: &[u8] = attributes.get(..HEADER_BYTES)?;
        let length: usize = usize::from(header.get_u16_ne());
        let value: &[u8] = attributes.get(HEADER_BYTES..length)?;
        if header.get_u16_ne() & !NESTED == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(HEADER_BYTES)..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(original: Ends, reply: Ends) -> Vec<u8> {
        [request(reply).unwrap(), tuple(TUPLE_ORIGINAL, original).unwrap()].concat()
    }

    #[test]
    fn only_a_complete_entry_whose_replies_come_from_the_server_names_another_client() {
        for ip in ["127.0.0.1", "::1"] {
            let [own, peer, client, alias] = [1, 2, 3, 4].map(|port| SocketAddr::new(ip.parse().unwrap(), port));
            let translated = entry((client, alias), (own, peer));
            for (answer, expected) in [
                (translated.clone(), Some(Translation::From((client, alias)))),
                (entry((peer, own), (own, peer)), Some(Translation::Unchanged)),
                (entry((own, peer), (peer, own)), Some(Translation::Unchanged)),
                (entry((own, peer), (alias, own)), None),
                (entry((peer, own), (own, client)), None),
            ] {
                assert_eq!(read(&answer, peer, own), expected);
            }
            for length in 0..translated.len() {
                assert_eq!(read(&translated[..length], peer, own), None);
            }
        }
    }
}
