//! Pages in the evicted block map leaves that garbage collection needs.

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;

use crate::disk::Shared;
use crate::group::{Group, Named};
use crate::map::Touching;

pub(super) type Groups = BTreeMap<GroupId, Group>;

/// Asks for the leaves that are needed for these blocks; whether any is evicted.
pub(super) fn load_for(shared: &mut Shared, groups: &Groups, blocks: impl Iterator<Item = Named>) -> bool {
    let mut is_any_evicted = false;
    for named in blocks {
        let is_needed = |group: &&Group| group.needs_leaves_for(&named, shared.segments.live.as_ref());
        let Some(group) = groups.get(&named.group).filter(is_needed) else {
            continue;
        };
        let missing = group
            .map()
            .evicted_for(Touching::All, named.lba..named.lba.saturating_add(1));
        // This is called in each turn while the first waits. To go through the others each time would cost their number squared.
        if !is_any_evicted && !missing.is_empty() && shared.pager.is_amply_reading(named.group, &missing) {
            return true;
        }
        is_any_evicted |= !missing.is_empty();
        shared.load(named.group, group.map(), missing);
    }
    is_any_evicted
}
