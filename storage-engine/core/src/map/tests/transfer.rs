//! A map that receives states, against maps that have applied the same entries.

use std::collections::BTreeSet;

use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, ReplicaId, SnapshotId, Term};
use cairn_format::base::Base;
use cairn_format::portion::{Row, RowContent};
use cairn_format::transfer::END;
use cairn_format::volume_state::VolumeState;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const BLOCKS: u64 = 1400;
const ENTRIES: usize = 60;
/// A reply ends in the middle of a leaf, or at its end.
const REPLY_SLOTS: usize = 256;

/// A kind, an address and a length, which are reduced to what the map allows.
type Entry = (u8, u64, u64);

struct Replica {
    map: BlockMap,
    applied: usize,
    /// The blocks that the segments would count.
    live: BTreeSet<u64>,
    next_block: u64,
    /// Snapshots that a leader had deleted when it sent them. They are incomplete, and no client can read them.
    incomplete: BTreeSet<SnapshotId>,
}

impl Replica {
    fn after(entries: &[Entry], is_clone: bool) -> Self {
        let mut replica = Self {
            map: BlockMap::new(BLOCKS),
            applied: 0,
            live: BTreeSet::new(),
            next_block: 1,
            incomplete: BTreeSet::new(),
        };
        replica.map.set_base(is_clone.then_some(Base::backup(BLOCKS)), 0);
        replica.apply(entries);
        replica
    }

    const fn index(&self) -> LogIndex {
        LogIndex(self.applied as u64 + 1)
    }

    fn place(&mut self, blocks: u64) -> DiskRun {
        self.next_block += blocks;
        DiskRun::new(self.next_block - blocks, blocks)
    }

    fn apply(&mut self, entries: &[Entry]) {
        for &(kind, at, length) in &entries[self.applied..] {
            self.applied += 1;
            let is_fill: bool = kind >= 9 && self.map.base().is_some();
            let range: std::ops::Range<u64> = if is_fill {
                self.map.base_range()
            } else {
                at % self.map.size_blocks()..self.map.size_blocks()
            };
            let (lba, run, index): (Lba, DiskRun, LogIndex) = (
                Lba(range.start),
                self.place(length.min(range.end - range.start)),
                self.index(),
            );
            let crcs: Vec<u32> = (0..run.count)
                .map(|block| u32::try_from(index.get() << 16 | block).unwrap())
                .collect();
            match kind {
                0 | 1 => drop(self.map.create_snapshot(SnapshotId(index.get()), index)),
                2 => {
                    let chosen: Option<SnapshotSpace> = self.map.snapshots().min_by_key(|own| own.at.get() * at % 17);
                    chosen
                        .into_iter()
                        .for_each(|own| assert!(self.map.delete_snapshot(own.id)));
                }
                3 | 4 => self
                    .map
                    .zero(lba, (3 * length).min(range.end - range.start), at % 3 == 0, index),
                5 => self.map.grow(self.map.size_blocks() + length),
                _ if is_fill => assert!(self.map.fill_from_base(lba, 0, DiskBlock(run.block), &crcs)),
                _ => self.map.write(lba, DiskBlock(run.block), &crcs, index),
            }
            self.live.extend(run.blocks().filter(|_| kind > 5));
            self.map.merge_step(at % 2);
        }
    }

    fn mark(&mut self) -> VolumeState {
        self.map.mark(self.index()).unwrap();
        VolumeState {
            index: self.index(),
            term: Term(1),
            epoch: Epoch(0),
            holder: Holder::NOBODY,
            reservations: Vec::new(),
            standing: None,
            size_blocks: self.map.size_blocks(),
            base: self.map.base(),
            filled_blocks: self.map.filled_blocks(),
            snapshot_last: self.map.snapshot_last(),
            revision: LogIndex(0),
            replica_last: ReplicaId(0),
            voters: Vec::new(),
            learners: Vec::new(),
            snapshots: self.map.state_snapshots().collect(),
        }
    }

