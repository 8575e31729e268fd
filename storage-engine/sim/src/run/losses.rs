//! Corruption that no replica may be able to repair, and corruption of what a start reads.
//!
//! A fault corrupts the copies of a block by their content, wherever they are. Whether that loses the block depends on what was in flight
//! and in memory, so the checks ask the disks: exactly the blocks without an intact copy fail and are listed, also after a restart.
//! They are then repaired from outside, and the final checks make no exception for them.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::BlockError;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};
use cairn_core::event::{Command, CommandReply, LostBlocks, RepairStep, Supplied};
use cairn_core::map::{BlockMap, Slot};
use cairn_format::anchor::ANCHOR_OFFSETS;
use cairn_format::lost::is_placeholder;
use cairn_format::{chunk, frame};

use super::ScenarioRun;
use crate::atlas::WRITES_TO_VOUCH;
use crate::cluster::ops;
use crate::coverage::Feature;
use crate::workload::BLOCK_SECTORS;

const LISTED_WITHIN: Duration = Duration::from_secs(60);

/// A replica's copy of a block at a corrupted address.
struct Copy {
    node: usize,
    lba: u64,
    crc: u32,
    /// The volume shows it, and not only a snapshot.
    is_current: bool,
    is_intact: bool,
    is_placeholder: bool,
}

/// Whether no replica has that version of the block intact.
fn is_lost(copy: &Copy, all: &[Copy]) -> bool {
    !all.iter()
        .any(|other| (other.lba, other.crc) == (copy.lba, copy.crc) && other.is_intact)
}

