//! Executes the control plane's commands in a core: creates and drops replicas, and dispatches the rest to a group, a
//! gateway or the disk.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId, Term};
use cairn_format::peer::CatchUpOffer;

use super::Running;
use crate::config::ComparisonMode;
use crate::disk::base::Query;
use crate::disk::pager::LookupError;
use crate::disk::postponed::Postponed;
use crate::disk::{DiskContext, Origin, ReadPurpose};
use crate::event::{
    AttachmentChange, ChangesRequest, Command, CommandError, CommandId, CommandReply, GroupSpec, Report, ScrubRequest,
};
use crate::event::{DeviceId, Difference, HistoryStep, Inquiry, Member, RebuildLimit};
use crate::gateway::Gateway;
use crate::group::{BASE, ChangeRequest, Group, Recovered};
use crate::log::{Record, Ticket};
use crate::map::BlockMap;

/// The most groups on one disk. The memory for their bookkeeping is sized for this.
const GROUPS_MAX: usize = 100_000;

fn tell_gateway(gateway: &mut Gateway, context: &mut DiskContext, command: Command) {
    match command {
        Command::UpdateVolume {
            size_bytes,
            limits,
            writer,
            ..
        } => gateway.update(context, size_bytes, limits, writer),
        Command::RefuseTakeover { client, error, .. } => gateway.refuse_takeover(context, client, &error),
        Command::UpdateMembers { revision, voters, .. } => gateway.update_members(context, revision, &voters),
        _ => {}
    }
}

impl Running {
    /// Passes a command to the volume's local gateway, if there is one, and replies `Done`.
    fn for_gateway(&mut self, id: CommandId, group: GroupId, tell: impl FnOnce(&mut Gateway, &mut DiskContext)) {
        if let Some(gateway) = self.gateways.get_mut(&group) {
            tell(gateway, &mut self.context);
        }
        self.context.end_command(id, Ok(CommandReply::Done));
    }

    /// Acts on the volume's gateway, which is made if there is none.
    fn with_gateway(&mut self, spec: GroupSpec, act: impl FnOnce(&mut Gateway, &mut DiskContext)) {
        let context: &DiskContext = &self.context;
        let gateway: &mut Gateway = self
            .gateways
            .entry(spec.group)
            .or_insert_with(|| Gateway::new(spec, context));
        act(gateway, &mut self.context);
    }

    pub(super) fn open_device(
        &mut self,
        device: DeviceId,
        spec: GroupSpec,
        open: impl FnOnce(&mut Gateway, &mut DiskContext),
    ) {
        self.devices.insert(device, spec.group);
        let leader: Option<ReplicaId> = self.groups.get(&spec.group).and_then(Group::leader);
        self.with_gateway(spec, |gateway, context| {
            open(gateway, context);
            gateway.leader_changed(context, leader);
            gateway.send_inquiries(context);
        });
    }

    fn hand(&mut self, id: CommandId, spec: GroupSpec, change: AttachmentChange) {
        self.with_gateway(spec, |gateway, context| gateway.hand(context, id, change));
    }

    fn inquire(&mut self, id: CommandId, spec: GroupSpec, inquiry: Inquiry, timeout: Duration) {
        self.with_gateway(spec, |gateway, context| gateway.inquire(context, id, inquiry, timeout));
    }

