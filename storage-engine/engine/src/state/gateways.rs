//! Which disk's thread is the gateway of each volume that is used through this engine.

use std::collections::BTreeMap;
use std::sync::Mutex;

use cairn_api::ids::{DiskId, GroupId};
use cairn_catalogue::{Catalogue, VolumeRecord};

use crate::disks::{DiskSet, DiskView};
use crate::mutex::locked;

#[derive(Default)]
pub(crate) struct Gateways {
    chosen: Mutex<BTreeMap<GroupId, DiskId>>,
}

impl Gateways {
    /// Chooses the disk whose thread serves this node's connections to a volume: that of the local replica, else one by
    /// hash. The choice is kept while the disk is online, even if the replica moves: two gateways on one node would
    /// share its attachment, and neither would know of the other's writes.
    pub(super) fn choose(&self, disks: &DiskSet, view: &Catalogue, volume: &VolumeRecord) -> Option<DiskId> {
        let serving: Vec<DiskId> = disks.serving().iter().map(|(disk, _)| *disk).collect();
        let mut gateways = locked(&self.chosen);
        let before = gateways.get(&volume.group).filter(|disk| serving.contains(disk));
        if let Some(disk) = before {
            return Some(*disk);
        }
        let gateway = disks
            .views()
            .iter()
            .find(|view| view.is_gateway())
            .and_then(DiskView::id);
        let (last, first): (Vec<DiskId>, Vec<DiskId>) = serving.into_iter().partition(|disk| {
            view.is_lost_or_replaced(*disk) || gateway == Some(*disk) || disks.is_unresponsive(*disk)
        });
        let choice = if first.is_empty() { last } else { first };
        let local = volume.replicas.iter().find(|replica| choice.contains(&replica.disk));
        let disk = local
            .map(|replica| replica.disk)
            .or_else(|| fixed_choice(&choice, volume.group))?;
        gateways.insert(volume.group, disk);
        Some(disk)
    }

    /// Forgets the gateway of a deleted volume.
    pub(crate) fn forget(&self, group: GroupId) {
        locked(&self.chosen).remove(&group);
    }
}

/// Rendezvous hashing: the disk with the highest score for this volume. Adding or losing a disk moves no other volume.
fn fixed_choice(disks: &[DiskId], group: GroupId) -> Option<DiskId> {
    disks.iter().copied().max_by_key(|disk| {
        let (high, low) = uuid::Uuid::from_bytes(disk.to_bytes()).as_u64_pair();
        (mix(mix(high) ^ low ^ mix(group.get())), *disk)
    })
}

/// Spreads neighbouring numbers over all 64 bits: two rounds of multiplying by an odd constant and folding the upper half
/// into the lower.
fn mix(number: u64) -> u64 {
    let once = (number ^ (number >> 32))
        .wrapping_add(1)
        .wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let twice = (once ^ (once >> 29)).wrapping_mul(0xD6E8_FEB8_6659_FD93);
    twice ^ (twice >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_without_a_local_replica_spread_over_the_disks_and_stay() {
        let disks: Vec<DiskId> = (1..5).map(|number| DiskId::from_bytes([number * 37; 16])).collect();
        let choices: Vec<DiskId> = (2..200)
            .map(|group| fixed_choice(&disks, GroupId(group)).unwrap())
            .collect();
        for disk in &disks {
            let count = choices.iter().filter(|choice| *choice == disk).count();
            assert!(count > 10, "{count} of 198 volumes on {disk}");
        }
        let fewer = &disks[..3];
        for (choice, group) in choices.iter().zip(2..) {
            if fewer.contains(choice) {
                assert_eq!(fixed_choice(fewer, GroupId(group)), Some(*choice));
            }
        }
        assert_eq!(fixed_choice(&[], GroupId(2)), None);
    }
}
