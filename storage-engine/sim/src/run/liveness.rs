//! Liveness beside blocked volumes: whatever has no [obstacle](super::obstacles) serves requests of every size, and its work ends.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use cairn_api::block::BlockError;
use cairn_core::event::{GroupStatus, SpaceStatus};
use cairn_format::entry::ENTRY_BLOCKS_MAX;

use super::ScenarioRun;
use super::volume::Pace;
use crate::cluster::SECOND;
use crate::coverage::Feature;
use crate::scenario::Fate;
use crate::workload::BLOCK_SECTORS;

/// How long a volume may take for a write and a read.
///
/// The parts of it, each at its worst: a restarted replica grants no vote for an election time-out (1 s); an election may
/// fail by a split vote a few times (1.5 s each); a holder that is gone is waited for (5 s) and its successor may be
/// refused once (1 s); requests to a member that is gone time out after 2 s; a write to a full disk waits 3 s for its
/// refusal.
const SERVES_WITHIN: Duration = Duration::from_secs(20);
/// How long a corrupt block that a replica needs may wait for a member that is offline.
const COPY_AWAITED: u64 = 20 * SECOND;
/// For admitted work, at the lowest rates that a scenario sets.
pub(super) const ENDS_WITHIN: Duration = Duration::from_secs(300);
/// The sectors of the requests that every volume must serve, as far as it is that large.
const SIZES: [u64; 5] = [8, 1, 128, 2048, 8192];

/// A client that writes and reads a volume, one range after the other.
struct Probe {
    volume: usize,
    node: usize,
    ranges: VecDeque<Range<u64>>,
    /// When it last saw progress.
    since: u64,
    /// The volume's requests in the gateways of stranded nodes.
    draining: usize,
}

