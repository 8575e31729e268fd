//! The fault atlas: limits permanent disk damage to what Cairn must survive, so that any data loss in a run is a bug.
//!
//! It decides which disk may be damaged, and when a replica may be replaced.
//!
//! # What must remain
//! Every acknowledged block needs a good copy that a repair can reach, and every volume a quorum of logs that have lost no acknowledged
//! entry. Such an entry is in the logs of some quorum, so damage to a minority of the members leaves at least one good copy.
//! - **Only a minority is damaged.** That is one member of three, two of five, and none of one. Another may follow only when an earlier
//!   one has been replaced. By then a quorum of the remaining members has promoted its successor, which can fetch what it lacks from them.
//! - **No damage during a replacement.** Between the removal of one replica and the promotion of the next there is one voter less, and
//!   all remaining ones may be needed. Only the departing replica may be damaged then.
//! - **Liveness never depends on a damaged disk.** The quorum that heals is chosen among the undamaged nodes. A damaged replica may be
//!   the only other one with a block, which is unavailable for as long as the undamaged one is offline.
//! - **Damage is detectable.** Corruption of a frame that nothing vouches for yet looks like a torn write
//!   (`docs/internals/recovery-table.md`). A replica that loses such a frame and restarts votes without knowing what it promised. With a
//!   lagging peer it can then form a quorum that lacks an acknowledged write. So bit rot hits only what later frames vouch for
//!   ([`WRITES_TO_VOUCH`]). After a lost or misdirected write, the node does not crash until a frame is durable that was composed after
//!   that write was acknowledged.
//! - **No damage where the number of copies is not the atlas's to know.** The planner moves replicas as it likes, and a witness on a small
//!   disk may leave its volume with one copy. The planner's clusters lose whole disks instead, if the catalogue shows that they can.
//!
//! # Faults that are not restricted
//! Any number of nodes may crash and tear their writes in flight: the log exists for that. Transient read errors and reported write
//! errors are not restricted either.

use std::collections::BTreeSet;

/// Completed writes after which one is vouched for by a frame that is durable itself: two frames are in flight at most, so
/// that the third was composed when the first was known to be done; one more for a frame that was lost itself.
pub const WRITES_TO_VOUCH: usize = 4;

/// A volume's replicas.
struct Volume {
    /// The nodes that hold one.
    members: Vec<usize>,
    /// The node whose replica is being replaced, and the one that takes its place.
    replacing: Option<(usize, usize)>,
}

#[derive(Default)]
pub struct Atlas {
    volumes: Vec<Volume>,
    damaged: BTreeSet<usize>,
}

impl Volume {
    /// How many members may be damaged at once.
    const fn spare(&self) -> usize {
        self.members.len().saturating_sub(1) / 2
    }
}

impl Atlas {
    /// Minds another volume.
    pub fn add(&mut self, members: Vec<usize>) {
        self.volumes.push(Volume {
            members,
            replacing: None,
        });
    }

    /// Damages the disk of a node, if all that must remain does; true if it may be.
    pub fn damage(&mut self, node: usize) -> bool {
        let may_be = self.volumes.iter().all(|volume| match volume.replacing {
            Some((old, _)) if node == old => volume.spare() > 0,
            Some((_, new)) => node != new && !volume.members.contains(&node),
            None if volume.members.contains(&node) => self.others_damaged(volume, node) < volume.spare(),
            None => true,
        });
        if may_be {
            self.damaged.insert(node);
        }
        may_be
    }

    fn others_damaged(&self, volume: &Volume, node: usize) -> usize {
        let others = volume
            .members
            .iter()
            .filter(|member| **member != node && self.damaged.contains(member));
        others.count()
    }

    /// A replica begins to be replaced; false if others would have to be counted on that are damaged.
    pub fn begin_replacement(&mut self, volume: usize, old: usize, new: usize) -> bool {
        let others = self.others_damaged(&self.volumes[volume], old);
        let may_begin = others == 0 && !self.damaged.contains(&new) && self.volumes[volume].replacing.is_none();
        if may_begin {
            self.volumes[volume].replacing = Some((old, new));
        }
        may_begin
    }

    /// The new replica counts and holds everything, the old one does not count any more.
    pub fn end_replacement(&mut self, volume: usize) {
        let volume = &mut self.volumes[volume];
        if let Some((old, new)) = volume.replacing.take() {
            volume.members.retain(|node| *node != old);
            volume.members.push(new);
        }
    }

    /// Whether the disk of a node has been damaged.
    pub fn is_damaged(&self, node: usize) -> bool {
        self.damaged.contains(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn atlas(volumes: &[&[usize]]) -> Atlas {
        let mut atlas = Atlas::default();
        volumes.iter().for_each(|members| atlas.add(members.to_vec()));
        atlas
    }

    #[test]
    fn fewer_than_half_of_every_volume_are_damaged() {
        let mut atlas = atlas(&[&[0, 1, 2], &[2, 3, 4], &[0, 1, 2, 3, 4]]);
        assert!(atlas.damage(0) && atlas.damage(0));
        assert!(
            !atlas.damage(1) && !atlas.damage(2),
            "they share a volume of three with 0"
        );
        assert!(atlas.damage(3));
        assert!(!atlas.damage(4), "a third of five, and a second of three");
    }

    #[test]
    fn a_volume_of_one_is_left_alone() {
        let mut atlas = atlas(&[&[0], &[0, 1, 2]]);
        assert!(!atlas.damage(0));
        assert!(atlas.damage(1));
    }

    #[test]
    fn who_is_counted_on_during_a_replacement_is_left_alone() {
        let mut atlas = atlas(&[&[0, 1, 2]]);
        assert!(atlas.begin_replacement(0, 0, 3));
        assert!(!atlas.damage(1) && !atlas.damage(3), "one who stays, and the newcomer");
        assert!(atlas.damage(0), "the one who leaves");
        atlas.end_replacement(0);
        assert!(atlas.damage(1), "the volume is whole again");
        assert!(!atlas.damage(3));
        assert!(!atlas.begin_replacement(0, 2, 4), "1 would be counted on");
        assert!(!atlas.begin_replacement(0, 1, 0), "0 is damaged");
        assert!(atlas.begin_replacement(0, 1, 4));
    }
}
