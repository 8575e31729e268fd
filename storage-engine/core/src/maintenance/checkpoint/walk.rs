//! Walks over the maps of a checkpoint in bounded steps.

use std::collections::BTreeMap;
use std::ops::Bound;

use cairn_api::ids::GroupId;
use cairn_format::listing::StoredLeaf;
use cairn_format::page::LeafKey;
use cairn_format::table::TableGroup;

use crate::disk::space::retired::RetiredMaps;
use crate::group::Group;
use crate::map::{BlockMap, LeafId};

/// The maps that the disk had when the checkpoint began, including those discarded since.
pub(super) struct FrozenMaps<'a> {
    pub(super) groups: &'a mut BTreeMap<GroupId, Group>,
    pub(super) retired: &'a mut RetiredMaps,
}

impl<'a> FrozenMaps<'a> {
    pub(super) const fn new(groups: &'a mut BTreeMap<GroupId, Group>, retired: &'a mut RetiredMaps) -> Self {
        Self { groups, retired }
    }

    /// # Panics
    /// If the group was not on the disk when the checkpoint began.
    #[expect(clippy::expect_used, reason = "a table without its leaves would lose the volume")]
    pub(super) fn get(&mut self, group: GroupId) -> &mut BlockMap {
        let present: Option<&mut BlockMap> = self.groups.get_mut(&group).map(Group::map_mut);
        self.retired
            .get_mut(group)
            .or(present)
            .expect("a map of T is present or retired")
    }
}

/// The position of the next leaf to visit.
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

    /// A cursor at the leaf `key`, or at the first one after it.
    pub(super) fn at(groups: &[TableGroup], key: LeafKey) -> Self {
        match groups.binary_search_by_key(&key.group, |own| own.group) {
            Ok(group) => Self {
                group,
                leaf: LeafId::of_page(key),
            },
            Err(group) => Self { group, ..Self::START },
        }
    }

    /// The key of the next leaf; `None` after the last group.
    pub(super) fn key(&self, groups: &[TableGroup]) -> Option<LeafKey> {
        Some(self.leaf.page_key(groups.get(self.group)?.group))
    }

    /// Visits the checkpoint's leaves that have a stored form, up to `until`. Each uses one unit of `budget`. Returns
    /// whether the walk is complete.
    pub(super) fn visit(
        &mut self,
        (groups, mut maps): (&[TableGroup], FrozenMaps<'_>),
        until: Option<LeafKey>,
        budget: &mut usize,
        mut visit: impl FnMut(&BlockMap, LeafKey, &StoredLeaf),
    ) -> bool {
        let before: usize = groups.partition_point(|own| until.is_none_or(|until| own.group <= until.group));
        self.advance(&groups[..before], |group, from| {
            let end: Option<LeafId> = until.filter(|until| until.group == group).map(LeafId::of_page);
            let until: (Bound<LeafId>, Bound<LeafId>) =
                (Bound::Unbounded, end.map_or(Bound::Unbounded, Bound::Excluded));
            let map: &BlockMap = maps.get(group);
            map.visit_frozen((from, until), budget, |leaf, stored| {
                visit(map, leaf.page_key(group), stored);
            })
        })
    }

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
