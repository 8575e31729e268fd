//! Replicas that differ are found, and none of them is promoted, removed or believed.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::BlockOp;
use cairn_api::ids::{Epoch, GroupId, LogIndex, ReplicaId, SnapshotId};
use cairn_api::units::Lba;
use cairn_core::config::ComparisonMode;
use cairn_core::event::{
    Base, Command, CommandReply, Comparison, ComparisonPace, DeviceId, Event, GroupSpec, Member, MemberChange,
};
use cairn_format::entry::EntryHeader;
use cairn_format::peer::{PeerEntry, PeerMessage, RaftKind, RaftMessage};
use cairn_sim::cluster::{Cluster, SECOND, Setup, commands, disk_id, node_id, ops, read_bytes};

use crate::common::{VOLUME, base_of, with_device};

/// More than one round takes.
const LEAVES: u64 = 300;
const LEAF_BYTES: u64 = 2 << 20;
/// The leaf in which replicas come to differ.
const LEAF: u64 = 290;
/// Reads the block in which they do.
const DISPUTED: BlockOp = ops::read(LEAF * LEAF_BYTES + 4096, 4096);
const A_WHILE: Duration = Duration::from_secs(3);

/// A volume that is led and used on node 0, with a block in each leaf.
struct Scene {
    cluster: Cluster,
    spec: GroupSpec,
    device: DeviceId,
}

impl Scene {
    fn new(seed: u64, members: usize) -> Self {
        let mut setup = Setup {
            nodes: 4,
            may_differ: true,
            ..Setup::new(seed)
        };
        // So that leaves are evicted.
        setup.limits.map_bytes_max = 32 << 10;
        let (cluster, spec, device) = with_device(setup, LEAVES * 512, members);
        let mut scene = Self { cluster, spec, device };
        (0..LEAVES).for_each(|leaf| scene.write(leaf * LEAF_BYTES));
        assert_eq!(scene.cluster.leader(VOLUME), Some(0));
        scene
    }

    fn write(&mut self, offset: u64) {
        self.cluster.write(0, self.device, offset, vec![7; 4096]);
    }

    fn restart(&mut self, node: usize) {
        self.cluster.kill(node);
        self.cluster.recover(node);
        self.cluster.run(A_WHILE);
    }

    /// Asks node 0 to hand over. The client leaves first, because leadership stays with it.
    fn transfer_to(&mut self, node: usize) {
        self.cluster.close(0, self.device);
        while !self.cluster.status(0, VOLUME).holder.is_nobody() {
            self.cluster.run(Duration::from_micros(200));
        }
        self.cluster.transfer_leader(&self.spec, node).unwrap();
    }

    fn set_mode(&mut self, mode: ComparisonMode) {
        self.cluster.demand(0, Command::SetComparison(mode, Vec::new()));
    }

    /// The nodes lose a write while nothing is compared, and restart: only their maps tell.
    fn diverge(&mut self, nodes: &[usize]) {
        self.set_mode(ComparisonMode::Off);
        self.forge_next_entry(nodes);
        self.cluster.run(A_WHILE);
        nodes.iter().for_each(|node| self.restart(*node));
        self.set_mode(ComparisonMode::On);
        self.cluster.run(A_WHILE);
        assert!(self.set_aside().is_empty());
    }

    /// Node 1 loses a write, and node 0 has not compared it since.
    fn with_unnoticed_difference(seed: u64) -> Self {
        let mut scene = Self::new(seed, 3);
        scene.set_mode(ComparisonMode::Off);
        scene.forge_next_entry(&[1]);
        scene.cluster.run(A_WHILE);
        scene
    }

    /// Does what the catalogue does with a report.
    fn record_difference(&mut self, nodes: &[usize]) {
        let difference = self.cluster.differences[&VOLUME].clone();
        let recorded = Command::SetComparison(ComparisonMode::On, vec![(VOLUME, difference)]);
        for node in nodes {
            self.cluster.demand(*node, recorded.clone());
        }
    }

