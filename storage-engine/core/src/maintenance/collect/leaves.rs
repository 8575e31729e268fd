//! Pages in the evicted block map leaves that garbage collection needs.

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;

use crate::disk::Shared;
use crate::group::Group;
use crate::map::Touching;

pub(super) type Groups = BTreeMap<GroupId, Group>;

/// Blocks that follow each other in a volume.
pub(super) struct VolumeRun {
    pub(super) group: GroupId,
    pub(super) lba: u64,
    pub(super) count: u64,
}

/// Asks for the leaves that blocks of volumes are in, any time of them; whether any is evicted.
pub(super) fn load_for(shared: &mut Shared, groups: &Groups, runs: impl Iterator<Item = VolumeRun>) -> bool {
    let mut is_any_evicted = false;
    for run in runs {
        let Some(group) = groups.get(&run.group) else { continue };
        let range = run.lba..run.lba.saturating_add(run.count);
        let missing = group.map().evicted_for(Touching::All, range);
        // This is called in each turn while the first waits. To go through the others each time would cost their number squared.
        if !is_any_evicted && !missing.is_empty() && shared.pager.is_amply_reading(run.group, &missing) {
            return true;
        }
        is_any_evicted |= !missing.is_empty();
        shared.load(run.group, group.map(), missing);
    }
    is_any_evicted
}
