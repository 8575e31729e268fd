//! Disks that exist in memory only, and a meta group that commits at once: for tests of everything around them.
//! Also the fixtures that the tests of several modules share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use cairn_api::block::FrontendSession;
use cairn_api::holder::Holder;
use cairn_api::ids::{ClusterId, DiskId, Epoch, GroupId, LogIndex, NodeId, ReplicaId, Term};
use cairn_client::sysfs::Places;
use cairn_core::event::{
    Account, Command, CommandError, CommandReply, GroupSpec, GroupStatus, HistoryStatus, Inquiry, Member, MemberChange,
    RecoverySummary, RepairStep, Report, Role, ScrubStatus,
};
use cairn_core::membership::Membership;
use cairn_reactor::{LinkTls, Opening};
use cairn_tls::{Authority, Paths};
use rustls::ServerConnection;

use crate::config::DiskConfig;
use crate::disks::{
    CommandCallback, CommandResult, DiskBackend, DiskError, DiskLabel, DiskObserver, DiskStats, DiskThread,
};

const DONE: Result<CommandReply, CommandError> = Ok(CommandReply::Done);

const SIZE_BYTES: u64 = 8 << 30;

const NO_SCRUB: ScrubStatus = ScrubStatus {
    running: None,
    bytes_per_s: 8 << 20,
    blocks_expected: 0,
    last: None,
    next_in: None,
};

/// Issues a certificate for `who`, and writes it with its key and the CA's certificate.
pub(crate) fn certify(authority: &Authority, who: &str, days: u32, paths: &Paths) {
    let issued = authority.issue(&who.parse().unwrap(), days).unwrap();
    paths
        .write(&issued.certificate, &issued.key, authority.certificate())
        .unwrap();
}

/// The label of a new disk. The ids of its cluster and node repeat one byte, and 0 gives the nil id.
pub(crate) fn disk_label(cluster: u8, node: u8) -> DiskLabel {
    DiskLabel {
        regions: 1,
        disk: DiskId::random(),
        cluster: ClusterId::from_bytes([cluster; 16]),
        node: NodeId::from_bytes([node; 16]),
        size_bytes: SIZE_BYTES,
    }
}

fn answer(inquiry: Inquiry) -> CommandReply {
    match inquiry {
        Inquiry::Account(_) => CommandReply::Account(Account::default()),
        Inquiry::Record(_) => CommandReply::Done,
    }
}

struct FakeDisk {
    label: DiskLabel,
    /// The replica of each group on it.
    groups: BTreeMap<GroupId, ReplicaId>,
    observer: Option<DiskObserver>,
    /// Commands of the meta group delivered so far; none before it was asked to.
    delivered: Option<usize>,
    /// Its core does not say which groups it has.
    is_mute: bool,
}

#[derive(Default)]
struct State {
    disks: BTreeMap<PathBuf, FakeDisk>,
    /// Each group as it was created, and its members, which all replicas know at once.
    specs: BTreeMap<GroupId, (GroupSpec, Membership)>,
    /// Changes of members so far: the index of the next one.
    changes: u64,
    /// The size of each volume that has grown, in blocks.
    sizes: BTreeMap<GroupId, u64>,
    log: Vec<Bytes>,
    broken: BTreeSet<PathBuf>,
}

impl State {
    fn disk(&mut self, id: DiskId) -> &mut FakeDisk {
        self.disks.values_mut().find(|disk| disk.label.disk == id).unwrap()
    }

    /// The first voter that runs, once a quorum does.
    fn leader(&self, group: GroupId) -> Option<Member> {
        let (_, membership) = self.specs.get(&group)?;
        let runs = |member: &&Member| {
            self.disks.values().any(|disk| {
                let has_it = disk.groups.get(&group) == Some(&member.replica);
                disk.label.disk == member.disk && disk.observer.is_some() && has_it
            })
        };
        let running: Vec<&Member> = membership.voters.iter().filter(runs).collect();
        (running.len() * 2 > membership.voters.len()).then(|| *running[0])
    }