    /// Salvages the volume from a node, and reads the disputed block there.
    fn salvage_and_read(&mut self, node: usize) -> Bytes {
        self.cluster.is_salvaged = true;
        let salvage = commands::salvage(VOLUME, self.spec.members[node], ReplicaId(3));
        self.cluster.demand(node, salvage);
        self.read_disputed(node, Duration::from_secs(10)).unwrap()
    }

    /// Reads the block in which replicas differ through a new device on a node.
    fn read_disputed(&mut self, node: usize, limit: Duration) -> Option<Bytes> {
        let device = self.cluster.open(node, &self.spec);
        self.cluster.call_within(node, device, DISPUTED, limit).map(read_bytes)
    }

    /// Node 2 differs and is set aside. Also returns a snapshot, as the base for clones.
    fn with_base_set_aside(seed: u64) -> (Self, Base) {
        let mut scene = Self::new(seed, 3);
        scene.diverge(&[2]);
        let base = base_of(&scene.spec, SnapshotId(1));
        scene
            .cluster
            .demand(0, commands::create_snapshot(VOLUME, base.snapshot));
        scene.compare();
        scene.write(0);
        scene.cluster.run(A_WHILE);
        (scene, base)
    }

    /// Creates a clone on these nodes, and opens it on the first.
    fn open_clone(&mut self, group: GroupId, base: Base, nodes: &[usize]) -> DeviceId {
        let mut spec = self.cluster.spec_on(group, base.blocks, nodes);
        spec.base = Some(base);
        self.cluster.create(&spec);
        self.cluster.open(nodes[0], &spec)
    }

    #[track_caller]
    fn await_election_of(&mut self, node: usize) {
        let has_won = |cluster: &Cluster| cluster.nodes[node].elections_won > 0;
        assert!(self.cluster.run_until(A_WHILE, has_won));
    }

    #[track_caller]
    fn assert_refused_for_a_difference(&mut self, change: MemberChange) {
        assert!(self.change(change).unwrap_err().contains("differ"));
    }

    fn compare(&mut self) -> Comparison {
        match self.cluster.command(0, Command::Compare(VOLUME, ComparisonPace::Full)) {
            Ok(CommandReply::Compared(comparison)) => comparison,
            other => panic!("{other:?}"),
        }
    }

    /// Asks several times, and returns the last answer.
    fn change(&mut self, change: MemberChange) -> Result<CommandReply, String> {
        let mut ask = || {
            self.cluster.run(Duration::from_secs(1));
            let answer = self.cluster.command(0, commands::change_members(VOLUME, change));
            answer.map_err(|error| error.to_string())
        };
        ask().or_else(|_| ask()).or_else(|_| ask())
    }

    fn set_aside(&self) -> Vec<u64> {
        let found = self.cluster.differences.get(&VOLUME).into_iter();
        found.flat_map(|own| &own.set_aside).map(|own| own.get()).collect()
    }

    /// Gives the nodes another entry than the leader's next, with the same index and term, as a leader that reuses its term does.
    fn forge_next_entry(&mut self, nodes: &[usize]) {
        self.forge(nodes, |epoch| EntryHeader::Zero {
            epoch,
            lba: Lba(LEAF * 512 + 1),
            blocks: 1,
            allocate: false,
        });
    }

    fn forge(&mut self, nodes: &[usize], header: impl FnOnce(Epoch) -> EntryHeader) {
        self.cluster.run(A_WHILE);
        let status = self.cluster.status(0, VOLUME);
        let header = header(status.epoch);
        let append = |to| RaftMessage {
            group: VOLUME,
            kind: RaftKind::Append,
            from: ReplicaId(99),
            to,
            term: status.term,
            log_term: status.last_term,
            index: status.last,
            commit: status.committed,
            commit_term: Default::default(),
            reject: false,
            reject_hint: LogIndex(0),
            context: Bytes::new(),
            stamp_ns: 0,
            free_blocks: 0,
            room_blocks: 0,
            entries: vec![PeerEntry {
                term: status.term,
                index: status.last.next(),
                header: header.encode(),
                payload: Bytes::new(),
            }],
        };
        for node in nodes {
            let to = self.cluster.status(*node, VOLUME).replica;
            let (from, messages) = (disk_id(3), vec![PeerMessage::Raft(append(to))]);
            self.cluster.deliver(*node, Event::Peer { from, messages });
        }
        self.cluster.run(Duration::from_millis(5));
        self.write(LEAF * LEAF_BYTES + 4096);
    }
}

