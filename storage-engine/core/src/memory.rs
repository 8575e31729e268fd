//! The allocator for payloads that the core produces itself, such as the output of a volume's cipher.
//!
//! The driver lends buffers that its disks and sockets can use without a copy. Payloads that the core only forwards stay in the buffers
//! in which they arrived.

use bytes::{Bytes, BytesMut};

/// The driver's allocator of payload buffers.
pub trait Memory: Send + Sync {
    /// A buffer of `length` bytes, all of which `fill` writes; page-aligned where the driver can.
    fn filled(&self, length: usize, fill: &mut dyn FnMut(&mut [u8])) -> Bytes;
}

/// Allocates payloads on the heap, for drivers that have no buffer pool.
#[derive(Clone, Copy, Debug, Default)]
pub struct Heap;

impl Memory for Heap {
    fn filled(&self, length: usize, fill: &mut dyn FnMut(&mut [u8])) -> Bytes {
        let mut buffer = BytesMut::zeroed(length);
        fill(&mut buffer);
        buffer.freeze()
    }
}
