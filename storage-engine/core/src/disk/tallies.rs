//! Sums and sets that groups and gateways keep up to date, so that no turn walks over all volumes.

use std::collections::BTreeSet;

use cairn_api::ids::GroupId;

#[derive(Default)]
pub(crate) struct Tallies {
    /// Groups whose replicas cannot keep up because the disk is full.
    starved: BTreeSet<GroupId>,
    waiting_gateways: BTreeSet<GroupId>,
    retained_bytes: usize,
}

impl Tallies {
    pub(crate) fn set_starved(&mut self, group: GroupId, is_starved: bool) {
        if is_starved {
            self.starved.insert(group);
        } else {
            self.starved.remove(&group);
        }
    }

    pub(super) fn starved_count(&self) -> usize {
        self.starved.len()
    }

    /// Records that this volume's gateway may have a deadline before the next tick.
    pub(crate) fn gateway_waits(&mut self, group: GroupId) {
        self.waiting_gateways.insert(group);
    }

    pub(crate) const fn waiting_gateways(&self) -> &BTreeSet<GroupId> {
        &self.waiting_gateways
    }

    pub(crate) fn take_waiting_gateways(&mut self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.waiting_gateways)
    }

    pub(crate) const fn retain(&mut self, bytes: usize) {
        self.retained_bytes += bytes;
    }

    pub(crate) const fn release(&mut self, bytes: usize) {
        self.retained_bytes -= bytes;
    }

    /// Durable payload that leaders keep in memory for followers that wait for a window.
    pub(crate) const fn retained_bytes(&self) -> usize {
        self.retained_bytes
    }
}
