//! The fetching side of read repair: rereads each corrupt block on its own, then requests it from one peer after
//! another.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::checksum::crc32c;
use cairn_format::lost::placeholder;
use cairn_format::peer::{PeerMessage, RepairRefusal, RepairReply, RepairRequest, RepairSource, WantedBlock};

use super::findings::{Verdict, address};
use super::known::KnownDamage;
use super::loss::Loss;
use super::{Consumer, Ended, RepairOutcome};
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::{Damage, DiskFault};
use crate::mutation::mutated;
use crate::time::Timestamp;

/// The limit on concurrent repairs of one disk, each of at most 1 MiB.
const UNDER_WAY_MAX: usize = 16;
/// The limit on queued repairs. Beyond it, a reader is told to retry.
const WAITING_MAX: usize = 256;
/// How long to wait for a peer before the next one is asked: many times what its disk needs.
const PEER_TIMEOUT: Duration = Duration::from_millis(300);
/// The pause after every peer has been asked, before the next round.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// After this time the reader is told to retry, which is before its gateway would look for another leader.
pub(super) const READER_TIMEOUT: Duration = Duration::from_secs(1);
/// A block must fail this many reads on its own before it counts as lost. Replicating a lost block makes the loss
/// permanent, so one transient error must not be enough.
const PROBES_MIN: u32 = 3;

struct Block {
    at: u64,
    crc: u32,
    /// The block's address on the disk.
    block: u64,
    data: Option<Bytes>,
    /// The block was read on its own and found corrupt.
    is_damaged: bool,
}

enum AskStep {
    /// Queued until another repair ends.
    Waiting,
    /// Waits for this many reads of single blocks.
    Probing(usize),
    /// Waits for this peer's reply, until the deadline.
    Asking(DiskId, Timestamp),
    /// Waits until the next round of requests to peers.
    Pausing(Timestamp),
    /// Waits until the missing blocks are read from the local disk again.
    Doubting(Timestamp),
}

struct Job {
    group: GroupId,
    source: RepairSource,
    consumer: Consumer,
    blocks: Vec<Block>,
    /// The disks to ask: the voters, then the donors (fenced replicas of the volume).
    peers: Vec<DiskId>,
    donors: Vec<DiskId>,
    /// How many times the missing blocks were reread locally.
    probes: u32,
    /// A peer was too busy to answer in this round.
    was_busy: bool,
    /// The index in `peers` of the next peer to ask.
    next: usize,
    /// Peers that cannot supply any of the blocks that are still missing.
    refused: BTreeSet<DiskId>,
    deadline: Timestamp,
    step: AskStep,
}

impl Job {
    fn missing(&self) -> impl Iterator<Item = &Block> {
        self.blocks.iter().filter(|block| block.data.is_none())
    }

    fn is_known_lost(&self, known: &KnownDamage) -> bool {
        self.consumer == Consumer::Listed || self.missing().all(|block| known.is_lost(block.block))
    }

    /// Whether unreachable members were already waited for, so that one round of requests is enough. A client's read
    /// waits again for each block.
    fn has_waited(&self, known: &KnownDamage) -> bool {
        let is_read: bool = matches!(self.consumer, Consumer::Read { .. } | Consumer::External { .. });
        self.is_known_lost(known) || (!is_read && known.was_unanswered(self.group))
    }

    /// Whether the local copies have failed often enough to rule out a transient error.
    fn is_confirmed(&self, known: &KnownDamage) -> bool {
        self.probes >= PROBES_MIN
            || self.is_known_lost(known)
            || self.missing().all(|block| known.failures(block.block) >= PROBES_MIN)
    }

    fn is_refused_by(&self, disks: &[DiskId]) -> bool {
        disks.iter().all(|disk| self.refused.contains(disk))
    }

    fn awaits_donor(&self) -> bool {
        matches!(self.consumer, Consumer::Scrub { is_verifying: true, .. }) && !self.is_refused_by(&self.donors)
    }
}

pub(super) struct Asking {
    jobs: BTreeMap<u64, Job>,
    last: u64,
}

