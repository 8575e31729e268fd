//! Frees the blocks of discarded maps.
//!
//! A map is discarded when its replica is dropped, or a received state replaces it. The blocks of its leaves in memory become garbage
//! at once. Evicted leaves must be read first, in disk order. Until then their blocks count as live, so segments may be freed late, but
//! never early. The pages stay readable meanwhile, because no checkpoint frees their segments (`maintenance::checkpoint`). A restart
//! recounts live blocks, and has no discarded maps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_format::page::{LeafPage, PageSlots};
use cairn_format::superblock::Geometry;
use cairn_format::table::LeafPlace;

use super::segments::Segments;
use super::stretch::{self, Stretch};
use crate::disk::pager::Pager;
use crate::disk::{ReadPurpose, Shared};
use crate::event::DiskFault;
use crate::map::{BlockMap, DiskRun};

/// Reads of pages under way at once.
const READS_MAX: usize = 4;
/// A read that fails, or gives something else, is tried so many times. After that the blocks stay counted until the next start.
const READ_TRIES: u32 = 8;

/// Pages of which it is still to be learned what they name.
#[derive(Debug, Default)]
pub(crate) struct DiscardedMaps {
    stretches: VecDeque<(Stretch, u32)>,
    reading: BTreeMap<u64, (Stretch, u32)>,
    serial: u64,
}

impl DiscardedMaps {
    /// Gives up a map: its blocks are garbage, and its leaves take no memory.
    pub(crate) fn discard(&mut self, segments: &mut Segments, pager: &mut Pager, group: GroupId, map: &mut BlockMap) {
        let garbage = map.take_garbage().into_iter();
        garbage.chain(map.data()).for_each(|run| segments.gone(run));
        let leaves = map.evicted_pages().map(|(leaf, page)| LeafPlace {
            key: leaf.page_key(group),
            page,
        });
        let stretches = stretch::plan(leaves.collect());
        self.stretches.extend(stretches.into_iter().map(|stretch| (stretch, 0)));
        pager.forget(group, map);
    }

    /// Whether all that is counted as alive is.
    pub(crate) fn is_empty(&self) -> bool {
        self.stretches.is_empty() && self.reading.is_empty()
    }

    /// The segments in which the pages are.
    pub(crate) fn segments(&self, geometry: &Geometry) -> BTreeSet<u32> {
        let waiting = self.stretches.iter().chain(self.reading.values());
        let leaves = waiting.flat_map(|(stretch, _)| &stretch.leaves);
        leaves
            .filter_map(|leaf| geometry.segment_of(leaf.page.block * BLOCK_BYTES))
            .collect()
    }
}

impl Shared {
    /// A map is given up.
    pub(crate) fn discard_map(&mut self, group: GroupId, mut map: BlockMap) {
        self.discarded
            .discard(&mut self.segments, &mut self.pager, group, &mut map);
        self.retired.add(group, map);
    }

    /// Reads what is next.
    pub(crate) fn read_discarded(&mut self) {
        while self.discarded.reading.len() < READS_MAX
            && let Some((stretch, tried)) = self.discarded.stretches.pop_front()
        {
            self.discarded.serial += 1;
            let serial = self.discarded.serial;
            self.read(stretch.offset, stretch.length, ReadPurpose::DiscardedPages { serial });
            self.discarded.reading.insert(serial, (stretch, tried));
        }
    }

    /// Pages of a map that was given up have come from the disk.
    pub(crate) fn discarded_read(&mut self, serial: u64, result: Result<Bytes, DiskFault>) {
        let Some((mut stretch, tried)) = self.discarded.reading.remove(&serial) else {
            return;
        };
        let bytes = result.unwrap_or_default();
        let leaves = std::mem::take(&mut stretch.leaves);
        let (mut pages, mut flawed) = (Vec::new(), Vec::new());
        for leaf in leaves {
            match stretch.page(&leaf, &bytes) {
                Ok(page) => pages.push(page),
                Err(_) => flawed.push(leaf),
            }
        }
        for run in pages.iter().flat_map(data_of) {
            self.segments.gone(run);
        }
        if flawed.is_empty() {
            return;
        }
        stretch.leaves = flawed;
        if tried + 1 < READ_TRIES {
            self.discarded.stretches.push_back((stretch, tried + 1));
        } else {
            let disk = self.config.disk;
            tracing::warn!(%disk, pages = stretch.leaves.len(), "pages of a map that was given up cannot be read: what they name is free after a restart");
        }
    }
}

/// All data that a page names.
pub(crate) fn data_of(page: &LeafPage) -> impl Iterator<Item = DiskRun> {
    page.runs().filter_map(|run| match run.slots {
        PageSlots::Data { block, crcs } => Some(DiskRun::new(block, crcs.len() as u64)),
        PageSlots::Zero(_) | PageSlots::Trimmed(_) => None,
    })
}
