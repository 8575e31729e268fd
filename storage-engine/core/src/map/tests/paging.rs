//! Checkpoints of the model's map, and leaves that are evicted while it goes on.

use std::collections::BTreeMap;

use bytes::BytesMut;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_format::page::LeafPage;
use cairn_format::table::{PagePlace, TableSnapshot};

use super::model::Pair;
use super::*;

/// Leaves of the map that a checkpoint has, or will have.
type Marked = Vec<(LeafId, Option<PagePlace>)>;

/// A checkpoint under way, and what the map was when it was begun.
struct Under {
    leaves: Marked,
    digest: u32,
    size_blocks: u64,
    base: BaseState,
    snapshots: Vec<TableSnapshot>,
    snapshot_last: SnapshotId,
}

/// The disk, as far as pages are on it.
#[derive(Default)]
pub(super) struct Pages {
    written: BTreeMap<u64, LeafPage>,
    under: Option<Under>,
}

const GROUP: GroupId = GroupId(3);

impl Pair {
    /// Brings leaves back that are evicted, and only those.
    pub(super) fn load(&mut self, missing: Missing) {
        for leaf in missing {
            let Some(place) = self.map.evicted(leaf) else { continue };
            let page = &self.pages.written[&place.block];
            assert_eq!(page.key, leaf.page_key(GROUP));
            self.map.load(page);
            assert_eq!(self.map.evicted(leaf), None);
        }
    }

    pub(super) fn load_all(&mut self) {
        let evicted = self.map.evicted_from(LeafId::FIRST, usize::MAX);
        self.load(evicted);
        assert!(!self.map.is_any_evicted());
    }

    /// Looks until nothing is missing.
    pub(super) fn look<T>(&mut self, look: impl Fn(&BlockMap) -> T) -> T {
        loop {
            match self.map.look(&look) {
                Ok(seen) => return seen,
                Err(missing) => {
                    assert!(
                        missing.iter().all(|leaf| self.map.evicted(*leaf).is_some()),
                        "{missing:?}"
                    );
                    self.load(missing);
                }
            }
        }
    }

    /// Evicts all leaves that can go.
    pub(super) fn evict(&mut self) {
        let here: Vec<LeafId> = self.map.leaves().map(|(id, _)| id).collect();
        for leaf in here {
            if self.map.evict(leaf) == Eviction::Used {
                assert_ne!(self.map.evict(leaf), Eviction::Used, "nobody has looked since");
            }
        }
    }

    /// Begins a checkpoint; now and then pages are moved that need not be.
    pub(super) fn mark(&mut self, moves: u64) {
        if self.pages.under.is_some() {
            return;
        }
        let digest = self.look(BlockMap::digest);
        let unmoved: Vec<(LeafId, Option<PagePlace>)> = self.map.begin_checkpoint(|_| false);
        let dirty: Vec<LeafId> = unmoved
            .iter()
            .filter(|(_, page)| page.is_none())
            .map(|(id, _)| *id)
            .collect();
        let leaves = self.map.begin_checkpoint(|page| page.block % 4 < moves);
        self.check_index_size(leaves.len(), &dirty);
        self.pages.under = Some(Under {
            leaves,
            digest,
            size_blocks: self.map.size_blocks(),
            base: BaseState {
                base: self.map.base(),
                filled_blocks: self.map.filled_blocks(),
            },
            snapshots: self.map.to_snapshots(),
            snapshot_last: self.map.snapshot_last(),
        });
    }

    /// Recounts the map's size, and checks the bound on each dirty leaf's page against its encoding.
    fn check_index_size(&mut self, leaves: usize, dirty: &[LeafId]) {
        let mut dirty_bytes: usize = 0;
        for (id, leaf) in self.map.leaves().filter(|(id, _)| dirty.contains(id)) {
            let mut page: BytesMut = BytesMut::new();
            self.map.encode_page(id.page_key(GROUP), &mut page);
            assert!(page.len() <= leaf.page_bytes_max(), "{id:?}");
            dirty_bytes += leaf.page_bytes_max();
        }
        let clean_bytes: usize = self.map.pages().map(|page| usize::from(page.bytes)).sum();
        assert_eq!(
            self.map.weigh().now.index,
            crate::map::IndexSize {
                leaves,
                clean_bytes,
                dirty_bytes
            }
        );
    }

    /// Writes what is marked. What is read back of it is the map as it was when it was marked.
    pub(super) fn write_pages(&mut self) {
        let Some(under) = self.pages.under.take() else { return };
        let mut written = Vec::new();
        for (leaf, page) in &under.leaves {
            let place = page.unwrap_or_else(|| self.write_page(*leaf));
            written.push((leaf.page_key(GROUP), place));
        }
        let mut restored = BlockMap::restored(under.size_blocks, under.base, &under.snapshots, under.snapshot_last);
        for (key, place) in written {
            let page = &self.pages.written[&place.block];
            restored.put_page(page, place).unwrap();
            assert!(restored.load(page));
            self.map.set_page(key, place);
        }
        assert_eq!(
            restored.digest(),
            under.digest,
            "a checkpoint shows another time than its own"
        );
    }

    fn write_page(&mut self, leaf: LeafId) -> PagePlace {
        let key = leaf.page_key(GROUP);
        self.load(vec![leaf]);
        let mut buffer = BytesMut::new();
        let crc = self.map.encode_page(key, &mut buffer);
        self.map.page_encoded(key);
        let block = self.pages.written.keys().next_back().map_or(1, |last| last + 1);
        self.pages.written.insert(block, LeafPage::decode(&buffer).unwrap());
        PagePlace {
            block,
            at: 0,
            bytes: u16::try_from(buffer.len()).unwrap(),
            crc,
        }
    }
}

/// So many blocks from the start are written, and their leaves have pages.
fn checkpointed(blocks: u64) -> Pair {
    let mut pair = Pair::new(false);
    pair.apply(&model::Step::Write {
        at: 0,
        blocks,
        scatter: false,
    });
    pair.mark(0);
    pair.write_pages();
    pair
}

/// What is evicted is told to whoever looks, and never taken for zeros.
#[test]
fn a_look_at_what_is_away_is_told_what_is_missing() {
    let mut pair = checkpointed(1600);
    let before = pair.map.leaves_bytes();
    pair.evict();
    assert_eq!(pair.map.leaves_bytes(), 0, "{before} before");
    assert!(pair.map.is_any_evicted());
    let range = model::range();
    let looked = pair
        .map
        .look(|map| map.runs(Lba(range.start), range.end - range.start).count());
    assert_eq!(looked.unwrap_err().len(), 4);
    let slot = pair.map.look(|map| map.slot(Lba(range.start)));
    assert_eq!(slot.unwrap_err().len(), 1);
    pair.check();
    assert_eq!(pair.map.leaves_bytes(), 0, "all are evicted again");
}

#[test]
#[should_panic(expected = "it would be taken for zeros")]
fn what_is_away_is_not_read_by_accident() {
    let mut pair = checkpointed(1);
    pair.evict();
    pair.map.slot(Lba(model::range().start));
}
