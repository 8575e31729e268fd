//! Drives the cluster as a control plane and frontends do, and compares the replicas once it is quiescent.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, DeviceInfo, ReadPiece, Tag};
use cairn_api::client::ClientId;
use cairn_api::ids::{GroupId, LogIndex, ReplicaId, SnapshotId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};
use cairn_core::event::{
    Admission, Command, CommandError, CommandId, CommandReply, DeviceId, Event, GroupSpec, GroupStatus, Member, Role,
    SpaceStatus,
};
use cairn_core::map::MapRun;
use cairn_format::peer::{GatewayOp, GatewayRequest, PeerMessage};

use super::{Cluster, member};
use crate::node::DeviceResult;

/// After so many tenths of a second a replica that is behind is behind for lack of space, if it has none.
const FIT_AFTER: usize = 300;

/// Of the commands whose replies nobody waits for.
pub(super) const UNAWAITED: CommandId = CommandId(u64::MAX);

/// Who opens a device.
#[derive(Clone, Copy)]
enum Opener {
    Anybody,
    Client(ClientId),
    Sharer(ClientId),
    Background,
    Admitted(Admission),
}

impl Cluster {
    fn next_name(&mut self) -> u64 {
        self.names_last += 1;
        self.names_last
    }

    /// A volume (or, of size 0, a meta group) with a replica on each of the first `members` nodes.
    pub fn spec(&self, group: GroupId, size_blocks: u64, members: usize) -> GroupSpec {
        self.spec_on(group, size_blocks, &(0..members).collect::<Vec<_>>())
    }

    /// A volume with a replica on each of these nodes.
    pub fn spec_on(&self, group: GroupId, size_blocks: u64, members: &[usize]) -> GroupSpec {
        GroupSpec {
            base: None,
            group,
            size_blocks,
            members: members.iter().copied().map(member).collect(),
        }
    }

    pub fn start_command(&mut self, number: usize, command: Command) -> CommandId {
        let id = CommandId(self.next_name());
        self.deliver(number, Event::Command { id, command });
        id
    }

    /// Sends a command, and drops its reply.
    pub fn tell(&mut self, number: usize, command: Command) {
        self.deliver(number, Event::Command { id: UNAWAITED, command });
    }

    pub fn command(&mut self, number: usize, command: Command) -> Result<CommandReply, CommandError> {
        let id = self.start_command(number, command);
        let replied = self.run_until(Duration::from_secs(30), |cluster| {
            cluster.nodes[number].command_replies.contains_key(&id)
        });
        assert!(replied, "[stuck] no reply to a command of node {number} within 30 s");
        self.nodes[number].command_replies.remove(&id).unwrap()
    }

    /// Sends a command that returns no data, and asserts that it succeeds.
    #[track_caller]
    pub fn execute(&mut self, number: usize, command: Command) {
        assert_eq!(self.command(number, command), Ok(CommandReply::Done));
    }

    /// Sends a command, and asserts that it succeeds with any reply.
    #[track_caller]
    pub fn demand(&mut self, number: usize, command: Command) {
        self.command(number, command).unwrap();
    }

    /// Sends a command, and asserts that its entry is committed.
    #[track_caller]
    pub fn commit(&mut self, number: usize, command: Command) {
        let reply: Result<CommandReply, CommandError> = self.command(number, command);
        assert!(matches!(reply, Ok(CommandReply::Committed(_))), "{reply:?}");
    }

    /// Creates a group on the first `members` nodes, as [`Self::create`] does.
    pub fn create_group(&mut self, group: GroupId, size_blocks: u64, members: usize) -> GroupSpec {
        self.create_group_on(group, size_blocks, &Vec::from_iter(0..members))
    }

    /// Creates a group on these nodes, as [`Self::create`] does.
    pub fn create_group_on(&mut self, group: GroupId, size_blocks: u64, members: &[usize]) -> GroupSpec {
        let spec: GroupSpec = self.spec_on(group, size_blocks, members);
        self.create(&spec);
        spec
    }

