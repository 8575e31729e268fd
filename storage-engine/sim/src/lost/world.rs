//! The cluster of a simulation of lost blocks: its client, its control plane, its corruption and its checks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockError, BlockOp, BlockReply};
use cairn_api::ids::{GroupId, LogIndex, ReplicaId, SnapshotId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};
use cairn_core::event::{
    Command, CommandReply, DeviceId, GroupSpec, LostBlocks, LostRange, ScrubReport, ScrubRequest, ScrubStatus,
};
use cairn_core::map::{BlockMap, Slot};
use cairn_history::rng::Rng;

use super::model::{Content, Model, Version, View, block_of};
use crate::check::Counts;
use crate::cluster::{Cluster, SECOND, Setup, read_bytes};
use crate::mutant::Mutant;

pub(super) const BLOCKS: u64 = 1024;
const NODES: usize = 4;
/// For any work to end, with the waits for members that are offline.
const TIMEOUT: u64 = 180 * SECOND;

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) rng: Rng,
    /// As the volume was created, and its members now.
    pub(super) created: GroupSpec,
    pub(super) spec: GroupSpec,
    pub(super) model: Model,
    /// The entry that made each snapshot.
    pub(super) indices: BTreeMap<SnapshotId, LogIndex>,
    /// The last number of a stamp, a snapshot, a replica or a group.
    numbers: u64,
    pub(super) counts: Counts,
}

impl World {
    pub(super) fn new(seed: u64, is_printing: bool, mutant: Mutant) -> Self {
        let mut rng: Rng = Rng::new(!seed);
        let mut setup: Setup = Setup {
            mutant,
            nodes: NODES,
            compares: true,
            ..Setup::new(seed).with_small_disks(96)
        };
        setup.limits.scrub.bytes_per_s = 0;
        setup.limits.map_bytes_max = [0, 0, 8 << 10][rng.pick(3)];
        setup.limits.log_kept_max = [8, 65_536][rng.pick(2)];
        let mut cluster: Cluster = Cluster::new(setup);
        cluster.trace.is_printing = is_printing;
        let spec: GroupSpec = cluster.create_group(GroupId(2), BLOCKS, [1, 3, 3][rng.pick(3)]);
        Self {
            cluster,
            rng,
            created: spec.clone(),
            spec,
            model: Model::default(),
            indices: BTreeMap::new(),
            numbers: 10,
            counts: Counts::new(),
        }
    }

    pub(super) fn note(&mut self, what: &str) {
        self.cluster.trace.say(self.cluster.now, format_args!("=== {what}"));
        *self.counts.entry(what.to_owned()).or_default() += 1;
    }

    pub(super) const fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(super) fn members(&self) -> Vec<usize> {
        let members = self.spec.members.iter();
        members.map(|member| self.cluster.number_of(member.disk)).collect()
    }

    pub(super) fn replica_on(&self, node: usize) -> ReplicaId {
        let place: Option<usize> = self.members().iter().position(|member| *member == node);
        self.spec.members[place.unwrap()].replica
    }

    pub(super) fn running_members(&self) -> Vec<usize> {
        let mut members: Vec<usize> = self.members();
        members.retain(|node| self.cluster.nodes[*node].is_running());
        members
    }

    /// The nodes that run and have no replica.
    pub(super) fn spare(&self) -> Vec<usize> {
        let is_spare = |node: &usize| self.cluster.nodes[*node].is_running() && !self.members().contains(node);
        (0..NODES).filter(is_spare).collect()
    }

    pub(super) fn leader(&mut self) -> usize {
        self.cluster.await_leader(self.spec.group, Duration::from_secs(30))
    }

