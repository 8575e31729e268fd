//! Tells groups and gateways what happens to links: one comes up, breaks, or has capacity for a sender that waits.

use cairn_api::ids::DiskId;

use super::Running;
use crate::disk::links::Turn;
use crate::gateway::Gateway;

impl Running {
    pub(super) fn peer_up(&mut self, disk: DiskId) {
        self.context.links.connected(disk);
        self.lost_review.peer_up(&self.context, &self.groups, disk);
        self.context.beats.begin_session(disk, self.context.config.seed);
        for gateway in self.gateways.values_mut() {
            gateway.link_up(&mut self.context);
        }
    }

    pub(super) fn peer_down(&mut self, disk: DiskId) {
        self.context.links.lost(disk);
        for (number, group) in &mut self.groups {
            if let Some(replica) = group.members.replica_on(disk) {
                group.link_lost(&mut self.context, replica);
                self.dirty.insert(*number);
            }
            // A fenced replica that supplies blocks forgets its read errors on a restart, so verification starts over.
            if self.context.repairs.donors(*number).contains(&disk) {
                self.verifier.forget(*number);
            }
        }
        for gateway in self.gateways.values_mut() {
            gateway.link_lost(&mut self.context, disk);
        }
    }

    /// Gives waiting senders their turns at the links. No group may be dirty: all its entries must be in its log.
    pub(super) fn give_turns(&mut self) {
        while let Some((disk, turn)) = self.context.next_turn() {
            match turn {
                Turn::Leader(number) => {
                    if let Some(group) = self.groups.get_mut(&number) {
                        group.take_turn(&mut self.context, disk);
                    }
                }
                Turn::Gateway(number) => {
                    if let Some(gateway) = self.gateways.get_mut(&number) {
                        gateway.pump(&mut self.context);
                    }
                }
            }
        }
        self.exchange();
    }

    pub(super) fn tick_links(&mut self) {
        self.context.tick_grants();
        self.context.send_receipts();
        let busy_with = |number: &_| self.gateways.get(number).and_then(Gateway::busy_with);
        self.context.links.release_shares(busy_with);
    }
}
