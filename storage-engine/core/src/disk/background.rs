//! The queue of background reads, which start when the disk's throttle allows (`pace::background`).
//!
//! A read waits here as a request, before its blocks are looked up, so it keeps no segment from
//! being reused. Its gateway limits how many it sends (`gateway::background`). One that has waited
//! for half a request timeout is sent back with `Retry`, so that a gateway can tell a throttled
//! replica from an unreachable one.

use std::collections::VecDeque;

use cairn_api::units::BLOCK_BYTES;
use cairn_format::peer::GatewayResult;

use super::base::{MapRead, Query};
use super::{DiskContext, ReadPurpose};
use crate::event::IoId;
use crate::ring::Ring;
use crate::time::Timestamp;

/// While the disk has clients, no background read starts with this many bytes in flight, whatever the rate limit,
/// because a client's read may queue behind all of them.
const IN_FLIGHT_BYTES_MAX: u64 = 256 << 10;

#[derive(Debug, Default)]
pub(crate) struct BackgroundReads {
    /// Reads that have not started, oldest first, each with its time of arrival.
    waiting: VecDeque<(MapRead, Timestamp)>,
    /// The length of each background read in flight, by I/O id.
    in_flight: Ring<u32>,
    bytes: u64,
}

impl BackgroundReads {
    pub(crate) fn push(&mut self, read: MapRead, now: Timestamp) {
        self.waiting.push_back((read, now));
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Accounts for a completed disk read. Ignores one that was not a background read.
    pub(super) fn ended(&mut self, io: IoId) {
        self.bytes -= self.in_flight.remove(io.0).map_or(0, u64::from);
    }
}

impl DiskContext {
    /// The next background read, if it may start now.
    pub(crate) fn next_background_read(&mut self) -> Option<MapRead> {
        if self.now < self.background_deadline()?
            || (self.background.bytes >= IN_FLIGHT_BYTES_MAX && self.throttle.has_clients(self.now))
        {
            return None;
        }
        let (read, _): (MapRead, Timestamp) = self.background.waiting.pop_front()?;
        if let Query::Blocks { blocks, .. } = read.query {
            self.throttle.background_read(self.now, u64::from(blocks) * BLOCK_BYTES);
        }
        Some(read)
    }

    /// When the rate limit allows the next background read; `None` if none waits.
    pub(crate) fn background_deadline(&self) -> Option<Timestamp> {
        (!self.background.waiting.is_empty()).then(|| self.throttle.background_ready())
    }

    /// Starts the disk read for a background request. It does not count towards the latency of clients.
    pub(crate) fn read_in_background(&mut self, offset: u64, length: u32, purpose: ReadPurpose) {
        self.read(offset, length, purpose);
        self.background.in_flight.insert(self.io.last().0, length);
        self.background.bytes += u64::from(length);
    }

    /// Answers background reads that have waited for half a request timeout with `Retry`.
    pub(crate) fn expire_background_reads(&mut self) {
        while let Some((_, since)) = self.background.waiting.front()
            && self.now.since(*since) >= self.config.timing.request_timeout / 2
            && let Some((read, _)) = self.background.waiting.pop_front()
        {
            self.reply(read.group, read.origin, GatewayResult::Retry);
        }
    }
}
