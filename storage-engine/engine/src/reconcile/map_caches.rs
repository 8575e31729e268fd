//! Resizes the block map caches when disks are added or removed, or the memory limit changes, and warns of caches that are too small.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_api::units::ByteSize;

use crate::disks::DiskSet;
use crate::disks::DiskStats;
use crate::ram::Allowance;
use crate::state::Engine;

/// The pause between two passes. A new disk's cache starts empty, so the others need not shrink sooner.
const PAUSE: Duration = Duration::from_secs(5);

/// Runs until the engine drains.
pub(super) async fn run(engine: &Engine) {
    let mut logged: Option<Allowance> = None;
    let mut warnings = Warnings::default();
    while !engine.signals.is_draining() {
        if let Some(allowance) = engine.allowance() {
            if logged.replace(allowance) != Some(allowance) {
                let (limit, budget): (ByteSize, ByteSize) =
                    (ByteSize(allowance.limit_bytes), ByteSize(allowance.budget_bytes));
                tracing::info!(%limit, %budget, "the engine's memory");
            }
            resize(&engine.disks, allowance);
            warnings.check(engine, allowance);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn resize(disks: &DiskSet, allowance: Allowance) {
    let shares: BTreeMap<DiskId, u64> = disks.map_shares(allowance);
    for (disk, thread) in disks.serving() {
        // A blocked thread is skipped, or commands would pile up in its queue.
        if let Some(&bytes) = shares.get(&disk)
            && bytes != thread.stats().map_bytes_max
            && !thread.is_unresponsive()
        {
            thread.set_map_memory(bytes);
        }
    }
}

/// The warnings that were already logged.
#[derive(Default)]
struct Warnings {
    short: BTreeSet<DiskId>,
    is_over_budget: bool,
}

impl Warnings {
    fn check(&mut self, engine: &Engine, allowance: Allowance) {
        let before: BTreeSet<DiskId> = std::mem::take(&mut self.short);
        let mut used_bytes: u64 = 0;
        for (disk, thread) in engine.disks.serving() {
            let stats: DiskStats = thread.stats();
            used_bytes += stats.map_bytes + stats.arena_bytes;
            if stats.map_shortfall_bytes() > 0 && self.short.insert(disk) && !before.contains(&disk) {
                tracing::warn!(
                    %disk, cache = %ByteSize(stats.map_bytes_max), shortfall = %ByteSize(stats.map_shortfall_bytes()),
                    "the block map cache is too small for the disk's data: see `cairn runbook MapMemoryLow`"
                );
            }
        }
        if (1..used_bytes).contains(&allowance.budget_bytes) && !std::mem::replace(&mut self.is_over_budget, true) {
            tracing::warn!(
                used = %ByteSize(used_bytes), budget = %ByteSize(allowance.budget_bytes),
                "caches and buffers exceed the memory budget: allow 1 GiB per disk or region in `memory_budget`, or in the \
                 pod's memory request"
            );
        }
    }
}
