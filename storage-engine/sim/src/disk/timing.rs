//! How long a capped disk takes: it serves requests in order, at a limited rate of bytes and of operations, with seeks and flushes.

/// A request counts as one operation for each of so many bytes, as on cloud disks.
const OPERATION_BYTES: u64 = 256 << 10;
/// A longer jump is a seek.
const SEEK_BYTES: u64 = 1 << 20;
const SECOND: u64 = 1_000_000_000;

/// What a disk can do. 0 is no limit, or no time.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskCaps {
    pub bytes_per_s: u64,
    pub iops: u64,
    pub seek_ns: u64,
    /// After each write, and no two share one.
    pub flush_ns: u64,
}

#[derive(Default)]
pub struct DiskQueue {
    busy_until: u64,
    head: u64,
}

impl DiskQueue {
    /// Queues a request, and returns how long it takes from now.
    pub fn serve(&mut self, caps: DiskCaps, now: u64, offset: u64, bytes: u64, is_write: bool) -> u64 {
        let transfer: Option<u64> = (bytes * SECOND).checked_div(caps.bytes_per_s);
        let operations: Option<u64> = (bytes.div_ceil(OPERATION_BYTES) * SECOND).checked_div(caps.iops);
        let seeks: bool = std::mem::replace(&mut self.head, offset + bytes).abs_diff(offset) > SEEK_BYTES;
        self.busy_until = self.busy_until.max(now)
            + transfer.max(operations).unwrap_or(0)
            + caps.seek_ns * u64::from(seeks)
            + caps.flush_ns * u64::from(is_write);
        self.busy_until - now
    }
}