#[test]
fn a_follower_that_restarted_beside_an_idle_volume_is_compared() {
    let mut scene = Scene::new(1, 3);
    scene.restart(2);
    scene.cluster.run(Duration::from_secs(30));
    let followers = scene.compare().followers;
    assert!(
        followers.len() == 2 && followers.iter().all(|one| !one.differs()),
        "{followers:?}"
    );
    assert!(scene.change(MemberChange::Remove(ReplicaId(3))).is_ok());
}

#[test]
fn another_entry_is_found_in_ordinary_traffic() {
    let mut scene = Scene::new(2, 3);
    scene.forge_next_entry(&[1]);
    scene.cluster.run(A_WHILE);
    assert_eq!(scene.set_aside(), [2]);
}

#[test]
fn leadership_is_not_handed_to_a_replica_that_has_just_gone_wrong() {
    for (wrong, outcome) in [(&[][..], (1, vec![])), (&[1], (0, vec![2]))] {
        let mut scene = Scene::new(3, 3);
        scene.forge_next_entry(wrong);
        scene.transfer_to(1);
        assert!(scene.set_aside().is_empty(), "it is too early to tell");
        scene.cluster.run(A_WHILE);
        assert_eq!((scene.cluster.nodes[1].elections_won, scene.set_aside()), outcome);
    }
}

#[test]
fn nobody_serves_if_it_is_unknown_which_version_clients_have_seen() {
    for seed in 0..4 {
        let mut scene = Scene::with_unnoticed_difference(20 + seed);
        scene.cluster.crash(0);
        let read = scene.read_disputed(3, Duration::from_secs(10));
        assert!(read.is_none(), "seed {seed}");
        scene.cluster.crash(3);
        scene.cluster.run(Duration::from_secs(40));
        assert_eq!(scene.set_aside(), [1, 2, 3], "seed {seed}");
        assert!(scene.salvage_and_read(2) == vec![7; 4096], "seed {seed}");
    }
}

#[test]
fn a_former_leader_that_is_reached_again_settles_a_difference() {
    for seed in 0..4 {
        let mut scene = Scene::with_unnoticed_difference(60 + seed);
        scene.cluster.isolate(0);
        scene.cluster.run(2 * A_WHILE);
        assert!(scene.set_aside().is_empty(), "seed {seed}");
        scene.cluster.heal();
        let read = scene.cluster.call_within(0, scene.device, DISPUTED, 5 * A_WHILE);
        assert!(read_bytes(read.unwrap()) == vec![7; 4096], "seed {seed}");
        assert_eq!(scene.set_aside(), [2], "seed {seed}");
    }
}

#[test]
fn a_former_leader_that_has_lost_its_running_digest_serves_alone() {
    for seed in 0..4 {
        let mut scene = Scene::with_unnoticed_difference(70 + seed);
        scene.cluster.kill(0);
        scene.cluster.run(2 * A_WHILE);
        scene.cluster.recover(0);
        let read = scene.read_disputed(3, 5 * A_WHILE);
        assert!(read.unwrap() == vec![7; 4096], "seed {seed}");
        assert_eq!(scene.set_aside(), [2, 3], "seed {seed}");
    }
}

#[test]
fn a_write_that_only_a_replica_set_aside_still_has_reaches_the_version_in_use() {
    let mut scene = Scene::new(13, 3);
    scene.diverge(&[2]);
    scene.compare();
    scene.record_difference(&[0, 1, 2]);
    scene.cluster.crash(1);
    let (offset, length) = (8192, 4096);
    scene.write(offset);
    scene.cluster.crash(0);
    scene.cluster.recover(1);
    scene.record_difference(&[1]);
    let device = scene.cluster.open(3, &scene.spec);
    for op in [BlockOp::Read { offset, length }, DISPUTED] {
        let read = scene.cluster.call_within(3, device, op, 5 * A_WHILE);
        assert!(read_bytes(read.unwrap()) == vec![7; 4096]);
    }
    assert_eq!(scene.cluster.leader(VOLUME), Some(1));
}

