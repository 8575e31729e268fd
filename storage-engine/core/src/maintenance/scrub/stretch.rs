//! The scrubber's cursor: its position in a pass, and the next contiguous run of blocks to read.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, Lba};

use cairn_format::peer::RepairSource;

use crate::disk::repair::loss::Loss;
use crate::group::Group;
use crate::map::{BlockMap, MapRun, Missing, Owner};

/// A position in the order of a pass. Snapshots come after the live volume, so that a block that moves into a snapshot
/// meanwhile is not missed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ScrubPlace {
    group: GroupId,
    owner: Owner,
    lba: Lba,
}

impl ScrubPlace {
    /// The position of a block of the live volume.
    pub(super) const fn in_volume(group: GroupId, lba: Lba) -> Self {
        let owner = Owner::Head;
        Self { group, owner, lba }
    }
}

/// Leaves of a group's map that a pass needs and that are evicted.
pub(super) struct MissingLeaves {
    pub(super) group: GroupId,
    pub(super) leaves: Missing,
    /// The search has found no data before this position. If `leaves` is empty, it has only paused.
    pub(super) searched: ScrubPlace,
}

/// Blocks that are contiguous on the disk: data of a volume, or the payload of a command of the meta group.
pub(super) struct ScrubStretch {
    pub(super) group: GroupId,
    owner: Owner,
    pub(super) source: RepairSource,
    /// The first block's address in the volume, or the Raft index of the command.
    lba: Lba,
    /// The first block's address on the disk.
    pub(super) block: u64,
    pub(super) crcs: Vec<u32>,
    /// Whether a client can still read the blocks, so that their loss counts.
    pub(super) is_visible: bool,
}

impl ScrubStretch {
    /// The first run of data at or after `from`, of at most `blocks_max` blocks. Fails with the leaves to load if the
    /// search meets evicted ones.
    pub(super) fn find(
        groups: &BTreeMap<GroupId, Group>,
        from: ScrubPlace,
        last: GroupId,
        blocks_max: usize,
    ) -> Result<Option<Self>, MissingLeaves> {
        let ScrubPlace { group, owner, lba } = from;
        for (number, state) in groups.range(group..).take_while(|(number, _)| **number <= last) {
            let is_first = *number == group;
            if let Some((index, source, block, crcs)) = state.command_from(if is_first { lba.0 } else { 0 }) {
                return Ok(Some(Self {
                    group: *number,
                    owner: Owner::Head,
                    source,
                    lba: Lba(index),
                    block,
                    crcs,
                    is_visible: true,
                }));
            }
            for one in state.map().owners().filter(|one| !is_first || *one >= owner) {
                let lba: Lba = if is_first && one == owner { lba } else { Lba(0) };
                let waiting = |lba: Lba, leaves: Missing| MissingLeaves {
                    group: *number,
                    leaves,
                    searched: ScrubPlace {
                        group: *number,
                        owner: one,
                        lba,
                    },
                };
                let step: Range<u64> = state.map().step_of(one, lba.0..state.map().extent_blocks());
                match state
                    .map()
                    .look(|map| Self::find_in(*number, map, one, &step, blocks_max))
                {
                    Ok(None) if step.end < state.map().extent_blocks() => {
                        return Err(waiting(Lba(step.end), Missing::new()));
                    }
                    Ok(None) => {}
                    found => return found.map_err(|leaves| waiting(lba, leaves)),
                }
            }
        }
        Ok(None)
    }

    fn find_in(group: GroupId, map: &BlockMap, owner: Owner, range: &Range<u64>, blocks_max: usize) -> Option<Self> {
        let left = range.end.checked_sub(range.start).filter(|left| *left > 0)?;
        map.runs_of(owner, Lba(range.start), left).find_map(|run| match run {
            MapRun::Data { lba, block, crcs, .. } => Some(Self {
                group,
                owner,
                source: RepairSource::Volume,
                lba,
                block: block.0,
                crcs: crcs.iter().take(blocks_max).copied().collect(),
                is_visible: map.is_any_visible(owner, lba.0..lba.0 + crcs.len().min(blocks_max) as u64),
            }),
            MapRun::Zeros { .. } | MapRun::Trimmed { .. } | MapRun::Hole { .. } => None,
        })
    }

    fn place(&self) -> ScrubPlace {
        ScrubPlace {
            group: self.group,
            owner: self.owner,
            lba: self.lba,
        }
    }

    pub(super) fn end(&self) -> ScrubPlace {
        ScrubPlace {
            lba: Lba(self.lba.0 + self.volume_blocks().max(1)),
            ..self.place()
        }
    }

    /// The part of the stretch before `end`, so that no block is counted twice.
    pub(super) fn before(mut self, end: ScrubPlace) -> Option<Self> {
        if self.place() < end && end < self.end() {
            self.crcs.truncate(usize::try_from(end.lba.0 - self.lba.0).ok()?);
        }
        (self.place() < end).then_some(self)
    }

    /// The number of volume blocks in the stretch; 0 for the payload of a command.
    pub(super) fn volume_blocks(&self) -> u64 {
        self.crcs.len() as u64 * u64::from(self.source == RepairSource::Volume)
    }

    #[allow(clippy::cast_possible_truncation, reason = "at most 1 MiB")]
    pub(super) const fn bytes(&self) -> u32 {
        (self.crcs.len() as u64 * BLOCK_BYTES) as u32
    }

    /// Describes the stretch for a repair. `data` is what the read returned.
    pub(super) fn loss(&self, data: Option<Bytes>) -> Loss {
        Loss {
            group: self.group,
            source: self.source,
            at: if self.source == RepairSource::Volume {
                self.lba.0
            } else {
                0
            },
            block: self.block,
            crcs: self.crcs.clone(),
            data,
        }
    }
}
