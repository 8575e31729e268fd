//! Retries the reads of recovery a few times before they count as failed: disks have transient errors, and one failed read can get the
//! whole disk refused.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::LogRead;
use crate::event::{DiskFault, IoId, ReadRange};

/// A read is tried this many times before it counts as failed.
const READ_TRIES: u32 = 3;

struct Attempt<P> {
    read: LogRead,
    purpose: P,
    /// How many earlier attempts have failed.
    tried: u32,
}

/// A read that has succeeded, or has failed its last attempt.
pub(crate) struct EndedRead<P> {
    pub(crate) read: LogRead,
    /// The purpose with which the read was started.
    pub(crate) purpose: P,
    pub(crate) result: Result<Bytes, DiskFault>,
}

/// The reads in flight, each with its purpose.
pub(crate) struct RetriedReads<P> {
    attempts: BTreeMap<IoId, Attempt<P>>,
}

impl<P> RetriedReads<P> {
    pub(crate) const fn new() -> Self {
        Self {
            attempts: BTreeMap::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.attempts.len()
    }

    /// Forgets all reads in flight, so that their results are ignored.
    pub(crate) fn clear(&mut self) {
        self.attempts.clear();
    }

    pub(crate) fn begin(
        &mut self,
        range: ReadRange,
        purpose: P,
        io_ids: &mut impl FnMut() -> IoId,
        out: &mut Vec<LogRead>,
    ) {
        self.attempt(range, purpose, 0, io_ids, out);
    }

    /// Handles a completed read. Returns `None` if it is retried, or is unknown.
    pub(crate) fn ended(
        &mut self,
        io: IoId,
        result: Result<Bytes, DiskFault>,
        io_ids: &mut impl FnMut() -> IoId,
        out: &mut Vec<LogRead>,
    ) -> Option<EndedRead<P>> {
        let Attempt { read, purpose, tried } = self.attempts.remove(&io)?;
        // A short read is not retried, because the device would end too early again.
        if matches!(result, Err(DiskFault::Os(_))) && tried + 1 < READ_TRIES {
            let LogRead { offset, length, .. } = read;
            self.attempt(ReadRange { offset, length }, purpose, tried + 1, io_ids, out);
            return None;
        }
        Some(EndedRead { read, purpose, result })
    }

    fn attempt(
        &mut self,
        range: ReadRange,
        purpose: P,
        tried: u32,
        io_ids: &mut impl FnMut() -> IoId,
        out: &mut Vec<LogRead>,
    ) {
        let ReadRange { offset, length } = range;
        let io = io_ids();
        let read = LogRead { io, offset, length };
        self.attempts.insert(io, Attempt { read, purpose, tried });
        out.push(read);
    }
}
