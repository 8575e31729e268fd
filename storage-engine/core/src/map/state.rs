//! The map's side of state transfer: reads the full state at a mark on the leader. [`super::transfer`] is the receiver's side.
//!
//! To the map, a *mark* is an ordinary snapshot with a reserved id, which only this replica has. The state at a mark is the volume as
//! the mark shows it, plus the deltas of the users' older snapshots. It is read leaf by leaf, **from the head and all deltas at once**.
//! Deleted snapshots keep merging meanwhile, but a slot that moves to an older delta keeps its address, so each leaf is read entirely
//! before or after the move. Slots of a deleted snapshot are reported in the delta that will inherit them, or omitted if they are
//! garbage (rule 4 of [`super`]). The receiver never sees a deleted snapshot.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use cairn_api::ids::{LogIndex, SnapshotId};
use cairn_api::units::Lba;
use cairn_format::volume_state::StateSnapshot;

use super::chain::MARK;
use super::layer::{LeafId, Owner};
use super::leaf::{Content, LEAF_SLOTS, Leaf, Piece};
use super::relocate::{block_in, relocate_in};
use super::volume::{BaseState, leaves_of, place, slots_of};
use super::{BlockMap, DiskBlock, Misfit};
use crate::mutation::mutated;

/// Which snapshot preserves the state that a leader transfers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Marked {
    /// An internal snapshot that was created for the transfer.
    Own,
    /// A user's snapshot that happens to have the same index.
    Users,
}

/// One block of data: its address in the volume, its address on the disk, and its checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LocatedBlock {
    pub(crate) lba: Lba,
    pub(crate) block: DiskBlock,
    pub(crate) crc: u32,
}

impl BlockMap {
    /// Preserves the state at `at`, the last applied index, for a transfer. `None` if that is not possible now.
    pub(crate) fn mark(&mut self, at: LogIndex) -> Option<Marked> {
        match self.chain.is_living(at.get()) {
            _ if self.transfer.is_some() => None,
            Some(true) => Some(Marked::Users),
            // An earlier mark of the same index is still being merged away.
            Some(false) => None,
            None => self.create_snapshot(MARK, at).map(|_| Marked::Own),
        }
    }

    /// Whether the state at `at` is still preserved: a user may delete the snapshot that keeps it.
    pub(crate) fn is_marked(&self, at: LogIndex) -> bool {
        self.chain.is_living(at.get()) == Some(true)
    }

    /// How many blocks become garbage when the internal snapshot for a transfer is dropped.
    pub(crate) fn mark_blocks(&self) -> u64 {
        let Some((at, layer)) = self
            .chain
            .find(MARK)
            .and_then(|(at, _)| self.deltas.layers.get_key_value(&at))
        else {
            return 0;
        };
        layer.counts.born_after(self.chain.older(*at).unwrap_or(0))
    }

    /// Stops preserving the state for a transfer, and deletes its internal snapshot if it has one.
    pub(crate) fn unmark(&mut self, marked: Marked) {
        if marked == Marked::Own {
            self.delete_snapshot(MARK);
        }
    }

    /// The first leaf from `number` on in which the volume or any snapshot has anything.
    pub(crate) fn next_leaf(&self, number: u64) -> Option<u64> {
        let head = self.head.leaves.numbers(number..u64::MAX).next();
        let delta = self.deltas.next_leaf(0, number, u64::MAX);
        head.into_iter().chain(delta).min()
    }

    /// Whether the directory shows that no entry after `have` has changed the leaves of this number, and that no block there was filled
    /// from a base beyond `filled_blocks`. A trim leaves no birth, so only a full leaf can show that.
    pub(crate) fn is_unchanged(&self, number: u64, have: LogIndex, filled_blocks: u64) -> bool {
        (self.head.leaves.is_full(number) || mutated!(self.seeded, SkipsTrimmedLeaf))
            && self.head.leaves.is_born_by(number, have.get())
            && self.deltas.holders(number, have.get()).next().is_none()
            && slots_of(number, &(filled_blocks..self.filled_blocks())).is_empty()
    }

