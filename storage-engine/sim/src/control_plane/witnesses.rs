//! Volumes change to and from two replicas and a witness. Only the count is stored: the planner takes every step.

use cairn_api::ids::GroupId;
use cairn_catalogue::shape::WITNESS_COUNT;
use cairn_catalogue::{Command, PlacementCommand, VolumeRecord};

use super::{TICKS_PER_S, World};

impl World {
    /// Most of the first volumes get two replicas.
    pub(super) fn ask_for_witnesses(&mut self) {
        self.pass(2 * TICKS_PER_S);
        for group in Vec::from_iter(self.catalogue().volumes.values().map(|volume| volume.group)) {
            if self.rng.chance(80) {
                self.set_count(group, WITNESS_COUNT);
                self.pass(2);
            }
        }
    }

    pub(super) fn change_count_beside_witness(&mut self, volume: &VolumeRecord) {
        let to: usize = match volume.replicas_wanted() {
            WITNESS_COUNT => [1, 3, 3, self.replicas_max()][self.rng.pick(4)],
            _ => WITNESS_COUNT,
        };
        self.set_count(volume.group, to);
    }

    fn set_count(&mut self, group: GroupId, to: usize) {
        let command: Command = PlacementCommand::SetCount {
            group,
            from: None,
            to: u32::try_from(to).unwrap(),
            coming: Vec::new(),
            going: Vec::new(),
        }
        .into();
        self.note("event: a volume changes to or from two replicas", &command);
        self.request(&command);
    }
}
