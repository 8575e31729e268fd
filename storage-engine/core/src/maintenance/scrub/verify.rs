//! Verification of single replicas: a scrub of one volume at full speed, so that its donors are asked before they are dropped.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::GroupId;

use super::Scrub;
use crate::disk::DiskContext;
use crate::group::Group;
use crate::time::Timestamp;

/// The limit on a disk's replicas that are verified at once. Others begin at a later request.
const RUNNING_MAX: usize = 4;
/// Each pass numbers its reads from a different multiple of this, so that the passes' serial numbers never collide.
const SERIALS: u64 = 1 << 40;

#[derive(Default)]
pub(crate) struct Verifier {
    running: BTreeMap<GroupId, Scrub>,
    verified: BTreeSet<GroupId>,
    begun: u64,
}

impl Verifier {
    /// Returns whether a replica is verified. If it is not, its pass begins or continues.
    pub(crate) fn ask(&mut self, context: &DiskContext, group: GroupId) -> bool {
        let is_verified: bool = self.verified.contains(&group);
        if !is_verified && !self.running.contains_key(&group) && self.running.len() < RUNNING_MAX {
            self.begun += 1;
            let scrub: Scrub = Scrub::of_replica(context, group, self.begun.wrapping_mul(SERIALS));
            self.running.insert(group, scrub);
        }
        is_verified
    }

    /// Discards a replica's verification, because its donors have changed, a link to one has broken, or it was dropped.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.running.remove(&group);
        self.verified.remove(&group);
    }

    pub(crate) fn passes(&mut self) -> impl Iterator<Item = &mut Scrub> {
        self.running.values_mut()
    }

    #[inline]
    pub(crate) fn step(&mut self, context: &mut DiskContext, groups: &BTreeMap<GroupId, Group>) {
        if self.running.is_empty() {
            return;
        }
        self.passes().for_each(|scrub| scrub.step(context, groups, 0));
        let ended = self.running.iter().filter(|(_, scrub)| scrub.pass.is_none());
        self.verified.extend(ended.map(|(group, _)| *group));
        self.running.retain(|_, scrub| scrub.pass.is_some());
    }

    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        if self.running.is_empty() {
            return None;
        }
        self.running.values().filter_map(Scrub::next_deadline).min()
    }
}