    /// Makes a group on all its members, and waits until it has a leader that all of them know.
    pub fn create(&mut self, spec: &GroupSpec) {
        self.await_recovery();
        for member in &spec.members {
            let number = self.number_of(member.disk);
            self.add_replica(number, spec, member.replica);
        }
        self.await_leader(spec.group, Duration::from_secs(10));
    }

    /// Makes a replica of a group on a node's disk.
    pub fn make_replica(
        &mut self,
        number: usize,
        spec: &GroupSpec,
        replica: ReplicaId,
    ) -> Result<CommandReply, CommandError> {
        let spec = spec.clone();
        self.command(number, Command::CreateGroup { spec, replica })
    }

    /// Makes a replica, and asserts that this succeeds.
    #[track_caller]
    pub fn add_replica(&mut self, number: usize, spec: &GroupSpec, replica: ReplicaId) {
        assert_eq!(self.make_replica(number, spec, replica), Ok(CommandReply::Done));
    }

    /// Waits until all running cores have recovered.
    pub fn await_recovery(&mut self) {
        let is_recovered = self.run_until(Duration::from_secs(30), |cluster| {
            cluster
                .nodes
                .iter()
                .all(|node| !node.is_running() || node.recovered.is_some())
        });
        assert!(is_recovered, "[stuck] a core does not recover");
    }

    /// The running node that says it leads the group, if it is only one.
    pub fn leader(&self, group: GroupId) -> Option<usize> {
        if let [leader] = self.claimants(group)[..] {
            Some(leader)
        } else {
            None
        }
    }

    /// The nodes that seem to lead a group.
    pub fn claimants(&self, group: GroupId) -> Vec<usize> {
        let leads = |number: &usize| self.nodes[*number].leads(group);
        (0..self.nodes.len()).filter(leads).collect()
    }

    /// Asks a group's leader, as a gateway does, to hand over to the member on another node; `None` if there is no such thing.
    pub fn transfer_leader(&mut self, spec: &GroupSpec, to: usize) -> Option<()> {
        let leader = self.leader(spec.group).filter(|leader| *leader != to)?;
        let from = self.nodes[to].config.disk;
        let member = spec.members.iter().find(|member| member.disk == from)?;
        self.ask_for_transfer(leader, spec.group, *member);
        Some(())
    }

    /// Asks a node, as the gateway on a member's disk does, to hand over to that member.
    pub fn ask_for_transfer(&mut self, node: usize, group: GroupId, member: Member) {
        let request = GatewayRequest {
            group,
            request: 0,
            revision: LogIndex(0),
            opened: None,
            op: GatewayOp::TransferLeader { to: member.replica },
        };
        let messages = vec![PeerMessage::Request(request)];
        self.deliver(
            node,
            Event::Peer {
                from: member.disk,
                messages,
            },
        );
    }

    pub fn await_leader(&mut self, group: GroupId, limit: Duration) -> usize {
        let found = self.run_until(limit, |cluster| cluster.leader(group).is_some());
        assert!(found, "[liveness] no leader of group {group} within {limit:?}");
        self.leader(group).unwrap()
    }

    pub fn status(&mut self, number: usize, group: GroupId) -> GroupStatus {
        match self.command(number, Command::Inspect) {
            Ok(CommandReply::Groups(groups)) => groups
                .into_iter()
                .find(|status| status.spec.group == group)
                .unwrap_or_else(|| panic!("node {number} has no group {group}")),
            other => panic!("node {number} cannot be inspected: {other:?}"),
        }
    }

    pub fn open(&mut self, number: usize, spec: &GroupSpec) -> DeviceId {
        self.open_sized(number, spec, spec.size_blocks)
    }

    /// Opens a volume that has grown since it was created.
    pub fn open_sized(&mut self, number: usize, spec: &GroupSpec, size_blocks: u64) -> DeviceId {
        self.open_as(number, spec, size_blocks.max(spec.size_blocks), None)
    }

    /// Opens a volume for a client that named itself, as a connection that was let in: the volume is the client's.
    pub fn open_named(&mut self, number: usize, spec: &GroupSpec, client: ClientId) -> DeviceId {
        self.open_for(number, spec, spec.size_blocks, None, Opener::Client(client))
    }