#[test]
fn a_new_leader_that_differs_from_the_former_one_hands_back() {
    for seed in 0..4 {
        let mut scene = Scene::new(30 + seed, 3);
        scene.forge_next_entry(&[1, 2]);
        // So that it hands over unchecked, and cannot be the one that finds the difference first.
        scene.set_mode(ComparisonMode::Off);
        scene.transfer_to(1);
        scene.await_election_of(1);
        scene.set_mode(ComparisonMode::On);
        let read = scene.read_disputed(1, Duration::from_secs(10));
        assert!(read.unwrap() == vec![7; 4096], "seed {seed}");
        scene.cluster.run(A_WHILE);
        assert_eq!((scene.cluster.leader(VOLUME), scene.set_aside()), (Some(0), vec![2, 3]));
    }
}

#[test]
fn after_a_restart_of_all_clients_keep_the_former_leaders_version() {
    let mut others_elected = 0;
    for seed in 0..8 {
        let mut scene = Scene::new(50 + seed, 3);
        scene.set_mode(ComparisonMode::Off);
        // The running digests end with the processes, so the difference has to be in the state.
        let size_blocks = LEAVES * 512 + 1;
        scene.forge(&[1, 2], |_| EntryHeader::Resize { size_blocks });
        scene.cluster.run(A_WHILE);
        (0..3).for_each(|node| scene.cluster.kill(node));
        (0..3).for_each(|node| scene.cluster.start(node));
        scene.cluster.await_recovery();
        others_elected += usize::from(scene.cluster.await_leader(VOLUME, 3 * A_WHILE) != 0);
        let read = scene.read_disputed(3, 3 * A_WHILE);
        assert!(read.unwrap() == vec![7; 4096], "seed {seed}");
        scene.cluster.run(A_WHILE);
        assert_eq!(scene.set_aside(), [2, 3], "seed {seed}");
    }
    assert!(others_elected > 0);
}

#[test]
fn a_follower_that_applies_nothing_delays_no_new_leader() {
    let mut scene = Scene::new(40, 3);
    scene.cluster.run(A_WHILE);
    scene.cluster.hang_disk(2, 600 * SECOND, true);
    scene.transfer_to(1);
    scene.await_election_of(1);
    let read = scene.read_disputed(1, Duration::from_millis(150));
    assert!(read.is_some() && scene.cluster.leader(VOLUME) == Some(1));
}

#[test]
fn a_learner_that_differs_is_not_promoted() {
    let mut scene = Scene::new(4, 1);
    let learner = Member::data(ReplicaId(9), node_id(1), disk_id(1));
    scene.cluster.make_replica(1, &scene.spec, learner.replica).unwrap();
    scene.change(MemberChange::AddLearner(learner)).unwrap();
    scene.cluster.run(A_WHILE);
    scene.diverge(&[1]);
    scene.assert_refused_for_a_difference(MemberChange::Promote(learner.replica));
    assert_eq!(scene.set_aside(), [9]);
}

#[test]
fn a_removal_finds_a_difference_of_any_replica() {
    let mut scene = Scene::new(5, 3);
    scene.diverge(&[2]);
    for replica in [2, 1, 3] {
        scene.assert_refused_for_a_difference(MemberChange::Remove(ReplicaId(replica)));
    }
    assert_eq!(scene.cluster.leader(VOLUME), Some(0));
}

#[test]
fn two_replicas_that_agree_do_not_outvote_the_one_that_clients_know() {
    let mut scene = Scene::new(6, 3);
    scene.diverge(&[1, 2]);
    let [one, other] = &scene.compare().followers[..] else {
        panic!("not all are compared")
    };
    assert!(one.ranges.iter().eq([&(LEAF * 512..(LEAF + 1) * 512)]), "{one:?}");
    assert_eq!((one.version, scene.set_aside()), (other.version, vec![2, 3]));
    scene.cluster.crash(0);
    scene.record_difference(&[1, 2]);

    let device = scene.cluster.open(3, &scene.spec);
    let tag = scene.cluster.submit(3, device, DISPUTED);
    scene.cluster.run(Duration::from_secs(10));
    assert!(scene.cluster.leader(VOLUME).is_some());
    assert!(
        scene.cluster.take_reply(3, device, tag).is_none(),
        "another version is served"
    );
    scene.cluster.start(0);
    scene.cluster.run(Duration::from_secs(10));
    assert_eq!(
        read_bytes(scene.cluster.take_reply(3, device, tag).unwrap()),
        vec![7; 4096]
    );

    // A person chooses the other version.
    scene.cluster.crash(0);
    assert!(scene.salvage_and_read(1) == vec![0; 4096]);
}

