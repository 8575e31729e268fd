//! The snapshot workload: creates, reads and deletes snapshots under faults, and checks them against the history.
//!
//! Like an engine, it sends each request to the apparent leader and retries until it succeeds. A snapshot must show the volume's state at
//! one instant between the first request and that reply ([`cairn_history::register`]). It must never change, and must be the same through
//! every node and on every replica.

use std::time::Duration;

use cairn_api::block::{BlockError, BlockOp, Tag};
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};
use cairn_core::event::{ChangesRequest, Command, CommandError, CommandReply, DeviceId};
use cairn_core::map::{ChangeKind, View};
use cairn_history::content::{self, SECTOR};
use cairn_history::register::{Cut, OpId};
use cairn_history::rng::Rng;

use crate::cluster::{MILLISECOND, SECOND, commands, ops, read_bytes};

use super::agenda::Act;
use super::asking::{ANSWERS_WITHIN, GivenCommand};
use super::clones::Clones;
use super::{ScenarioRun, group_of};

/// Snapshots of one volume at a time.
const KEPT_MAX: usize = 5;
/// A read that has no answer for so long is abandoned.
const READ_WITHIN: u64 = 5 * SECOND;
/// How long after everything has healed what was asked for must be done.
const DONE_WITHIN: Duration = Duration::from_secs(40);
const SECTORS_A_BLOCK: u64 = BLOCK_BYTES / SECTOR as u64;
/// Sectors of one read.
const READ_SECTORS: u64 = 512;

/// What the control plane wants.
enum WantedSnapshot {
    Made(SnapshotId, OpId),
    Gone(SnapshotId),
    /// Somebody else makes one, together with those of other volumes ([`super::together`]).
    Together,
}

/// A snapshot that was made.
pub(super) struct Kept {
    pub(super) id: SnapshotId,
    pub(super) cut: Cut,
}

impl Kept {
    pub(super) fn copy(&self) -> Self {
        Self {
            id: self.id,
            cut: self.cut.clone(),
        }
    }
}

struct Reading {
    id: SnapshotId,
    node: usize,
    life: u64,
    device: DeviceId,
    tag: Tag,
    first: u64,
    since: u64,
}

/// The snapshots of one volume.
#[derive(Default)]
pub(super) struct Snapshots {
    id_last: u64,
    kept: Vec<Kept>,
    wanted: Option<WantedSnapshot>,
    asked: Option<GivenCommand>,
    reading: Option<Reading>,
    refusal: String,
}

impl Snapshots {
    /// Takes one that clones are to stand on: it is not deleted, nor read, until it comes back.
    pub(super) fn pin(&mut self, rng: &mut Rng) -> Option<Kept> {
        if self.kept.is_empty() {
            return None;
        }
        let kept = self.kept.remove(rng.pick(self.kept.len()));
        self.reading.take_if(|reading| reading.id == kept.id);
        Some(kept)
    }

    /// Whether another one may be made now.
    pub(super) const fn can_take_another(&self) -> bool {
        self.wanted.is_none() && self.kept.len() < KEPT_MAX
    }

    /// The number of a snapshot that somebody makes together with those of other volumes. Until it is there, or abandoned, nothing
    /// else is asked for.
    pub(super) fn begin_together(&mut self) -> SnapshotId {
        self.wanted = Some(WantedSnapshot::Together);
        self.id_last += 1;
        SnapshotId(self.id_last)
    }

    /// It is there and shows this; or it was abandoned, and is deleted, whatever became of it.
    pub(super) fn end_together(&mut self, id: SnapshotId, cut: Option<Cut>) {
        self.wanted = match cut {
            Some(cut) => {
                self.kept.push(Kept { id, cut });
                None
            }
            None => Some(WantedSnapshot::Gone(id)),
        };
    }

    /// Nothing stands on it any more.
    pub(super) fn unpin(&mut self, kept: Kept) {
        let place = self.kept.partition_point(|other| other.id < kept.id);
        self.kept.insert(place, kept);
    }
}

