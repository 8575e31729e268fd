//! Counters for one disk (write latency and corruption), and for the traffic of the volumes that its thread serves.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use cairn_api::ids::{DiskId, GroupId};
use cairn_core::event::Damage;

use super::StageHistogram;
use super::histogram::Latencies;
use crate::mutex::locked;

/// The count, bytes and total latency of one kind of request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) requests: u64,
    pub(crate) bytes: u64,
    pub(crate) nanos: u64,
}

impl Tally {
    fn count(&mut self, bytes: u32, nanos: u64) {
        self.requests += 1;
        self.bytes += u64::from(bytes);
        self.nanos = self.nanos.wrapping_add(nanos);
    }

    fn with(self, other: Self, join: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: join(self.requests, other.requests),
            bytes: join(self.bytes, other.bytes),
            nanos: join(self.nanos, other.nanos),
        }
    }
}

/// The I/O counters of one volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) read: Tally,
    pub(crate) write: Tally,
    /// The requests that the volume's QoS limits have delayed, and their total delay.
    pub(crate) throttled: Tally,
    /// The latency histogram of reads and writes together.
    pub(super) latencies: Latencies,
}

impl Traffic {
    /// Combines each counter with that of `other`, to form a sum or a difference.
    pub(super) fn with(self, other: Self, join: fn(u64, u64) -> u64) -> Self {
        Self {
            read: self.read.with(other.read, join),
            write: self.write.with(other.write, join),
            throttled: self.throttled.with(other.throttled, join),
            latencies: self.latencies.with(other.latencies, join),
        }
    }
}

/// The corruption that was found on a disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Harm {
    pub(crate) blocks: u64,
    pub(crate) last_found: Option<Instant>,
    pub(crate) last_lost: Option<Instant>,
    /// A bit for each region that would fail to recover after a restart.
    pub(crate) unstartable_regions: u8,
}

/// The write latency and corruption of one disk, shared by its regions.
#[derive(Debug, Default)]
pub(crate) struct DiskMetrics {
    /// The latency of the disk's durable writes.
    pub(crate) writes: StageHistogram,
    harm: Mutex<Harm>,
}

impl DiskMetrics {
    /// Counts corrupt blocks that were found, or that could not be repaired.
    pub(crate) fn damaged(&self, damage: Damage, blocks: u64) {
        let mut harm = locked(&self.harm);
        match damage {
            Damage::Found => (harm.blocks, harm.last_found) = (harm.blocks + blocks, Some(Instant::now())),
            Damage::Unrepairable => harm.last_lost = Some(Instant::now()),
            Damage::Repaired => {}
        }
    }

    pub(crate) fn note_startable(&self, region: DiskId, is_startable: bool) {
        let (mut harm, number): (MutexGuard<'_, Harm>, u8) = (locked(&self.harm), region.region_number());
        harm.unstartable_regions = harm.unstartable_regions & !(1 << number) | u8::from(!is_startable) << number;
    }

    pub(crate) fn harm(&self) -> Harm {
        *locked(&self.harm)
    }
}

/// The I/O counters of one disk's thread, by volume. Other threads lock them briefly every few seconds.
#[derive(Debug, Default)]
pub(crate) struct ThreadTraffic(Mutex<BTreeMap<GroupId, Traffic>>);

impl ThreadTraffic {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Traffic>> {
        locked(&self.0)
    }

    /// Counts a completed read or write.
    pub(crate) fn served(&self, group: GroupId, is_write: bool, bytes: u32, nanos: u64) {
        let mut volumes = self.lock();
        let traffic: &mut Traffic = volumes.entry(group).or_default();
        traffic.latencies.observe(nanos);
        if is_write {
            &mut traffic.write
        } else {
            &mut traffic.read
        }
        .count(bytes, nanos);
    }

    /// Counts a request that the volume's QoS limits have delayed.
    pub(crate) fn throttled(&self, group: GroupId, nanos: u64) {
        self.lock().entry(group).or_default().throttled.count(0, nanos);
    }
}
