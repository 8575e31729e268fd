//! Samples the engine's counters every few seconds, and records the usage of its disks once an hour.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use cairn_api::ids::DiskId;

use crate::clock::now_unix_s;
use crate::files::replace_file;
use crate::metrics::{Counts, SpaceHistory, WINDOW};
use crate::state::Engine;

/// The file in `data_dir` with the history of the disks' usage.
const FILE_NAME: &str = "space.log";

/// Runs until the engine drains.
pub(super) async fn run(engine: &Arc<Engine>) {
    let path: PathBuf = engine.config.data_dir.join(FILE_NAME);
    let kept: Vec<u8> = tokio::fs::read(&path).await.unwrap_or_default();
    *engine.metrics.space() = SpaceHistory::parse(&String::from_utf8_lossy(&kept));
    while !engine.signals.is_draining() {
        let view = engine.meta.view();
        engine
            .metrics
            .forget_volumes(|group| !view.volumes.contains_key(&group));
        drop(view);
        let counts = Counts {
            key_failures: engine.keys.requests().1,
            ..engine.metrics.counts()
        };
        engine.metrics.recent().note(Instant::now(), counts);
        if engine.metrics.space().note(now_unix_s(), &used(engine)) {
            let (path, text): (PathBuf, String) = (path.clone(), engine.metrics.space().to_string());
            let written = tokio::task::spawn_blocking(move || replace_file(&path, &text));
            if let Ok(Ok(Err(error))) = tokio::time::timeout(WINDOW, written).await {
                tracing::warn!(%error, "{FILE_NAME} cannot be written: the history of used space ends with this process");
            }
        }
        tokio::time::sleep(WINDOW).await;
    }
}

/// The used bytes of each disk whose regions have all reported theirs.
fn used(engine: &Engine) -> BTreeMap<DiskId, u64> {
    let mut used: BTreeMap<DiskId, Option<u64>> = BTreeMap::new();
    for view in engine.disks.views().iter().filter(|view| !view.is_gateway()) {
        let Some(disk) = view.id() else { continue };
        let stats = view.serving().map(|(_, thread)| thread.stats());
        let own: Option<u64> = stats
            .filter(|stats| stats.capacity_bytes > 0)
            .map(|stats| stats.used_bytes);
        let sum: &mut Option<u64> = used.entry(disk.whole()).or_insert(Some(0));
        *sum = sum.zip(own).map(|(sum, own)| sum + own);
    }
    used.into_iter().filter_map(|(disk, sum)| Some((disk, sum?))).collect()
}
