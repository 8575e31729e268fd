//! Differential test of `cairn disk export`, which has its own reader: it must find what the disk's core has, or report the damage.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::Lba;
use cairn_core::event::{Command, CommandReply};
use cairn_core::map::{BlockMap, MapRun, View};
use cairn_export::{Device, Image, Piece, Region};

use super::Cluster;
use crate::disk::SimDisk;

impl Device for SimDisk {
    fn read(&self, offset: u64, length: usize) -> Option<Bytes> {
        SimDisk::read(self, offset, u32::try_from(length).ok()?).ok()
    }
}

/// The checksum of each block of an image that is not zeros, by address; `None` for one that is lost.
pub fn checksums_of(image: &Image<'_>) -> BTreeMap<u64, Option<u32>> {
    let mut found: BTreeMap<u64, Option<u32>> = BTreeMap::new();
    let Ok(()) = image.read::<std::convert::Infallible>(&mut |lba: Lba, piece: Piece| {
        let crc: Option<u32> = match piece {
            Piece::Data(bytes) => Some(crc32c::crc32c(&bytes)),
            Piece::Lost(_) => None,
        };
        found.insert(lba.0, crc);
        Ok(())
    });
    found
}

impl Cluster {
    /// A node's disk as an export reads it.
    pub fn region(&self, number: usize) -> Region<'_> {
        let node = &self.nodes[number];
        Region::read(&node.disk, node.config.disk, 0, node.config.geometry).unwrap()
    }

    /// Compares all volumes and snapshots of a node that has applied their whole logs; gives how many there were.
    pub fn check_exports(&mut self, number: usize) -> usize {
        let Ok(CommandReply::Groups(groups)) = self.command(number, Command::Inspect) else {
            return 0;
        };
        self.load_maps(number);
        let (region, is_harmed): (Region<'_>, bool) = (
            self.region(number),
            self.nodes[number].disk.was_harmed || !self.corrupted.is_empty(),
        );
        let mut compared: usize = 0;
        for status in groups.iter().filter(|status| status.spec.size_blocks > 0) {
            let group: GroupId = status.spec.group;
            if status.mirrored.is_some() {
                assert!(
                    region.image(group, None).is_none() || is_harmed,
                    "[replay] node {number}: the witness of {group} can be exported"
                );
                continue;
            }
            let last: Option<u64> = region
                .replicas
                .get(&group)
                .map(|replica| replica.history().last_index());
            assert!(
                last >= Some(status.applied.get()) || is_harmed,
                "[replay] node {number}: the export of {group} ends at {last:?}"
            );
            let map: Option<&BlockMap> = self.nodes[number].core.as_ref().and_then(|core| core.map(group));
            let Some(map) = map.filter(|_| last == Some(status.applied.get())) else {
                continue;
            };
            let snapshots = map.snapshots().map(|snapshot| Some(snapshot.id));
            for snapshot in snapshots.chain([None::<SnapshotId>]) {
                let what: String = format!("[replay] node {number}: the export of {group}, snapshot {snapshot:?},");
                let image: Option<Image<'_>> = region.image(group, snapshot);
                let Some(image) = image.filter(|image| !is_harmed || image.doubts().is_empty()) else {
                    assert!(is_harmed, "{what} is not there");
                    continue;
                };
                let view: View<'_> = snapshot.and_then(|id| map.snapshot(id)).unwrap_or(map.now());
                compare(&what, map, view, &image, is_harmed);
                compared += 1;
            }
        }
        compared
    }
}

fn compare(what: &str, map: &BlockMap, view: View<'_>, image: &Image<'_>, is_harmed: bool) {
    assert_eq!(image.size_blocks(), view.size_blocks(), "{what} has another size");
    let mut found: BTreeMap<u64, Option<u32>> = checksums_of(image);
    for run in view.runs(Lba(0), view.size_blocks()) {
        let blocks = run.lba().0..run.lba().0 + run.blocks();
        match run {
            MapRun::Data { crcs, .. } => {
                for (lba, crc) in blocks.zip(crcs.iter()) {
                    let own: Option<Option<u32>> = found.remove(&lba);
                    assert!(
                        own == Some(Some(*crc)) || (is_harmed && own == Some(None)),
                        "{what} has {own:?} at {lba}"
                    );
                }
            }
            MapRun::Hole { .. } if map.base().is_some() => {
                found.retain(|lba, _| !blocks.contains(lba) || !map.base_range().contains(lba));
            }
            MapRun::Hole { .. } | MapRun::Zeros { .. } | MapRun::Trimmed { .. } => {}
        }
    }
    assert!(
        found.values().all(|crc| is_harmed && crc.is_none()),
        "{what} has data where there is none: {found:?}"
    );
}
