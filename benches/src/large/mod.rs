//! One core on a modelled disk of many terabytes that is 80% full and aged, under random requests of 4 KiB.
//!
//! Such a disk would take days to reach its steady state. So the client writes one block for each that garbage collection gains,
//! which is that state. Bytes are counted from the end of the first checkpoint to the end of the last. By then the log has its full
//! length, and the directory has been swept once. The power fails just before that checkpoint's anchor, which leaves the most to replay.
//!
//! One thing is younger than on a real disk: no index segment is sparse yet, so no page is written only to empty one.

mod checkpoint;
pub mod collected;
mod disk;
mod layout;
pub mod sparse;

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::BlockOp;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::config::Limits;
use cairn_core::event::DeviceId;
use cairn_core::map::LEAF_SLOTS;
use cairn_format::superblock::Geometry;
use cairn_history::rng::Rng;
use nix::sys::resource::{UsageWho, getrusage};
use serde_json::{Value, json};

use self::disk::{AgedDisk, Power, ZEROS};
use self::layout::VOLUME;
use crate::solo::{Disk as _, DiskModel, Recovery, Solo, Work};

const DEPTH: u64 = 32;
const READS: u64 = 20_000;
/// Under callgrind, a turn of a million instructions takes longer than this on any machine.
const LONG_TURN: Duration = Duration::from_millis(3);

/// The length of a run after which all is as in the steady state, in blocks that the client has written.
pub fn steady_writes(geometry: &Geometry) -> u64 {
    // The sweep passes three leaves for each that changes, and each write changes more than two.
    (geometry.end() / BLOCK_BYTES / LEAF_SLOTS / 8).max(1 << 18)
}

fn limits(map_bytes_max: u64) -> Limits {
    let mut limits: Limits = Limits {
        map_bytes_max,
        ..Limits::default()
    };
    limits.scrub.bytes_per_s = 0;
    limits
}

fn client(geometry: Geometry, limits: Limits, file: &Path) -> Client {
    Client::new(Solo::on(AgedDisk::new(geometry, &limits, file), limits, DiskModel::FLASH).0)
}

/// Writes through two checkpoints, for callgrind to count the core's turns. `started` is called once the core serves, and `long_turn`
/// after each turn that may be the longest.
pub fn turns(geometry: Geometry, map_bytes_max: u64, file: &Path, started: fn(), long_turn: fn()) {
    let mut client: Client = Client {
        long_turn,
        ..client(geometry, limits(map_bytes_max), file)
    };
    started();
    client.write_until(|client| client.solo.work().checkpoints == 2);
}

/// Measures one size of disk, for at least so many writes. `file` must not exist, and needs space for 8 KiB for each.
pub fn measure(geometry: Geometry, map_bytes_max: u64, writes_min: u64, file: &Path) -> Value {
    let mut limits: Limits = limits(map_bytes_max);
    let mut client: Client = client(geometry, limits, file);
    let (writes_before, bytes_before): (u64, u64) = client.write_until(|client| client.solo.work().checkpoints == 1);
    client.write_until(|client| client.completed >= writes_min);
    client.solo.disk().power.set(Power::FailsAtAnchor);
    let (writes, bytes): (u64, u64) = client.write_until(|client| client.solo.disk().power.get() == Power::Off);
    let turn_max: Duration = client.turn_max;

    let disk: AgedDisk = client.solo.into_disk();
    disk.power.set(Power::On);
    // Garbage collection's reads would be taken for the client's.
    limits.space.free_segments_low = Some(0);
    let (solo, start): (Solo<AgedDisk>, Recovery) = Solo::on(disk, limits, DiskModel::FLASH);
    let mut client: Client = Client::new(solo);
    let peak_bytes: u64 = getrusage(UsageWho::RUSAGE_SELF)
        .expect("the process's usage")
        .max_rss()
        .unsigned_abs()
        << 10;
    let ratio = |part: u64, whole: u64| (part as f64 / whole as f64 * 100.0).round() / 100.0;
    json!({
        "turn_cpu_ms_max": (turn_max.as_secs_f64() * 1e4).round() / 10.0,
        "start_read_mib": start.read_bytes >> 20,
        "memory_beyond_setting_mib": peak_bytes.saturating_sub(map_bytes_max) >> 20,
        "write_amplification": ratio(bytes - bytes_before, (writes - writes_before) * BLOCK_BYTES),
        "disk_reads_per_read": ratio(client.read(), READS),
    })
}

struct Client {
    solo: Solo<AgedDisk>,
    device: DeviceId,
    rng: Rng,
    /// Writes that were submitted, and that have completed.
    submitted: u64,
    completed: u64,
    /// The blocks that garbage collection has gained.
    gained: u64,
    turn_max: Duration,
    long_turn: fn(),
}

impl Client {
    fn new(mut solo: Solo<AgedDisk>) -> Self {
        assert_eq!(
            solo.space().live_blocks,
            solo.disk().blocks(),
            "every block is counted once"
        );
        let device: DeviceId = solo.open(VOLUME, solo.disk().blocks());
        Self {
            rng: Rng::new(solo.now()),
            solo,
            device,
            submitted: 0,
            completed: 0,
            gained: 0,
            turn_max: Duration::ZERO,
            long_turn: || (),
        }
    }

    fn offset(&mut self) -> u64 {
        self.rng.below(self.solo.disk().blocks()) * BLOCK_BYTES
    }

    /// Returns the writes that have completed in all, and the bytes that the disk has taken.
    fn write_until(&mut self, is_done: impl Fn(&Self) -> bool) -> (u64, u64) {
        while !is_done(self) {
            let Work {
                segments_emptied,
                blocks_moved,
                ..
            } = self.solo.work();
            self.gained = self
                .gained
                .max((segments_emptied * self.solo.disk().geometry().segment_blocks()).saturating_sub(blocks_moved));
            while self.submitted < self.gained.min(self.completed + DEPTH) {
                let offset: u64 = self.offset();
                self.solo.submit(
                    self.device,
                    BlockOp::Write {
                        offset,
                        data: Bytes::from_static(&ZEROS),
                    },
                );
                self.submitted += 1;
            }
            let took: Duration = self.solo.step_timed();
            if took > LONG_TURN {
                (self.long_turn)();
            }
            self.turn_max = self.turn_max.max(took);
            self.completed += std::iter::from_fn(|| self.solo.take_if_any()).count() as u64;
        }
        (self.completed, self.solo.disk().written_bytes)
    }

    /// Returns the disk's reads.
    fn read(&mut self) -> u64 {
        let before: u64 = self.solo.disk().reads;
        for _ in 0..READS {
            let offset: u64 = self.offset();
            self.solo.submit(
                self.device,
                BlockOp::Read {
                    offset,
                    length: BLOCK_SIZE,
                },
            );
            self.solo.take();
        }
        self.solo.disk().reads - before
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    /// The pages take 230 MiB, and the table several chunks.
    #[test]
    fn an_aged_disk_rewrites_few_pages_and_reads_one_for_a_lookup() {
        let file: PathBuf = std::env::temp_dir().join(format!("cairn-aged-{}.img", std::process::id()));
        let figures: Value = measure(
            Geometry::for_device(64 << 30, 8 << 20).unwrap(),
            64 << 20,
            20_000,
            &file,
        );
        assert!(
            (2.0..4.5).contains(&figures["write_amplification"].as_f64().unwrap()),
            "{figures}"
        );
        assert!(
            (1.5..=2.0).contains(&figures["disk_reads_per_read"].as_f64().unwrap()),
            "{figures}"
        );
    }
}
