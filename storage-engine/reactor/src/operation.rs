//! Operations for the ring. Each owns everything the kernel touches (buffers, iovecs, addresses, the open file), and the
//! ring keeps it until its completion, so nothing can be freed early.

use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;

use bytes::Bytes;
use io_uring::{opcode, squeue, types};
use nix::sys::socket::{SockaddrLike, SockaddrStorage};

use crate::buffers::PooledBuf;
use crate::files::RingFile;

/// The most iovecs one operation takes: the kernel's `UIO_MAXIOV`.
pub(crate) const IOVECS_MAX: usize = 1024;

/// `IORING_RECVSEND_POLL_FIRST`: wait for the socket before trying it, because it is known to be empty. Kernels before 5.19 refuse the
/// whole operation for it.
const POLL_FIRST: u16 = 1;

/// Builds an entry for a file that is either registered or not.
macro_rules! on_file {
    ($file:expr, |$fd:ident| $build:expr) => {
        match $file.slot() {
            Some(slot) => {
                let $fd = types::Fixed(slot);
                $build
            }
            None => {
                let $fd = types::Fd($file.as_raw_fd());
                $build
            }
        }
    };
}

/// What the ring is asked to do.
pub(crate) enum Operation {
    /// A durable gathered write.
    Write(Box<GatherWrite>),
    /// A read of one buffer.
    Read(Box<BufferRead>),
    /// A gathered send.
    Send(Box<Sending>),
    /// A scattered receive.
    Receive(Box<Receiving>),
    /// A connection being made.
    Connect(Box<Connecting>),
    /// A read of the waker's eventfd.
    Wake(Box<WakeRead>),
}

impl Operation {
    /// The entry that asks the kernel for it. The pointers in it stay valid while `self` lives, wherever `self` moves:
    /// they point into boxes, vectors and buffers, never into `self` itself.
    pub(crate) fn entry(&mut self, has_poll_first: bool) -> squeue::Entry {
        match self {
            Self::Write(write) => write.entry(),
            Self::Read(read) => read.entry(),
            Self::Send(send) => send.entry(),
            Self::Receive(receive) => receive.entry(has_poll_first),
            Self::Connect(connect) => connect.entry(),
            Self::Wake(wake) => wake.entry(),
        }
    }
}

/// Whether a failed operation transferred nothing and only has to be retried.
pub(crate) fn is_transient(error: &std::io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN))
}

/// Buffers in order, and how far they have been transferred.
pub(crate) struct Gather {
    /// Never read: it only keeps alive the memory that `iovecs` points to.
    _buffers: Vec<Bytes>,
    iovecs: Vec<libc::iovec>,
    /// The first iovec that has bytes left.
    next: usize,
    left: u64,
    total: u64,
}

impl Gather {
    /// Buffers that adjoin in memory, as slices of one received payload do, share an iovec.
    pub(crate) fn new(buffers: Vec<Bytes>) -> Self {
        let mut iovecs: Vec<libc::iovec> = Vec::with_capacity(buffers.len());
        let mut total = 0;
        for buffer in buffers.iter().filter(|buffer| !buffer.is_empty()) {
            total += buffer.len() as u64;
            match iovecs.last_mut() {
                Some(last) if last.iov_base as usize + last.iov_len == buffer.as_ptr() as usize => {
                    last.iov_len += buffer.len();
                }
                _ => iovecs.push(libc::iovec {
                    iov_base: buffer.as_ptr().cast_mut().cast(),
                    iov_len: buffer.len(),
                }),
            }
        }
        Self {
            _buffers: buffers,
            iovecs,
            next: 0,
            left: total,
            total,
        }
    }

    /// Bytes not transferred yet.
    pub(crate) fn left(&self) -> u64 {
        self.left
    }

    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    /// The iovecs of the next operation.
    #[expect(clippy::cast_possible_truncation, reason = "at most IOVECS_MAX")]
    fn remaining(&mut self) -> (*mut libc::iovec, u32) {
        let count = (self.iovecs.len() - self.next).min(IOVECS_MAX);
        (self.iovecs[self.next..].as_mut_ptr(), count as u32)
    }

    /// Advances past `bytes` that have been transferred.
    pub(crate) fn advance(&mut self, bytes: u64) {
        assert!(bytes <= self.left, "no more can be transferred than was asked");
        self.left -= bytes;
        let mut bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        while bytes > 0 {
            let first = &mut self.iovecs[self.next];
            if first.iov_len <= bytes {
                bytes -= first.iov_len;
                self.next += 1;
            } else {
                first.iov_base = first.iov_base.wrapping_byte_add(bytes);
                first.iov_len -= bytes;
                bytes = 0;
            }
        }
    }
}