    fn inspect<'a>(&self, numbers: impl Iterator<Item = &'a GroupId>) -> CommandReply {
        let status = |number: &GroupId| {
            self.groups
                .get(number)
                .map(|group| group.status(&self.context))
                .or_else(|| Some(self.lost.get(number)?.status.clone()))
        };
        CommandReply::Groups(numbers.filter_map(status).collect())
    }

    pub(super) fn command(&mut self, id: CommandId, command: Command) {
        match command {
            Command::CreateGroup { spec, replica } => self.create_group(id, spec, replica),
            Command::DropGroup(group) => self.drop_group(id, group),
            Command::ChangeMembers { group, change } => self.change_members(id, group, ChangeRequest::Single(change)),
            Command::SwapMember { group, promote, remove } => {
                self.change_members(id, group, ChangeRequest::Swap { promote, remove });
            }
            Command::Compare(group, pace) => self.for_group(id, group, |own, context| own.compare(context, id, pace)),
            Command::SetComparison(mode, differences) => self.set_comparison(id, mode, &differences),
            Command::Resize { group, size_blocks } => {
                self.for_group(id, group, |group, context| group.resize(context, id, size_blocks));
            }
            Command::UpdateVolume { group, .. }
            | Command::RefuseTakeover { group, .. }
            | Command::UpdateMembers { group, .. } => {
                self.for_gateway(id, group, |gateway, context| tell_gateway(gateway, context, command));
            }
            Command::CreateSnapshot { group, snapshot } => {
                self.for_group(id, group, |group, context| group.create_snapshot(context, id, snapshot));
            }
            Command::DeleteSnapshot { group, snapshot } => {
                self.for_group(id, group, |group, context| group.delete_snapshot(context, id, snapshot));
            }
            Command::WriteBarrier(ask) => {
                self.for_group(id, ask.group, |group, context| group.step_barrier(context, id, ask));
            }
            Command::Restore(group, step) => {
                self.for_group(id, group, |group, context| group.restore(context, id, step));
            }
            Command::Repair(group, step) => self.repair(id, group, step),
            Command::History(group, step) => self.history(id, group, step),
            Command::Changes(ask) | Command::ChangesBack(ask) => self.changes(id, ask, command),
            Command::Snapshots(group) => self.snapshots(id, group),
            Command::Propose { group, data } => {
                self.for_group(id, group, |group, context| {
                    group.propose_command(context, Origin::Command(id), &data);
                });
            }
            Command::ReadBarrier(group) => {
                self.for_group(id, group, |own, context| {
                    own.query(context, Origin::Command(id), Query::Barrier);
                });
            }
            Command::StartApply { group, applied } => self.start_apply(id, group, applied),
            Command::CutLog {
                group,
                behind,
                complete,
            } => self.for_group(id, group, |own, context| {
                own.cut_commands(context, id, behind, complete);
            }),
            Command::Detach { spec, force } => self.hand(id, spec, AttachmentChange::detach(force)),
            Command::Attach { spec, change } => self.hand(id, spec, change),
            Command::Inquire { spec, inquiry, timeout } => self.inquire(id, spec, inquiry, timeout),
            Command::HandOver => self.begin_hand_over(id),
            Command::SetMapMemory(bytes) => self.set_map_memory(id, bytes),
            Command::Grow(bytes) => self
                .growth
                .begin(&mut self.context, &mut self.scrub.superblocks, id, bytes),
            Command::Digest(group) => self.digest(id, group),
            _ => self.disk_command(id, &command),
        }
    }

    fn change_members(&mut self, id: CommandId, group: GroupId, request: ChangeRequest) {
        self.for_group(id, group, |group, context| group.request_change(context, id, request));
    }

    fn set_comparison(&mut self, id: CommandId, mode: ComparisonMode, differences: &[(GroupId, Difference)]) {
        self.context.config.limits.comparison = mode;
        for (number, difference) in differences {
            self.for_peer(*number, |group, context| {
                group.wake(context);
                group.take_recorded_difference(difference);
            });
        }
        self.context.end_command(id, Ok(CommandReply::Done));
    }

    fn set_map_memory(&mut self, id: CommandId, bytes: u64) {
        if bytes == 0 || self.context.config.limits.map_bytes_max == 0 {
            let reason: &str = "a limit on block maps can be changed, but not added or removed";
            return self.context.refuse(id, reason);
        }
        self.context.config.limits.map_bytes_max = bytes;
        self.context.pager.set_bytes_max(bytes);
        self.context.end_command(id, Ok(CommandReply::Done));
    }

    /// Serves a command about recovery points or a revert. Points are requested every minute, so that wakes a
    /// hibernating group only if one is taken or dropped.
    fn history(&mut self, id: CommandId, number: GroupId, step: HistoryStep) {
        let is_routine: bool = matches!(step, HistoryStep::TakePoint { .. } | HistoryStep::DropPoints);
        let act = |group: &mut Group, context: &mut DiskContext| group.history(context, id, step);
        if is_routine && self.groups.contains_key(&number) {
            self.for_peer(number, act);
        } else {
            self.for_group(id, number, act);
        }
    }

    fn start_apply(&mut self, id: CommandId, group: GroupId, applied: LogIndex) {
        self.for_group(id, group, |group, context| {
            group.start_apply(context, applied);
            context.end_command(id, Ok(CommandReply::Done));
        });
    }

    fn snapshots(&mut self, id: CommandId, group: GroupId) {
        let found: Option<CommandReply> = self
            .groups
            .get(&group)
            .map(|group| CommandReply::Snapshots(group.map().snapshots().collect()));
        self.context
            .end_command(id, found.ok_or(CommandError::UnknownGroup(group)));
    }

    fn changes(&mut self, id: CommandId, ask: ChangesRequest, command: Command) {
        let unknown = LookupError::Refused(CommandError::UnknownGroup(ask.group));
        let group = self.groups.get(&ask.group).ok_or(unknown);
        let result = group.and_then(|group| match command {
            Command::ChangesBack(_) => group.changes_back(ask),
            _ => group.changes(&self.context, &self.groups, ask),
        });
        self.end_or_postpone(id, command, result);
    }

    fn digest(&mut self, id: CommandId, number: GroupId) {
        let unknown = LookupError::Refused(CommandError::UnknownGroup(number));
        let group = self.groups.get(&number).ok_or(unknown);
        let digest = group.and_then(|group| {
            let digest = group.map().look(BlockMap::digest);
            digest.map_err(|missing| LookupError::Evicted(number, missing))
        });
        self.end_or_postpone(id, Command::Digest(number), digest.map(CommandReply::Digest));
    }

    /// Replies to a command, or retries it later if it needs evicted map leaves.
    pub(super) fn end_or_postpone(
        &mut self,
        id: CommandId,
        command: Command,
        result: Result<CommandReply, LookupError<CommandError>>,
    ) {
        let result = match result {
            Ok(reply) => Ok(reply),
            Err(LookupError::Refused(error)) => Err(error),
            Err(LookupError::Evicted(group, missing)) => {
                return self.context.postpone(Postponed::Command(id, command), group, missing);
            }
        };
        self.context.end_command(id, result);
    }

    /// Executes a command that concerns the whole disk, and no single group.
    fn disk_command(&mut self, id: CommandId, command: &Command) {
        let reply = match command {
            Command::Open => CommandReply::Done,
            Command::Inspect => self.inspect(self.groups.keys().chain(self.lost.keys())),
            Command::InspectOnly(numbers) => self.inspect(numbers.iter()),
            Command::CountGroups => CommandReply::Count(self.groups.len() + self.lost.len()),
            Command::TakeActive => CommandReply::Active(self.context.beats.take_active()),
            Command::AvoidLeading(avoids) => {
                self.context.directives.avoid_leading(*avoids);
                CommandReply::Done
            }
            Command::LimitRebuilds(limit) => {
                self.context.directives.pause_rebuilds(*limit == RebuildLimit::Paused);
                let rate: u64 = match limit {
                    RebuildLimit::BytesPerSecond(rate) => rate.get(),
                    RebuildLimit::Unlimited | RebuildLimit::Paused => 0,
                };
                if std::mem::replace(&mut self.context.config.limits.catch_up_rate, rate) != rate {
                    self.context.catch_up.forgive(self.context.now);
                }
                CommandReply::Done
            }
            Command::SetNodesWithoutStandings(nodes) => {
                self.context.directives.set_without_standings(nodes);
                CommandReply::Done
            }
            Command::SetZone(nodes) => {
                self.context.directives.set_zone(nodes);
                CommandReply::Done
            }
            Command::SetIscsiVolumes(groups) => {
                self.context.directives.set_iscsi_volumes(groups);
                CommandReply::Done
            }
            Command::SetAloneVolumes(groups) => {
                self.context.directives.set_alone_volumes(groups);
                CommandReply::Done
            }
            Command::SetJoinedReplicas(replicas) => {
                self.context.directives.set_joined_replicas(replicas);
                CommandReply::Done
            }
            Command::SetRemovedDisks(disks) => {
                self.context.directives.set_removed_disks(disks);
                CommandReply::Done
            }
            Command::Space => CommandReply::Space(self.context.space_status()),
            Command::TakeShortages(deletions) => CommandReply::Shortages(self.context.take_shortages(deletions)),
            Command::ScrubStatus => CommandReply::Scrub(self.scrub.status(&self.context)),
            Command::Scrub(request) => {
                self.scrub.ask(&mut self.context, &self.groups, *request);
                if *request != ScrubRequest::BeforeStop {
                    self.lost_review.retry_soon(self.context.now);
                }
                CommandReply::Done
            }
            Command::Checkpoint => {
                self.checkpoints.ask();
                CommandReply::Done
            }
            other => {
                return self.context.refuse(id, format!("{other:?} is not for a disk"));
            }
        };
        self.context.end_command(id, Ok(reply));
    }

    fn for_group(&mut self, id: CommandId, number: GroupId, act: impl FnOnce(&mut Group, &mut DiskContext)) {
        match self.groups.get_mut(&number) {
            Some(group) => {
                self.dirty.insert(number);
                group.wake(&mut self.context);
                act(group, &mut self.context);
            }
            None => self.context.end_command(id, Err(CommandError::UnknownGroup(number))),
        }
    }

    fn create_group(&mut self, id: CommandId, spec: GroupSpec, replica: ReplicaId) {
        let number = spec.group;
        if let Some(problem) = self.refuse_group(&spec, replica) {
            return self.context.refuse(id, problem);
        }
        if self.groups.contains_key(&number) {
            return self.end_repeated(id, number);
        }
        self.drop_lost(number);
        match Group::start(Recovered::empty(spec.clone(), replica), true, &self.context) {
            Ok(mut group) => {
                // What the group writes from here on follows this record in the log.
                let ticket = self.context.log.push(Record::GroupCreated {
                    spec,
                    replica,
                    index: LogIndex(BASE),
                    term: Term(BASE),
                });
                self.durable_commands.entry((number, ticket)).or_default().push(id);
                self.created.insert(number, ticket);
                if group
                    .spec
                    .members
                    .first()
                    .is_some_and(|member| member.replica == group.replica)
                {
                    group.campaign(&self.context);
                }
                self.groups.insert(number, group);
                self.count_volumes();
                self.context.beats.start_ticks(number);
                self.dirty.insert(number);
            }
            Err(error) => self.context.end_command(id, Err(error)),
        }
    }

    /// Answers a repeated create or drop, but not before the first is durable: the retry may be due to a hung disk.
    fn end_repeated(&mut self, id: CommandId, number: GroupId) {
        let pending = self
            .durable_commands
            .range_mut((number, Ticket(0))..=(number, Ticket(u64::MAX)));
        match pending.last() {
            Some((_, waiting)) => waiting.push(id),
            None => self.context.end_command(id, Ok(CommandReply::Done)),
        }
    }

    fn refuse_group(&self, spec: &GroupSpec, replica: ReplicaId) -> Option<String> {
        let group = spec.group;
        let members = spec.members.len();
        if !matches!(members, 1 | 3 | 5) {
            return Some(format!("group {group} has {members} members: choose 1, 3 or 5"));
        }
        let distinct: BTreeSet<_> = spec.members.iter().map(|member| member.replica).collect();
        if distinct.len() != members || distinct.iter().any(|replica| replica.get() == 0) {
            return Some(format!(
                "the replica numbers of group {group} are not distinct and above 0"
            ));
        }
        if let Some(problem) = refuse_witness(spec).or_else(|| refuse_replica(spec, replica, self.context.config.disk))
        {
            return Some(problem);
        }
        if let Some(base) = spec.base
            && (base.group == group || base.blocks > spec.size_blocks)
        {
            let (of, blocks) = (base.group, base.blocks);
            return Some(format!(
                "group {group} of {} blocks cannot be a clone of {blocks} blocks of group {of}",
                spec.size_blocks
            ));
        }
        if let Some(dropped) = self.dropped.get(&group).filter(|dropped| **dropped >= replica) {
            return Some(format!(
                "replica {dropped} of group {group} was dropped from this disk for good: a new one needs a higher number"
            ));
        }
        if let Some(present) = self.groups.get(&group) {
            if present.spec != *spec {
                return Some(format!(
                    "group {group} exists with other members, another size or another base"
                ));
            }
            let found = present.replica;
            return (found != replica).then(|| {
                format!("this disk holds replica {found} of group {group}: drop that before replica {replica} is made")
            });
        }
        (self.groups.len() >= GROUPS_MAX).then(|| format!("the disk holds {GROUPS_MAX} groups already"))
    }

    fn drop_group(&mut self, id: CommandId, number: GroupId) {
        if let Some(ticket) = self.drop_lost(number) {
            self.durable_commands.entry((number, ticket)).or_default().push(id);
            return;
        }
        let Some(group) = self.discard_replica(number) else {
            return self.end_repeated(id, number);
        };
        self.dropped.insert(number, group.replica);
        let ticket = self.context.log.push(Record::GroupDropped(number));
        self.durable_commands.entry((number, ticket)).or_default().push(id);
    }

    /// Restarts a replica empty, so that it can receive an offered state that does not fit beside its own.
    pub(super) fn renew(&mut self, from: DiskId, offer: CatchUpOffer) {
        let number = offer.group;
        let floor = offer.state.last();
        let keeps_map: bool = self
            .groups
            .get(&number)
            .is_some_and(|own| own.map().transfer_target().is_some());
        let taken: Option<Group> = if keeps_map {
            self.stop(number)
        } else {
            self.discard_replica(number)
        };
        let Some(group) = taken else { return };
        tracing::warn!(group = %number, index = %floor.index, "no room for the leader's state beside what is here: giving that up for it");
        let found = group.into_renewed(&offer.state);
        let (spec, replica) = (found.spec.clone(), found.replica);
        match Group::start(found, false, &self.context) {
            Ok(mut group) => {
                group.created_sequence = u64::MAX;
                let created = Record::GroupCreated {
                    spec,
                    replica,
                    index: floor.index,
                    term: floor.term,
                };
                self.created.insert(number, self.context.log.push(created));
                group.persist_renewal(&mut self.context);
                // A checkpoint frees the log's records of the old state, and of any partial transfer.
                self.context.checkpoint_needs.request();
                group.offered(&mut self.context, from, offer);
                self.groups.insert(number, group);
                self.count_volumes();
                self.context.beats.start_ticks(number);
                self.dirty.insert(number);
            }
            // Nothing was logged yet, so the next start finds the replica unchanged.
            Err(error) => self.context.report(Report::DiskFailed(error.to_string())),
        }
    }

    /// Tells the ledger among how many volumes a witness has to share the disk.
    pub(super) fn count_volumes(&mut self) {
        self.context.ledger.volumes = self.groups.len() - usize::from(self.groups.contains_key(&GroupId::META));
    }

    /// Removes a replica from the running core, cancels its pending work, and releases its blocks.
    pub(super) fn discard_replica(&mut self, number: GroupId) -> Option<Group> {
        let mut group: Group = self.stop(number)?;
        self.context.io.retain_reads(|purpose| purpose.group() != Some(number));
        self.collector.forget(&mut self.context, number);
        self.context.lost.forget(number);
        group.discard(&mut self.context);
        Some(group)
    }

    /// Removes a replica from the running core and cancels its pending work, but keeps its block map.
    fn stop(&mut self, number: GroupId) -> Option<Group> {
        let mut group = self.groups.remove(&number)?;
        self.count_volumes();
        group.abandon(&mut self.context);
        self.context.beats.stop_ticks(number);
        // Its pending reads must not be mistaken for those of a new replica of the same group.
        self.context
            .io
            .retain_reads(|purpose| purpose.group() != Some(number) || matches!(purpose, ReadPurpose::Page(_)));
        self.context.reading.forget(number);
        self.context.repairs.forget(number);
        self.scrub.forget(number);
        self.verifier.forget(number);
        for other in self.groups.values_mut() {
            other.base_gone(&mut self.context, number);
        }
        self.created.remove(&number);
        Some(group)
    }

    fn begin_hand_over(&mut self, id: CommandId) {
        self.context.directives.begin_draining();
        self.hand_over = Some(id);
        self.continue_hand_over();
    }

    /// Transfers the leaderships that are left on this disk, and answers `HandOver` once there are none.
    pub(super) fn continue_hand_over(&mut self) {
        let Some(id) = self.hand_over else { return };
        let mut leads = false;
        for (number, group) in &mut self.groups {
            // A group of one has nobody to hand over to.
            if group.is_leader() && group.members.applied().voters.len() > 1 {
                leads = true;
                group.wake(&mut self.context);
                if let Some(successor) = group.successor(&self.context) {
                    group.transfer(&mut self.context, successor);
                    self.dirty.insert(*number);
                }
            }
        }
        if !leads {
            self.hand_over = None;
            self.context.end_command(id, Ok(CommandReply::Done));
        }
    }
}

fn refuse_witness(spec: &GroupSpec) -> Option<String> {
    let first: usize = spec.members.iter().position(Member::is_witness)?;
    (spec.size_blocks == 0 || (first, spec.members.len()) != (2, 3)).then(|| {
        format!(
            "group {} has a witness: only the last of a volume's three members may be one",
            spec.group
        )
    })
}

/// Why this replica's id or disk does not match the group's specification, if so.
fn refuse_replica(spec: &GroupSpec, replica: ReplicaId, disk: DiskId) -> Option<String> {
    let group = spec.group;
    if replica.get() == 0 {
        return Some(format!("a replica of group {group} needs a number above 0"));
    }
    match spec.members.iter().find(|member| member.replica == replica) {
        Some(member) if member.disk != disk => Some(format!(
            "replica {replica} of group {group} is on disk {}, not {disk}",
            member.disk
        )),
        Some(_) => None,
        None => {
            let last = spec.replica_last();
            (replica < last)
                .then(|| format!("replica {replica} of group {group} joins later: its number is above {last}"))
        }
    }
}