impl ScenarioRun<'_> {
    /// Corrupts the first blocks from `first` on that have data.
    pub(super) fn lose_blocks(
        &mut self,
        volume: usize,
        (first, blocks): (u64, u64),
        spared: Option<usize>,
        is_unreadable: bool,
    ) -> Option<()> {
        let (load, group) = (&self.volumes[volume].load, self.group_of(volume));
        let addresses = (first..first + load.window_blocks).map(|lba| lba % load.window_blocks);
        let written = addresses.filter(|lba| load.history.value_of(lba * BLOCK_SECTORS) != 0);
        let stored = |lba: u64| {
            (
                lba,
                self.cluster
                    .stored(group, lba..lba + 1, |sector| load.history.value_of(sector)),
            )
        };
        let mut has_hit: bool = false;
        for (lba, content) in Vec::from_iter(written.take(usize::try_from(blocks).ok()?).map(stored)) {
            for node in (0..self.nodes()).filter(|node| Some(*node) != spared) {
                let disk = &mut self.cluster.nodes[node].disk;
                for offset in disk.find_old(WRITES_TO_VOUCH, |bytes| *bytes == content) {
                    disk.corrupt_payload(offset, is_unreadable && self.rng.chance(70));
                    has_hit = true;
                }
            }
            self.cluster.corrupted.insert(lba);
            self.corrupted.insert((lba, content));
        }
        self.volumes[volume]
            .features
            .extend((has_hit && spared.is_none()).then_some(Feature::Lost));
        has_hit.then_some(())
    }

    /// What the disks of these nodes really have at the corrupted addresses of a volume and its snapshots.
    fn copies(&mut self, group: GroupId, nodes: &[usize]) -> Vec<Copy> {
        let mut copies: Vec<Copy> = Vec::new();
        for &node in nodes {
            self.cluster.load_maps(node);
            let (map, disk): (&BlockMap, _) = (
                self.cluster.nodes[node].block_map(group),
                &self.cluster.nodes[node].disk,
            );
            for &lba in self.cluster.corrupted.range(..map.size_blocks()) {
                for slot in map.slots_at(Lba(lba)) {
                    let Slot::Data { block, crc } = slot else { continue };
                    let bytes: Bytes = disk.read(block.0 * BLOCK_BYTES, BLOCK_SIZE).unwrap_or_default();
                    copies.push(Copy {
                        node,
                        lba,
                        crc,
                        is_current: map.slot(Lba(lba)) == slot,
                        is_intact: crc32c::crc32c(&bytes) == crc,
                        is_placeholder: !bytes.is_empty() && is_placeholder(&bytes, crc),
                    });
                }
            }
        }
        copies
    }

    /// Waits until no replica lists a block that has an intact copy. Each must list its placeholders, and after a scrub all lost blocks.
    fn await_lists(&mut self, group: GroupId, nodes: &[usize], is_scrubbed: bool) {
        let mut flaw: Option<String> = None;
        self.run_until(LISTED_WITHIN, |run| {
            let copies: Vec<Copy> = run.copies(group, nodes);
            flaw = nodes.iter().find_map(|node| {
                let lost: LostBlocks = run.cluster.status(*node, group).lost;
                let listed = lost
                    .ranges
                    .iter()
                    .flat_map(|range| range.lba.0..range.lba.0 + range.blocks);
                let listed: BTreeSet<u64> = listed.filter(|lba| run.cluster.corrupted.contains(lba)).collect();
                let own = copies
                    .iter()
                    .filter(|copy| copy.node == *node && is_lost(copy, &copies));
                let may: BTreeSet<u64> = own.clone().map(|copy| copy.lba).collect();
                let must: BTreeSet<u64> = own
                    .filter(|copy| is_scrubbed || copy.is_placeholder)
                    .map(|copy| copy.lba)
                    .collect();
                let is_right: bool = must.is_subset(&listed) && listed.is_subset(&may);
                (!is_right)
                    .then(|| format!("node {node} lists {listed:?}, has lost {may:?}, and must know of {must:?}"))
            });
            flaw.is_none()
        });
        assert_eq!(flaw, None, "[history] the lost blocks of group {group}");
    }

    pub(super) fn check_losses(&mut self) {
        if !self.corrupted.is_empty() {
            let all = 0..self.volumes.len();
            let level = |volume: usize| {
                (
                    self.group_of(volume),
                    self.cluster.quiesce(&self.volumes[volume].load.spec),
                )
            };
            let groups: Vec<(GroupId, Vec<usize>)> = all.map(level).collect();
            groups
                .iter()
                .for_each(|(group, nodes)| self.await_lists(*group, nodes, false));
            self.scrub(self.present());
            groups
                .iter()
                .for_each(|(group, nodes)| self.await_lists(*group, nodes, true));
            self.restart(&self.present());
            for (volume, (group, mut nodes)) in groups.into_iter().enumerate() {
                nodes.retain(|node| !self.lost.contains(node));
                self.await_lists(group, &nodes, true);
                self.read_and_repair(volume, &nodes);
                self.await_lists(group, &nodes, true);
            }
            self.corrupted.clear();
            self.become_whole();
        }
        if self.scenario.corrupts_structures {
            self.corrupt_structures();
        }
    }

    /// The volume's lost blocks fail. One replica is then offered wrong bytes, and the right ones, which the others get from it.
    fn read_and_repair(&mut self, volume: usize, nodes: &[usize]) {
        let (group, node): (GroupId, usize) = (self.group_of(volume), nodes[self.rng.pick(nodes.len())]);
        let copies: Vec<Copy> = self.copies(group, nodes);
        let load = &self.volumes[volume].load;
        let device = self.cluster.open_sized(node, &load.spec, load.window_blocks);
        for copy in copies.iter().filter(|copy| copy.node == node && copy.is_current) {
            let reply = self
                .cluster
                .call(node, device, ops::read(copy.lba * BLOCK_BYTES, BLOCK_SIZE));
            let has_failed: bool = matches!(reply, Err(BlockError::Io(_)));
            assert_eq!(
                has_failed,
                is_lost(copy, &copies),
                "[history] whether block {} of group {group} fails",
                copy.lba
            );
        }
        self.cluster.close(node, device);
        for (lba, right) in self.corrupted.clone() {
            let is_it = |copy: &&Copy| (copy.node, copy.lba, copy.crc) == (node, lba, crc32c::crc32c(&right));
            if copies.iter().find(is_it).is_some_and(|copy| is_lost(copy, &copies)) {
                self.note("lost blocks repaired", (volume, lba));
                for (data, is_right) in [(vec![7; right.len()].into(), false), (right, true)] {
                    let step: RepairStep = RepairStep::Supply(vec![Supplied {
                        blocks: lba..lba + 1,
                        data,
                    }]);
                    let reply = self.cluster.command(node, Command::Repair(group, step));
                    assert_eq!(
                        reply != Ok(CommandReply::Count(0)),
                        is_right,
                        "[history] a repair of block {lba}: {reply:?}"
                    );
                }
            }
        }
        self.run_until(Duration::from_secs(1), |_| false);
        for node in nodes {
            self.cluster
                .tell(*node, Command::Repair(group, RepairStep::SetDonors(Vec::new())));
        }
    }

    /// After a scrub, a disk must start with all its replicas, whichever of its structures were corrupt.
    fn corrupt_structures(&mut self) {
        let sound: Vec<usize> = Vec::from_iter(self.present().into_iter().filter(|node| !self.atlas.is_damaged(*node)));
        let node: usize = sound[self.rng.pick(sound.len())];
        self.cluster.execute(node, Command::Checkpoint);
        self.run_until(Duration::from_secs(2), |_| false);
        let (geometry, disk) = (
            self.cluster.nodes[node].config.geometry,
            &mut self.cluster.nodes[node].disk,
        );
        let mut places: Vec<u64> = disk.find_old(WRITES_TO_VOUCH, |bytes| {
            chunk::is_chunk(bytes) || frame::header_bytes_of(bytes).is_ok()
        });
        match self.rng.below(4) {
            0 => places = ANCHOR_OFFSETS.to_vec(),
            1 => {
                places = (0..geometry.segment_count)
                    .map(|segment| geometry.segment_offset(segment))
                    .collect();
            }
            // The page of an evicted leaf is its only copy.
            _ if self.scenario.map_bytes_max > 0 => places = vec![ANCHOR_OFFSETS[self.rng.pick(2)]],
            2 => places.retain(|_| self.rng.chance(5)),
            _ => {}
        }
        for place in &places {
            match self.rng.chance(60)
                && disk
                    .read(*place, BLOCK_SIZE)
                    .is_ok_and(|bytes| bytes.iter().any(|byte| *byte != 0))
            {
                true => disk.flip(place + 13),
                false => disk.spoil(*place),
            }
        }
        self.note("disks with corrupt structures", (node, places.len()));
        self.scrub(vec![node]);
        self.restart(&[node]);
        self.cluster.nodes[node].disk.clear_unreadable();
    }
}
