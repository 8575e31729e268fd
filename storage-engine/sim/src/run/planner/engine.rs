//! A stand-in for the engine daemon: it passes facts to the real decision functions, and executes their results.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, ReplicaId};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::compaction::{self, CompactionPoint, Reader};
use cairn_catalogue::duties::{self, Duty};
use cairn_catalogue::observation::{NodeProblem, NodeReport, Observation, ReplicaReport, ReplicaRole};
use cairn_catalogue::planner::{Planner, Proposal, Settings};
use cairn_catalogue::steps::{self, Step};
use cairn_catalogue::vote::{self, Vote, Watcher};
use cairn_catalogue::{Catalogue, Command, MoveStep, SalvageCommand, carry_out, codec, decide, generation, salvage};
use cairn_core::event::{Command as CoreCommand, CommandId, CommandReply, GroupStatus, Member, Role, SpaceStatus};

use super::TICKS_PER_S;
use super::disaster::member;
use super::events::Sequel;
use crate::cluster::{commands, disk_id, node_id};
use crate::run::ScenarioRun;
use crate::run::agenda::Act;

/// Without a pause between the moves of a volume, so that the balance has to converge.
const SETTINGS: Settings = Settings {
    lost_after: Some(Duration::from_secs(8)),
    balance_after: Some(Duration::from_secs(4)),
    move_pause: Duration::ZERO,
    follow_after: Some(Duration::from_secs(5)),
};

/// What an engine has in memory.
#[derive(Default)]
pub(super) struct Engine {
    /// What its own replica of the meta group has applied.
    pub(super) own: Catalogue,
    reader: Reader,
    /// That replica, once it was told to apply.
    applying: Option<ReplicaId>,
    /// The generation of the meta group that this replica is from.
    pub(super) generation: u64,
    /// The newest catalogue that it has seen.
    pub(super) view: Rc<Catalogue>,
    /// The revision that its core was told of.
    pub(super) told: LogIndex,
    /// What its core said in this tick.
    pub(super) groups: BTreeMap<GroupId, GroupStatus>,
    pub(super) space: Option<SpaceStatus>,
    /// What its core was asked for this tick.
    asked: Vec<CommandId>,
    /// Duties that its core is doing, with what is to be reported then.
    doing: BTreeMap<CommandId, Command>,
    /// Verifications that its core was asked for, each with its group and the donor's disk.
    pub(super) verifying: BTreeMap<CommandId, (GroupId, DiskId)>,
    /// Those that have ended.
    pub(super) verified: BTreeSet<(GroupId, DiskId)>,
    watcher: Watcher,
    vote: Vote,
    /// While it leads.
    pub(super) planner: Option<Planner>,
}

fn advance(group: GroupId, joining: ReplicaId, step: MoveStep, revision: LogIndex) -> Command {
    Command::AdvanceMove {
        group,
        joining,
        step,
        revision,
    }
}

