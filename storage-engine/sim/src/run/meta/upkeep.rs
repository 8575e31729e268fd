//! Maintains the meta group as engines do: writes a snapshot of its state into the log, compacts the log, and replaces members.

use std::collections::VecDeque;
use std::time::Duration;

use cairn_api::ids::{GroupId, ReplicaId};
use cairn_catalogue::compaction::{CompactionPoint, parts};
use cairn_core::event::{Command, GroupSpec, Member, MemberChange};
use cairn_history::rng::Rng;

use super::super::ScenarioRun;
use super::super::agenda::Act;
use super::super::asking::{ANSWERS_WITHIN, GivenCommand};
use super::store::Store;
use crate::cluster::{MILLISECOND, commands, disk_id, node_id};

const META: GroupId = GroupId::META;
/// How long after everything has healed a member must be replaced.
const REPLACED_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct Upkeep {
    rng: Rng,
    created: GroupSpec,
    /// Parts of a state that are still to be proposed. Nobody waits for one: it may be lost, and the next may go to another leader.
    parts: VecDeque<Vec<u8>>,
    replacement: Option<Replacement>,
    /// Nothing more is begun.
    is_over: bool,
}

struct Replacement {
    old: Member,
    new: Member,
    /// What is still to be done.
    commands: VecDeque<Command>,
    asked: Option<GivenCommand>,
}

impl Upkeep {
    pub(super) fn draw(seed: u64, created: &GroupSpec) -> Option<Self> {
        let mut rng: Rng = Rng::new(seed ^ 0x0C07_1065);
        rng.chance(67).then(|| Self {
            rng,
            created: created.clone(),
            parts: VecDeque::new(),
            replacement: None,
            is_over: false,
        })
    }

    /// Whether a store outlives a restart.
    pub(super) fn keeps_store(&mut self) -> bool {
        self.rng.chance(50)
    }
}

impl ScenarioRun<'_> {
    pub(in super::super) fn keep_meta(&mut self) {
        let Some(mut upkeep) = self.meta.upkeep.take() else {
            return;
        };
        self.check_commands();
        for (node, store) in &mut self.meta.stores {
            if let Some(CompactionPoint { behind, complete }) = store.take_cut() {
                self.cluster.start_command(
                    *node,
                    Command::CutLog {
                        group: META,
                        behind,
                        complete,
                    },
                );
            }
        }
        let leaders: Vec<usize> = self.cluster.claimants(META);
        if let Some(leader) = leaders.get(upkeep.rng.pick(leaders.len().max(1))) {
            self.write_test_state(&mut upkeep, *leader);
            upkeep.replacement = match upkeep.replacement.take() {
                Some(replacement) => self.replace_meta_member(replacement, *leader),
                None => self.draw_meta_replacement(&mut upkeep),
            };
        }
        let at: u64 = self.cluster.now + upkeep.rng.between(MILLISECOND, 400 * MILLISECOND);
        self.agenda.plan(at, Act::KeepMeta);
        self.meta.upkeep = Some(upkeep);
    }

    fn write_test_state(&mut self, upkeep: &mut Upkeep, leader: usize) {
        if let Some(part) = upkeep.parts.pop_front() {
            self.cluster.start_command(
                leader,
                Command::Propose {
                    group: META,
                    data: part.into(),
                },
            );
        } else if !upkeep.is_over && upkeep.rng.chance(15) {
            let store: &Store = &self.meta.stores[&leader];
            upkeep.parts = parts(&store.state(), store.applied, upkeep.rng.draw(), 1 + upkeep.rng.pick(4)).into();
        }
    }

    /// Now and then a node that never had a replica takes the place of a member.
    fn draw_meta_replacement(&self, upkeep: &mut Upkeep) -> Option<Replacement> {
        let node: usize = (0..self.nodes()).find(|node| !self.meta.stores.contains_key(node))?;
        let present: &GroupSpec = self
            .meta
            .spec
            .as_ref()
            .filter(|_| !upkeep.is_over && upkeep.rng.chance(3))?;
        let old: Member = present.members[upkeep.rng.pick(present.members.len())];
        let replica: ReplicaId = ReplicaId(present.replica_last().get() + 1);
        let new = Member::data(replica, node_id(node), disk_id(node));
        let commands: VecDeque<Command> = VecDeque::from([
            Command::CreateGroup {
                spec: upkeep.created.clone(),
                replica,
            },
            commands::change_members(META, MemberChange::AddLearner(new)),
            Command::SwapMember {
                group: META,
                promote: replica,
                remove: old.replica,
            },
        ]);
        Some(Replacement {
            old,
            new,
            commands,
            asked: None,
        })
    }

    /// Takes a replacement a step further; `None` when it is done.
    fn replace_meta_member(&mut self, mut replacement: Replacement, leader: usize) -> Option<Replacement> {
        let node: usize = self.cluster.number_of(replacement.new.disk);
        if let Some(Ok(_)) = self.take_answer(&mut replacement.asked, ANSWERS_WITHIN)
            && let Some(Command::CreateGroup { .. }) = replacement.commands.pop_front()
        {
            self.meta.stores.insert(node, Store::default());
            if self.cluster.nodes[node].recovered.is_some() {
                self.start_applying(node);
            }
        }
        let Some(command) = replacement.commands.front() else {
            let members: &mut Vec<Member> = &mut self.meta.spec.as_mut()?.members;
            members.retain(|member| *member != replacement.old);
            members.push(replacement.new);
            return None;
        };
        if replacement.asked.is_none() {
            let is_creation: bool = matches!(command, Command::CreateGroup { .. });
            replacement.asked = Some(self.ask_node(if is_creation { node } else { leader }, command.clone()));
        }
        Some(replacement)
    }

    /// Everything has healed: what was begun comes to an end.
    pub(super) fn finish_meta_upkeep(&mut self) {
        let Some(upkeep) = &mut self.meta.upkeep else { return };
        upkeep.is_over = true;
        if upkeep.replacement.is_some() {
            // Its next step was dropped with the faults.
            self.agenda.plan(self.cluster.now, Act::KeepMeta);
        }
        let is_done = |run: &mut Self| run.meta.upkeep.iter().all(|upkeep| upkeep.replacement.is_none());
        assert!(
            self.run_until(REPLACED_WITHIN, is_done),
            "[liveness] a member of the meta group is not replaced within {REPLACED_WITHIN:?}"
        );
    }

    /// Every member knows who the members are, wherever its log began.
    pub(super) fn compare_meta_members(&mut self, present: &GroupSpec) {
        for member in &present.members {
            let node: usize = self.cluster.number_of(member.disk);
            let voters: Vec<Member> = self.cluster.status(node, META).membership.voters;
            assert_eq!(
                voters, present.members,
                "[equal] the meta group's voters at node {node}"
            );
        }
    }
}