/// Writes buffers contiguously at an offset with `RWF_DSYNC`: the data is on the media when it completes.
pub(crate) struct GatherWrite {
    pub(crate) file: Rc<RingFile>,
    /// The disk offset of the first byte that has not been written yet.
    pub(crate) offset: u64,
    pub(crate) gather: Gather,
    /// The index of the io_uring registered buffer that contains all the data, if one does.
    pub(crate) registered: Option<u16>,
}

impl GatherWrite {
    fn entry(&mut self) -> squeue::Entry {
        let (iovecs, count) = self.gather.remaining();
        let offset = self.offset;
        on_file!(self.file, |fd| match self.registered {
            Some(index) => opcode::WritevFixed::new(fd, iovecs, count, index)
                .offset(offset)
                .rw_flags(libc::RWF_DSYNC)
                .build(),
            None => opcode::Writev::new(fd, iovecs, count)
                .offset(offset)
                .rw_flags(libc::RWF_DSYNC)
                .build(),
        })
    }
}

/// Reads one buffer.
pub(crate) struct BufferRead {
    pub(crate) file: Rc<RingFile>,
    /// The disk offset of the buffer's first byte.
    pub(crate) offset: u64,
    pub(crate) buffer: PooledBuf,
    /// Bytes read so far.
    pub(crate) done: usize,
    /// The index of the io_uring registered buffer that contains `buffer`, if one does.
    pub(crate) registered: Option<u16>,
}

impl BufferRead {
    #[expect(clippy::cast_possible_truncation, reason = "a read's length is 32 bits wide")]
    fn entry(&mut self) -> squeue::Entry {
        let offset = self.offset + self.done as u64;
        let rest = &mut self.buffer.as_mut_slice()[self.done..];
        let (pointer, length) = (rest.as_mut_ptr(), rest.len() as u32);
        on_file!(self.file, |fd| match self.registered {
            Some(index) => opcode::ReadFixed::new(fd, pointer, length, index)
                .offset(offset)
                .build(),
            None => opcode::Read::new(fd, pointer, length).offset(offset).build(),
        })
    }
}

/// An empty message header; an all-zero `msghdr` is one.
fn empty_message() -> libc::msghdr {
    // SAFETY: `msghdr` is plain data made of integers and pointers, for which all zeros is a valid value.
    unsafe { std::mem::zeroed() }
}

/// Sends buffers on a socket.
pub(crate) struct Sending {
    pub(crate) file: Rc<RingFile>,
    pub(crate) gather: Gather,
    /// Whether each short send completes the operation, so that a slow receiver can be told from a stopped one.
    pub(crate) reports_progress: bool,
    message: libc::msghdr,
}

impl Sending {
    pub(crate) fn new(file: Rc<RingFile>, buffers: Vec<Bytes>) -> Self {
        Self {
            file,
            gather: Gather::new(buffers),
            reports_progress: false,
            message: empty_message(),
        }
    }

    fn set_iovecs(&mut self) {
        let (iovecs, count) = self.gather.remaining();
        self.message.msg_iov = iovecs;
        self.message.msg_iovlen = count as _;
    }

    /// Sends without blocking, and returns the bytes sent. The socket usually accepts everything, which is faster than
    /// the ring and saves a loop iteration. The caller submits any rest to the ring, which also reports errors.
    pub(crate) fn send_now(&mut self) -> u64 {
        let before = self.gather.left();
        while self.gather.left() > 0 {
            self.set_iovecs();
            let flags = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;
            // SAFETY: the header points at iovecs that `self` owns, and those at buffers that it keeps alive; the descriptor is open
            // because `self.file` owns it.
            let sent = unsafe { libc::sendmsg(self.file.as_raw_fd(), &raw const self.message, flags) };
            match u64::try_from(sent) {
                Ok(bytes) if bytes > 0 => self.gather.advance(bytes),
                _ => break,
            }
        }
        before - self.gather.left()
    }

    /// `MSG_WAITALL` lets the kernel go on after a short send without a completion for each piece.
    fn entry(&mut self) -> squeue::Entry {
        self.set_iovecs();
        let message: *const libc::msghdr = &raw const self.message;
        let waits: libc::c_int = if self.reports_progress { 0 } else { libc::MSG_WAITALL };
        let flags = (libc::MSG_NOSIGNAL | waits) as u32;
        on_file!(self.file, |fd| opcode::SendMsg::new(fd, message).flags(flags).build())
    }
}

/// One destination buffer of a scattered receive.
pub(crate) enum Destination {
    /// Heap memory, for headers and other protocol bytes.
    Heap(Vec<u8>),
    /// A page-aligned buffer from the pool, for a payload.
    Pooled(PooledBuf),
}

