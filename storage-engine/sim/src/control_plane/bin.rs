//! A volume with data goes to the bin twice, while machines fail and a purge of its first deletion arrives late.

use cairn_api::ids::GroupId;
use cairn_catalogue::{Binned, Command, Item, UndoCommand, VolumeRecord};

use super::{TICKS_PER_S, World};

impl World {
    /// The final checks then read all that its clients have written.
    pub(super) fn delete_and_undelete(&mut self) -> Option<()> {
        let group: GroupId = *self.workloads.keys().next()?;
        let (item, name): (Item, String) = (
            Item { group, snapshot: None },
            self.catalogue().volumes.get(&group)?.name.clone(),
        );
        for deleted_unix_s in 1..=2 {
            let binned: Binned = Binned {
                deleted_unix_s,
                until_unix_s: u64::MAX,
            };
            self.insist(
                UndoCommand::Bin {
                    item,
                    binned,
                    with_snapshots: None,
                },
                group,
                |volume| volume.hidden,
            );
            self.request(&Command::Undo(UndoCommand::Purge(item, deleted_unix_s - 1)));
            self.note("event: a volume goes to the bin", group);
            match self.any_node() {
                Some(node) if self.rng.chance(30) => self.split(node),
                Some(node) => self.fail(node, self.can_lose(node)),
                None => {}
            }
            let pause: u64 = self.rng.between(1, 15 * TICKS_PER_S);
            self.pass(pause);
            self.insist(UndoCommand::Undelete(item, name.clone()), group, |volume| {
                !volume.hidden
            });
        }
        Some(())
    }

    fn insist(&mut self, command: UndoCommand, group: GroupId, is_done: fn(&VolumeRecord) -> bool) {
        let (command, end): (Command, u64) = (Command::Undo(command), self.tick + 120 * TICKS_PER_S);
        while !self.catalogue().volumes.get(&group).is_some_and(is_done) {
            assert!(self.tick < end, "[durable] {command:?} has no effect");
            self.request(&command);
            self.pass(TICKS_PER_S);
        }
    }
}
