//! The last five minutes of the counters, so that a single query can return rates, without Prometheus.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId};

use super::Traffic;

/// The interval between two samples of the counters.
pub(crate) const WINDOW: Duration = Duration::from_secs(5);
/// Windows that are kept. Each takes 100 bytes for a volume that was used in it.
const WINDOWS: usize = 60;

/// The counters at one moment, or what they have grown by in a window.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) volumes: BTreeMap<GroupId, Traffic>,
    /// For each disk: the number of durable writes, and their total seconds.
    pub(crate) disks: BTreeMap<DiskId, (u64, f64)>,
    pub(crate) commits: u64,
    pub(crate) slow_commits: u64,
    pub(crate) key_failures: u64,
}

impl Counts {
    /// The increase since `before`, without idle volumes and disks.
    fn since(&self, before: &Self) -> Self {
        let volume = |(group, now): (&GroupId, &Traffic)| {
            let more: Traffic = now.with(
                before.volumes.get(group).copied().unwrap_or_default(),
                u64::saturating_sub,
            );
            (more != Traffic::default()).then_some((*group, more))
        };
        let disk = |(disk, now): (&DiskId, &(u64, f64))| {
            let then: (u64, f64) = before.disks.get(disk).copied().unwrap_or_default();
            (now.0 > then.0).then(|| (*disk, (now.0 - then.0, now.1 - then.1)))
        };
        Self {
            volumes: self.volumes.iter().filter_map(volume).collect(),
            disks: self.disks.iter().filter_map(disk).collect(),
            commits: self.commits - before.commits,
            slow_commits: self.slow_commits - before.slow_commits,
            key_failures: self.key_failures - before.key_failures,
        }
    }
}

/// What happened between two samples.
#[derive(Debug)]
struct Window {
    /// The volumes that were used. Their histograms are not kept, to save memory.
    loads: BTreeMap<GroupId, api::Load>,
    total: api::Load,
    /// The other counters. Their `volumes` is empty.
    counts: Counts,
}

impl Window {
    fn new(mut counts: Counts, took: Duration) -> Self {
        let volumes: BTreeMap<GroupId, Traffic> = std::mem::take(&mut counts.volumes);
        let total: Traffic = volumes
            .values()
            .fold(Traffic::default(), |sum, more| sum.with(*more, u64::wrapping_add));
        Self {
            loads: volumes
                .into_iter()
                .map(|(group, traffic)| (group, load(traffic, took)))
                .collect(),
            total: load(total, took),
            counts,
        }
    }
}

/// The last sample, and the windows before it.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    last: Option<(Instant, Counts)>,
    /// The newest first.
    windows: VecDeque<Window>,
}

fn load(traffic: Traffic, took: Duration) -> api::Load {
    let rate = |count: u64| count as f64 / took.as_secs_f64();
    api::Load {
        reads: rate(traffic.read.requests),
        writes: rate(traffic.write.requests),
        read_bytes: rate(traffic.read.bytes),
        write_bytes: rate(traffic.write.bytes),
        read_seconds: rate(traffic.read.nanos) / 1e9,
        write_seconds: rate(traffic.write.nanos) / 1e9,
        throttled_seconds: rate(traffic.throttled.nanos) / 1e9,
        p99_seconds: traffic.latencies.p99_seconds(),
    }
}

impl Recent {
    /// Ends a window, and begins the next.
    pub(crate) fn note(&mut self, now: Instant, counts: Counts) {
        if let Some((then, before)) = self.last.as_ref().filter(|(then, _)| *then < now) {
            self.windows.push_front(Window::new(counts.since(before), now - *then));
            self.windows.truncate(WINDOWS);
        }
        self.last = Some((now, counts));
    }

    /// The load of each volume that was used in the last window.
    pub(crate) fn loads(&self) -> impl Iterator<Item = (u64, api::Load)> {
        let loads = self.windows.front().into_iter().flat_map(|window| &window.loads);
        loads.map(|(group, load)| (group.get(), *load))
    }