    fn change_members(&mut self, id: DiskId, group: GroupId, change: MemberChange) -> CommandResult {
        self.require_leader(id, group)?;
        self.changes += 1;
        let index = LogIndex(1000 + self.changes);
        let (_, members) = self.specs.get_mut(&group).unwrap();
        members.revision = index;
        match change {
            MemberChange::AddLearner(member) if members.was_removed(member.replica) => {
                return Err(CommandError::Refused("the number was used before".to_owned()));
            }
            MemberChange::AddLearner(member) => {
                members.learners.push(member);
                members.replica_last = member.replica;
            }
            MemberChange::Promote(replica) => {
                let place = members.learners.iter().position(|member| member.replica == replica);
                let member = members.learners.remove(place.unwrap());
                members.voters.push(member);
            }
            MemberChange::Demote(_) => panic!("only a leader demotes"),
            MemberChange::Salvage(salvage) => {
                (members.voters, members.learners) = (vec![salvage.survivor], Vec::new());
                members.replica_last = salvage.replica_last;
            }
            MemberChange::Remove(replica) => {
                members.voters.retain(|member| member.replica != replica);
                members.learners.retain(|member| member.replica != replica);
            }
        }
        self.tell_leader();
        Ok(CommandReply::Done)
    }

    fn swap_member(&mut self, id: DiskId, group: GroupId, promote: ReplicaId, remove: ReplicaId) -> CommandResult {
        if !self.specs[&group].1.is_voter(promote) {
            self.change_members(id, group, MemberChange::Promote(promote))?;
        }
        self.change_members(id, group, MemberChange::Remove(remove))
    }

    fn tell_leader(&self) {
        let leader = self.leader(GroupId::META);
        for disk in self
            .disks
            .values()
            .filter(|disk| disk.groups.contains_key(&GroupId::META))
        {
            if let Some(observer) = &disk.observer {
                let is_local = leader.as_ref().is_some_and(|leader| leader.disk == disk.label.disk);
                observer(Report::LeaderChanged {
                    group: GroupId::META,
                    leader: leader.as_ref().map(|leader| leader.replica),
                    is_local,
                });
            }
        }
    }

    fn deliver(&mut self) {
        let log = self.log.clone();
        for disk in self.disks.values_mut() {
            let (Some(delivered), Some(observer)) = (&mut disk.delivered, &disk.observer) else {
                continue;
            };
            for (data, index) in log.iter().zip(1_u64..).skip(*delivered) {
                observer(Report::Apply {
                    group: GroupId::META,
                    index: LogIndex(index),
                    data: data.clone(),
                });
            }
            *delivered = log.len();
        }
    }

    fn command(&mut self, id: DiskId, command: Command) -> CommandResult {
        // A task of an engine that was stopped may still ask, after a test has wiped its disk.
        if !self
            .disks
            .values()
            .any(|disk| disk.label.disk == id && disk.observer.is_some())
        {
            return Err(CommandError::Refused("the thread has ended".to_owned()));
        }
        match command {
            Command::CreateGroup { spec, replica } => {
                let group = spec.group;
                self.disk(id).groups.insert(group, replica);
                let membership = Membership::of(&spec.members);
                let (known, _) = self.specs.entry(group).or_insert_with(|| (spec.clone(), membership));
                assert_eq!(*known, spec, "every replica is made as its group was created");
                if group == GroupId::META {
                    self.tell_leader();
                }
                Ok(CommandReply::Done)
            }
            Command::DropGroup(group) => {
                self.disk(id).groups.remove(&group);
                Ok(CommandReply::Done)
            }
            Command::Propose {
                group: GroupId::META,
                data,
            } => {
                self.require_leader(id, GroupId::META)?;
                self.log.push(data);
                self.deliver();
                Ok(CommandReply::Committed(LogIndex(self.log.len() as u64)))
            }
            Command::ReadBarrier(GroupId::META) => self.require_leader(id, GroupId::META).map(|()| CommandReply::Done),
            Command::StartApply { applied, .. } => {
                self.disk(id).delivered = Some(usize::try_from(applied.get()).unwrap());
                self.deliver();
                Ok(CommandReply::Done)
            }
            Command::ChangeMembers { group, change } => self.change_members(id, group, change),
            Command::SwapMember { group, promote, remove } => self.swap_member(id, group, promote, remove),
            Command::AvoidLeading(_) | Command::LimitRebuilds(_) | Command::SetZone(_) => Ok(CommandReply::Done),
            Command::SetComparison(..) | Command::SetNodesWithoutStandings(_) => DONE,
            Command::Repair(_, RepairStep::Verify) => Ok(CommandReply::Verified(true)),
            Command::Repair(..) | Command::SetIscsiVolumes(_) => Ok(CommandReply::Done),
            Command::UpdateMembers { .. }
            | Command::UpdateVolume { .. }
            | Command::SetJoinedReplicas(_)
            | Command::SetRemovedDisks(_) => DONE,
            Command::Resize { group, size_blocks } => {
                self.require_leader(id, group)?;
                let size = self.sizes.entry(group).or_default();
                *size = size_blocks.max(*size);
                Ok(CommandReply::Done)
            }
            Command::Inspect | Command::InspectOnly(_) | Command::CountGroups | Command::TakeActive => {
                self.tell(id, &command)
            }
            Command::Inquire { inquiry, .. } => Ok(answer(inquiry)),
            Command::Attach { .. } => Ok(CommandReply::Attached(Epoch(1))),
            Command::Detach { .. } | Command::HandOver | Command::Scrub(_) | Command::SetAloneVolumes(_) => DONE,
            Command::ScrubStatus => Ok(CommandReply::Scrub(NO_SCRUB)),
            other => Err(CommandError::Refused(format!("the fake does not know {other:?}"))),
        }
    }