    /// Opens a volume for a client without a name, whose machine and time of arrival count.
    pub fn open_admitted(&mut self, number: usize, spec: &GroupSpec, admission: Admission) -> DeviceId {
        self.open_for(number, spec, spec.size_blocks, None, Opener::Admitted(admission))
    }

    /// Opens a volume for one of the clients that share it.
    pub fn open_shared(&mut self, number: usize, spec: &GroupSpec, client: ClientId) -> DeviceId {
        self.open_for(number, spec, spec.size_blocks, None, Opener::Sharer(client))
    }

    /// Opens a snapshot of a volume, or the volume as it is, of so many blocks.
    pub fn open_as(
        &mut self,
        number: usize,
        spec: &GroupSpec,
        size_blocks: u64,
        snapshot: Option<SnapshotId>,
    ) -> DeviceId {
        self.open_for(number, spec, size_blocks, snapshot, Opener::Anybody)
    }

    /// Opens a snapshot for reads that yield to clients.
    pub fn open_in_background(
        &mut self,
        number: usize,
        spec: &GroupSpec,
        size_blocks: u64,
        snapshot: SnapshotId,
    ) -> DeviceId {
        self.open_for(number, spec, size_blocks, Some(snapshot), Opener::Background)
    }

    fn open_for(
        &mut self,
        number: usize,
        spec: &GroupSpec,
        size_blocks: u64,
        snapshot: Option<SnapshotId>,
        opener: Opener,
    ) -> DeviceId {
        let client: Option<ClientId> = match opener {
            Opener::Client(client) | Opener::Sharer(client) => Some(client),
            Opener::Anybody | Opener::Background | Opener::Admitted(_) => None,
        };
        let admission: Admission = match opener {
            Opener::Admitted(admission) => admission,
            _ => Admission::default(),
        };
        let device = DeviceId(self.next_name());
        let info = DeviceInfo {
            name: format!("volume-{}", spec.group),
            description: String::new(),
            size_bytes: size_blocks * BLOCK_BYTES,
            read_only: snapshot.is_some(),
            snapshot,
            background: matches!(opener, Opener::Background),
            shared: matches!(opener, Opener::Sharer(_)),
        };
        let cipher = self.cipher_of(spec.group);
        self.nodes[number].open_devices.insert(device);
        self.deliver(
            number,
            Event::OpenDevice {
                device,
                spec: spec.clone(),
                info,
                cipher,
                client,
                admission,
            },
        );
        device
    }

    pub fn close(&mut self, number: usize, device: DeviceId) {
        self.nodes[number].open_devices.remove(&device);
        self.deliver(number, Event::CloseDevice(device));
    }

    pub fn submit(&mut self, number: usize, device: DeviceId, op: BlockOp) -> Tag {
        let tag = Tag(self.next_name());
        self.deliver(number, Event::Device { device, tag, op });
        tag
    }

    pub fn take_reply(&mut self, number: usize, device: DeviceId, tag: Tag) -> Option<DeviceResult> {
        self.nodes[number].replies.remove(&(device, tag))
    }

    /// A request and its reply, within `limit`.
    pub fn call_within(
        &mut self,
        number: usize,
        device: DeviceId,
        op: BlockOp,
        limit: Duration,
    ) -> Option<DeviceResult> {
        let tag = self.submit(number, device, op);
        self.await_reply(number, device, tag, limit);
        self.take_reply(number, device, tag)
    }

    pub fn call(&mut self, number: usize, device: DeviceId, op: BlockOp) -> DeviceResult {
        let limit = Duration::from_secs(60);
        let asked = op.clone();
        self.call_within(number, device, op, limit).unwrap_or_else(|| {
            // A payload is long, and written out longer still.
            let what: String = format!("{asked:?}").chars().take(80).collect();
            panic!("no reply to {what} within {limit:?}")
        })
    }