#[test]
fn no_member_is_removed_before_a_disk_knows_whether_to_compare() {
    let mut scene = Scene::new(7, 3);
    scene.diverge(&[2]);
    let mut remove_under = |mode| {
        scene.set_mode(mode);
        scene.change(MemberChange::Remove(ReplicaId(3)))
    };
    assert!(remove_under(ComparisonMode::Unknown).is_err());
    assert!(remove_under(ComparisonMode::Off).is_ok(), "an earlier release is asked");
}

#[test]
fn a_follower_that_answers_heartbeats_but_applies_nothing_can_be_removed() {
    let mut scene = Scene::new(8, 3);
    scene.cluster.hang_disk(2, 600 * SECOND, true);
    scene.write(0);
    let is_removed = (0..15).any(|_| scene.change(MemberChange::Remove(ReplicaId(3))).is_ok());
    assert!(is_removed && scene.set_aside().is_empty());
}

#[test]
fn requests_that_keep_coming_do_not_starve_a_pass() {
    let mut scene = Scene::new(9, 3);
    let compare = Command::Compare(VOLUME, ComparisonPace::Full);
    let mut asked = vec![scene.cluster.start_command(0, compare.clone())];
    while !scene.cluster.nodes[0].command_replies.contains_key(&asked[0]) {
        assert!(asked.len() < 60, "the first pass does not end");
        scene.cluster.run(Duration::from_millis(2));
        asked.push(scene.cluster.start_command(0, compare.clone()));
    }
    scene.cluster.run(A_WHILE);
    let is_compared = |id| {
        matches!(
            scene.cluster.nodes[0].command_replies[id],
            Ok(CommandReply::Compared(_))
        )
    };
    assert!(asked.len() > 2 && asked.iter().all(is_compared));
}

#[test]
fn a_replica_puts_off_its_campaign_until_it_knows_whether_it_is_set_aside() {
    let mut scene = Scene::new(10, 3);
    for node in [1, 2] {
        let unknown = Command::SetComparison(ComparisonMode::Unknown, Vec::new());
        scene.cluster.demand(node, unknown);
    }
    scene.cluster.crash(0);
    scene.cluster.run(Duration::from_millis(2800));
    assert_eq!(scene.cluster.leader(VOLUME), None);
    scene.cluster.await_leader(VOLUME, Duration::from_secs(30));
}

#[test]
fn a_clone_does_not_read_from_a_replica_that_is_set_aside() {
    let (mut scene, base) = Scene::with_base_set_aside(11);
    let mut read_clone_on = |node: usize| {
        let device = scene.open_clone(GroupId(3 + node as u64), base, &[node]);
        scene
            .cluster
            .call_within(node, device, DISPUTED, A_WHILE)
            .map(read_bytes)
    };
    assert!(read_clone_on(1).unwrap() == vec![7; 4096]);
    assert!(read_clone_on(2).is_none());
}

#[test]
fn a_clone_is_not_led_where_its_base_is_set_aside() {
    let (mut scene, base) = Scene::with_base_set_aside(12);
    // The first member is elected, and its disk's gateway keeps asking for the lead.
    let device = scene.open_clone(GroupId(3), base, &[2, 0, 1]);
    scene.cluster.write(2, device, 0, vec![1; 4096]);
    for _ in 0..30 {
        let read = scene.cluster.call_within(2, device, DISPUTED, Duration::from_secs(1));
        assert!(read_bytes(read.unwrap()) == vec![7; 4096]);
        scene.cluster.run(Duration::from_millis(500));
    }
}
