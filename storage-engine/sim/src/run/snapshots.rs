//! The snapshot workload: creates, reads and deletes snapshots under faults, and checks them against the history.
//!
//! Like an engine, it sends each request to the apparent leader and retries until it succeeds. A snapshot must show the volume's state at
//! one instant between the first request and that reply ([`cairn_history::register`]). It must never change, and must be the same through
//! every node and on every replica.

use std::ops::Range;

use cairn_api::block::{BlockError, BlockOp, Tag};
use cairn_api::history::Point;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};
use cairn_core::event::{ChangesRequest, Command, CommandError, CommandReply, DeviceId};
use cairn_core::map::{ChangeKind, View};
use cairn_history::content::{self, SECTOR};
use cairn_history::register::{Cut, OpId};

use crate::cluster::{SECOND, commands, ops, read_bytes};
use crate::workload::BLOCK_SECTORS;

use super::ScenarioRun;
use super::agenda::Act;
use super::asking::GivenCommand;
use super::reverts::{Points, Step};
use super::volume::Pace;

/// Snapshots of one volume at a time.
const KEPT_MAX: usize = 5;
/// A read that has no answer for so long is abandoned.
const READ_WITHIN: u64 = 5 * SECOND;
/// Sectors of one read.
const READ_SECTORS: u64 = 512;

/// What the control plane wants. It is one thing at a time, so that ids are used in their order.
pub(super) enum Wanted {
    Made(SnapshotId, OpId),
    Gone(SnapshotId),
    /// Somebody else makes one, together with those of other volumes ([`super::together`]).
    Together,
    /// Something about a recovery point or a revert.
    History(Step),
}

/// A snapshot that was made.
pub(super) struct Kept {
    pub(super) id: SnapshotId,
    pub(super) cut: Cut,
}

struct Reading {
    id: SnapshotId,
    node: usize,
    life: u64,
    device: DeviceId,
    tag: Tag,
    sectors: Range<u64>,
    since: u64,
}

/// The snapshots of one volume.
#[derive(Default)]
pub(super) struct Snapshots {
    /// How many ids it has used.
    count: u64,
    pub(super) kept: Vec<Kept>,
    /// One of those, which a clone reads through. It is not deleted.
    pub(super) pinned: Option<SnapshotId>,
    pub(super) points: Points,
    pub(super) wanted: Option<Wanted>,
    pub(super) asked: Option<GivenCommand>,
    reading: Option<Reading>,
}

impl Snapshots {
    /// Whether another one may be made now.
    pub(super) const fn can_take_another(&self) -> bool {
        self.wanted.is_none() && self.kept.len() < KEPT_MAX
    }

    /// Whether the volume may not be opened, because its content is not known until a revert's reply has come.
    pub(super) const fn holds_clients(&self) -> bool {
        matches!(self.wanted, Some(Wanted::History(Step::Revert(..))))
    }

    /// Somebody makes a snapshot together with those of other volumes. Until it is there, or abandoned, nothing else is asked for.
    pub(super) fn begin_together(&mut self) {
        self.wanted = Some(Wanted::Together);
    }

    /// It is there and shows this; or it was abandoned, and is deleted, whatever became of it.
    pub(super) fn end_together(&mut self, id: SnapshotId, cut: Option<Cut>) {
        self.wanted = cut.is_none().then_some(Wanted::Gone(id));
        self.kept.extend(cut.map(|cut| Kept { id, cut }));
    }
}