    /// Waits until every running member holds the same log, all of it applied; then checks that all hold the same data. Gives
    /// those that do: a witness is left out, and a minority that has fallen behind, and whose disks lack space for the leader's state. Such a
    /// replica waits until there is space, or it is replaced.
    pub fn quiesce(&mut self, spec: &GroupSpec) -> Vec<usize> {
        let members: Vec<usize> = spec.members.iter().map(|member| self.number_of(member.disk)).collect();
        let mut found = Vec::new();
        for round in 0..600 {
            self.run(Duration::from_millis(100));
            let running: Vec<usize> = members
                .iter()
                .copied()
                .filter(|n| self.nodes[*n].is_running())
                .collect();
            let short = if round < FIT_AFTER {
                Vec::new()
            } else {
                self.behind_for_room(&running, spec.group)
            };
            let fitting: Vec<usize> = running.iter().copied().filter(|n| !short.contains(n)).collect();
            let running = if 2 * fitting.len() > members.len() {
                fitting
            } else {
                running
            };
            let states: Vec<GroupStatus> = running.iter().map(|number| self.status(*number, spec.group)).collect();
            let first = &states[0];
            let level = states.iter().all(|state| {
                (state.last, state.applied, state.committed) == (first.last, first.last, first.last)
                    && state.leader.is_some()
            });
            if level {
                let data = running
                    .into_iter()
                    .zip(states)
                    .filter(|(_, state)| state.mirrored.is_none());
                let (data, states): (Vec<usize>, Vec<GroupStatus>) = data.unzip();
                self.check_equal(spec.group, &data, &states);
                return data;
            }
            found = states;
        }
        let states: Vec<String> = found
            .iter()
            .map(|state| {
                format!(
                    "{} {:?} term {} applied {} committed {} last {} catch-up {:?}",
                    state.replica, state.role, state.term, state.applied, state.committed, state.last, state.catch_up
                )
            })
            .collect();
        let space = self.describe_space();
        panic!(
            "[liveness] the replicas of group {} do not level within 60 s: {states:#?}, {space}",
            spec.group
        );
    }

    /// Those of a group's running members whose disks lack space for the group's state, not even without what they hold of it: the
    /// others discard that for it.
    pub fn short_of_room(&mut self, running: &[usize], group: GroupId) -> Vec<usize> {
        let states: Vec<_> = running.iter().map(|node| (*node, self.status(*node, group))).collect();
        self.short_among(states)
    }

    /// Those of them that lack an entry. One that has all entries needs no space, even if its disk is overdrawn.
    fn behind_for_room(&mut self, running: &[usize], group: GroupId) -> Vec<usize> {
        let states: Vec<(usize, GroupStatus)> = running.iter().map(|node| (*node, self.status(*node, group))).collect();
        let is_behind = |own: &GroupStatus| states.iter().any(|(_, other)| other.applied > own.applied);
        let behind: Vec<usize> = states
            .iter()
            .filter(|(_, own)| is_behind(own))
            .map(|(node, _)| *node)
            .collect();
        let mut short: Vec<usize> = self.short_among(states);
        short.retain(|node| behind.contains(node));
        short
    }

    fn short_among(&mut self, states: Vec<(usize, GroupStatus)>) -> Vec<usize> {
        let leading = states.iter().filter(|(_, state)| state.role == Role::Leader);
        let led: Option<u64> = leading.map(|(_, state)| state.space.stored()).max();
        // If the leader is not among them, a member that has refused its state would need that of the most advanced one.
        let advanced: Option<&GroupStatus> = states.iter().map(|(_, state)| state).max_by_key(|state| state.applied);
        let advanced: u64 = advanced.map_or(0, |state| state.space.stored());
        let is_short = |(node, state): (usize, GroupStatus)| {
            // Beside a witness, a replica may have to keep its own state until it has the new one.
            let keeps_own: bool = state.lacking_blocks > 0 && state.membership.has_voting_witness();
            let own: u64 = if keeps_own { 0 } else { state.space.stored() };
            let needed: u64 = led.unwrap_or(if state.lacking_blocks > 0 { advanced } else { 0 });
            match self.command(node, Command::Space) {
                Ok(CommandReply::Space(space)) => space.used_blocks() + needed > space.capacity_blocks + own,
                _ => false,
            }
            .then_some(node)
        };
        states.into_iter().filter_map(is_short).collect()
    }