    /// Estimates the cost, in blocks, of a state transfer to a replica that has applied `have`. It omits what
    /// flattening has copied and what newer snapshots keep, which would cost the same from the log.
    pub(crate) fn transfer_blocks(&self, have: LogIndex) -> u64 {
        self.head
            .leaves
            .transfer_blocks(have.get())
            .min(self.allocated_blocks())
    }

    /// The pieces that the state at index `mark` has in these slots of a leaf, grouped by layer and sorted by address.
    pub(crate) fn state_at(&self, mark: LogIndex, number: u64, slots: Range<usize>) -> Vec<(Owner, Vec<Piece<'_>>)> {
        let mut owned: BTreeMap<Owner, Vec<Piece<'_>>> = BTreeMap::new();
        let head = self.resolve(mark.get(), number, slots.clone());
        if !head.is_empty() {
            owned.insert(Owner::Head, head);
        }
        let older = self.deltas.look_at(number, 0, &self.absent);
        let older = older.take_while(|(at, _)| *at < mark.get());
        for (at, leaf) in older {
            let heir = self.chain.living_from(at);
            for piece in leaf.pieces(slots.clone()).filter(|piece| !piece.is_hole()) {
                if let Some(heir) = heir.filter(|heir| *heir == at || piece.birth <= *heir) {
                    owned.entry(Owner::Delta(heir)).or_default().push(piece);
                }
            }
        }
        for pieces in owned.values_mut() {
            pieces.sort_unstable_by_key(|piece| piece.start);
        }
        owned.into_iter().collect()
    }

    /// Locates the data that the entry `birth` wrote to these blocks, in the live volume or any snapshot. `None` if any
    /// block is missing.
    pub(crate) fn find(&self, lba: Lba, blocks: u64, birth: LogIndex) -> Option<Vec<LocatedBlock>> {
        find_in(lba, blocks, birth, |number| {
            self.leaves_at(number, 0).map(|(_, leaf)| leaf)
        })
    }

    /// The highest id of a snapshot that was ever made or deleted.
    pub(crate) const fn snapshot_last(&self) -> SnapshotId {
        self.chain.id_last()
    }

    /// The number of data blocks in the live volume and all snapshots.
    pub(crate) fn blocks_in_all(&self) -> u64 {
        let deltas = self.deltas.layers.values().map(|layer| layer.counts.total());
        self.allocated_blocks() + deltas.sum::<u64>()
    }

    /// The number of data blocks that remain once deleted snapshots are merged.
    pub(crate) fn lasting_blocks(&self) -> u64 {
        let inherited = self.deltas.layers.iter().filter_map(|(at, layer)| {
            Some(layer.counts.total() - layer.counts.born_after(self.chain.living_from(*at)?))
        });
        self.allocated_blocks() + inherited.sum::<u64>()
    }

    /// The users' snapshots that are not deleted, oldest first.
    pub(crate) fn state_snapshots(&self) -> impl Iterator<Item = StateSnapshot> {
        let users = self.chain.all().filter(|(_, link)| link.is_users());
        users.map(|(at, link)| StateSnapshot {
            id: link.id,
            at: LogIndex(at),
            size_blocks: link.size_blocks,
        })
    }
}

/// Locates the data that the entry `birth` wrote to these blocks. `leaves` returns the leaves to search for a leaf
/// number.
fn find_in<'a, L: Iterator<Item = &'a Leaf>>(
    lba: Lba,
    blocks: u64,
    birth: LogIndex,
    leaves: impl Fn(u64) -> L,
) -> Option<Vec<LocatedBlock>> {
    let mut found: BTreeMap<Lba, LocatedBlock> = BTreeMap::new();
    let range = lba.0..lba.0 + blocks;
    for number in leaves_of(&range) {
        let slots = slots_of(number, &range);
        let first = number * LEAF_SLOTS;
        for piece in leaves(number).flat_map(|leaf| leaf.pieces(slots.clone())) {
            if let Content::Data { block, crcs } = piece.content
                && piece.birth == birth.get()
            {
                found.extend((0..).zip(crcs).map(|(place, crc)| {
                    let lba = Lba(first + piece.start as u64 + place);
                    let block = block.advance(place);
                    (lba, LocatedBlock { lba, block, crc: *crc })
                }));
            }
        }
    }
    (found.len() as u64 == blocks).then(|| found.into_values().collect())
}

