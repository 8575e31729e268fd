//! Paging benchmark: the cost of requests when a volume's block map does not fit in memory, and leaves are read back
//! from the disk.

use std::collections::BTreeMap;

use cairn_api::block::BlockOp;
use cairn_api::ids::GroupId;
use cairn_core::config::Limits;
use cairn_core::event::DeviceId;
use cairn_format::superblock::Geometry;
use serde_json::{Value, json};

use crate::map::scatter;
use crate::pattern::{Pattern, Places};
use crate::solo::{DiskModel, Solo};

const VOLUME: GroupId = GroupId(2);
const BLOCK: u64 = 4096;
/// 8 GiB of blocks that were written one by one: 32 MiB of leaves.
const BLOCKS: u64 = 2 << 20;
const DISK_BYTES: u64 = 64 << 30;
const SEGMENT_BYTES: u64 = 64 << 20;
const SEED: u64 = 11;
/// Requests under way, always.
const DEPTH: usize = 32;
/// Requests before those that are measured, and those.
const WARM_UP: usize = 50_000;
const MEASURED: usize = 100_000;

/// Reads, then writes of one block at random places, with so many bytes for the map (0: without a limit); gives an object for each.
pub fn requests(map_bytes_max: u64, mut row: impl FnMut(Value)) {
    let limits = Limits {
        map_bytes_max,
        ..Limits::default()
    };
    let geometry = Geometry::for_device(DISK_BYTES, SEGMENT_BYTES).expect("a valid layout");
    let mut solo = Solo::new(geometry, limits, DiskModel::FLASH);
    solo.create_volume(VOLUME, BLOCKS);
    let device = solo.open(VOLUME, BLOCKS);
    scatter(&mut solo, device, 0..BLOCKS);
    solo.checkpoint();
    for pattern in [Pattern::Uniform, Pattern::Zipf] {
        for is_write in [false, true] {
            let mut places = Places::new(pattern, BLOCKS, SEED);
            load(&mut solo, device, &mut places, is_write, WARM_UP);
            let (before, written, since) = (solo.space(), solo.disk().written(), solo.now());
            let mut latencies = load(&mut solo, device, &mut places, is_write, MEASURED);
            let (after, seconds) = (solo.space(), (solo.now() - since) as f64 / 1e9);
            latencies.sort_unstable();
            let percentile = |permille: usize| latencies[latencies.len() * permille / 1000] as f64 / 1000.0;
            let per_request = |count: u64| (count as f64 / MEASURED as f64 * 1000.0).round() / 1000.0;
            row(json!({
                "map_bytes_max": map_bytes_max, "pattern": pattern.name(), "write": is_write,
                "map_bytes": after.map_bytes, "iops": (MEASURED as f64 / seconds).round(),
                "p50_us": percentile(500), "p99_us": percentile(990),
                "leaves_read": per_request(after.map_pages_read - before.map_pages_read),
                "disk_bytes": per_request(solo.disk().written().since(&written).total()),
            }));
        }
    }
}

/// So many requests, [`DEPTH`] of them under way at any time; how many nanoseconds each took.
fn load(solo: &mut Solo, device: DeviceId, places: &mut Places, is_write: bool, count: usize) -> Vec<u64> {
    let data = solo.payload().of(usize::try_from(BLOCK).expect("a block"));
    let mut under_way = BTreeMap::new();
    let mut latencies = Vec::with_capacity(count);
    for number in 0..count + DEPTH {
        if number < count {
            let offset = places.next_place() * BLOCK;
            let op = if is_write {
                BlockOp::Write {
                    offset,
                    data: data.clone(),
                }
            } else {
                BlockOp::Read { offset, length: 4096 }
            };
            let since = solo.now();
            under_way.insert(solo.submit(device, op), since);
        }
        if under_way.len() == DEPTH || number >= count {
            let Some(tag) = (!under_way.is_empty()).then(|| solo.take()) else {
                break;
            };
            let since = under_way.remove(&tag).expect("a request that was begun");
            latencies.push(solo.now() - since);
        }
    }
    latencies
}
