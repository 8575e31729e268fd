//! The ambush of changes: strikes a node just after its replica of a volume has changed its role or its members ([`crate::aim`]).

use cairn_api::ids::GroupId;
use cairn_history::rng::Rng;

use crate::aim::Strike;
use crate::cluster::MICROSECOND;
use crate::scenario::Kind;

use super::super::ScenarioRun;
use super::super::agenda::Act;

/// Not every change is struck, or only the first of a sequence ever would be.
const STRUCK_PERCENT: u64 = 35;

/// Waits for changes of a group.
pub(super) struct Changes {
    group: GroupId,
    until: u64,
    strikes_left: u64,
    rng: Rng,
}

impl ScenarioRun<'_> {
    /// Lays the ambush, and causes changes: a replica is replaced if one can be, and the leader restarts otherwise.
    pub(super) fn await_changes(&mut self, volume: usize, for_us: u64, strikes: u64) {
        let (now, group): (u64, GroupId) = (self.cluster.now, self.group_of(volume));
        let mut rng: Rng = Rng::new(self.scenario.seed ^ now);
        let members: Vec<usize> = self.members(volume);
        let (old, new): (usize, usize) = (members[rng.pick(members.len())], rng.pick(self.nodes()));
        if self.replace(volume, old, new).is_none()
            && let Some(leader) = self.cluster.leader(group)
        {
            self.crash(leader, Strike::draw(&mut rng).down);
        }
        self.ambushes.changes = Some(Changes {
            group,
            until: now + for_us * MICROSECOND,
            strikes_left: strikes,
            rng,
        });
    }

    /// A node's replica has changed its role or its members.
    pub(in super::super) fn on_change(&mut self, node: usize, group: GroupId) {
        let now: u64 = self.cluster.now;
        let is_waiting = |own: &&mut Changes| own.group == group && now <= own.until && own.strikes_left > 0;
        let Some(ambush) = self.ambushes.changes.as_mut().filter(is_waiting) else {
            return;
        };
        if !ambush.rng.chance(STRUCK_PERCENT) {
            return;
        }
        ambush.strikes_left -= 1;
        let Strike {
            stall,
            crash_after,
            down,
        }: Strike = Strike::draw(&mut ambush.rng);
        self.count(Kind::ChangeAmbush);
        self.cluster.hang_disk(node, stall, false);
        if let Some(after) = crash_after {
            let life: u64 = self.cluster.nodes[node].life;
            self.agenda.plan(now + after, Act::Crash { node, life, down });
        }
    }
}