impl ScenarioRun<'_> {
    pub(super) fn begin_snapshots(&mut self, volume: usize) {
        if self.scenario.volumes[volume].snapshots {
            self.agenda.plan(self.cluster.now + SECOND, Act::Snapshots(volume));
        }
    }

    /// Takes whatever goes on with a volume's snapshots a step further.
    pub(super) fn snapshots(&mut self, volume: usize) {
        let mut state = std::mem::take(&mut self.snapshots[volume]);
        self.take_snapshot_answer(volume, &mut state);
        self.take_snapshot_read(volume, &mut state);
        if !self.users[volume].is_over {
            if state.wanted.is_none() && self.rng.chance(30) {
                state.wanted = self.want(volume, &mut state);
            }
            if state.reading.is_none() {
                state.reading = self.begin_snapshot_read(volume, &state);
            }
        }
        if state.asked.is_none() {
            state.asked = self.ask_for_snapshot(volume, &state);
        }
        let is_over = self.users[volume].is_over && state.wanted.is_none();
        self.snapshots[volume] = state;
        if !is_over {
            let at = self.cluster.now + self.rng.between(5 * MILLISECOND, 300 * MILLISECOND);
            self.agenda.plan(at, Act::Snapshots(volume));
        }
    }

    fn want(&mut self, volume: usize, state: &mut Snapshots) -> Option<WantedSnapshot> {
        let is_full = state.kept.len() >= KEPT_MAX;
        if is_full || (state.kept.len() > 1 && self.rng.chance(40)) {
            let gone = state.kept.remove(self.rng.pick(state.kept.len()));
            state.reading.take_if(|reading| reading.id == gone.id);
            return Some(WantedSnapshot::Gone(gone.id));
        }
        state.id_last += 1;
        // What is applied anywhere is in front of the snapshot in the log of whoever makes it.
        let sectors = self.applied_blocks(volume) * 8;
        let now = self.cluster.now;
        let cut = self.users[volume].load.history.begin_cut(now, sectors);
        Some(WantedSnapshot::Made(SnapshotId(state.id_last), cut))
    }

    fn ask_for_snapshot(&mut self, volume: usize, state: &Snapshots) -> Option<GivenCommand> {
        let group = group_of(volume);
        let command = match state.wanted.as_ref()? {
            WantedSnapshot::Made(snapshot, _) => commands::create_snapshot(group, *snapshot),
            WantedSnapshot::Gone(snapshot) => commands::delete_snapshot(group, *snapshot),
            WantedSnapshot::Together => return None,
        };
        let claimants = self.cluster.claimants(group);
        let node = *claimants.get(self.rng.pick(claimants.len().max(1)))?;
        Some(self.ask_node(node, command))
    }

    fn take_snapshot_answer(&mut self, volume: usize, state: &mut Snapshots) {
        let Some(answer) = self.take_answer(&mut state.asked, ANSWERS_WITHIN) else {
            return;
        };
        match (answer, state.wanted.take()) {
            (Ok(CommandReply::Committed(_)), Some(WantedSnapshot::Made(id, op))) => {
                let now = self.cluster.now;
                let cut = self.users[volume].load.history.end_cut(now, op);
                state.kept.push(Kept { id, cut });
            }
            (Ok(CommandReply::Done), Some(WantedSnapshot::Gone(_))) => {}
            (Err(error), wanted) => {
                assert!(
                    !matches!(&error, CommandError::Refused(why) if why.contains("spent")),
                    "[error] a snapshot of volume {volume} is refused: {error}"
                );
                state.refusal = error.to_string();
                state.wanted = wanted;
            }
            (answer, _) => panic!("[error] a request for a snapshot of volume {volume} ended with {answer:?}"),
        }
    }

    fn begin_snapshot_read(&mut self, volume: usize, state: &Snapshots) -> Option<Reading> {
        let kept = state.kept.get(self.rng.pick(state.kept.len().max(1)))?;
        let node = self.rng.pick(self.scenario.nodes);
        self.cluster.nodes[node].recovered.as_ref()?;
        let first = self.rng.below(kept.cut.len() / 8) * 8;
        let id = kept.id;
        let spec = self.users[volume].load.spec.clone();
        let blocks: u64 = kept.cut.len() / 8;
        // By the address, which is drawn anyway.
        let device: DeviceId = if first.is_multiple_of(16) {
            self.cluster.open_in_background(node, &spec, blocks, id)
        } else {
            self.cluster.open_as(node, &spec, blocks, Some(id))
        };
        let tag = self.cluster.submit(node, device, read_of(first, kept.cut.len()));
        Some(Reading {
            id,
            node,
            life: self.cluster.nodes[node].life,
            device,
            tag,
            first,
            since: self.cluster.now,
        })
    }

    fn take_snapshot_read(&mut self, volume: usize, state: &mut Snapshots) {
        let Some(reading) = &state.reading else { return };
        let is_alive = self.cluster.nodes[reading.node].life == reading.life;
        let reply = self.cluster.take_reply(reading.node, reading.device, reading.tag);
        if reply.is_none() && is_alive && self.cluster.now < reading.since + READ_WITHIN {
            return;
        }
        if is_alive && self.cluster.nodes[reading.node].is_running() {
            self.cluster.close(reading.node, reading.device);
        }
        let load = &mut self.users[volume].load;
        let kept = state.kept.iter_mut().find(|kept| kept.id == reading.id);
        match (reply, kept) {
            (Some(Err(BlockError::Io(why))), Some(_)) if load.tolerates_io_errors && !why.contains("no snapshot") => {}
            // Its disk failed in the turn in which the read came.
            (Some(Err(BlockError::ShuttingDown)), _) if !is_alive => {}
            (Some(reply), Some(kept)) => {
                let values = values_of(&read_bytes(reply), reading.first);
                load.history.check_cut(&mut kept.cut, reading.first, &values);
            }
            _ => {}
        }
        state.reading = None;
    }

    /// Nobody reads snapshots any more.
    pub(super) fn end_snapshot_reads(&mut self) {
        for volume in 0..self.snapshots.len() {
            let Some(reading) = self.snapshots[volume].reading.take() else {
                continue;
            };
            let node = &self.cluster.nodes[reading.node];
            if node.life == reading.life && node.is_running() {
                self.cluster.close(reading.node, reading.device);
            }
        }
    }

    /// Everything has healed: what was asked for gets done, and every replica has the snapshots that were made.
    pub(super) fn finish_snapshots(&mut self) {
        let done = self.run_until(DONE_WITHIN, |run| {
            run.snapshots.iter().all(|state| state.wanted.is_none())
        });
        let refusals: Vec<&str> = self.snapshots.iter().map(|state| state.refusal.as_str()).collect();
        assert!(
            done,
            "[liveness] snapshots are not made or deleted within {DONE_WITHIN:?} of the healing of everything; last \
             refusals: {refusals:?}"
        );
    }

    /// Reads every snapshot through some node, all of it.
    pub(super) fn read_snapshots(&mut self, volume: usize, node: usize) {
        let mut state = std::mem::take(&mut self.snapshots[volume]);
        let spec = self.users[volume].load.spec.clone();
        for kept in &mut state.kept {
            let blocks: u64 = kept.cut.len() / 8;
            let device: DeviceId = if kept.id.get().is_multiple_of(2) {
                self.cluster.open_in_background(node, &spec, blocks, kept.id)
            } else {
                self.cluster.open_as(node, &spec, blocks, Some(kept.id))
            };
            for first in (0..kept.cut.len()).step_by(usize::try_from(READ_SECTORS).unwrap()) {
                let reply = self.cluster.call(node, device, read_of(first, kept.cut.len()));
                let values = values_of(&read_bytes(reply), first);
                self.users[volume].load.history.check_cut(&mut kept.cut, first, &values);
            }
            self.cluster.close(node, device);
            self.users[volume].load.history.check_one_moment(&kept.cut);
        }
        self.snapshots[volume] = state;
    }

    /// A replica has the snapshots that it must have, and each block of them on its disk.
    pub(super) fn check_snapshots(&mut self, volume: usize, node: usize) {
        let mut state = std::mem::take(&mut self.snapshots[volume]);
        let answer = self.cluster.command(node, Command::Snapshots(group_of(volume)));
        let Ok(CommandReply::Snapshots(found)) = answer else {
            panic!("[equal] node {node} does not list its snapshots: {answer:?}");
        };
        let found: Vec<SnapshotId> = found.iter().map(|snapshot| snapshot.id).collect();
        let pinned = self.clones[volume].as_ref().and_then(Clones::pinned);
        let mut expected: Vec<SnapshotId> = state.kept.iter().map(|kept| kept.id).chain(pinned).collect();
        expected.sort_unstable();
        assert_eq!(found, expected, "[equal] the snapshots of node {node}");
        self.cluster.load_maps(node);
        let mut shown = Vec::new();
        for kept in &mut state.kept {
            let (mut stamps, mut all) = (Vec::new(), Vec::new());
            let core = self.cluster.nodes[node].core.as_ref();
            let map = core.and_then(|core| core.map(group_of(volume)));
            let Some(view) = map.and_then(|map| map.snapshot(kept.id)) else {
                panic!("[equal] node {node} has no snapshot {} of volume {volume}", kept.id);
            };
            let sectors = kept.cut.len();
            assert!(
                view.size_blocks() >= sectors / 8,
                "[equal] snapshot {} of volume {volume} at node {node} has {} blocks, and the volume had {} before",
                kept.id,
                view.size_blocks(),
                sectors / 8
            );
            // It may have been made after the volume has grown on.
            self.stamps_on_disk((node, group_of(volume)), view, |sector, stamp| {
                all.push(stamp);
                if sector < sectors {
                    stamps.push(stamp);
                }
            });
            self.users[volume].load.history.check_cut(&mut kept.cut, 0, &stamps);
            shown.push((kept.id, all));
        }
        self.snapshots[volume] = state;
        self.check_changes(volume, node, &shown);
    }

    /// A copy of one snapshot, to which is done what a replica says has changed, is the next one; the first begins with nothing.
    fn check_changes(&mut self, volume: usize, node: usize, shown: &[(SnapshotId, Vec<u64>)]) {
        let (mut from, mut copy) = (None, Vec::new());
        for (to, stamps) in shown {
            copy.resize(stamps.len(), 0);
            let mut next = Some(Lba(0));
            while let Some(lba) = next {
                let ask = ChangesRequest {
                    group: group_of(volume),
                    from,
                    to: *to,
                    lba,
                };
                let part = match self.cluster.command(node, Command::Changes(ask)) {
                    Ok(CommandReply::Changes(part)) => part,
                    other => panic!("[changes] node {node} does not tell what changed in volume {volume}: {other:?}"),
                };
                for row in part.rows {
                    let sectors = row.lba.0 * SECTORS_A_BLOCK..(row.lba.0 + row.blocks) * SECTORS_A_BLOCK;
                    for sector in sectors.start..sectors.end.min(stamps.len() as u64) {
                        let place = usize::try_from(sector).unwrap();
                        copy[place] = if row.kind == ChangeKind::Data { stamps[place] } else { 0 };
                    }
                }
                next = part.next;
            }
            let wrong = copy.iter().zip(stamps).position(|(copied, shown)| copied != shown);
            assert!(
                wrong.is_none(),
                "[changes] node {node} does not say that sector {wrong:?} of volume {volume} differs between {from:?} and {to}"
            );
            from = Some(*to);
        }
    }

    /// The stamp of every sector that a view shows, read from the disk where the map says, whose checksum must hold.
    pub(super) fn stamps_on_disk(
        &self,
        (node, group): (usize, GroupId),
        view: View<'_>,
        mut found: impl FnMut(u64, u64),
    ) {
        let disk = &self.cluster.nodes[node].disk;
        let sectors_of = |lba: u64| lba * BLOCK_BYTES / SECTOR as u64;
        for run in view.runs(Lba(0), view.size_blocks()) {
            let (lba, blocks) = (run.lba().0, run.blocks());
            let cairn_core::map::MapRun::Data { block, crcs, .. } = run else {
                (sectors_of(lba)..sectors_of(lba + blocks)).for_each(|sector| found(sector, 0));
                continue;
            };
            for ((lba, at), crc) in (lba..).zip(block.0..).zip(crcs.iter()) {
                let data = match disk.read(at * BLOCK_BYTES, BLOCK_SIZE) {
                    Ok(data) => data,
                    Err(fault) => panic!("[equal] node {node} cannot read block {lba}: {fault}"),
                };
                let crc_found = crc32c::crc32c(&data);
                assert!(
                    crc_found == *crc,
                    "[equal] block {lba} of node {node} fails its checksum"
                );
                let data = self.cluster.plaintext(group, Lba(lba), data);
                for (sector, bytes) in (sectors_of(lba)..).zip(data.chunks(SECTOR)) {
                    found(sector, content::check(bytes, sector));
                }
            }
        }
    }
}

/// A read from a sector on, as long as reads are, in a volume of so many sectors.
fn read_of(first: u64, sectors: u64) -> BlockOp {
    let count = READ_SECTORS.min(sectors - first);
    ops::read(first * SECTOR as u64, u32::try_from(count * SECTOR as u64).unwrap())
}

fn values_of(bytes: &[u8], first: u64) -> Vec<u64> {
    (first..)
        .zip(bytes.chunks(SECTOR))
        .map(|(place, sector)| content::check(sector, place))
        .collect()
}