impl Asking {
    pub(super) fn new(first: u64) -> Self {
        Self {
            jobs: BTreeMap::new(),
            last: first,
        }
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.jobs.retain(|_, job| job.group != group);
    }

    pub(super) fn refers_to(&self, blocks: &Range<u64>) -> bool {
        let mut all = self.jobs.values().flat_map(|job| &job.blocks);
        all.any(|block| blocks.contains(&block.block))
    }

    pub(super) fn is_for(&self, consumer: Consumer) -> bool {
        self.jobs.values().any(|job| job.consumer == consumer)
    }

    fn under_way(&self) -> usize {
        let is_waiting = |job: &&Job| matches!(job.step, AskStep::Waiting);
        self.jobs.len() - self.jobs.values().filter(is_waiting).count()
    }

    /// The repair to begin next, if another one may begin.
    fn next_waiting(&self) -> Option<u64> {
        let is_waiting = |job: &Job| matches!(job.step, AskStep::Waiting);
        let waiting = self.jobs.iter().find(|(_, job)| is_waiting(job));
        waiting
            .map(|(number, _)| *number)
            .filter(|_| self.under_way() < UNDER_WAY_MAX)
    }
}

impl DiskContext {
    /// Starts a repair of corrupt blocks. `consumer` gets the outcome through [`super::Repairs::take_ended`].
    pub(crate) fn repair(&mut self, loss: &Loss, mut peers: Vec<DiskId>, consumer: Consumer) {
        // Donors have another log, so they are not asked for entries.
        let is_donor = |disk: &DiskId| loss.source == RepairSource::Volume && !peers.contains(disk);
        let donors: Vec<DiskId> = self
            .repairs
            .donors(loss.group)
            .iter()
            .copied()
            .filter(is_donor)
            .collect();
        peers.extend(&donors);
        let asking = &mut self.repairs.asking;
        if asking.jobs.len() >= UNDER_WAY_MAX + WAITING_MAX {
            self.repairs.ended.push_back(Ended {
                group: loss.group,
                consumer,
                outcome: RepairOutcome::Unanswered,
            });
            return;
        }
        asking.last += 1;
        let number = asking.last;
        let job = Job {
            group: loss.group,
            source: loss.source,
            consumer,
            blocks: blocks_of(loss),
            peers,
            donors,
            probes: 0,
            was_busy: false,
            next: 0,
            refused: BTreeSet::new(),
            deadline: self.now.after(READER_TIMEOUT),
            step: AskStep::Waiting,
        };
        let may_begin = asking.under_way() < UNDER_WAY_MAX;
        asking.jobs.insert(number, job);
        if may_begin {
            self.probe(number);
        }
    }

    /// Rereads each missing block on its own.
    fn probe(&mut self, number: u64) {
        let Some(job) = self.repairs.asking.jobs.get_mut(&number) else {
            return;
        };
        let group = job.group;
        let places = (0..).zip(&job.blocks).filter(|(_, block)| block.data.is_none());
        let wanted: Vec<(usize, u64)> = places.map(|(place, block)| (place, block.block)).collect();
        (job.step, job.probes) = (AskStep::Probing(wanted.len()), job.probes + 1);
        if wanted.is_empty() {
            return self.ask_next(number);
        }
        for (place, block) in wanted {
            let purpose = ReadPurpose::RepairProbe {
                group,
                job: number,
                place,
            };
            self.read(block * BLOCK_BYTES, BLOCK_SIZE, purpose);
        }
    }

