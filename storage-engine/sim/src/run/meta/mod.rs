//! The meta group's workload: proposes commands of random length to its leader, alongside the volumes' workloads.
//!
//! All members must apply the commands in the same order, and no acknowledged command may be lost. In two runs of three the log is
//! compacted continually, stores are wiped and members are replaced ([`upkeep`]). Every member must still have the same state at each
//! index ([`store`]).
//!
//! The meta group exists only in scenarios without permanent disk damage. Under the planner it has the real catalogue instead.

mod store;
mod upkeep;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex};
use cairn_core::event::{Command, CommandId, CommandReply, GroupSpec};
use cairn_history::rng::Rng;

use crate::cluster::{MILLISECOND, SECOND};
use crate::scenario::Scenario;

use self::store::{States, Store};
use self::upkeep::Upkeep;
use super::ScenarioRun;
use super::agenda::Act;

/// The longest command: some come with several blocks of payload, most with one.
const COMMAND_BYTES_MAX: u64 = 9_000;
/// How long after everything has healed a command may take.
const COMMITS_WITHIN: Duration = Duration::from_secs(20);

/// What the run knows of the meta group.
#[derive(Default)]
pub(super) struct Meta {
    /// With its present voters. None where there is no meta group.
    spec: Option<GroupSpec>,
    /// Commands without a reply: by the node that was asked, and the request.
    asked: BTreeMap<(usize, CommandId), Bytes>,
    /// Commands that were said to be committed.
    committed: BTreeMap<LogIndex, Bytes>,
    /// What anybody has applied.
    applied: BTreeMap<LogIndex, Bytes>,
    /// The state machine of each node that has a replica.
    stores: BTreeMap<usize, Store>,
    states: States,
    /// None where the log is kept whole.
    upkeep: Option<Upkeep>,
}

/// The nodes with a replica of it; none in a run that may lose disks.
fn members(scenario: &Scenario) -> Option<Vec<usize>> {
    if scenario.has_damage() {
        return None;
    }
    let rng = &mut Rng::new(scenario.seed ^ 0x3E7A_6209);
    let first = rng.pick(scenario.nodes);
    let count = if scenario.nodes == 5 && rng.chance(50) { 5 } else { 3 };
    Some((first..first + count).map(|node| node % scenario.nodes).collect())
}

impl ScenarioRun<'_> {
    /// Makes the meta group.
    pub(super) fn create_meta(&mut self) {
        let Some(members) = members(self.scenario) else { return };
        let spec = self.cluster.spec_on(GroupId::META, 0, &members);
        self.cluster.create(&spec);
        self.meta.upkeep = Upkeep::draw(self.scenario.seed, &spec);
        self.meta.stores = members.iter().map(|node| (*node, Store::default())).collect();
        self.meta.spec = Some(spec);
        members.iter().for_each(|node| self.start_applying(*node));
        self.agenda.plan(self.cluster.now, Act::Propose);
        self.agenda.plan(self.cluster.now, Act::KeepMeta);
    }

    /// A node serves: it is told the commands behind what its store has kept.
    pub(super) fn start_applying(&mut self, node: usize) {
        let Some(store) = self.meta.stores.get_mut(&node) else {
            return;
        };
        let is_kept: bool = self.meta.upkeep.as_mut().is_some_and(Upkeep::keeps_store);
        let applied: LogIndex = store.restart(is_kept);
        let group: GroupId = GroupId::META;
        self.cluster.start_command(node, Command::StartApply { group, applied });
    }

    /// Somebody who leads is asked for the next command, and what has come of the others is looked at.
    pub(super) fn propose(&mut self) {
        self.check_commands();
        if let Some(leader) = self.some_leader(GroupId::META) {
            self.ask_for_command(leader);
        }
        let at = self.cluster.now + self.rng.between(20 * MILLISECOND, SECOND);
        self.agenda.plan(at, Act::Propose);
    }

    fn ask_for_command(&mut self, leader: usize) {
        let length = self.rng.between(1, COMMAND_BYTES_MAX);
        let mut data: Vec<u8> = (0..length).map(|_| self.rng.draw().to_le_bytes()[0]).collect();
        // No part of a state begins so.
        data[0] = 0;
        let data: Bytes = data.into();
        let group = GroupId::META;
        let command = Command::Propose {
            group,
            data: data.clone(),
        };
        let id = self.cluster.start_command(leader, command);
        self.meta.asked.insert((leader, id), data);
    }

    /// What was committed stands where it was said to, and everybody applies the same.
    fn check_commands(&mut self) {
        let nodes = &mut self.cluster.nodes;
        let meta = &mut self.meta;
        meta.asked.retain(|(node, id), data| {
            let Some(reply) = nodes[*node].command_replies.remove(id) else {
                return true;
            };
            if let Ok(CommandReply::Committed(index)) = reply {
                let before = meta.committed.insert(index, data.clone());
                assert!(before.is_none(), "[equal] two commands were committed as {index}");
            }
            false
        });
        for (number, node) in nodes.iter().enumerate() {
            let mut last = LogIndex(0);
            for (_, index, data) in node.applied.iter().filter(|(group, ..)| *group == GroupId::META) {
                assert!(
                    *index > last,
                    "[equal] node {number} applies command {index} after {last}"
                );
                last = *index;
                let known = meta.applied.entry(*index).or_insert_with(|| data.clone());
                assert_eq!(known, data, "[equal] node {number} applies another command {index}");
            }
        }
        for (number, store) in &mut meta.stores {
            store.follow(*number, &nodes[*number], &mut meta.states);
        }
        for (index, data) in &meta.committed {
            let applied = meta.applied.get(index);
            assert!(
                applied.is_none_or(|applied| applied == data),
                "[history] command {index} was acknowledged, and applied is something else"
            );
        }
    }

    /// Everything has healed: another command is committed, and every member applies all that there were.
    pub(super) fn compare_meta(&mut self) {
        self.finish_meta_upkeep();
        let Some(spec) = self.meta.spec.clone() else { return };
        let before = self.meta.committed.len();
        let is_committed = |run: &mut Self| {
            run.check_commands();
            let leader = run.cluster.leader(GroupId::META);
            if let Some(leader) = leader.filter(|_| run.meta.asked.is_empty()) {
                run.ask_for_command(leader);
            }
            run.meta.committed.len() > before
        };
        // What was asked of nodes that have died since has no reply.
        self.meta.asked.clear();
        assert!(
            self.run_until(COMMITS_WITHIN, is_committed),
            "[liveness] the meta group commits nothing within {COMMITS_WITHIN:?} of the healing of everything"
        );
        let members: Vec<usize> = spec
            .members
            .iter()
            .map(|member| self.cluster.number_of(member.disk))
            .collect();
        let is_level = |run: &mut Self| {
            run.check_commands();
            let last: Option<LogIndex> = run.meta.applied.keys().next_back().copied();
            members.iter().all(|node| Some(run.meta.stores[node].applied) == last)
        };
        let levels = self.run_until(COMMITS_WITHIN, is_level);
        assert!(
            levels,
            "[liveness] the members of the meta group have not applied all {} commands within {COMMITS_WITHIN:?} of the \
             healing of everything",
            self.meta.applied.len()
        );
        self.compare_meta_members(&spec);
        for index in self.meta.committed.keys() {
            assert!(
                self.meta.applied.contains_key(index),
                "[history] command {index} was acknowledged, and nobody applies it"
            );
        }
    }
}