const fn of_all_owners(number: u64) -> RangeInclusive<(u64, Owner)> {
    (number, Owner::Head)..=(number, Owner::Delta(u64::MAX))
}

/// A transferred state that recovery assembles from the log of an earlier release (`recovery::logged_transfer`).
#[derive(Default)]
pub(crate) struct StagedMap {
    leaves: BTreeMap<(u64, Owner), Leaf>,
}

impl StagedMap {
    /// Inserts slots of one layer at `lba`. Inserting the same slots again has no effect.
    ///
    /// # Panics
    /// If the slots do not lie in one leaf.
    pub(crate) fn put(&mut self, owner: Owner, lba: Lba, slots: u64, content: Content<'_>, birth: LogIndex) {
        let (number, start) = place(lba.0);
        let end = slots_of(number, &(lba.0..lba.0 + slots)).end;
        assert_eq!((end - start) as u64, slots, "slots from {lba} on lie in one leaf");
        let leaf = self.leaves.entry((number, owner)).or_default();
        leaf.fill(start..end, content, birth.get());
    }

    /// Like [`BlockMap::find`], among the staged slots.
    pub(crate) fn find(&self, lba: Lba, blocks: u64, birth: LogIndex) -> Option<Vec<LocatedBlock>> {
        find_in(lba, blocks, birth, |number| {
            self.leaves.range(of_all_owners(number)).map(|(_, leaf)| leaf)
        })
    }

    /// As [`BlockMap::relocate`].
    pub(crate) fn relocate(&mut self, lba: Lba, old: DiskBlock, new: DiskBlock) {
        let (number, slot): (u64, usize) = place(lba.0);
        for (_, leaf) in self.leaves.range_mut(of_all_owners(number)) {
            if block_in(leaf, slot) == Some(old) {
                relocate_in(leaf, slot, new);
            }
        }
    }

    /// Builds the map of a volume with these snapshots, in which the ids up to `spent` are used up. Fails if a staged
    /// leaf does not fit the volume or its snapshots.
    pub(crate) fn into_map(
        self,
        size_blocks: u64,
        base: BaseState,
        spent: SnapshotId,
        snapshots: &[StateSnapshot],
    ) -> Result<BlockMap, Misfit> {
        let mut map = BlockMap::new(size_blocks);
        map.set_base(base.base, base.filled_blocks);
        map.chain.spend(spent);
        for snapshot in snapshots {
            map.chain.add(snapshot.at.get(), snapshot.id, snapshot.size_blocks);
            map.deltas.add(snapshot.at.get());
        }
        for ((number, owner), leaf) in self.leaves {
            map.adopt(owner, number, leaf)?;
        }
        Ok(map)
    }
}

impl BlockMap {
    fn adopt(&mut self, owner: Owner, number: u64, leaf: Leaf) -> Result<(), Misfit> {
        let counted: Vec<(u64, u64)> = leaf
            .filled()
            .map(|piece| (self.chain.interval(piece.birth), piece.data_slots()))
            .collect();
        let end = leaf
            .filled()
            .last()
            .map_or(0, |piece| number * LEAF_SLOTS + piece.range().end as u64);
        let (size_blocks, counts) = match owner {
            Owner::Head => {
                self.head.leaves.put(LeafId::head(number), leaf, &mut self.marks);
                (self.size_blocks(), &mut self.head.counts)
            }
            Owner::Delta(at) => {
                let Some((_, link)) = self.chain.living().find(|(known, _)| *known == at) else {
                    return Err(Misfit::NoSnapshotInState(at));
                };
                (
                    link.size_blocks,
                    self.deltas.put_leaf(at, number, leaf, &mut self.marks),
                )
            }
        };
        for (interval, slots) in counted {
            counts.add(interval, slots);
        }
        if end > size_blocks {
            return Err(Misfit::BlockOutsideVolume { end, size_blocks });
        }
        Ok(())
    }
}
