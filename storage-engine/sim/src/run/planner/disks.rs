//! An administrator removes a disk or moves it to another pool. The default pool then gets a new machine, or the disk back.

use cairn_catalogue::PlacementCommand;
use cairn_catalogue::names::DEFAULT_POOL;
use cairn_catalogue::planner::admission;

use super::events::Sequel;
use crate::cluster::disk_id;
use crate::run::ScenarioRun;

const OTHER_POOL: &str = "other";

impl ScenarioRun<'_> {
    /// The pool of a machine's disk, as its engine says.
    pub(super) fn pool(&self, node: usize) -> &'static str {
        if self.plane.machines[node].is_in_other_pool {
            OTHER_POOL
        } else {
            DEFAULT_POOL
        }
    }

    /// `cairn disk remove`. The engine runs on.
    pub(super) fn take_disk_out(&mut self, node: usize) -> Option<()> {
        let seen = self.observe(self.leader().filter(|_| self.has_spare())?);
        admission::disk_removal(&self.catalogue(), &seen, &[disk_id(node)]).ok()?;
        self.note("a disk is to be taken out", node);
        self.request(&PlacementCommand::EmptyDisk(disk_id(node)).into());
        self.later(0, 10, Sequel::AddMachine);
        if self.rng.chance(30) {
            self.later(0, 3, Sequel::KeepDisk(node));
        }
        Some(())
    }

    /// `cairn disk move`.
    pub(super) fn change_pool(&mut self, node: usize) -> Option<()> {
        let seen = self.observe(self.leader()?);
        admission::pool_change(&self.catalogue(), &seen, disk_id(node), OTHER_POOL).ok()?;
        self.note("a disk is put into another pool", node);
        self.plane.machines[node].is_in_other_pool = true;
        if self.rng.chance(50) && self.has_spare() {
            self.later(0, 10, Sequel::AddMachine);
        } else {
            self.later(1, 20, Sequel::RestorePool(node));
        }
        Some(())
    }
}
