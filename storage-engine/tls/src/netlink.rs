//! One question to the kernel, and its answer (`netlink(7)`).

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use bytes::{Buf as _, BufMut as _};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

/// Constants from `linux/netlink.h`.
const NLMSG_ERROR: u16 = 2;
const NLM_F_REQUEST: u16 = 1;
const HEADER_BYTES: usize = 16;
/// A socket or a tracked connection is described in a few hundred bytes.
const ANSWER_BYTES_MAX: usize = 4096;

/// Sends a message of this kind, and returns the answer's body.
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
    let mut answer: [u8; ANSWER_BYTES_MAX] = [0; ANSWER_BYTES_MAX];
    let length: usize = recv(kernel.as_raw_fd(), &mut answer, MsgFlags::empty())?;
    body(&answer[..length]).map(<[u8]>::to_vec)
}

fn body(answer: &[u8]) -> io::Result<&[u8]> {
    let mut header: &[u8] = answer.get(..HEADER_BYTES).ok_or(io::ErrorKind::UnexpectedEof)?;
    let length: usize = usize::try_from(header.get_u32_ne()).map_err(io::Error::other)?;
    let mut body: &[u8] = answer.get(HEADER_BYTES..length).ok_or(io::ErrorKind::UnexpectedEof)?;
    if header.get_u16_ne() == NLMSG_ERROR {
        let number: i32 = body.try_get_i32_ne().map_err(|_| io::ErrorKind::UnexpectedEof)?;
        return Err(io::Error::from_raw_os_error(-number));
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_is_cut_short_is_an_error() {
        let mut answer = 20_u32.to_ne_bytes().to_vec();
        answer.resize(20, 7);
        assert_eq!(body(&answer).unwrap(), [7; 4]);
        assert!((0..20).all(|length| body(&answer[..length]).is_err()));
    }
}