    /// Handles the result of rereading one missing block.
    pub(crate) fn probed(&mut self, number: u64, place: usize, result: Result<Bytes, DiskFault>) {
        let Some(job) = self.repairs.asking.jobs.get_mut(&number) else {
            return;
        };
        let block = &mut job.blocks[place];
        match result {
            Ok(data) if crc32c(&data) == block.crc => block.data = Some(data),
            result => {
                block.is_damaged = true;
                let (group, block, crc) = (job.group, block.block, block.crc);
                let is_listed: bool = job.consumer == Consumer::Listed;
                if result.is_err() {
                    self.note_bad_sector(block);
                }
                if is_listed {
                    // The lost block was counted when it was found, perhaps before a restart.
                    self.repairs.known.damaged(group, block, self.now);
                } else {
                    self.note_damage(group, block, crc, result.as_deref());
                }
            }
        }
        if let Some(job) = self.repairs.asking.jobs.get_mut(&number)
            && let AskStep::Probing(missing) = &mut job.step
        {
            *missing -= 1;
            if *missing == 0 {
                self.ask_next(number);
            }
        }
    }

    /// Asks the next peer, ends the repair, or pauses before another round.
    fn ask_next(&mut self, number: u64) {
        loop {
            let Some(job) = self.repairs.asking.jobs.get_mut(&number) else {
                return;
            };
            if job.missing().next().is_none() {
                return self.end_repair(number, false);
            }
            if job.is_refused_by(&job.peers) {
                return self.conclude(number);
            }
            let Some(peer) = job.peers.get(job.next).copied() else {
                job.next = 0;
                if !std::mem::take(&mut job.was_busy) && job.has_waited(&self.repairs.known) && !job.awaits_donor() {
                    return self.conclude(number);
                }
                job.step = AskStep::Pausing(self.now.after(ROUND_PAUSE));
                return;
            };
            job.next += 1;
            if job.refused.contains(&peer) {
                continue;
            }
            let wanted = |block: &Block| WantedBlock {
                at: block.at,
                crc: block.crc,
            };
            let request = RepairRequest {
                group: job.group,
                request: number,
                source: job.source,
                blocks: job.missing().map(wanted).collect(),
            };
            job.step = AskStep::Asking(peer, self.now.after(PEER_TIMEOUT));
            if self.send(peer, PeerMessage::RepairRequest(request)) {
                return;
            }
        }
    }

    /// Handles a peer's reply to a repair request. A late reply is accepted like any other.
    pub(crate) fn repair_reply(&mut self, from: DiskId, reply: RepairReply) {
        let is_trusting = mutated!(self.seeded, RepairUnchecked);
        let Some(job) = self.repairs.asking.jobs.get_mut(&reply.request) else {
            return;
        };
        if job.group != reply.group || !job.peers.contains(&from) {
            return;
        }
        for found in reply.blocks {
            let block = job.blocks.iter_mut().find(|block| block.at == found.at);
            if let Some(block) = block.filter(|block| block.data.is_none())
                && (crc32c(&found.data) == block.crc || is_trusting)
            {
                block.data = Some(found.data);
            }
        }
        match reply.missing {
            // A member may still receive the block, but a donor never will.
            Some(RepairRefusal::Absent) if !job.donors.contains(&from) => {}
            Some(RepairRefusal::Absent | RepairRefusal::Damaged) => _ = job.refused.insert(from),
            Some(RepairRefusal::Busy) => job.was_busy = true,
            None => {}
        }
        let is_done = job.missing().next().is_none() && !matches!(job.step, AskStep::Probing(_));
        if is_done || matches!(job.step, AskStep::Asking(peer, _) if peer == from) {
            self.ask_next(reply.request);
        }
    }

    /// Advances the repairs whose timeout has passed, or whose peer's link is down.
    pub(crate) fn check_repairs(&mut self) {
        let now = self.now;
        let numbers: Vec<u64> = self.repairs.asking.jobs.keys().copied().collect();
        for number in numbers {
            let Some(job) = self.repairs.asking.jobs.get(&number) else {
                continue;
            };
            match job.step {
                // A disk read cannot be cancelled, so the repair waits for it.
                AskStep::Probing(_) => {}
                _ if now >= job.deadline => self.end_repair(number, self.is_lost_at_deadline(job)),
                AskStep::Asking(peer, until) if now >= until || !self.links.is_up(peer) => self.ask_next(number),
                AskStep::Pausing(until) if now >= until => self.ask_next(number),
                AskStep::Doubting(until) if now >= until => self.probe(number),
                AskStep::Asking(..) | AskStep::Pausing(_) | AskStep::Doubting(_) | AskStep::Waiting => {}
            }
        }
    }

