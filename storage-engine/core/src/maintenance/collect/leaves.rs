//! Pages in the evicted block map leaves that garbage collection needs.

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;
use cairn_api::units::Lba;

use crate::disk::DiskContext;
use crate::group::{Group, Named};
use crate::map::{DiskBlock, Missing, Touching};

pub(super) type Groups = BTreeMap<GroupId, Group>;

/// Why garbage collection needs a block's leaves.
#[derive(Clone, Copy)]
pub(super) enum Need {
    /// To learn whether a block is live. All leaves of its address are loaded, so that the bitmap learns about its
    /// neighbours too.
    Liveness,
    Move,
}

impl Need {
    fn evicted(self, group: &Group, named: &Named) -> Missing {
        match self {
            Self::Liveness => group
                .map()
                .evicted_for(Touching::All, named.lba..named.lba.saturating_add(1)),
            Self::Move => group.map().evicted_for_move(Lba(named.lba), DiskBlock(named.block)),
        }
    }

    /// Whether the leaves of `first` are still being read, so that the blocks queued after it can be skipped in this
    /// turn. Their leaves stay in memory meanwhile. Visiting all blocks in each turn would take quadratic time.
    pub(super) fn is_awaited(self, context: &DiskContext, groups: &Groups, first: &Named) -> bool {
        groups.get(&first.group).is_some_and(|group| {
            let missing: Missing = self.evicted(group, first);
            !missing.is_empty() && context.pager.is_amply_reading(first.group, &missing)
        })
    }

    /// Asks for the evicted leaves of a block.
    pub(super) fn load(self, context: &mut DiskContext, groups: &Groups, named: &Named) {
        if let Some(group) = groups.get(&named.group) {
            context.load(named.group, group.map(), self.evicted(group, named));
        }
    }
}
