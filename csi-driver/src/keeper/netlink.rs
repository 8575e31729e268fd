//! The subset of generic netlink (`linux/genetlink.h`) that is needed to drive the kernel's NBD client.

use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use netlink_sys::{Socket, SocketAddr};
use nix::libc::NETLINK_GENERIC;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Message types and flags of `linux/netlink.h`.
const NLMSG_ERROR: u16 = 2;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const HEADER_BYTES: usize = 16;
/// The size of the netlink header plus the generic netlink header: command, version and two reserved bytes.
const GENERIC_BYTES: usize = HEADER_BYTES + 4;
/// The id of the generic netlink controller, which resolves family names to ids.
const CONTROLLER: u16 = 0x10;
const GET_FAMILY: u8 = 3;
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;
/// The timeout of a reply. The kernel queues it before `send` returns, so one that is late never comes.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);

/// Encoded netlink attributes: each a length, a type and a value, padded to four bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Attributes(Vec<u8>);

impl Attributes {
    pub(super) fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
        self.0.extend(length.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    pub(super) fn u32(self, kind: u16, value: u32) -> Self {
        self.bytes(kind, &value.to_ne_bytes())
    }

    pub(super) fn u64(self, kind: u16, value: u64) -> Self {
        self.bytes(kind, &value.to_ne_bytes())
    }

    pub(super) fn text(self, kind: u16, value: &str) -> Self {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    pub(super) fn nest(self, kind: u16, inner: &Self) -> Self {
        const NESTED: u16 = 1 << 15;
        self.bytes(kind | NESTED, &inner.0)
    }

    /// Iterates over the attributes' types and values, up to the first truncated one.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let mut rest = self.0.as_slice();
        std::iter::from_fn(move || {
            let length = usize::from(u16::from_ne_bytes(rest.get(..2)?.try_into().ok()?));
            let kind = u16::from_ne_bytes(rest.get(2..4)?.try_into().ok()?);
            let value = rest.get(4..length)?;
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            Some((kind & 0x3fff, value))
        })
    }

    pub(super) fn get_u32(&self, kind: u16) -> Option<u32> {
        let value = self.iter().find(|(found, _)| *found == kind)?.1;
        Some(u32::from_ne_bytes(value.try_into().ok()?))
    }
}

/// A generic netlink family, with its own socket.
pub(super) struct Family {
    socket: Socket,
    id: u16,
    version: u8,
    sequence: u32,
}

impl Family {
    /// Resolves a generic netlink family by name. Fails with `NotFound` if the kernel has none in this network
    /// namespace.
    pub(super) fn find(name: &str, version: u8) -> io::Result<Self> {
        let socket: Socket = Socket::new(NETLINK_GENERIC)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        let mut family = Self {
            socket,
            id: CONTROLLER,
            version: 1,
            sequence: 0,
        };
        let asked = Attributes::default().text(FAMILY_NAME, name);
        let about = family.call(GET_FAMILY, &asked)?;
        let id = about.iter().find(|(kind, _)| *kind == FAMILY_ID);
        let id = id.and_then(|(_, value)| Some(u16::from_ne_bytes(value.try_into().ok()?)));
        family.id = id.ok_or_else(|| io::Error::other("a family without a number"))?;
        family.version = version;
        Ok(family)
    }

    /// Runs a command, and returns the attributes of its answer, if it has one.
    pub(super) fn call(&mut self, command: u8, attributes: &Attributes) -> io::Result<Attributes> {
        self.sequence += 1;
        let length = u32::try_from(GENERIC_BYTES + attributes.0.len()).map_err(io::Error::other)?;
        let mut message = length.to_ne_bytes().to_vec();
        message.extend(self.id.to_ne_bytes());
        message.extend((NLM_F_REQUEST | NLM_F_ACK).to_ne_bytes());
        message.extend(self.sequence.to_ne_bytes());
        message.extend([0; 4]);
        message.extend([command, self.version, 0, 0]);
        message.extend(&attributes.0);
        self.socket.send(&message, 0)?;
        let mut answer = Attributes::default();
        loop {
            if !wait(&self.socket, ANSWER_TIME_MAX)? {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the kernel does not answer"));
            }
            let (received, _) = self.socket.recv_from_full()?;
            for message in messages(&received).filter(|message| message.sequence == self.sequence) {
                if message.kind == NLMSG_ERROR {
                    let code = message.body.get(..4).and_then(|code| code.try_into().ok());
                    return match code.map_or(-nix::libc::EIO, i32::from_ne_bytes) {
                        0 => Ok(answer),
                        code => Err(io::Error::from_raw_os_error(-code)),
                    };
                }
                answer = Attributes(message.body.get(4..).unwrap_or_default().to_vec());
            }
        }
    }
}

/// Waits until there is something to receive.
fn wait(socket: &Socket, limit: Duration) -> io::Result<bool> {
    let deadline = Instant::now() + limit;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let left = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], left) {
            Ok(count) => return Ok(count > 0),
            Err(nix::errno::Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// A received netlink message.
struct Message<'a> {
    kind: u16,
    sequence: u32,
    body: &'a [u8],
}

fn messages(mut rest: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(rest.get(..4)?.try_into().ok()?);
        let length = usize::try_from(length).ok()?;
        let message = Message {
            kind: u16::from_ne_bytes(rest.get(4..6)?.try_into().ok()?),
            sequence: u32::from_ne_bytes(rest.get(8..12)?.try_into().ok()?),
            body: rest.get(HEADER_BYTES..length)?,
        };
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_read_as_they_are_written() {
        let inner = Attributes::default().text(1, "abc").u32(2, 7);
        let all = Attributes::default().u64(5, 9).nest(8, &inner).u32(3, 4);
        let kinds: Vec<u16> = all.iter().map(|(kind, _)| kind).collect();
        assert_eq!(kinds, [5, 8, 3]);
        assert_eq!(all.get_u32(3), Some(4));
        let nested = Attributes(all.iter().nth(1).unwrap().1.to_vec());
        assert_eq!(nested, inner);
        assert_eq!(nested.iter().next(), Some((1, &b"abc\0"[..])));
    }

    #[test]
    fn the_kernel_answers() {
        // Every kernel has the controller; no kernel has the other one.
        let family = Family::find("nlctrl", 2).unwrap();
        assert_eq!(family.id, CONTROLLER);
        let missing = Family::find("no-such-family", 1).err().unwrap();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    }
}
