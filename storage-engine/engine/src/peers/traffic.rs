//! The engines' counters of their clients' requests, for metering and for finding idle volumes.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_catalogue::{Catalogue, Counter, Meter, Reading, VolumeRecord};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Request;

use super::gather;
use crate::files::replace_file;
use crate::state::Engine;

const TIMEOUT: Duration = Duration::from_secs(3);
/// The file in `data_dir` that keeps the counters while the engine is stopped.
const FILE_NAME: &str = "traffic.json";

/// The process number, and the id, requests and bytes of each volume.
type Saved = (u64, Vec<[u64; 3]>);

pub(crate) fn own(engine: &Engine) -> api::Traffic {
    let api::Traffic { process, mut volumes } =
        engine
            .metrics
            .earlier_traffic
            .get()
            .cloned()
            .unwrap_or_else(|| api::Traffic {
                process: engine.openings.process(),
                volumes: HashMap::new(),
            });
    for (group, own) in engine.metrics.traffic() {
        let sum: &mut api::VolumeTraffic = volumes.entry(group.get()).or_default();
        sum.requests += own.read.requests + own.write.requests;
        sum.bytes += own.read.bytes + own.write.bytes;
    }
    for (group, moves) in engine.metrics.moves() {
        volumes.entry(group.get()).or_default().requests += moves;
    }
    for group in engine.metrics.connected() {
        volumes.entry(group.get()).or_default().open = true;
    }
    api::Traffic { process, volumes }
}

/// Leaves the counters to the next process, so that a restart loses no requests that were not sampled yet.
pub(crate) async fn save(engine: &Engine) {
    let (view, api::Traffic { process, volumes }) = (engine.meta.view(), own(engine));
    if engine.config.usage_interval_s == 0 {
        return;
    }
    let kept = volumes
        .into_iter()
        .filter(|(group, _)| view.volumes.contains_key(&GroupId(*group)));
    let saved: Saved = (
        process,
        kept.map(|(group, own)| [group, own.requests, own.bytes]).collect(),
    );
    let path: PathBuf = engine.config.data_dir.join(FILE_NAME);
    let written = spawn_blocking(move || replace_file(&path, &serde_json::json!(saved).to_string()));
    if !matches!(timeout(TIMEOUT, written).await, Ok(Ok(Ok(())))) {
        tracing::warn!("{FILE_NAME} cannot be written: requests since the last sample are not metered");
    }
}

/// Restores the saved counters, under their process number. The file is removed, since a crash would make it stale.
pub(crate) fn resume(engine: &Engine) {
    let path: PathBuf = engine.config.data_dir.join(FILE_NAME);
    if let Ok(bytes) = std::fs::read(&path)
        && std::fs::remove_file(&path).is_ok()
        && let Ok((process, rows)) = serde_json::from_slice::<Saved>(&bytes)
    {
        let volume = |[group, requests, bytes]: [u64; 3]| {
            (
                group,
                api::VolumeTraffic {
                    requests,
                    bytes,
                    open: false,
                },
            )
        };
        engine.metrics.earlier_traffic.get_or_init(|| api::Traffic {
            process,
            volumes: rows.into_iter().map(volume).collect(),
        });
    }
}

/// The request counters of all engines, by volume.
pub(crate) struct ClusterTraffic {
    pub(crate) volumes: BTreeMap<u64, Reading>,
    pub(crate) has_all_engines: bool,
}

impl ClusterTraffic {
    pub(crate) async fn gather(engine: &Arc<Engine>) -> Self {
        let mut told: Vec<(String, Option<api::Traffic>)> = gather::others(
            engine,
            &Request::new(api::GetTrafficRequest {}),
            TIMEOUT,
            |mut client, request| Box::pin(async move { client.get_traffic(request).await }),
        )
        .await;
        told.push((engine.config.name.clone(), Some(own(engine))));
        let mut all = Self {
            volumes: BTreeMap::new(),
            has_all_engines: told.iter().all(|(_, traffic)| traffic.is_some()),
        };
        for (node, traffic) in told {
            let api::Traffic { process, volumes } = traffic.unwrap_or_default();
            for (group, api::VolumeTraffic { requests, bytes, open }) in volumes {
                let reading: &mut Reading = all.volumes.entry(group).or_default();
                reading.counters.insert(
                    node.clone(),
                    Counter {
                        process,
                        requests,
                        bytes,
                    },
                );
                reading.is_open |= open;
            }
        }
        all
    }

    pub(crate) fn is_open(&self, volume: &VolumeRecord) -> bool {
        self.volumes
            .get(&volume.group.get())
            .is_some_and(|reading| reading.is_open)
    }

    /// The volume's usage meter, if the volume has had no request since the meter's last sample.
    pub(crate) fn idle<'a>(&self, catalogue: &'a Catalogue, volume: &VolumeRecord) -> Option<&'a Meter> {
        let meter: &Meter = catalogue.accounts.meters.as_ref()?.volumes.get(&volume.group.get())?;
        self.volumes
            .get(&volume.group.get())
            .is_none_or(|now| meter.served(&now.counters).0 == 0)
            .then_some(meter)
    }
}