    /// Stages the reply from `start` on, without the data that was born up to `have`.
    fn stage(&mut self, leader: &BlockMap, mark: LogIndex, start: usize, have: LogIndex) -> Result<u64, Mismatch> {
        let (number, first): (u64, usize) = volume::place(start as u64);
        let mut rows: Vec<StagedRow> = Vec::new();
        for (owner, pieces) in leader.state_at(mark, number, first..first + REPLY_SLOTS) {
            for piece in pieces {
                let content: RowContent = match piece.content {
                    Content::Data { .. } if (1..=have.get()).contains(&piece.birth) => RowContent::Kept,
                    Content::Data { crcs, .. } => RowContent::Data(crcs.to_vec()),
                    Content::Zero | Content::Hole => RowContent::Zero,
                    Content::Trimmed => RowContent::Trimmed,
                };
                let lba: Lba = Lba(number * LEAF_SLOTS + piece.start as u64);
                rows.push(StagedRow {
                    owner: LogIndex(LeafId { owner, number }.page_key(GroupId(2)).owner),
                    row: Row {
                        lba,
                        slots: piece.slots.try_into().unwrap(),
                        birth: LogIndex(piece.birth),
                        content,
                    },
                    block: DiskBlock(self.place(piece.data_slots()).block),
                });
            }
        }
        self.map
            .stage_leaf(number, (start + REPLY_SLOTS) as u64, &rows, None, |run| {
                self.live.extend(run.blocks());
            })
    }

    /// Takes up to so many replies. Returns whether those were all.
    fn receive(&mut self, leader: &BlockMap, state: &VolumeState, replies: usize) -> bool {
        if !self.map.may_stage(self.index(), state) {
            self.roll_back();
        }
        assert!(self.map.may_stage(self.index(), state));
        self.map.begin_transfer(self.index(), state, 0);
        let all: usize = usize::try_from(self.map.extent_blocks()).unwrap().div_ceil(REPLY_SLOTS);
        for start in (0..all.min(replies)).map(|reply| reply * REPLY_SLOTS) {
            // A claim to have everything changes nothing if it is wrong.
            let claims: [LogIndex; 3] = [state.index, self.index(), LogIndex(0)];
            assert!(
                claims
                    .into_iter()
                    .any(|have| self.stage(leader, state.index, start, have).is_ok())
            );
            self.map.merge_step(1);
        }
        if replies >= all {
            self.map.skip_to(END);
        }
        replies >= all
    }

    fn roll_back(&mut self) {
        self.map.begin_rollback();
        while self.map.transfer().is_some() {
            assert!(self.map.roll_back(1).is_empty());
            self.map.merge_step(1);
        }
    }

    /// The digests of the snapshots that clients can read, and of the volume.
    fn readable(&self) -> Vec<u32> {
        self.map
            .snapshots()
            .filter(|own| !self.incomplete.contains(&own.id))
            .map(|own| self.map.snapshot(own.id).unwrap().digest())
            .chain([self.map.now().digest()])
            .collect()
    }