impl ScenarioRun<'_> {
    pub(super) fn check_liveness(&mut self) {
        let all: Range<usize> = 0..self.volumes.len();
        let due: Vec<usize> = all
            .clone()
            .filter(|volume| self.volumes[*volume].pace == Pace::Over && self.has_quorum(*volume))
            .collect();
        due.iter().for_each(|volume| self.check_idle(*volume));
        let mut late: BTreeSet<usize> = self.serve(&due, due.len() < all.len());
        let mut working: Vec<usize> = Vec::from_iter(due.iter().copied().filter(|volume| !late.contains(volume)));
        for _ in 0..ENDS_WITHIN.as_secs() / SERVES_WITHIN.as_secs() {
            self.run_until(SERVES_WITHIN, |run| {
                working.iter().all(|volume| run.work(*volume).is_none())
            });
            working.retain(|volume| {
                self.work(*volume).is_some() && self.obstacle(*volume).inspect(|_| _ = late.insert(*volume)).is_none()
            });
        }
        if let Some(&volume) = working.first() {
            self.fail_liveness(volume, &format!("does not end its {:?}", self.work(volume)));
        }
        for volume in due
            .iter()
            .filter(|volume| (due.len() < all.len() || !late.is_empty()) && !late.contains(volume))
        {
            self.volumes[*volume].features.insert(Feature::Blocked);
        }
        self.healed().into_iter().for_each(|node| self.check_capacity(node));
    }

    pub(super) fn fail_liveness(&mut self, volume: usize, what: &str) -> ! {
        let (group, healed) = (self.group_of(volume), self.healed());
        let holders = healed.iter().filter(|node| {
            self.cluster.nodes[**node]
                .core
                .as_ref()
                .is_some_and(|core| core.map(group).is_some())
        });
        let states: Vec<String> = Vec::from_iter(holders)
            .into_iter()
            .map(|node| format!("node {node}: {:?}\n", self.cluster.status(*node, group)))
            .collect();
        panic!(
            "[liveness] volume {volume} {what} on {healed:?}\n{}{}",
            states.concat(),
            self.cluster.describe_space()
        );
    }

    /// A volume that rests gets a leader without a client to wake it, and that leader knows who has failed.
    fn check_idle(&mut self, volume: usize) {
        if !self.volumes[volume].plan.rests || self.scenario.fate == Fate::Unchanged {
            return;
        }
        let group = self.group_of(volume);
        let is_aware = |run: &mut Self| {
            run.some_leader(group)
                .filter(|leader| run.is_healed(*leader))
                .is_some_and(|leader| {
                    let GroupStatus { membership, silent, .. } = run.cluster.status(leader, group);
                    let mut voters = membership.voters.iter();
                    voters.all(|voter| {
                        silent.contains(&voter.replica) != run.is_healed(run.cluster.number_of(voter.disk))
                    })
                })
        };
        if !self.run_until(SERVES_WITHIN, is_aware) && self.obstacle(volume).is_none() {
            self.fail_liveness(volume, "has no leader that knows who is silent");
        }
    }

    /// Probes these volumes, all at once: in turn, the waits of one would be taken from the time of the next. Returns those that have
    /// an obstacle instead.
    fn serve(&mut self, volumes: &[usize], is_beside_blocked: bool) -> BTreeSet<usize> {
        let mut probes: Vec<Probe> = volumes
            .iter()
            .map(|volume| self.probe(*volume, is_beside_blocked))
            .collect();
        let received = |run: &Self| Vec::from_iter(run.cluster.nodes.iter().map(|node| node.caught_up_bytes));
        let (before, mut late): (Vec<u64>, BTreeSet<usize>) = (received(self), BTreeSet::new());
        while !probes.is_empty() {
            self.run_until(Duration::from_secs(1), |run| {
                probes.retain_mut(|probe| run.advance(probe));
                probes.is_empty()
            });
            // The scenario's rate limit applies to states. A full disk may need a second attempt, without its own state.
            let bytes: u64 = received(self)
                .iter()
                .zip(&before)
                .map(|(now, before)| now - before)
                .max()
                .unwrap();
            let paced: Option<u64> = (bytes.min(self.cluster.setup.disk_bytes) * SECOND)
                .checked_div(self.cluster.setup.limits.catch_up_rate);
            let (now, limit): (u64, u64) = (
                self.cluster.now,
                self.scaled(SERVES_WITHIN) + paced.unwrap_or(0) + u64::from(!self.corrupted.is_empty()) * COPY_AWAITED,
            );
            for Probe {
                volume, node, ranges, ..
            } in probes.extract_if(.., |probe| now > probe.since + limit)
            {
                match self.obstacle(volume) {
                    Some(obstacle) => self.note(&format!("volumes that did not serve: {obstacle:?}"), volume),
                    None => self.fail_liveness(
                        volume,
                        &format!("does not serve sectors {:?} through node {node}", ranges[0]),
                    ),
                }
                self.volumes[volume].load.close_all(&mut self.cluster);
                late.insert(volume);
            }
        }
        late
    }

    fn probe(&mut self, volume: usize, is_beside_blocked: bool) -> Probe {
        let (healed, sectors): (Vec<usize>, u64) =
            (self.healed(), self.volumes[volume].load.window_blocks * BLOCK_SECTORS);
        // What waits may hold a disk's log, which only shows when the log has come round.
        let mibs: u64 = u64::from(is_beside_blocked && self.scenario.has_small_disks()) * self.scenario.disk_mib;
        let sizes = SIZES
            .into_iter()
            .chain((0..mibs).map(|_| 2048))
            .map(|size| size.min(sectors));
        let range = |size: u64| {
            let first: u64 = self.rng.below((sectors - size) / BLOCK_SECTORS + 1) * BLOCK_SECTORS;
            first..first + size
        };
        Probe {
            volume,
            ranges: sizes.map(range).collect(),
            node: healed[self.rng.pick(healed.len())],
            since: self.cluster.now,
            draining: usize::MAX,
        }
    }

    /// Takes a probe a step further; false when it is done.
    fn advance(&mut self, probe: &mut Probe) -> bool {
        let (volume, group) = (probe.volume, self.group_of(probe.volume));
        // A stranded holder rightly keeps its volume while it completes its last requests.
        let cores = self
            .stranded
            .iter()
            .filter_map(|node| self.cluster.nodes[*node].core.as_ref());
        let draining: usize = cores.map(|core| core.operations(group)).sum();
        if draining < probe.draining {
            (probe.since, probe.draining) = (self.cluster.now, draining);
        }
        let own = &mut self.volumes[volume];
        match own.load.clients.first() {
            Some(client) if client.under_way() > 0 => return true,
            Some(client)
                if matches!(
                    client.refused,
                    Some(BlockError::Busy { .. } | BlockError::Fenced { .. })
                ) =>
            {
                own.load.close_all(&mut self.cluster);
                return true;
            }
            Some(_) => {
                probe.since = self.cluster.now;
                probe.ranges.pop_front();
            }
            None if own.snapshots.holds_clients() => return true,
            None if self.cluster.nodes[probe.node].recovered.is_none() => {
                probe.node = self.healed()[0];
                return true;
            }
            None => self.open(volume, probe.node),
        }
        let load = &mut self.volumes[volume].load;
        let Some(sectors) = probe.ranges.front() else {
            load.close_all(&mut self.cluster);
            return false;
        };
        load.submit_write(&mut self.cluster, 0, sectors.clone());
        load.submit_read(&mut self.cluster, 0, sectors.clone());
        true
    }

    /// A replica that a quorum needs may overdraw by 1/32, and none refuses an uncommitted entry that was admitted while it was offline. A
    /// transfer pauses only once it is beyond that, and must then give its surplus back.
    fn check_capacity(&mut self, node: usize) {
        let volumes = (0..self.volumes.len()).filter(|volume| self.members(*volume).contains(&node));
        let entry_blocks: u64 = volumes.count().max(1) as u64 * u64::from(ENTRY_BLOCKS_MAX);
        let fits = |run: &mut Self| {
            let space: SpaceStatus = run.cluster.nodes[node].space.unwrap_or_default();
            space.live_blocks <= space.capacity_blocks + space.capacity_blocks / 32 + entry_blocks
        };
        assert!(
            self.run_until(SERVES_WITHIN, fits),
            "[ledger] node {node} exceeds its capacity: {:?}",
            self.cluster.nodes[node].space
        );
    }
}