    /// One volume's load in each window, newest first; empty if it was idle in all of them.
    pub(crate) fn loads_of(&self, group: GroupId) -> Vec<api::Load> {
        if !self.windows.iter().any(|window| window.loads.contains_key(&group)) {
            return Vec::new();
        }
        let of = |window: &Window| window.loads.get(&group).copied().unwrap_or_default();
        self.windows.iter().map(of).collect()
    }

    /// The total load of all volumes in each window, newest first.
    pub(crate) fn totals(&self) -> Vec<api::Load> {
        self.windows.iter().map(|window| window.total).collect()
    }

    /// A disk's mean write latency, in the last window in which it had writes.
    pub(crate) fn write_seconds(&self, disk: DiskId) -> Option<f64> {
        let (writes, seconds) = self.windows.iter().find_map(|window| window.counts.disks.get(&disk))?;
        Some(seconds / *writes as f64)
    }

    /// Whether more than 1 % of commits were slow in at least half of the windows. A single stall is not enough.
    pub(crate) fn are_writes_slow(&self) -> bool {
        let is_slow = |window: &&Window| window.counts.slow_commits * 100 > window.counts.commits;
        self.windows.iter().filter(is_slow).count() * 2 >= WINDOWS
    }

    pub(crate) fn has_key_failures(&self) -> bool {
        self.windows.iter().any(|window| window.counts.key_failures > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Metrics;
    use super::*;

    #[test]
    fn a_percentile_is_of_one_window_and_the_total_of_all_volumes() {
        let (metrics, mut now): (Metrics, Instant) = (Metrics::default(), Instant::now());
        for requests in [&[][..], &[(7, 1000)], &[(7, 2), (8, 10)]] {
            for (group, ms) in requests {
                metrics
                    .traffic_of(DiskId::from_bytes([1; 16]))
                    .served(GroupId(*group), true, 4096, ms * 1_000_000);
            }
            now += WINDOW;
            metrics.recent().note(now, metrics.counts());
        }
        let figures = |load: api::Load| (load.writes, (load.p99_seconds.unwrap() * 1e3).round());
        let (own, total): (Vec<api::Load>, Vec<api::Load>) = {
            let recent: &Recent = &metrics.recent();
            (recent.loads_of(GroupId(7)), recent.totals())
        };
        assert_eq!(Vec::from_iter(own.into_iter().map(figures)), [(0.2, 2.0), (0.2, 995.0)]);
        assert_eq!(figures(total[0]), (0.4, 10.0));
    }

    #[test]
    fn rates_are_of_the_last_window_and_slowness_must_last() {
        let (mut recent, mut counts, mut now) = (Recent::default(), Counts::default(), Instant::now());
        let mut pass = |recent: &mut Recent, writes: u64, slow: u64| {
            counts.volumes.entry(GroupId(7)).or_default().write.requests += writes;
            (counts.commits, counts.slow_commits) = (counts.commits + writes, counts.slow_commits + slow);
            now += WINDOW;
            recent.note(now, counts.clone());
        };
        pass(&mut recent, 1000, 0);
        assert_eq!(recent.loads().count(), 0, "what was before the first look is no rate");
        pass(&mut recent, 50, 50);
        assert_eq!(
            Vec::from_iter(recent.loads().map(|(id, load)| (id, load.writes))),
            [(7, 10.0)]
        );
        pass(&mut recent, 0, 0);
        assert_eq!(
            Vec::from_iter(recent.loads_of(GroupId(7)).iter().map(|load| load.writes)),
            [0.0, 10.0]
        );
        assert!(recent.loads().count() == 0 && !recent.are_writes_slow());
        (0..WINDOWS / 2).for_each(|_| pass(&mut recent, 50, 1));
        assert!(recent.are_writes_slow());
        (0..WINDOWS).for_each(|_| pass(&mut recent, 0, 0));
        assert!(!recent.are_writes_slow() && recent.loads_of(GroupId(7)).is_empty());
    }
}