impl Destination {
    fn as_mut_slice(&mut self) -> &mut [u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Pooled(buffer) => buffer.as_mut_slice(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Heap(bytes) => bytes.len(),
            Self::Pooled(buffer) => buffer.len(),
        }
    }

    /// Converts the buffer without copying it.
    pub(crate) fn into_bytes(self) -> Bytes {
        match self {
            Self::Heap(bytes) => bytes.into(),
            Self::Pooled(buffer) => buffer.into_bytes(),
        }
    }
}

/// The most destination buffers of one receive: a body, a payload and the header that follows.
pub(crate) const DESTINATIONS_MAX: usize = 3;

/// A scattered receive from a socket, which fills several destination buffers in order.
///
/// Bytes beyond them go to the [read-ahead buffer](Self::with_read_ahead). So a small message arrives in one call, and
/// is copied to its destination. A long one has its own buffer by the second call, and only its beginning is copied.
pub(crate) struct Receiving {
    pub(crate) file: Rc<RingFile>,
    pub(crate) destinations: Vec<Destination>,
    /// The bytes received so far, over all destination buffers.
    pub(crate) filled: usize,
    /// Whether the socket was empty at the last receive, so that the kernel should poll it before trying to read.
    pub(crate) poll_first: bool,
    ahead: Box<[u8]>,
    /// The range of the read-ahead buffer that has not been moved to a destination yet.
    waiting: Range<usize>,
    iovecs: [libc::iovec; DESTINATIONS_MAX + 1],
    message: libc::msghdr,
}

impl Receiving {
    pub(crate) fn new(file: Rc<RingFile>) -> Self {
        let nothing = libc::iovec {
            iov_base: std::ptr::null_mut(),
            iov_len: 0,
        };
        Self {
            file,
            destinations: Vec::with_capacity(DESTINATIONS_MAX),
            filled: 0,
            poll_first: false,
            ahead: Box::default(),
            waiting: 0..0,
            iovecs: [nothing; DESTINATIONS_MAX + 1],
            message: empty_message(),
        }
    }

    /// Creates a receive with a read-ahead buffer of `bytes`, for the data that follows the destination buffers.
    pub(crate) fn with_read_ahead(file: Rc<RingFile>, bytes: usize) -> Self {
        Self {
            ahead: vec![0; bytes].into(),
            ..Self::new(file)
        }
    }

    /// The total size of the destination buffers.
    fn capacity(&self) -> usize {
        self.destinations.iter().map(Destination::len).sum()
    }

    /// Whether a receive of `bytes` has filled all buffers, in which case the socket may hold more.
    pub(crate) fn is_filled_by(&self, bytes: u32) -> bool {
        self.filled + bytes as usize == self.capacity() + self.ahead.len()
    }

    /// Records a receive of `bytes`, and returns how many went to the destination buffers. The rest is read-ahead.
    pub(crate) fn landed(&mut self, bytes: u32) -> u32 {
        let free = u32::try_from(self.capacity() - self.filled).unwrap_or(u32::MAX);
        self.waiting = 0..bytes.saturating_sub(free) as usize;
        bytes.min(free)
    }

    /// The number of read-ahead bytes that have not been moved to a destination.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Copies out all bytes that were received but not consumed, in order.
    pub(crate) fn unread(&mut self) -> Vec<u8> {
        let mut bytes: Vec<u8> = Vec::new();
        for destination in &mut self.destinations {
            let length: usize = destination.len().min(self.filled - bytes.len());
            bytes.extend_from_slice(&destination.as_mut_slice()[..length]);
        }
        bytes.extend_from_slice(&self.ahead[self.waiting.clone()]);
        bytes
    }

    /// Moves read-ahead bytes into the current destination buffers, and returns how many fitted.
    pub(crate) fn move_read_ahead(&mut self) -> u32 {
        let (ahead, mut waiting) = (std::mem::take(&mut self.ahead), self.waiting.clone());
        let moved = self.fill(|place| {
            let bytes = place.len().min(waiting.len());
            place[..bytes].copy_from_slice(&ahead[waiting.start..][..bytes]);
            waiting.start += bytes;
            bytes
        });
        (self.ahead, self.waiting) = (ahead, waiting);
        u32::try_from(moved).unwrap_or(u32::MAX)
    }