    fn is_lost_at_deadline(&self, job: &Job) -> bool {
        let known: &KnownDamage = &self.repairs.known;
        let is_old = |block: &Block| self.has_long_failed(block.block);
        job.probes > 0
            && job.is_confirmed(known)
            && !job.awaits_donor()
            && (job.has_waited(known) || job.missing().any(is_old))
    }

    /// Handles blocks that no peer supplies. They are lost once they have also failed locally often enough.
    fn conclude(&mut self, number: u64) {
        match self.repairs.asking.jobs.get_mut(&number) {
            Some(job) if job.is_confirmed(&self.repairs.known) => self.end_repair(number, true),
            Some(job) => job.step = AskStep::Doubting(self.now.after(ROUND_PAUSE)),
            None => {}
        }
    }

    /// Ends a repair. `is_lost` is the verdict on blocks that are still missing.
    fn end_repair(&mut self, number: u64, is_lost: bool) {
        let Some(job) = self.repairs.asking.jobs.remove(&number) else {
            return;
        };
        let group = job.group;
        let blocks = || Vec::from_iter(job.blocks.iter().map(Block::data_or_placeholder));
        let outcome: RepairOutcome = match job.missing().next() {
            None => RepairOutcome::Found(blocks()),
            Some(first) if is_lost => {
                self.declare_lost(&job);
                RepairOutcome::Lost {
                    at: first.at,
                    count: job.missing().count() as u64,
                    blocks: blocks(),
                }
            }
            Some(_) => RepairOutcome::Unanswered,
        };
        for block in &job.blocks {
            let lba: Option<u64> = address(job.source, block.at);
            match &block.data {
                Some(data) if block.is_damaged => self.heal(group, lba, block.block, block.crc, data),
                Some(_) if job.consumer == Consumer::Listed || self.repairs.is_corrupt(block.block) => {
                    self.repairs.known.healed(block.block);
                    self.note_finding(group, lba, block.block, Verdict::Intact);
                }
                _ => {}
            }
        }
        self.repairs.ended.push_back(Ended {
            group,
            consumer: job.consumer,
            outcome,
        });
        if let Some(next) = self.repairs.asking.next_waiting() {
            self.probe(next);
        }
    }

    fn declare_lost(&mut self, job: &Job) {
        let (group, is_final): (GroupId, bool) = (job.group, job.is_refused_by(&job.peers));
        let mut news: u64 = 0;
        for block in job.missing() {
            if self.repairs.known.lost(block.block) && job.consumer != Consumer::Listed {
                tracing::error!(%group, source = ?job.source, at = block.at, is_final, "no replica has a good copy of a block");
                news += 1;
            }
            self.note_finding(group, address(job.source, block.at), block.block, Verdict::Lost);
        }
        if news > 0 && !is_final {
            self.repairs.known.note_unanswered(group, self.now);
        }
        self.count_damage(group, Damage::Unrepairable, news);
    }
}

impl Block {
    fn data_or_placeholder(&self) -> Bytes {
        self.data.clone().unwrap_or_else(|| placeholder(self.crc))
    }
}

/// Splits a loss into blocks. Those that were read with the right checksum already have their data.
fn blocks_of(loss: &Loss) -> Vec<Block> {
    let size = BLOCK_SIZE as usize;
    let given = |place: usize, crc: u32| {
        let data = loss.data.as_ref()?;
        let end = (place + 1) * size;
        let block = (end <= data.len()).then(|| data.slice(end - size..end))?;
        (crc32c(&block) == crc).then_some(block)
    };
    (0..)
        .zip(&loss.crcs)
        .map(|(place, crc)| Block {
            at: loss.at + place as u64,
            crc: *crc,
            block: loss.block + place as u64,
            data: given(place, *crc),
            is_damaged: false,
        })
        .collect()
}