    /// What a running node's disk is used for.
    pub fn space_of(&mut self, node: usize) -> SpaceStatus {
        match self.command(node, Command::Space) {
            Ok(CommandReply::Space(space)) => space,
            other => panic!("node {node} does not report its space: {other:?}"),
        }
    }

    /// What the disks' space is used for.
    pub fn describe_space(&mut self) -> String {
        let mut words = Vec::new();
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_running() && self.nodes[node].recovered.is_some() {
                words.push(format!("node {node}: {:?}", self.command(node, Command::Space)));
            }
        }
        words.join("; ")
    }

    fn check_equal(&mut self, group: GroupId, numbers: &[usize], states: &[GroupStatus]) {
        let first = self.command(numbers[0], Command::Digest(group));
        for (number, state) in numbers.iter().zip(states) {
            let digest = self.command(*number, Command::Digest(group));
            assert!(matches!(digest, Ok(CommandReply::Digest(_))), "{digest:?}");
            assert_eq!(digest, first, "[equal] node {number}'s replica of {group} differs");
            assert_eq!(state.epoch, states[0].epoch, "[equal] the epoch at node {number}");
            assert_eq!(state.holder, states[0].holder, "[equal] the holder at node {number}");
            let merged = |status: &GroupStatus| (status.space.allocated, status.space.shared, status.snapshots);
            let (own, first) = (merged(state), merged(&states[0]));
            assert_eq!(own, first, "[equal] the blocks allocated at node {number}");
            let (own, first) = (state.size_blocks, states[0].size_blocks);
            assert_eq!(own, first, "[equal] the size at node {number}");
        }
    }

    /// Brings the maps of a node into its memory as a whole, to be looked at.
    pub fn load_maps(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        let disk = &node.disk;
        if let Some(core) = &mut node.core {
            core.load_maps(&mut |offset, length| disk.read(offset, length).unwrap());
        }
    }

    /// Every block that the map of `number` knows is on its disk already, with the checksum that the map has.
    pub fn check_applied_is_durable(&self, number: usize, group: GroupId) {
        let node = &self.nodes[number];
        let Some(map) = node.core.as_ref().and_then(|core| core.map(group)) else {
            return;
        };
        for run in map.runs(Lba(0), map.size_blocks()) {
            let MapRun::Data { block, crcs, .. } = run else {
                continue;
            };
            for (i, crc) in (0..).zip(crcs.iter()) {
                let data = node.disk.read((block.0 + i) * BLOCK_BYTES, BLOCK_SIZE).unwrap();
                assert_eq!(
                    crc32c::crc32c(&data),
                    *crc,
                    "{block:?} + {i} is applied but not on the disk"
                );
            }
        }
    }

    /// Whether a witness was ever demoted, so that one copy was enough for a write.
    pub fn has_had_one_voter(&self, group: GroupId) -> bool {
        self.demoted.contains(&group)
    }

    /// How many disks durably hold a sector with this stamp.
    pub fn durable_copies(&self, stamp: u64) -> usize {
        self.nodes.iter().filter(|node| node.disk.has_stamp(stamp)).count()
    }
}

/// The payload of a reply to a read.
pub fn read_bytes(reply: DeviceResult) -> Bytes {
    match reply {
        Ok(BlockReply::Read(pieces)) => {
            if let [ReadPiece::Data(data)] = &pieces[..] {
                return data.clone();
            }
            let mut bytes: Vec<u8> =
                Vec::with_capacity(pieces.iter().map(ReadPiece::len).sum::<u64>().try_into().unwrap());
            for piece in pieces {
                match piece {
                    ReadPiece::Data(data) => bytes.extend_from_slice(&data),
                    ReadPiece::Zeros(count) => bytes.resize(bytes.len() + usize::try_from(count).unwrap(), 0),
                }
            }
            bytes.into()
        }
        other => panic!("not the reply of a read: {other:?}"),
    }
}