    fn tell(&mut self, id: DiskId, command: &Command) -> CommandResult {
        if self.disk(id).is_mute {
            return Err(CommandError::Refused("busy".to_owned()));
        }
        let groups = self.inspect(id).into_iter();
        Ok(match command {
            Command::InspectOnly(only) => {
                CommandReply::Groups(groups.filter(|own| only.contains(&own.spec.group)).collect())
            }
            Command::CountGroups => CommandReply::Count(groups.len()),
            Command::TakeActive => CommandReply::Active(groups.map(|own| own.spec.group).collect()),
            _ => CommandReply::Groups(groups.collect()),
        })
    }

    fn require_leader(&self, id: DiskId, group: GroupId) -> Result<(), CommandError> {
        let leader = self.leader(group);
        if leader.as_ref().is_some_and(|leader| leader.disk == id) {
            return Ok(());
        }
        Err(CommandError::NotLeader { leader })
    }

    fn inspect(&mut self, id: DiskId) -> Vec<GroupStatus> {
        let groups = self.disk(id).groups.clone();
        groups
            .into_iter()
            .map(|(group, own)| {
                let (spec, membership) = self.specs[&group].clone();
                let leader: Option<ReplicaId> = self.leader(group).map(|leader| leader.replica);
                let matched = membership.all().map(|member| (member.replica, LogIndex(1)));
                GroupStatus {
                    lost: cairn_core::event::LostBlocks::default(),
                    base: None,
                    filled_blocks: 0,
                    matched: matched.collect(),
                    durable_revision: membership.revision,
                    membership,
                    replica: own,
                    role: if leader == Some(own) {
                        Role::Leader
                    } else {
                        Role::Follower
                    },
                    leader,
                    term: Term(1),
                    committed: LogIndex(1),
                    applied: LogIndex(1),
                    last: LogIndex(1),
                    epoch: Epoch(0),
                    holder: Holder::NOBODY,
                    size_blocks: self.sizes.get(&group).copied().unwrap_or(spec.size_blocks),
                    space: cairn_core::map::HeadSpace::default(),
                    snapshots: 0,
                    history: HistoryStatus::default(),
                    damage: cairn_core::event::DamageCounts::default(),
                    first: LogIndex(1),
                    mark: None,
                    catch_up: None,
                    lacking_blocks: 0,
                    last_term: Default::default(),
                    is_discarded: false,
                    is_disk_busy: false,
                    behind: Vec::new(),
                    backlogs: Vec::new(),
                    is_slowing_writes: false,
                    mirrored: None,
                    witness_index_blocks: 0,
                    emptied: Vec::new(),
                    is_witness_full: false,
                    has_read_errors: false,
                    silent: Vec::new(),
                    spec,
                }
            })
            .collect()
    }
}

/// A set of disks that several engines of a test share.
#[derive(Clone, Default)]
pub(crate) struct World {
    state: Arc<Mutex<State>>,
}

impl World {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Formats a disk.
    pub(crate) fn format(&self, path: &Path) {
        let disk = FakeDisk {
            label: disk_label(0, 0),
            groups: BTreeMap::new(),
            observer: None,
            delivered: None,
            is_mute: false,
        };
        self.state().disks.insert(path.to_owned(), disk);
    }

    /// From now on the disk cannot be opened.
    pub(crate) fn break_disk(&self, path: &Path) {
        self.state().broken.insert(path.to_owned());
    }

    /// What the disk's superblock says.
    pub(crate) fn label(&self, path: &Path) -> DiskLabel {
        self.state().disks[path].label.clone()
    }

    /// Makes a disk appear at a second path, too.
    pub(crate) fn show_at(&self, path: &Path, second: &Path) {
        let label: DiskLabel = self.label(path);
        Self::format(self, second);
        self.state().disks.get_mut(second).unwrap().label = label;
    }

    /// Gives the disk another owner.
    pub(crate) fn relabel(&self, path: &Path, cluster: ClusterId, node: NodeId) {
        let mut state = self.state();
        let label = &mut state.disks.get_mut(path).unwrap().label;
        (label.cluster, label.node) = (cluster, node);
    }