impl ScenarioRun<'_> {
    pub(super) fn engine(&mut self, node: usize) -> &mut Engine {
        self.plane.machines[node].engine.as_mut().unwrap()
    }

    pub(super) fn number(&self, id: NodeId) -> usize {
        (0..self.nodes()).find(|node| node_id(*node) == id).unwrap()
    }

    /// The nodes whose disks serve.
    pub(super) fn serving(&self) -> Vec<usize> {
        (0..self.nodes())
            .filter(|node| self.cluster.nodes[*node].recovered.is_some())
            .collect()
    }

    /// The engine of `to`, if it answers `from`.
    pub(super) fn reach(&self, from: usize, to: usize) -> Option<&Engine> {
        let is_blind = self
            .plane
            .blind
            .is_some_and(|pair| pair == [from, to] || pair == [to, from]);
        self.plane.machines[to]
            .engine
            .as_ref()
            .filter(|_| self.is_connected(from, to) && !is_blind)
    }

    /// Whether messages pass both ways, and are read.
    pub(super) fn is_connected(&self, from: usize, to: usize) -> bool {
        [(from, to), (to, from)]
            .iter()
            .all(|link| !self.cuts.contains_key(link) && self.cluster.nodes[link.0].paused_until <= self.cluster.now)
    }

    /// A node's disk has stopped. Mostly its engine has too, and that may have lost its copy of the catalogue.
    pub(in crate::run) fn engine_ended(&mut self, node: usize) {
        let Some(engine) = self
            .plane
            .machines
            .get_mut(node)
            .and_then(|machine| machine.engine.take())
        else {
            return;
        };
        self.plane.machines[node].copy = engine.view;
        if !self.is_healing && self.rng.chance(20) {
            self.plane.machines[node].copy = Rc::default();
        }
        if !self.is_healing && self.rng.chance(30) {
            self.start_engine(node);
        }
    }

    /// Starts a machine's engine, which asks the others before it opens its disk.
    pub(in crate::run) fn start_engine(&mut self, node: usize) {
        let Some(machine) = self.plane.machines.get_mut(node) else {
            return;
        };
        let view: Rc<Catalogue> = machine
            .engine
            .take()
            .map_or_else(|| Rc::clone(&machine.copy), |engine| engine.view);
        let others: Vec<usize> = view.nodes.keys().map(|id| self.number(*id)).collect();
        self.plane.machines[node].engine = Some(Engine {
            view,
            ..Engine::default()
        });
        self.catch_up(node, &others);
    }

    /// Sends a command to the meta leader, where it may arrive late.
    pub(super) fn send(&mut self, node: usize, command: Command) {
        let is_news = |leader: &usize| {
            decide(&self.catalogue_of(*leader), &command).is_ok_and(|(_, changes)| !changes.is_empty())
        };
        match self.leader_of(node).filter(is_news) {
            Some(leader) if self.rng.chance(10) => self.later(0, 2, Sequel::Arrive(leader, Box::new(command))),
            Some(leader) => self.propose_to(leader, &command),
            None => {}
        }
    }

    /// The nodes whose engines run and are not paused.
    fn acting(&self) -> Vec<usize> {
        (0..self.nodes())
            .filter(|node| self.plane.is_ticking && self.reach(*node, *node).is_some())
            .collect()
    }

    /// The engines ask their cores for what they need in the next tick.
    pub(in crate::run) fn inspect(&mut self) {
        for node in self
            .acting()
            .into_iter()
            .filter(|node| self.cluster.nodes[*node].recovered.is_some())
            .collect::<Vec<usize>>()
        {
            self.apply(node);
            let asked: [CommandId; 2] =
                [CoreCommand::Inspect, CoreCommand::Space].map(|command| self.cluster.start_command(node, command));
            self.engine(node).asked.extend(asked);
        }
        self.after_us(100, Act::Tick);
    }

    pub(super) fn run_engines(&mut self) {
        let running: Vec<usize> = self.acting();
        let done: Vec<Vec<Command>> = running.iter().map(|node| self.take_replies(*node)).collect();
        self.note_absences();
        self.note_memberships();
        for (node, reports) in running.into_iter().zip(done) {
            reports.into_iter().for_each(|report| self.send(node, report));
            let turn: u64 = self.plane.tick + node as u64;
            if turn.is_multiple_of(TICKS_PER_S) {
                self.watch(node);
                self.plan(node);
            }
            if turn.is_multiple_of(2) && self.engine(node).space.is_some() {
                self.refresh(node);
                self.follow_salvage(node);
                self.do_duties(node);
                self.change_members(node);
            }
        }
    }

    fn apply(&mut self, node: usize) {
        let applied = std::mem::take(&mut self.cluster.nodes[node].applied);
        let skipped: BTreeMap<usize, LogIndex> = std::mem::take(&mut self.cluster.nodes[node].skipped);
        let Engine {
            own,
            reader,
            generation,
            ..
        } = self.plane.machines[node].engine.as_mut().unwrap();
        let first: LogIndex = generation::first_revision(*generation);
        let revision = |index: LogIndex| LogIndex(first.get() + index.get());
        let known: usize = self.plane.history.len();
        let cut_before: Option<CompactionPoint> = reader.compaction_point();
        reader.skip(revision(skipped.get(&0).copied().unwrap_or_default()));
        for (taken, (_, index, data)) in (1..).zip(applied) {
            let index: LogIndex = revision(index);
            let step: compaction::Step = reader.take(index, &data);
            reader.skip(revision(skipped.get(&taken).copied().unwrap_or_default()));
            let commands: Vec<(LogIndex, Vec<u8>)> = match step {
                compaction::Step::Wait => continue,
                compaction::Step::Pass => Vec::new(),
                compaction::Step::Apply => vec![(index, data.into())],
                compaction::Step::Restore { state, commands } => {
                    *own = codec::decode_catalogue(&state).unwrap();
                    *self
                        .counts
                        .entry("catalogues restored from a cut log".to_owned())
                        .or_default() += 1;
                    commands
                }
            };
            for (at, data) in commands {
                let (_, command) = codec::decode_command(&data).unwrap();
                let changes = decide(own, &command).map(|(_, changes)| changes).unwrap_or_default();
                carry_out(own, at, &changes);
                if !changes.is_empty() && !self.plane.history.contains_key(&at) {
                    self.cluster
                        .trace
                        .say(self.cluster.now, format_args!("=== applied {command:?}"));
                }
            }
            own.applied = index;
            let first = self.plane.history.entry(index).or_insert_with(|| Rc::new(own.clone()));
            assert!(
                **first == *own,
                "[equal] the catalogue of node {node} differs at {index}"
            );
        }
        let (cut, applied): (Option<CompactionPoint>, LogIndex) = (
            reader.compaction_point().filter(|cut| Some(*cut) != cut_before),
            own.applied,
        );
        if let Some(CompactionPoint { behind, complete }) = cut {
            let (behind, complete) = (generation::index_of(behind), generation::index_of(complete));
            self.cluster.tell(
                node,
                CoreCommand::CutLog {
                    group: GroupId::META,
                    behind,
                    complete,
                },
            );
        }
        if self.plane.history.len() > known {
            self.check_catalogue(&Rc::clone(&self.plane.history[&applied]));
        }
    }

    /// Writes the catalogue into its own log, in several parts although it is small.
    pub(super) fn write_state(&mut self, leader: usize, catalogue: &Catalogue) {
        for part in compaction::parts(
            &codec::encode_catalogue(catalogue),
            catalogue.applied,
            self.plane.tick,
            1000,
        ) {
            self.cluster.tell(leader, commands::propose(part));
        }
    }

    /// Takes what the core has answered; gives what is to be reported.
    fn take_replies(&mut self, node: usize) -> Vec<Command> {
        let engine: &mut Engine = self.plane.machines[node].engine.as_mut().unwrap();
        let asked = engine
            .asked
            .drain(..)
            .chain(engine.doing.keys().chain(engine.verifying.keys()).copied());
        let replies = Vec::from_iter(asked.filter_map(|id| self.cluster.nodes[node].command_replies.remove_entry(&id)));
        (engine.groups, engine.space) = (BTreeMap::new(), None);
        let mut reports: Vec<Command> = Vec::new();
        for (id, reply) in replies {
            reports.extend(engine.doing.remove(&id).filter(|_| reply.is_ok()));
            let verified: Option<(GroupId, DiskId)> = engine.verifying.remove(&id);
            engine
                .verified
                .extend(verified.filter(|_| reply == Ok(CommandReply::Verified(true))));
            match reply {
                Ok(CommandReply::Groups(groups)) => {
                    engine.groups = groups.into_iter().map(|status| (status.spec.group, status)).collect();
                }
                Ok(CommandReply::Space(space)) => engine.space = Some(space),
                _ => {}
            }
        }
        let meta: Option<&GroupStatus> = engine.groups.get(&GroupId::META);
        if let Some(status) = meta.filter(|status| Some(status.replica) != engine.applying) {
            (engine.applying, engine.generation) = (Some(status.replica), generation::of_meta_group(&status.spec));
            let first: LogIndex = generation::first_revision(engine.generation);
            let applied: LogIndex = LogIndex(engine.own.applied.get().saturating_sub(first.get()));
            self.cluster.tell(
                node,
                CoreCommand::StartApply {
                    group: GroupId::META,
                    applied,
                },
            );
        }
        reports
    }

    fn do_duties(&mut self, node: usize) {
        let engine: &Engine = self.engine(node);
        if !engine.doing.is_empty() {
            return;
        }
        let present: BTreeSet<(GroupId, ReplicaId)> = engine
            .groups
            .iter()
            .map(|(group, status)| (*group, status.replica))
            .collect();
        let view: Rc<Catalogue> = Rc::clone(&engine.view);
        let correction = |status: &GroupStatus| salvage::correction(&view, member(node, status.replica), status);
        for remains in Vec::from_iter(engine.groups.values().filter_map(correction)) {
            self.note(
                "corrections of a salvaged catalogue sent",
                (remains.spec.group, remains.member.replica),
            );
            self.send(node, Command::Salvage(SalvageCommand::Correct(Box::new(remains))));
        }
        let is_whole = |status: &&GroupStatus| status.spec.base.is_some() && status.base.is_none();
        for (group, replica) in Vec::from_iter(
            self.engine(node)
                .groups
                .values()
                .filter(is_whole)
                .map(|own| (own.spec.group, own.replica)),
        ) {
            self.send(node, Command::ReportWhole { group, replica });
        }
        for (duty, group, replica) in duties::of_disk(&view, disk_id(node), &present) {
            let duty: Duty = match duty {
                Duty::Donate if self.donate(node, &view, group, replica) => Duty::Drop,
                duty => duty,
            };
            let report: Command = match duty {
                Duty::Join => advance(group, replica, MoveStep::Join, LogIndex(0)),
                _ => Command::ReportReplica {
                    group,
                    replica,
                    dropped: duty == Duty::Drop,
                },
            };
            let spec = self
                .leader_of(node)
                .and_then(|leader| duties::to_make(&self.catalogue_of(leader), group, replica));
            let command: CoreCommand = match (duty, spec) {
                (Duty::Make | Duty::Join, Some(spec)) => CoreCommand::CreateGroup { spec, replica },
                (Duty::Drop, _) if present.contains(&(group, replica)) => {
                    self.check_drop(node, group, replica);
                    CoreCommand::DropGroup(group)
                }
                (Duty::Drop, _) => {
                    self.send(node, report);
                    continue;
                }
                _ => continue,
            };
            let id: CommandId = self.cluster.start_command(node, command);
            self.engine(node).doing.insert(id, report);
        }
    }

    fn change_members(&mut self, node: usize) {
        let view: Rc<Catalogue> = Rc::clone(&self.engine(node).view);
        for group in view.groups().filter(|group| group.changes.is_under_way()) {
            let Some(status) = self
                .engine(node)
                .groups
                .get(&group.id)
                .filter(|status| status.role == Role::Leader)
                .cloned()
            else {
                continue;
            };
            let revision = |voter: &Member| {
                Some(
                    self.reach(node, self.number(voter.node))?
                        .groups
                        .get(&group.id)?
                        .durable_revision,
                )
            };
            match steps::next(&view, &group, &status) {
                Some(Step::Report(replica, step)) => self.send(node, advance(group.id, replica, step, LogIndex(0))),
                Some(Step::Change(change)) => {
                    self.note("changes of members asked for", (node, &change));
                    self.cluster.tell(node, *change);
                }
                Some(Step::Settle(replica, end)) if steps::is_known(&status.membership, revision) => {
                    if end == MoveStep::Withdrawn {
                        self.note("moves withdrawn, and departures after a salvage", (group.id, replica));
                    }
                    self.send(node, advance(group.id, replica, end, status.membership.revision));
                }
                Some(Step::Settle(..)) | None => {}
            }
        }
    }

    fn watch(&mut self, node: usize) {
        let watched: Vec<NodeId> = vote::watched(&self.engine(node).view, node_id(node));
        for other in Vec::from_iter(watched.iter().map(|id| self.number(*id))) {
            if self.reach(node, other).is_some() {
                self.catch_up(node, &[other]);
                self.catch_up(other, &[node]);
            }
        }
        let answers: Vec<(NodeId, bool)> = watched
            .into_iter()
            .map(|id| (id, self.reach(node, self.number(id)).is_some()))
            .collect();
        let now: Duration = self.clock(node);
        let silences = self.engine(node).watcher.round(answers, now).clone();
        if let Some(leader) = self.leader_of(node) {
            let now: Duration = self.clock(leader);
            self.engine(leader).vote.take(node_id(node), silences, now);
        }
    }

    /// What all engines tell the leader.
    pub(super) fn observe(&mut self, leader: usize) -> Observation {
        let now: Duration = self.clock(leader);
        let mut seen = Observation {
            verdicts: self.engine(leader).vote.count(now),
            ..Observation::default()
        };
        for id in self.catalogue_of(leader).nodes.keys() {
            let node: usize = self.number(*id);
            let disks = self.reach(leader, node).map(|engine| {
                seen.failed
                    .extend((!self.cluster.nodes[node].is_running()).then_some(disk_id(node)));
                seen.replicas.extend(
                    engine
                        .groups
                        .values()
                        .map(|status| (status.replica, ReplicaReport::of(status))),
                );
                for (volume, replica) in engine
                    .view
                    .replicas_on(disk_id(node))
                    .filter(|_| engine.space.is_some())
                {
                    let is_there: bool = engine
                        .groups
                        .get(&volume.group)
                        .is_some_and(|own| own.replica == replica.id);
                    if replica.created && !volume.deleting && !is_there {
                        seen.replicas.insert(
                            replica.id,
                            ReplicaReport {
                                role: ReplicaRole::Void,
                                ..ReplicaReport::default()
                            },
                        );
                    }
                }
                seen.capacities.extend(
                    engine
                        .space
                        .map(|space| (disk_id(node), space.capacity_blocks * BLOCK_BYTES)),
                );
                let free = |space: SpaceStatus| space.capacity_blocks.saturating_sub(space.live_blocks) * BLOCK_BYTES;
                Vec::from_iter(engine.space.map(|space| (disk_id(node), free(space))))
            });
            seen.nodes.push(NodeReport {
                node: *id,
                disks: disks.ok_or(NodeProblem::Unreachable),
            });
        }
        seen
    }

    pub(super) fn planner(&mut self, leader: usize) -> &mut Planner {
        self.engine(leader)
            .planner
            .get_or_insert_with(|| Planner::new(SETTINGS))
    }

    fn plan(&mut self, node: usize) {
        if !self.is_leader(node) {
            self.engine(node).planner = None;
            return;
        }
        let (catalogue, seen, now) = (self.catalogue_of(node), self.observe(node), self.clock(node));
        if self.rng.chance(5) {
            self.write_state(node, &catalogue);
        }
        let planner: &mut Planner = self.planner(node);
        let mut proposals: Vec<Proposal> = planner.watch(&catalogue, &seen, now);
        if planner.is_plan_due(&catalogue, now) {
            proposals.extend(planner.plan(&catalogue, &seen, now));
        }
        for (command, reason) in proposals {
            self.note(&format!("planned: {reason}"), &command);
            if let Command::GiveUpDisk(disk) = command {
                let lost: usize = self.cluster.number_of(disk);
                if self.leader() == Some(node) {
                    self.check_loss(node, lost, &seen);
                }
                self.plane.machines[lost].was_declared_lost = true;
            }
            self.send(node, command);
        }
    }
}
