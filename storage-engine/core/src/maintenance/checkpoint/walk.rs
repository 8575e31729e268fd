//! Walks over the maps of a checkpoint in bounded steps.

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;
use cairn_format::table::TableGroup;

use crate::disk::space::retired::RetiredMaps;
use crate::group::Group;
use crate::map::{BlockMap, LeafId};

/// The maps that the disk had at T.
pub(super) struct FrozenMaps<'a> {
    pub(super) groups: &'a mut BTreeMap<GroupId, Group>,
    pub(super) retired: &'a mut RetiredMaps,
}

impl<'a> FrozenMaps<'a> {
    pub(super) const fn new(groups: &'a mut BTreeMap<GroupId, Group>, retired: &'a mut RetiredMaps) -> Self {
        Self { groups, retired }
    }

    /// # Panics
    /// If the group was not on the disk at T.
    #[expect(clippy::expect_used, reason = "a table without its leaves would lose the volume")]
    pub(super) fn get(&mut self, group: GroupId) -> &mut BlockMap {
        let present: Option<&mut BlockMap> = self.groups.get_mut(&group).map(Group::map_mut);
        self.retired
            .get_mut(group)
            .or(present)
            .expect("a map of T is present or retired")
    }
}

/// The leaf that is next.
#[derive(Clone, Copy)]
pub(super) struct Cursor {
    /// A position among the table's groups.
    group: usize,
    leaf: LeafId,
}

impl Cursor {
    pub(super) const START: Self = Self {
        group: 0,
        leaf: LeafId::FIRST,
    };

    /// Calls `step` for one map after the other, until it returns a leaf to continue at. Returns whether all maps are done.
    pub(super) fn advance(
        &mut self,
        groups: &[TableGroup],
        mut step: impl FnMut(GroupId, LeafId) -> Option<LeafId>,
    ) -> bool {
        while let Some(group) = groups.get(self.group) {
            if let Some(next) = step(group.group, self.leaf) {
                self.leaf = next;
                return false;
            }
            *self = Self {
                group: self.group + 1,
                ..Self::START
            };
        }
        true
    }
}