    /// Waits until something holds.
    pub(super) fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let end: u64 = self.cluster.now + TIMEOUT;
        while !holds(self) {
            assert!(self.cluster.now < end, "[liveness] waited in vain until {what}");
            self.cluster.run(Duration::from_millis(100));
        }
    }

    /// Repeats a command on the leader until it is done.
    pub(super) fn insist(&mut self, command: &Command) -> CommandReply {
        let mut reply: Option<CommandReply> = None;
        self.until(&format!("{command:?} is done"), |world| {
            let leader: usize = world.leader();
            reply = world.cluster.command(leader, command.clone()).ok();
            reply.is_some()
        });
        reply.unwrap()
    }

    /// Uses a view through the leader's node, and detaches the volume afterwards.
    fn with_device<T>(&mut self, view: View, work: impl FnOnce(&mut Self, usize, DeviceId) -> T) -> T {
        let node: usize = self.leader();
        let device: DeviceId = self.cluster.open_as(node, &self.spec, BLOCKS, view);
        let result: T = work(self, node, device);
        self.cluster.close(node, device);
        self.cluster.run(Duration::from_millis(20));
        result
    }

    /// Writes these ranges, or now and then trims one.
    pub(super) fn write(&mut self, ranges: &[Range<u64>]) {
        self.with_device(None, |world, node, device| {
            for blocks in ranges {
                let (offset, length): (u64, u64) =
                    (blocks.start * BLOCK_BYTES, (blocks.end - blocks.start) * BLOCK_BYTES);
                let op: BlockOp = if blocks.end - blocks.start < 8 && world.rng.chance(10) {
                    world.model.volume().retain(|lba, _| !blocks.contains(lba));
                    BlockOp::Trim { offset, length }
                } else {
                    let stamps: Content = blocks.clone().map(|lba| (lba, world.number())).collect();
                    let data: Vec<Bytes> = stamps.values().copied().map(block_of).collect();
                    world.model.volume().extend(stamps);
                    let data: Bytes = data.concat().into();
                    BlockOp::Write { offset, data }
                };
                assert_eq!(
                    world.cluster.call(node, device, op),
                    Ok(BlockReply::Done),
                    "[error] a write"
                );
            }
        });
    }

    pub(super) fn write_range(&mut self, blocks: Range<u64>) {
        self.write(std::slice::from_ref(&blocks));
    }

    /// Writes here and there, and over some lost blocks.
    pub(super) fn write_some(&mut self) {
        let mut firsts: Vec<u64> = (0..self.rng.between(10, 40)).map(|_| self.rng.below(BLOCKS)).collect();
        firsts.extend(
            self.model
                .lost
                .iter()
                .map(|(lba, _)| *lba)
                .filter(|_| self.rng.chance(20)),
        );
        let range = |first: u64| {
            let longest: u64 = if self.rng.chance(5) { 200 } else { 6 };
            first..(first + self.rng.between(1, longest)).min(BLOCKS)
        };
        let ranges: Vec<Range<u64>> = firsts.into_iter().map(range).collect();
        self.write(&ranges);
    }

    pub(super) fn snapshot(&mut self) -> SnapshotId {
        let (group, snapshot): (GroupId, SnapshotId) = (self.spec.group, SnapshotId(self.number()));
        let made: CommandReply = self.insist(&Command::CreateSnapshot { group, snapshot });
        self.note_snapshot(snapshot, &made);
        snapshot
    }

    pub(super) fn note_snapshot(&mut self, snapshot: SnapshotId, made: &CommandReply) {
        let CommandReply::Committed(index) = made else {
            panic!("[error] a snapshot: {made:?}")
        };
        let content: Content = self.model.volume().clone();
        self.model.views.insert(Some(snapshot), content);
        self.indices.insert(snapshot, *index);
    }

    /// Writes, and takes or deletes a snapshot.
    pub(super) fn change(&mut self) {
        self.write_some();
        if self.indices.len() > 1 {
            let snapshot: SnapshotId = *self.indices.keys().nth(self.rng.pick(self.indices.len())).unwrap();
            let group: GroupId = self.spec.group;
            self.insist(&Command::DeleteSnapshot { group, snapshot });
            self.indices.remove(&snapshot);
            self.model.views.remove(&Some(snapshot));
        } else if self.rng.chance(50) {
            self.snapshot();
            self.write_some();
        }
        self.settle();
    }

    /// Waits until the members that run are level, and later frames vouch for all payload.
    pub(super) fn settle(&mut self) {
        self.until("the replicas are level", |world| {
            let (group, members): (GroupId, Vec<usize>) = (world.spec.group, world.running_members());
            let states = members.iter().map(|node| world.cluster.status(*node, group));
            let positions: BTreeSet<LogIndex> = states.flat_map(|state| [state.applied, state.last]).collect();
            positions.len() == 1 && world.cluster.leader(group).is_some()
        });
        self.cluster.run(Duration::from_millis(300));
    }

    /// A few of these versions, some of them neighbours.
    pub(super) fn choose(&mut self, among: &BTreeSet<Version>) -> BTreeSet<Version> {
        let intact: Vec<Version> = among.difference(&self.model.lost).copied().collect();
        let mut chosen: BTreeSet<Version> = BTreeSet::new();
        for _ in 0..self.rng.between(1, 4).min(intact.len() as u64) {
            let (first, count): (usize, usize) = (self.rng.pick(intact.len()), 1 + self.rng.pick(3));
            chosen.extend(intact.iter().skip(first).take(count));
        }
        chosen
    }

    /// Where a node has a version, in bytes. A revert may have written it twice.
    pub(super) fn places(&mut self, node: usize, (lba, stamp): Version) -> Vec<u64> {
        self.cluster.load_maps(node);
        let map: &BlockMap = self.cluster.nodes[node].block_map(self.spec.group);
        let place = |slot: Slot| match slot {
            Slot::Data { block, crc } if crc == crc32c::crc32c(&block_of(stamp)) => Some(block.0 * BLOCK_BYTES),
            _ => None,
        };
        map.slots_at(Lba(lba)).filter_map(place).collect()
    }

    /// Changes a byte of a block, or makes it unreadable.
    pub(super) fn corrupt_place(&mut self, node: usize, offset: u64) {
        let disk = &mut self.cluster.nodes[node].disk;
        match self.rng.chance(50) {
            true => disk.flip(offset + self.rng.below(64)),
            false => disk.spoil(offset),
        }
    }

    pub(super) fn corrupt(&mut self, nodes: &[usize], version: Version) {
        for node in nodes {
            for offset in self.places(*node, version) {
                self.corrupt_place(*node, offset);
            }
        }
    }

    /// Corrupts a few of these versions on all members that run, and others on all but one.
    pub(super) fn lose_some(&mut self, among: &BTreeSet<Version>) {
        let members: Vec<usize> = self.running_members();
        for version in self.choose(among) {
            let spared: Option<usize> = self.rng.chance(25).then(|| members[self.rng.pick(members.len())]);
            let victims: Vec<usize> = members.iter().copied().filter(|node| Some(*node) != spared).collect();
            self.corrupt(&victims, version);
            self.model.lost.extend(spared.is_none().then_some(version));
            self.note(if spared.is_none() {
                "blocks lost"
            } else {
                "blocks with one intact copy"
            });
        }
    }

    pub(super) fn restart(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.cluster.crash(*node));
        nodes.iter().for_each(|node| self.start(*node));
    }

    /// Cuts the power of nodes that were just scrubbed. They start without any help.
    pub(super) fn restart_scrubbed(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.cluster.crash(*node));
        for node in nodes {
            assert_eq!(
                self.try_start(*node),
                None,
                "[disk] node {node} does not start after a clean scrub"
            );
        }
    }

    /// Returns why the disk is refused, if it is.
    fn try_start(&mut self, node: usize) -> Option<String> {
        self.cluster.recover(node);
        self.cluster.nodes[node].failure.take()
    }

    /// An unreadable block where the log might go on stops a start, until somebody clears the place that the refusal names.
    pub(super) fn start(&mut self, node: usize) {
        while let Some(why) = self.try_start(node) {
            let named = why
                .split_once(", where its log may go on")
                .filter(|_| why.contains("cairn disk clear"));
            let offset: Option<u64> = named.and_then(|(before, _)| before.rsplit(' ').next()?.parse().ok());
            let offset: u64 = offset.unwrap_or_else(|| panic!("[disk] node {node} does not start: {why}"));
            self.cluster.nodes[node].disk.clear(offset);
            self.note("unreadable blocks cleared before a start");
        }
    }

    pub(super) fn scrub(&mut self, node: usize) -> ScrubReport {
        let bytes_per_s: Option<u64> = Some(1 << 30);
        let begin: ScrubRequest = match self.rng.below(4) {
            0 => ScrubRequest::BeginSurface { bytes_per_s },
            _ => ScrubRequest::Begin { bytes_per_s },
        };
        self.cluster.execute(node, Command::Scrub(begin));
        let mut report: Option<ScrubReport> = None;
        self.until("a scrub ends", |world| {
            if let Ok(CommandReply::Scrub(ScrubStatus {
                running: None, last, ..
            })) = world.cluster.command(node, Command::ScrubStatus)
            {
                report = last.map(|(report, _)| report);
            }
            report.is_some()
        });
        report.unwrap()
    }

    /// The addresses that a node lists in each view.
    fn listed(&mut self, node: usize) -> BTreeMap<View, BTreeSet<u64>> {
        let lost: LostBlocks = self.cluster.status(node, self.spec.group).lost;
        let addresses = |view: &View| {
            let is_in_view =
                |range: &&LostRange| view.map_or(range.is_in_volume, |own| range.is_in_snapshot(self.indices[&own]));
            let ranges = lost.ranges.iter().filter(is_in_view);
            (
                *view,
                ranges
                    .flat_map(|range| range.lba.0..range.lba.0 + range.blocks)
                    .collect(),
            )
        };
        self.model.views.keys().map(addresses).collect()
    }

    /// Without any read, a node comes to list exactly the lost blocks.
    pub(super) fn check_list(&mut self, node: usize) {
        let expected = self.model.views.keys().map(|view| (*view, self.model.lost_in(*view)));
        let (expected, end): (BTreeMap<View, BTreeSet<u64>>, u64) =
            (expected.collect(), self.cluster.now + 10 * SECOND);
        while self.listed(node) != expected && self.cluster.now < end {
            self.cluster.run(Duration::from_millis(50));
        }
        assert_eq!(
            self.listed(node),
            expected,
            "[history] the lost blocks that node {node} lists"
        );
    }

    /// Exactly the lost blocks of a view fail.
    pub(super) fn check_reads(&mut self, view: View) {
        let (lost, content): (BTreeSet<u64>, Content) = (self.model.lost_in(view), self.model.views[&view].clone());
        self.with_device(view, |world, node, device| {
            let mut first: u64 = 0;
            while first < BLOCKS {
                let end: u64 = lost
                    .range(first..)
                    .next()
                    .map_or(BLOCKS, |lba| *lba)
                    .clamp(first + 1, first + 256);
                let (offset, length): (u64, u32) =
                    (first * BLOCK_BYTES, u32::try_from(end - first).unwrap() * BLOCK_SIZE);
                let reply = world.cluster.call(node, device, BlockOp::Read { offset, length });
                if lost.contains(&first) {
                    assert!(
                        matches!(reply, Err(BlockError::Io(_))),
                        "[history] lost block {first} of {view:?} is read"
                    );
                } else {
                    assert!(
                        reply.is_ok(),
                        "[error] blocks {first}..{end} of {view:?} have intact copies: {reply:?}"
                    );
                    for (lba, data) in (first..).zip(read_bytes(reply).chunks(BLOCK_SIZE as usize)) {
                        let stamp: [u8; 8] = content.get(&lba).unwrap_or(&0).to_le_bytes();
                        assert!(
                            data.starts_with(&stamp) && data.ends_with(&stamp),
                            "[history] block {lba} of {view:?} is wrong"
                        );
                    }
                }
                first = end;
            }
        });
    }

    /// The end of a round. The scrubs also repair what has an intact copy, so that the next round begins with none at risk.
    pub(super) fn check(&mut self) {
        self.settle();
        for view in Vec::from_iter(self.model.views.keys().copied()) {
            self.check_reads(view);
        }
        let is_any_lost: bool = self.model.versions().intersection(&self.model.lost).count() > 0;
        for node in self.members() {
            let report: ScrubReport = self.scrub(node);
            assert_eq!(
                report.damage.unrepairable > 0,
                is_any_lost,
                "[disk] the scrub of node {node}: {report:?}"
            );
        }
        if self.rng.chance(50) {
            self.note("restarts with a list");
            self.restart_scrubbed(&self.members());
            self.settle();
        }
        self.members().into_iter().for_each(|node| self.check_list(node));
    }
}
