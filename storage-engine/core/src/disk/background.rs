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

/// While the disk has clients, no read starts with so many bytes in flight, whatever the rate: a client may queue behind all of them.
const IN_FLIGHT_BYTES_MAX: u64 = 256 << 10;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct BackgroundReads {
    /// In the order of their arrival, with its time.
    waiting: VecDeque<(MapRead, Timestamp)>,
    /// The length of each read that the disk was asked for.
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

    /// A read of the disk has ended, in the background or not.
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

    /// When the rate allows the next one, if one waits.
    pub(crate) fn background_deadline(&self) -> Option<Timestamp> {
        (!self.background.waiting.is_empty()).then(|| self.throttle.background_ready())
    }

    /// Asks the disk for blocks of a background read. Its latency is no client's.
    pub(crate) fn read_in_background(&mut self, offset: u64, length: u32, purpose: ReadPurpose) {
        self.read(offset, length, purpose);
        self.background.in_flight.insert(self.io.last().0, length);
        self.background.bytes += u64::from(length);
    }

    /// Sends back those that have waited too long.
    pub(crate) fn expire_background_reads(&mut self) {
        while let Some((_, since)) = self.background.waiting.front()
            && self.now.since(*since) >= self.config.timing.request_timeout / 2
            && let Some((read, _)) = self.background.waiting.pop_front()
        {
            self.reply(read.group, read.origin, GatewayResult::Retry);
        }
    }
}
