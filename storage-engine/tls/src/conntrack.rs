//! The addresses that a TCP connection had before this machine's packet filter translated them.
//!
//! Connection tracking has exactly one entry whose replies go from an accepted socket to its peer, and that entry has the addresses of the
//! client's socket. `SO_ORIGINAL_DST` would not do: it lacks the client's own port, which the kernel may have changed to one that
//! another user's socket has. The question needs `CAP_NET_ADMIN`.

use std::net::{IpAddr, SocketAddr};

use bytes::{Buf as _, BufMut as _};
use nix::libc::{AF_INET, AF_INET6, IPPROTO_TCP};
use nix::sys::socket::SockProtocol;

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

/// The source and the destination of the connection that was accepted at `own` from `peer`, as its client sees them.
/// `None` if it is not tracked, or the kernel does not say.
pub(crate) fn original(peer: SocketAddr, own: SocketAddr) -> Option<(SocketAddr, SocketAddr)> {
    let (family, ip_kinds): (i32, [u16; 2]) = match peer.ip().to_canonical() {
        IpAddr::V4(_) => (AF_INET, IP_V4),
        IpAddr::V6(_) => (AF_INET6, IP_V6),
    };
    let mut ips: Vec<u8> = Vec::new();
    let mut ports: Vec<u8> = attribute(PROTOCOL_NUMBER, &[u8::try_from(IPPROTO_TCP).ok()?])?;
    for (end, address) in [own, peer].into_iter().enumerate() {
        ips.extend(match address.ip().to_canonical() {
            IpAddr::V4(ip) => attribute(ip_kinds[end], &ip.octets())?,
            IpAddr::V6(ip) => attribute(ip_kinds[end], &ip.octets())?,
        });
        ports.extend(attribute(PORTS[end], &address.port().to_be_bytes())?);
    }
    let mut reply: Vec<u8> = attribute(TUPLE_IP | NESTED, &ips)?;
    reply.extend(attribute(TUPLE_PROTOCOL | NESTED, &ports)?);
    let mut request: Vec<u8> = vec![u8::try_from(family).ok()?, 0, 0, 0];
    request.extend(attribute(TUPLE_REPLY | NESTED, &reply)?);
    let answer: Vec<u8> = netlink::ask(SockProtocol::NetlinkNetFilter, CT_GET, &request).ok()?;
    let tuple: &[u8] = find(answer.get(HEADER_BYTES..)?, TUPLE_ORIGINAL)?;
    let address = |end: usize| -> Option<SocketAddr> {
        let octets: &[u8] = find(find(tuple, TUPLE_IP)?, ip_kinds[end])?;
        let ip: IpAddr = match <[u8; 4]>::try_from(octets) {
            Ok(octets) => octets.into(),
            Err(_) => <[u8; 16]>::try_from(octets).ok()?.into(),
        };
        let mut port: &[u8] = find(find(tuple, TUPLE_PROTOCOL)?, PORTS[end])?;
        Some(SocketAddr::new(ip, port.try_get_u16().ok()?))
    };
    address(0).zip(address(1))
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
