//! Pages in the evicted block map leaves that garbage collection needs.

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;

use crate::disk::DiskContext;
use crate::group::{Group, Named};
use crate::map::{Missing, Touching};

pub(super) type Groups = BTreeMap<GroupId, Group>;

fn evicted_for(group: &Group, named: &Named) -> Missing {
    group
        .map()
        .evicted_for(Touching::All, named.lba..named.lba.saturating_add(1))
}

/// Whether the blocks after this one need no look in this turn: its leaves are being read, and theirs will stay in memory meanwhile. To go
/// through all in each turn would cost their number squared.
pub(super) fn is_awaited(context: &DiskContext, groups: &Groups, first: &Named) -> bool {
    groups.get(&first.group).is_some_and(|group| {
        let missing: Missing = evicted_for(group, first);
        !missing.is_empty() && context.pager.is_amply_reading(first.group, &missing)
    })
}

/// Asks for the evicted leaves of a block's address.
pub(super) fn load_for(context: &mut DiskContext, groups: &Groups, named: &Named) {
    if let Some(group) = groups.get(&named.group) {
        context.load(named.group, group.map(), evicted_for(group, named));
    }
}
