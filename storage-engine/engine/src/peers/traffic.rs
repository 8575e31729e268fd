//! The engines' counters of their clients' requests, for metering and for finding idle volumes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_catalogue::{Catalogue, Counter, Meter, Reading, VolumeRecord};
use tonic::Request;

use super::gather;
use crate::state::Engine;

const PATIENCE: Duration = Duration::from_secs(3);

pub(crate) fn own(engine: &Engine) -> api::Traffic {
    let mut volumes: HashMap<u64, api::VolumeTraffic> = HashMap::new();
    for (group, own) in engine.metrics.traffic() {
        volumes.insert(
            group.get(),
            api::VolumeTraffic {
                requests: own.read.requests + own.write.requests,
                bytes: own.read.bytes + own.write.bytes,
                open: false,
            },
        );
    }
    for group in engine.metrics.connected() {
        volumes.entry(group.get()).or_default().open = true;
    }
    api::Traffic {
        process: engine.openings.process,
        volumes,
    }
}

/// Those of all engines.
pub(crate) struct ClusterTraffic {
    pub(crate) volumes: BTreeMap<u64, Reading>,
    pub(crate) has_all_engines: bool,
}

impl ClusterTraffic {
    pub(crate) async fn gather(engine: &Arc<Engine>) -> Self {
        let mut told: Vec<(String, Option<api::Traffic>)> = gather::others(
            engine,
            &Request::new(api::GetTrafficRequest {}),
            PATIENCE,
            |mut client, request| Box::pin(async move { client.get_traffic(request).await }),
        )
        .await;
        told.push((engine.config.name.clone(), Some(own(engine))));
        let mut all: Self = Self {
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

    /// The volume's meter, unless it has had a request since that was read.
    pub(crate) fn idle<'a>(&self, catalogue: &'a Catalogue, volume: &VolumeRecord) -> Option<&'a Meter> {
        let meter: &Meter = catalogue.accounts.meters.as_ref()?.volumes.get(&volume.group.get())?;
        self.volumes
            .get(&volume.group.get())
            .is_none_or(|now| meter.served(&now.counters).0 == 0)
            .then_some(meter)
    }
}
