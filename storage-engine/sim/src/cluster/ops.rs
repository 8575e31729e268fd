//! Constructors of block requests, and the calls that assert their success.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, Tag};
use cairn_core::event::DeviceId;

use super::{Cluster, read_bytes};

pub const fn read(offset: u64, length: u32) -> BlockOp {
    BlockOp::Read { offset, length }
}

pub fn write(offset: u64, data: impl Into<Bytes>) -> BlockOp {
    let data: Bytes = data.into();
    BlockOp::Write { offset, data }
}

pub const fn trim(offset: u64, length: u64) -> BlockOp {
    BlockOp::Trim { offset, length }
}

pub const fn write_zeroes(offset: u64, length: u64, no_hole: bool) -> BlockOp {
    BlockOp::WriteZeroes {
        offset,
        length,
        no_hole,
    }
}

pub const fn status(offset: u64, length: u64, extents_max: u32) -> BlockOp {
    BlockOp::Status {
        offset,
        length,
        extents_max,
    }
}

impl Cluster {
    /// Sends a request that returns no data, and asserts that it succeeds.
    #[track_caller]
    pub fn perform(&mut self, number: usize, device: DeviceId, op: BlockOp) {
        assert_eq!(self.call(number, device, op), Ok(BlockReply::Done));
    }

    /// Writes, and asserts that the write succeeds.
    #[track_caller]
    pub fn write(&mut self, number: usize, device: DeviceId, offset: u64, data: impl Into<Bytes>) {
        self.perform(number, device, write(offset, data));
    }

    /// Reads, and asserts that the read succeeds.
    pub fn read(&mut self, number: usize, device: DeviceId, offset: u64, length: u32) -> Bytes {
        read_bytes(self.call(number, device, read(offset, length)))
    }

    /// Reads, and asserts that every byte is `byte`.
    #[track_caller]
    pub fn assert_filled(&mut self, number: usize, device: DeviceId, offset: u64, length: u32, byte: u8) {
        let is_filled: bool = self.read(number, device, offset, length) == vec![byte; length as usize];
        assert!(is_filled, "the {length} bytes at {offset} are not all {byte}");
    }

    /// Runs until a request has a reply, which is left to be taken. Returns false if none comes within `limit`.
    pub fn await_reply(&mut self, number: usize, device: DeviceId, tag: Tag, limit: Duration) -> bool {
        self.run_until(limit, |cluster| {
            cluster.nodes[number].replies.contains_key(&(device, tag))
        })
    }
}
