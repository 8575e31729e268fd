//! Checkpoints of the model's map, and leaves that are evicted while it goes on.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_format::counts::SlotCount;
use cairn_format::listing::{StoredLeaf, Summary};
use cairn_format::page::{EncodedPage, LeafPage};
use cairn_format::table::{PagePlace, TableSnapshot};

use super::model::Pair;
use super::*;
use crate::disk::space::stretch::PagedLeaf;
use crate::map::locate::{Located, PageAt, RUNS_MAX, Run};
use crate::map::volume::place;

/// A checkpoint under way, and what the map was when it was begun.
struct Under {
    leaves: usize,
    to_move: Vec<LeafId>,
    in_flight: Option<(LeafId, StoredLeaf)>,
    listed: Vec<(LeafId, StoredLeaf)>,
    /// The leaf to list next.
    next: Option<LeafId>,
    counts: Vec<SlotCount>,
    live: BTreeSet<u64>,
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
    /// As incremental checkpoints alone leave it.
    directory: BTreeMap<LeafId, StoredLeaf>,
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

    /// A point lookup finds what the model has, whichever page of the leaf it is given. It finds every single block of data, and
    /// every few in an evicted leaf.
    pub(super) fn check_lookup(&self, lba: Lba, blocks: usize) {
        let mut found: Option<Located> = self.map.locate(lba, blocks, None);
        if let Some(Located::InPage(leaf, present, slots)) = &found {
            let (leaf, present, slots): (LeafId, PagePlace, std::ops::Range<usize>) = (*leaf, *present, slots.clone());
            let pages = self.pages.written.iter();
            for (&block, page) in pages.filter(|(_, page)| page.key == leaf.page_key(GROUP)) {
                let mut bytes = BytesMut::new();
                page.encode_into(&mut bytes);
                let page: PageAt<'_> = (PagePlace { block, ..present }, EncodedPage::open(&bytes).unwrap().runs);
                let answer: Option<Located> = self.map.locate(lba, blocks, Some(&page));
                if block == present.block {
                    found = answer;
                } else {
                    assert_eq!(answer, Some(Located::InPage(leaf, present, slots.clone())));
                }
            }
        }
        let slot = |skipped: u64| self.cells[usize::try_from(lba.0 + skipped - model::range().start).unwrap()].0;
        let runs: Vec<Run> = match found {
            Some(Located::Data(first, crcs)) => vec![(first, crcs)],
            Some(Located::Scattered(runs)) => runs,
            other => {
                let is_data: bool = (0..blocks as u64).all(|skipped| matches!(slot(skipped), Slot::Data { .. }));
                let leaves: [u64; 2] = [lba.0, lba.0 + blocks as u64 - 1].map(|lba| place(lba).0);
                let is_evicted: bool = leaves[0] == leaves[1] && self.map.evicted(LeafId::head(leaves[0])).is_some();
                assert!(other.is_none() && !(is_data && (blocks == 1 || (is_evicted && blocks <= RUNS_MAX))));
                return;
            }
        };
        let located = runs.into_iter().flat_map(|(first, crcs)| {
            crcs.into_iter().zip(0..).map(move |(crc, skipped)| Slot::Data {
                block: first.advance(skipped),
                crc,
            })
        });
        assert_eq!(Vec::from_iter(located), Vec::from_iter((0..blocks as u64).map(slot)));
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
        let digest = self.twin.digest();
        self.count_garbage();
        self.map.freeze(1);
        let dirty: Vec<LeafId> = self.map.pending().collect();
        let mut clean: Vec<(LeafId, PagePlace)> = Vec::new();
        self.map
            .visit_frozen((LeafId::FIRST, ..), &mut { usize::MAX }, |leaf, stored| {
                clean.push((leaf, stored.page));
            });
        self.check_index_size(dirty.len() + clean.len(), &dirty);
        self.pages.under = Some(Under {
            leaves: dirty.len() + clean.len(),
            to_move: clean
                .iter()
                .filter(|(_, page)| page.block % 4 < moves)
                .map(|(leaf, _)| *leaf)
                .collect(),
            in_flight: None,
            listed: Vec::new(),
            next: Some(LeafId::FIRST),
            counts: self.map.slot_counts(GROUP).collect(),
            live: self.live.clone(),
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
            let mut page = BytesMut::new();
            self.map.encode_page(id.page_key(GROUP), &mut page);
            assert!(page.len() <= leaf.page_bytes_max(), "{id:?}");
            dirty_bytes += leaf.page_bytes_max();
        }
        let mut size = IndexSize {
            leaves,
            dirty_bytes,
            ..IndexSize::default()
        };
        self.map
            .visit_frozen((LeafId::FIRST, ..), &mut { usize::MAX }, |_, stored| size.add(stored));
        assert_eq!(self.map.weigh().now.index, size);
    }

    /// Takes the smallest step of the checkpoint in progress. Returns whether there was one left.
    pub(super) fn step_checkpoint(&mut self) -> bool {
        let Some(mut under) = self.pages.under.take_if(|under| under.next.is_some()) else {
            return false;
        };
        let pending: Option<LeafId> = self.map.pending().next();
        if let Some(leaf) = under.to_move.pop() {
            self.map.rewrite(leaf);
        } else if let Some((leaf, page)) = under.in_flight.take() {
            self.map.set_page(leaf, page);
        } else if let Some(leaf) = pending {
            under.in_flight = Some((leaf, self.write_page(leaf)));
        } else if let Some(from) = under.next {
            under.next = self.map.visit_frozen((from, ..), &mut 1, |leaf, stored| {
                under.listed.push((leaf, stored.clone()));
            });
        }
        self.pages.under = Some(under);
        true
    }

    /// Completes the checkpoint. What is read back of it is the map as it was when it began.
    pub(super) fn write_pages(&mut self) {
        while self.step_checkpoint() {}
        let Some(mut under) = self.pages.under.take() else {
            return;
        };
        self.map
            .visit_restated(LeafId::FIRST, &mut { usize::MAX }, |leaf, stored| {
                self.pages.directory.remove(&leaf);
                self.pages.directory.extend(stored.map(|stored| (leaf, stored.clone())));
            });
        self.map.thaw();
        // A summary may be made more exact without being listed.
        let content = |(leaf, stored): (&LeafId, &StoredLeaf)| (*leaf, stored.page, stored.patch.clone());
        let whole = under.listed.iter().map(|(leaf, stored)| content((leaf, stored)));
        assert!(
            self.pages.directory.iter().map(content).eq(whole),
            "a change is not restated"
        );
        assert_eq!(under.listed.len(), under.leaves);
        assert_eq!(
            self.map.leaves_bytes(),
            self.map.leaves().map(|(_, leaf)| leaf.memory_bytes()).sum::<usize>()
        );
        assert!(under.listed.is_sorted_by(|(first, _), (second, _)| first < second));
        let mut restored = BlockMap::restored(under.size_blocks, under.base, &under.snapshots, under.snapshot_last);
        let mut counted: Vec<DiskRun> = self.map.take_released();
        for (leaf, stored) in under.listed {
            let page = &self.pages.written[&stored.page.block];
            assert_eq!(restored.put_evicted(leaf.page_key(GROUP), stored.clone()), Ok(true));
            restored.count_runs(page.key, &stored.patch.runs(page)).unwrap();
            counted.extend(PagedLeaf::all_of(GROUP, &restored).next().unwrap().counted(page));
            assert!(restored.load(page));
        }
        for block in counted.into_iter().flat_map(DiskRun::blocks) {
            assert!(under.live.remove(&block), "block {block} was not counted");
        }
        assert_eq!(under.live, BTreeSet::new());
        assert_eq!(restored.slot_counts(GROUP).collect::<Vec<_>>(), under.counts);
        assert_eq!(
            restored.digest(),
            under.digest,
            "a checkpoint shows another time than its own"
        );
    }

    fn write_page(&mut self, leaf: LeafId) -> StoredLeaf {
        let key = leaf.page_key(GROUP);
        self.load(vec![leaf]);
        let mut buffer = BytesMut::new();
        let (crc, summary): (u32, Summary) = self.map.encode_page(key, &mut buffer);
        self.map.page_encoded(leaf);
        let block = self.pages.written.keys().next_back().map_or(1, |last| last + 1);
        self.pages.written.insert(block, LeafPage::decode(&buffer).unwrap());
        let page = PagePlace {
            block,
            at: 0,
            bytes: u16::try_from(buffer.len()).unwrap(),
            crc,
        };
        StoredLeaf { summary, ..page.into() }
    }
}

/// So many blocks from the start are written, and their leaves have pages.
pub(super) fn checkpointed(blocks: u64) -> Pair {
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
fn a_lookup_reports_the_evicted_leaves_it_needs() {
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
fn an_evicted_leaf_is_not_read_by_accident() {
    let mut pair = checkpointed(1);
    pair.evict();
    pair.map.slot(Lba(model::range().start));
}

/// Of a hundred leaves, two change between the snapshots 1 and 2.
fn two_changes() -> BlockMap {
    let mut map = BlockMap::new(100 * LEAF_SLOTS);
    for number in 0..100 {
        map.write(
            Lba(number * LEAF_SLOTS),
            DiskBlock(1000 + number),
            &[1],
            LogIndex(10 + number),
        );
    }
    map.create_snapshot(SnapshotId(1), LogIndex(200));
    map.write(Lba(7 * LEAF_SLOTS + 1), DiskBlock(2000), &[2], LogIndex(201));
    map.zero(Lba(50 * LEAF_SLOTS), 1, false, LogIndex(202));
    map.create_snapshot(SnapshotId(2), LogIndex(203));
    map
}

#[test]
fn a_difference_of_snapshots_reads_only_the_leaves_that_changed() {
    let mut pair = Pair::new(false);
    (pair.map, pair.twin) = (two_changes(), two_changes());
    pair.live = pair.map.data().flat_map(DiskRun::blocks).collect();
    pair.mark(0);
    pair.write_pages();
    pair.evict();
    let changes: ChangedRows = pair.look(|map| {
        map.snapshot(SnapshotId(2))
            .unwrap()
            .changes_from(map.snapshot(SnapshotId(1)), Lba(0), 30, 10)
    });
    let changed: Vec<u64> = changes.rows.iter().map(|row| row.lba.0).collect();
    assert_eq!(
        (changed, changes.next),
        (vec![7 * LEAF_SLOTS + 1, 50 * LEAF_SLOTS], None)
    );
    assert_eq!(
        pair.map.leaves().map(|(id, _)| id.number).collect::<Vec<u64>>(),
        [7, 50]
    );
}
