//! One question to the kernel, and its answer (`netlink(7)`).

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use bytes::{Buf as _, BufMut as _};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

/// Constants from `linux/netlink.h`.
const NLMSG_ERROR: u16 = 2;
const NLM_F_REQUEST: u16 = 1;
const HEADER_BYTES: usize = 16;

/// Sends a message of this kind, and returns the answer's body, cut or filled with zeros to about 1 KiB.
pub(crate) fn ask(protocol: SockProtocol, kind: u16, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut request: Vec<u8> = Vec::new();
    request.put_u32_ne(u32::try_from(HEADER_BYTES + question.len()).map_err(io::Error::other)?);
    request.put_u16_ne(kind);
    request.put_u16_ne(NLM_F_REQUEST);
    request.put_bytes(0, 8);
    request.put_slice(question);
    // The kernel answers before `send` returns, so nothing waits.
    let flags: SockFlag = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let kernel: OwnedFd = socket(AddressFamily::Netlink, SockType::Datagram, flags, protocol)?;
    send(kernel.as_raw_fd(), &request, MsgFlags::empty())?;
    let mut answer: [u8; 1024] = [0; 1024];
    recv(kernel.as_raw_fd(), &mut answer, MsgFlags::empty())?;
    let (header, mut body): (&[u8], &[u8]) = answer.split_at(HEADER_BYTES);
    if (&header[4..]).get_u16_ne() == NLMSG_ERROR {
        return Err(io::Error::from_raw_os_error(-body.get_i32_ne()));
    }
    Ok(body.to_vec())
}