impl ScenarioRun<'_> {
    /// Takes whatever goes on with a volume's snapshots a step further.
    pub(super) fn snapshots(&mut self, volume: usize) {
        self.take_snapshot_read(volume);
        let wanted: Option<Wanted> = self.volumes[volume]
            .snapshots
            .wanted
            .take()
            .or_else(|| self.want(volume));
        self.volumes[volume].snapshots.wanted = wanted.and_then(|wanted| self.pursue(volume, wanted));
        if self.is_in_use(volume) && !self.is_healing && self.volumes[volume].snapshots.reading.is_none() {
            self.volumes[volume].snapshots.reading = self.begin_snapshot_read(volume);
        }
        let own = &self.volumes[volume];
        if own.snapshots.holds_clients() {
            self.within_ms(1, Act::Snapshots(volume));
        } else if own.pace != Pace::Over || own.snapshots.wanted.is_some() || own.snapshots.points.revert.is_some() {
            self.within_ms(300, Act::Snapshots(volume));
        }
    }

    /// The id of a volume's next snapshot; `None` if it may have none yet, or the catalogue has to assign one first.
    pub(super) fn next_snapshot(&mut self, volume: usize) -> Option<SnapshotId> {
        let own = &self.volumes[volume];
        let number: u64 = (own.plan.snapshots && own.restore.is_none()).then_some(own.snapshots.count + 1)?;
        let id: SnapshotId = match self.scenario.planner {
            Some(_) => self.snapshot_in_catalogue(volume, number)?,
            None => SnapshotId(number),
        };
        self.volumes[volume].snapshots.count = number;
        Some(id)
    }

    /// Begins to note what a snapshot may show. What is applied anywhere precedes it in the log of whoever makes it.
    pub(super) fn begin_cut(&mut self, volume: usize) -> OpId {
        let sectors: u64 = self.applied_blocks(volume) * BLOCK_SECTORS;
        self.volumes[volume].load.history.begin_cut(self.cluster.now, sectors)
    }

    pub(super) fn end_cut(&mut self, volume: usize, cut: OpId) -> Cut {
        self.volumes[volume].load.history.end_cut(self.cluster.now, cut)
    }

    fn want(&mut self, volume: usize) -> Option<Wanted> {
        if let Some(step) = self.want_history(volume) {
            return Some(Wanted::History(step));
        }
        if !self.is_in_use(volume) || self.is_healing || !self.rng.chance(30) {
            return None;
        }
        self.begin_clone(volume);
        let state: &mut Snapshots = &mut self.volumes[volume].snapshots;
        if state.kept.len() >= KEPT_MAX || (state.kept.len() > 1 && self.rng.chance(40)) {
            let place: usize = self.rng.pick(state.kept.len());
            return (Some(state.kept[place].id) != state.pinned).then(|| Wanted::Gone(state.kept.remove(place).id));
        }
        Some(Wanted::Made(self.next_snapshot(volume)?, self.begin_cut(volume)))
    }

    /// Asks for what is wanted, or takes the answer. Returns what is still wanted.
    fn pursue(&mut self, volume: usize, wanted: Wanted) -> Option<Wanted> {
        let (group, mut asked) = (self.group_of(volume), self.volumes[volume].snapshots.asked.take());
        let command: Command = match &wanted {
            Wanted::Made(snapshot, _) => commands::create_snapshot(group, *snapshot),
            Wanted::Gone(snapshot) => commands::delete_snapshot(group, *snapshot),
            Wanted::History(step) => step.command(&self.volumes[volume].load.spec),
            Wanted::Together => return Some(wanted),
        };
        let answer = self.insist(&mut asked, group, |_| command);
        self.volumes[volume].snapshots.asked = asked;
        match (answer, wanted) {
            (None, wanted) => return Some(wanted),
            (Some(answer), Wanted::History(step)) => {
                return self.advance_history(volume, step, answer).map(Wanted::History);
            }
            (Some(Ok(CommandReply::Committed(_))), Wanted::Made(id, op)) => {
                let cut: Cut = self.end_cut(volume, op);
                self.volumes[volume].snapshots.kept.push(Kept { id, cut });
            }
            (Some(Ok(CommandReply::Done)), Wanted::Gone(_)) => {}
            (Some(Err(error)), wanted) => {
                assert!(
                    !matches!(&error, CommandError::Refused(why) if why.contains("spent")),
                    "[error] a snapshot of volume {volume} is refused: {error}"
                );
                return Some(wanted);
            }
            (answer, _) => panic!("[error] a request for a snapshot of volume {volume} ended with {answer:?}"),
        }
        None
    }

    /// Opens a snapshot, for reads in the background or in the foreground.
    fn open_snapshot(&mut self, volume: usize, place: usize, node: usize) -> DeviceId {
        let (spec, kept) = (
            &self.volumes[volume].load.spec,
            &self.volumes[volume].snapshots.kept[place],
        );
        match self.rng.chance(50) {
            true => self
                .cluster
                .open_in_background(node, spec, kept.cut.len() / BLOCK_SECTORS, kept.id),
            false => self
                .cluster
                .open_as(node, spec, kept.cut.len() / BLOCK_SECTORS, Some(kept.id)),
        }
    }

    fn begin_snapshot_read(&mut self, volume: usize) -> Option<Reading> {
        let (kept, node): (&[Kept], usize) = (&self.volumes[volume].snapshots.kept, self.rng.pick(self.nodes()));
        let place: usize = self.rng.pick(kept.len().max(1));
        let (id, sectors): (SnapshotId, u64) = kept.get(place).map(|kept| (kept.id, kept.cut.len()))?;
        self.cluster.nodes[node].recovered.as_ref()?;
        let sectors: Range<u64> = span(self.rng.below(sectors / BLOCK_SECTORS) * BLOCK_SECTORS, sectors);
        let device: DeviceId = self.open_snapshot(volume, place, node);
        Some(Reading {
            id,
            node,
            life: self.cluster.nodes[node].life,
            device,
            tag: self.cluster.submit(node, device, read_of(&sectors)),
            sectors,
            since: self.cluster.now,
        })
    }

    /// Checks the read that is under way if it has a reply, and abandons it if that takes long or the faults are over.
    pub(super) fn take_snapshot_read(&mut self, volume: usize) {
        let own = &mut self.volumes[volume];
        let Some(reading) = own.snapshots.reading.take() else {
            return;
        };
        let is_alive = self.cluster.nodes[reading.node].life == reading.life;
        let reply = self.cluster.take_reply(reading.node, reading.device, reading.tag);
        if reply.is_none() && is_alive && !self.is_healing && self.cluster.now < reading.since + READ_WITHIN {
            own.snapshots.reading = Some(reading);
            return;
        }
        if is_alive {
            self.cluster.close(reading.node, reading.device);
        }
        let may_fail: bool = own.load.may_fail(&self.cluster, &reading.sectors);
        match (reply, own.snapshots.kept.iter_mut().find(|kept| kept.id == reading.id)) {
            (Some(Err(BlockError::Io(why))), _) if may_fail && !why.contains("no snapshot") => {}
            // Its disk failed in the turn in which the read came.
            (Some(Err(BlockError::ShuttingDown)), _) if !is_alive => {}
            (Some(reply), Some(kept)) => {
                let first: u64 = reading.sectors.start;
                own.load
                    .history
                    .check_cut(&mut kept.cut, first, &values_of(&read_bytes(reply), first));
            }
            _ => {}
        }
    }

    /// Reads every snapshot through some node, all of it.
    pub(super) fn read_snapshots(&mut self, volume: usize, node: usize) {
        for place in 0..self.volumes[volume].snapshots.kept.len() {
            let device: DeviceId = self.open_snapshot(volume, place, node);
            let own = &mut self.volumes[volume];
            let cut: &mut Cut = &mut own.snapshots.kept[place].cut;
            for first in (0..cut.len()).step_by(usize::try_from(READ_SECTORS).unwrap()) {
                let reply = self.cluster.call(node, device, read_of(&span(first, cut.len())));
                own.load
                    .history
                    .check_cut(cut, first, &values_of(&read_bytes(reply), first));
            }
            self.cluster.close(node, device);
            own.load.history.check_one_moment(cut);
        }
    }

    /// A replica has the snapshots that it must have, and each block of them on its disk.
    pub(super) fn check_snapshots(&mut self, volume: usize, node: usize) {
        let mut state = std::mem::take(&mut self.volumes[volume].snapshots);
        let answer = self.cluster.command(node, Command::Snapshots(self.group_of(volume)));
        let Ok(CommandReply::Snapshots(found)) = answer else {
            panic!("[equal] node {node} does not list its snapshots: {answer:?}");
        };
        let found: Vec<SnapshotId> = found
            .iter()
            .map(|snapshot| snapshot.id)
            .filter(|id| Point::of(*id).is_none())
            .collect();
        // A point that was kept is older than its id says.
        state
            .kept
            .sort_by_key(|kept| found.iter().position(|id| *id == kept.id));
        let expected: Vec<SnapshotId> = state.kept.iter().map(|kept| kept.id).collect();
        assert_eq!(found, expected, "[equal] the snapshots of node {node}");
        self.cluster.load_maps(node);
        let mut shown = Vec::new();
        for kept in &mut state.kept {
            let core = self.cluster.nodes[node].core.as_ref();
            let map = core.and_then(|core| core.map(self.group_of(volume)));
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
            let all: Vec<u64> = self.stamps_on_disk((node, self.group_of(volume)), view, view.size_blocks());
            let stamps: &[u64] = &all[..usize::try_from(sectors).unwrap()];
            self.volumes[volume].load.history.check_cut(&mut kept.cut, 0, stamps);
            shown.push((kept.id, all));
        }
        self.volumes[volume].snapshots = state;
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
                    group: self.group_of(volume),
                    from,
                    to: *to,
                    lba,
                };
                let part = match self.cluster.command(node, Command::Changes(ask)) {
                    Ok(CommandReply::Changes(part)) => part,
                    other => panic!("[changes] node {node} does not tell what changed in volume {volume}: {other:?}"),
                };
                for row in part.rows {
                    let sectors = row.lba.0 * BLOCK_SECTORS..(row.lba.0 + row.blocks) * BLOCK_SECTORS;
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

    /// The stamp of every sector that a view shows in its first blocks, read from the disk where the map says, whose checksum must hold.
    pub(super) fn stamps_on_disk(&self, (node, group): (usize, GroupId), view: View<'_>, blocks: u64) -> Vec<u64> {
        let (disk, mut found) = (&self.cluster.nodes[node].disk, Vec::new());
        for run in view.runs(Lba(0), blocks) {
            let (lba, blocks) = (run.lba().0, run.blocks());
            let cairn_core::map::MapRun::Data { block, crcs, .. } = run else {
                found.resize(usize::try_from((lba + blocks) * BLOCK_SECTORS).unwrap(), 0);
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
                found.extend(values_of(&data, lba * BLOCK_SECTORS));
            }
        }
        found
    }
}

/// The sectors of a read from `first` on, in a volume of so many sectors.
fn span(first: u64, sectors: u64) -> Range<u64> {
    first..sectors.min(first + READ_SECTORS)
}

fn read_of(sectors: &Range<u64>) -> BlockOp {
    ops::read(
        sectors.start * SECTOR as u64,
        u32::try_from((sectors.end - sectors.start) * SECTOR as u64).unwrap(),
    )
}

fn values_of(bytes: &[u8], first: u64) -> Vec<u64> {
    (first..)
        .zip(bytes.chunks(SECTOR))
        .map(|(place, sector)| content::check(sector, place))
        .collect()
}