    /// What it shows and takes once all is merged. Every block that it has not freed must be in the map, once.
    fn settled(&mut self) -> (u32, HeadSpace, Vec<SnapshotSpace>) {
        while self.map.merge_step(u64::MAX) {}
        for block in self.map.take_garbage().into_iter().flat_map(DiskRun::blocks) {
            assert!(self.live.remove(&block), "block {block} is freed twice");
        }
        let mut named: Vec<u64> = self.map.data().flat_map(DiskRun::blocks).collect();
        named.sort_unstable();
        assert!(named.iter().eq(&self.live) && self.map.leaves().all(|(_, leaf)| !leaf.is_empty()));
        (self.map.digest(), self.map.space(), self.map.snapshots().collect())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// Leaders apply entries after their marks, and a later leader's mark may be the older one.
    #[test]
    fn installed_superseded_and_rolled_back_transfers_end_where_the_entries_do(
        entries in vec((0_u8..11, 0_u64..5000, 1_u64..300), ENTRIES),
        is_clone: bool,
        have in 0..ENTRIES / 2,
        transfers in vec((1_usize..25, 0_usize..12, 0_usize..24, 0_u8..4, 0_u8..5), 1..6),
    ) {
        let mut replica: Replica = Replica::after(&entries[..have], is_clone);
        for (distance, ahead, replies, fate, space) in transfers {
            let (mark, own): (usize, Vec<u32>) = (replica.applied + distance, replica.readable());
            let Some(marked) = entries.get(..mark) else { break };
            let mut leader: Replica = Replica::after(marked, is_clone);
            let state: VolumeState = leader.mark();
            leader.apply(&entries[..(mark + ahead).min(ENTRIES)]);
            let is_complete: bool = leader.map.is_marked(state.index) && replica.receive(&leader.map, &state, replies);
            // Blocks that were filled early equal the base's, which the digest does not know.
            prop_assert!(replica.readable() == own || replica.map.base().is_some(), "its own state has changed");
            if space == 0 && leader.map.is_marked(state.index) {
                replica.applied = 0;
                replica.map.delete_others(0, &state.snapshots);
                replica.map.disown(replica.index(), &Replica::after(&[], is_clone).map);
            }
            if fate == 0 {
                replica.roll_back();
            } else if is_complete && fate > 1 {
                replica.map.install_transfer(&state);
                replica.applied = mark;
                let sent = state.snapshots.iter().map(|own| own.id);
                replica.incomplete = sent.filter(|id| leader.map.snapshot(*id).is_none()).collect();
            }
        }
        replica.roll_back();
        replica.apply(&entries);
        let mut twin = Replica::after(&entries, is_clone);
        prop_assert_eq!(all_leaf_digests(&replica.map), all_leaf_digests(&twin.map));
        prop_assert_eq!(replica.settled(), twin.settled());
    }
}

#[test]
fn a_leaf_that_is_the_same_in_both_states_stays_clean() {
    let entries: [Entry; 4] = [(6, 0, 200), (6, 600, 200), (6, 1100, 200), (6, 610, 1)];
    let (mut replica, mut leader): (Replica, Replica) =
        (Replica::after(&entries[..3], false), Replica::after(&entries, false));
    replica.map.freeze(1);
    let (have, state): (LogIndex, VolumeState) = (replica.index(), leader.mark());
    assert!(replica.receive(&leader.map, &state, usize::MAX));
    assert_eq!(
        replica.map.marks.frozen.dirty,
        BTreeSet::from([LeafId::head(1), LeafId::delta(have.get(), 1)])
    );
}

#[test]
fn flattening_spares_a_snapshot_whose_successor_was_deleted_during_the_transfer() {
    let [write, snapshot, fill, delete_second]: [Entry; 4] = [(6, 0, 1), (0, 0, 1), (9, 0, 1), (2, 7, 1)];
    let entries: [Entry; 7] = [write, snapshot, write, snapshot, write, fill, delete_second];
    let (mut replica, mut leader): (Replica, Replica) =
        (Replica::after(&[], true), Replica::after(&entries[..5], true));
    let state: VolumeState = leader.mark();
    leader.apply(&entries);
    assert!(replica.receive(&leader.map, &state, usize::MAX));
    replica.map.install_transfer(&state);
    replica.applied = 5;
    replica.apply(&entries);
    assert_eq!(replica.settled(), Replica::after(&entries, true).settled());
}

#[test]
fn a_filled_block_that_only_an_incomplete_snapshot_lacks_stays_out_of_the_volume() {
    let [fill, snapshot, trim, write, delete]: [Entry; 5] = [(9, 0, 9), (0, 0, 1), (3, 1, 1), (6, 20, 1), (2, 1, 1)];
    let entries: [Entry; 5] = [fill, snapshot, trim, write, delete];
    let mut replica: Replica = Replica::after(&[], true);
    let [mut first, mut second]: [Replica; 2] = [3, 4].map(|mark| Replica::after(&entries[..mark], true));
    let states: [VolumeState; 2] = [first.mark(), second.mark()];
    first.apply(&entries);
    assert!(replica.receive(&first.map, &states[0], usize::MAX));
    replica.map.install_transfer(&states[0]);
    replica.applied = 3;
    assert!(replica.receive(&second.map, &states[1], usize::MAX));
    replica.roll_back();
    replica.apply(&entries);
    assert_eq!(replica.settled(), Replica::after(&entries, true).settled());
}