    /// Calls `read` on the unfilled part of each destination buffer, until it returns a short count. Returns the total.
    pub(crate) fn fill(&mut self, mut read: impl FnMut(&mut [u8]) -> usize) -> usize {
        let (mut skip, mut total) = (self.filled, 0);
        for destination in &mut self.destinations {
            let length = destination.len();
            if skip >= length {
                skip -= length;
                continue;
            }
            let rest = &mut destination.as_mut_slice()[std::mem::take(&mut skip)..];
            let bytes = read(rest);
            total += bytes;
            if bytes < rest.len() {
                break;
            }
        }
        total
    }

    /// Points the message header at the unfilled buffers. The read-ahead must be empty, or bytes would be reordered.
    fn set_iovecs(&mut self) {
        debug_assert!(self.waiting.is_empty(), "received bytes are taken in order");
        let mut skip = self.filled;
        let mut count = 0;
        for destination in &mut self.destinations {
            let length = destination.len();
            if skip >= length {
                skip -= length;
                continue;
            }
            let rest = &mut destination.as_mut_slice()[skip..];
            self.iovecs[count] = libc::iovec {
                iov_base: rest.as_mut_ptr().cast(),
                iov_len: rest.len(),
            };
            count += 1;
            skip = 0;
        }
        assert!(count > 0, "a receive has room");
        if !self.ahead.is_empty() {
            self.iovecs[count] = libc::iovec {
                iov_base: self.ahead.as_mut_ptr().cast(),
                iov_len: self.ahead.len(),
            };
            count += 1;
        }
        self.message.msg_iov = self.iovecs.as_mut_ptr();
        self.message.msg_iovlen = count as _;
    }

    fn entry(&mut self, has_poll_first: bool) -> squeue::Entry {
        self.set_iovecs();
        let message: *mut libc::msghdr = &raw mut self.message;
        let priority = if self.poll_first && has_poll_first {
            POLL_FIRST
        } else {
            0
        };
        on_file!(self.file, |fd| opcode::RecvMsg::new(fd, message)
            .ioprio(priority)
            .build())
    }

    /// Receives what is there without waiting; `None` when nothing is.
    pub(crate) fn receive_now(&mut self) -> std::io::Result<Option<usize>> {
        self.set_iovecs();
        // SAFETY: the header points at `self.iovecs`, and those at buffers that `self` owns; all stay put during the
        // call, and the descriptor is open because `self.file` owns it.
        let received = unsafe { libc::recvmsg(self.file.as_raw_fd(), &raw mut self.message, libc::MSG_DONTWAIT) };
        if let Ok(bytes) = usize::try_from(received) {
            return Ok(Some(bytes));
        }
        let error = std::io::Error::last_os_error();
        match error.kind() {
            std::io::ErrorKind::WouldBlock | std::io::ErrorKind::Interrupted => Ok(None),
            _ => Err(error),
        }
    }
}

/// Connects a socket.
pub(crate) struct Connecting {
    pub(crate) file: Rc<RingFile>,
    pub(crate) address: SockaddrStorage,
}

impl Connecting {
    fn entry(&mut self) -> squeue::Entry {
        let (pointer, length) = (self.address.as_ptr(), self.address.len());
        on_file!(self.file, |fd| opcode::Connect::new(fd, pointer, length).build())
    }
}

/// Reads an eventfd.
pub(crate) struct WakeRead {
    /// The eventfd, in blocking mode. It is not registered with the ring, because it is read only once per wakeup.
    pub(crate) event: Rc<OwnedFd>,
    pub(crate) count: [u8; 8],
}

impl WakeRead {
    fn entry(&mut self) -> squeue::Entry {
        let raw: RawFd = self.event.as_raw_fd();
        opcode::Read::new(types::Fd(raw), self.count.as_mut_ptr(), 8).build()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A receive of a few bytes.
    pub(crate) fn receive(file: Rc<RingFile>, poll_first: bool) -> Operation {
        let mut receiving = Receiving::new(file);
        receiving.destinations.push(Destination::Heap(vec![0; 16]));
        receiving.poll_first = poll_first;
        Operation::Receive(Box::new(receiving))
    }

    #[test]
    fn adjoining_buffers_share_an_iovec_and_short_transfers_go_on_where_they_stopped() {
        let whole = Bytes::from((0_u8..100).collect::<Vec<_>>());
        let other = Bytes::from_static(b"other");
        let mut gather = Gather::new(vec![whole.slice(..40), whole.slice(40..100), Bytes::new(), other]);
        assert_eq!((gather.total(), gather.iovecs.len()), (105, 2));
        gather.advance(99);
        assert_eq!((gather.left(), gather.next, gather.iovecs[0].iov_len), (6, 0, 1));
        gather.advance(3);
        assert_eq!((gather.left(), gather.next, gather.iovecs[1].iov_len), (3, 1, 3));
        gather.advance(3);
        assert_eq!(gather.left(), 0);
    }
}
