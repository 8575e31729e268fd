//! Maps that were discarded while a checkpoint is in progress. It still has to write their pages (`maintenance::checkpoint`).

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;

use crate::map::BlockMap;

/// Discarded maps that the checkpoint in progress still needs. The default keeps none.
#[derive(Default)]
pub(crate) struct RetiredMaps {
    is_keeping: bool,
    maps: BTreeMap<GroupId, BlockMap>,
}

impl RetiredMaps {
    /// Starts keeping discarded maps, because a checkpoint begins.
    pub(crate) const fn begin(&mut self) {
        self.is_keeping = true;
    }

    /// Keeps a group's first discarded map. A later one was created after the checkpoint began, and is returned.
    pub(crate) fn add(&mut self, group: GroupId, map: BlockMap) -> Option<BlockMap> {
        if !self.is_keeping || self.has(group) {
            return Some(map);
        }
        self.maps.insert(group, map)
    }

    pub(crate) fn take(&mut self, group: GroupId) -> Option<BlockMap> {
        self.maps.remove(&group)
    }

    /// Whether the group has discarded the map that the checkpoint is writing.
    pub(crate) fn has(&self, group: GroupId) -> bool {
        self.maps.contains_key(&group)
    }

    pub(crate) fn get_mut(&mut self, group: GroupId) -> Option<&mut BlockMap> {
        self.maps.get_mut(&group)
    }
}
