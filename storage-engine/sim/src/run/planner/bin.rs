//! A volume with data goes to the bin twice, while machines fail and a purge of its first deletion arrives late.

use cairn_api::ids::GroupId;
use cairn_catalogue::{Binned, Catalogue, Command, Item, UndoCommand};

use super::TICKS_PER_S;
use crate::cluster::SECOND;
use crate::run::ScenarioRun;
use crate::scenario::Direction;

impl ScenarioRun<'_> {
    /// The final checks then read all that its clients have written.
    pub(super) fn delete_and_undelete(&mut self) {
        let group: GroupId = self.group_of(0);
        let (item, name): (Item, String) = (
            Item { group, snapshot: None },
            self.catalogue().volumes.get(&group).unwrap().name.clone(),
        );
        let is_hidden = |catalogue: &Catalogue| catalogue.volumes.get(&group).is_none_or(|volume| volume.hidden);
        for deleted_unix_s in 1..=2 {
            let (binned, with_snapshots) = (
                Binned {
                    deleted_unix_s,
                    until_unix_s: u64::MAX,
                },
                Some(true),
            );
            self.request_until(
                &Command::Undo(UndoCommand::Bin {
                    item,
                    binned,
                    with_snapshots,
                }),
                is_hidden,
            );
            self.request(&Command::Undo(UndoCommand::Purge(item, deleted_unix_s - 1)));
            self.note("a volume goes to the bin", group);
            let (node, lasts): (usize, u64) = (self.any_node().unwrap(), self.rng.between(SECOND, 20 * SECOND));
            match self.rng.chance(30) {
                true => self.partition(&[node], Direction::Both, lasts),
                false => _ = self.crash(node, lasts),
            }
            let pause: u64 = self.rng.between(1, 15 * TICKS_PER_S);
            self.pass(pause);
            self.request_until(&Command::Undo(UndoCommand::Undelete(item, name.clone())), |catalogue| {
                !is_hidden(catalogue)
            });
        }
    }
}