    /// The groups on the disk.
    pub(crate) fn groups(&self, path: &Path) -> Vec<GroupId> {
        self.state().disks[path].groups.keys().copied().collect()
    }

    /// The disk does not tell of its groups any more.
    pub(crate) fn mute(&self, path: &Path) {
        self.state().disks.get_mut(path).unwrap().is_mute = true;
    }

    /// The disk loses a group, as if its contents were lost.
    pub(crate) fn lose(&self, path: &Path, group: GroupId) {
        self.state().disks.get_mut(path).unwrap().groups.remove(&group);
    }

    /// The disk fails under the engine.
    pub(crate) fn fail(&self, path: &Path, reason: &str) {
        let observer = self.state().disks[path].observer.clone().unwrap();
        observer(Report::DiskFailed(reason.to_owned()));
    }
}

impl DiskBackend for World {
    fn inspect(&self, path: &Path) -> Result<DiskLabel, DiskError> {
        let state = self.state();
        if state.broken.contains(path) {
            return Err(DiskError(format!("disk {} cannot be read", path.display())));
        }
        let disk = state.disks.get(path);
        disk.map(|disk| disk.label.clone())
            .ok_or_else(|| DiskError(format!("{} is not formatted", path.display())))
    }

    fn places(&self) -> Places {
        let state = self.state();
        let directory = state
            .disks
            .keys()
            .next()
            .and_then(|path| path.parent())
            .unwrap_or(Path::new("/nowhere"));
        let [sys, dev, proc] = ["sys", "dev", "proc"].map(|name| directory.join(name));
        Places { sys, dev, proc }
    }

    fn peek(&self, path: &Path) -> Result<Option<DiskLabel>, DiskError> {
        Ok(self.state().disks.get(path).map(|disk| disk.label.clone()))
    }

    fn recognise(&self, path: &Path) -> Result<Option<String>, DiskError> {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        Ok(Some(text).filter(|text| text.contains(|c| c != '\0')))
    }

    fn format(&self, path: &Path, _: Option<u8>) -> Result<DiskLabel, DiskError> {
        if let Some(found) = self.recognise(path)? {
            return Err(DiskError(format!("disk {} holds {found}", path.display())));
        }
        Self::format(self, path);
        Ok(self.label(path))
    }

    fn claim(&self, path: &Path, cluster: ClusterId, node: NodeId) -> Result<DiskLabel, DiskError> {
        self.relabel(path, cluster, node);
        Ok(self.label(path))
    }

    fn start(
        &self,
        config: &DiskConfig,
        label: &DiskLabel,
        _map_bytes_max: u64,
        observer: DiskObserver,
    ) -> Result<Arc<dyn DiskThread>, DiskError> {
        let mut state = self.state();
        let disk = state.disks.get_mut(&config.path).unwrap();
        disk.observer = Some(Arc::clone(&observer));
        disk.delivered = None;
        observer(Report::Recovered(RecoverySummary {
            groups: disk.groups.keys().copied().collect(),
            ..RecoverySummary::default()
        }));
        state.tell_leader();
        Ok(Arc::new(FakeThread {
            world: self.clone(),
            disk: label.disk,
        }))
    }
}

struct FakeThread {
    world: World,
    disk: DiskId,
}

impl DiskThread for FakeThread {
    fn set_peer(
        &self,
        _disk: DiskId,
        _address: SocketAddr,
        _tls: Option<Arc<dyn LinkTls>>,
        _dialling: cairn_reactor::Dialling,
    ) -> bool {
        true
    }
    fn linked_peers(&self) -> Vec<DiskId> {
        Vec::new()
    }
    fn adopt_peer(&self, _socket: OwnedFd, _from: DiskId, _tls: Option<Box<ServerConnection>>) {}
    fn adopt_stream(&self, _socket: OwnedFd, _session: Box<dyn FrontendSession>, _opening: Opening) {}
    fn wake_streams_of(&self, _group: GroupId) {}
    fn close_streams_of(&self, _group: GroupId, _keeps_snapshots: bool) {}
    fn set_map_memory(&self, _bytes: u64) {}

    fn command(&self, command: Command, callback: CommandCallback) {
        let result = self.world.state().command(self.disk, command);
        callback(result);
    }

    fn stats(&self) -> DiskStats {
        DiskStats {
            free_bytes: SIZE_BYTES,
            capacity_bytes: SIZE_BYTES,
            ..DiskStats::default()
        }
    }

    fn stop(&self) {
        let mut state = self.world.state();
        state.disk(self.disk).observer = None;
        state.tell_leader();
    }

    fn join(&self) {}
}
