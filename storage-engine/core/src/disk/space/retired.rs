//! Maps that were discarded while a checkpoint is in progress. It still has to write their pages (`maintenance::checkpoint`).

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;

use crate::map::BlockMap;

/// By default no checkpoint is in progress, and nothing is kept.
#[derive(Default)]
pub(crate) struct RetiredMaps {
    is_keeping: bool,
    maps: BTreeMap<GroupId, BlockMap>,
}

impl RetiredMaps {
    /// A checkpoint begins.
    pub(crate) const fn begin(&mut self) {
        self.is_keeping = true;
    }

    /// Keeps a group's first discarded map. A later one was created after the checkpoint began.
    pub(crate) fn add(&mut self, group: GroupId, map: BlockMap) {
        if self.is_keeping {
            self.maps.entry(group).or_insert(map);
        }
    }

    /// Whether the group's present replica, if it has one, has another map than the checkpoint.
    pub(crate) fn has(&self, group: GroupId) -> bool {
        self.maps.contains_key(&group)
    }

    pub(crate) fn get_mut(&mut self, group: GroupId) -> Option<&mut BlockMap> {
        self.maps.get_mut(&group)
    }
}
