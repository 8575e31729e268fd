//! The measurements on one cluster.

use std::collections::BTreeMap;
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_api::control::control_client::ControlClient;
use cairn_api::control::{self as api, Health, Volume};
use cairn_client::watch::VolumeWatch;
use cairn_tests::cluster::ClusterOptions;
use cairn_tests::engine::Engine;
use cairn_tests::metrics::Page;
use cairn_tests::{Binaries, Cluster, procfs, wait};
use serde::Serialize;
use tokio::runtime::Runtime;
use tonic::transport::Channel;

use super::sockets;

/// The others join one by one: the links of all at once are too much for one machine.
const FOUNDERS_MAX: u8 = 10;
/// Creations at a time.
const CREATORS: usize = 8;
const CHANGES: u32 = 10;
/// So that no two changes travel together.
const CHANGE_PAUSE: Duration = Duration::from_millis(1100);
/// Until new volumes hibernate.
pub(super) const SETTLE: Duration = Duration::from_secs(12);
const LOST_AFTER_S: u64 = 10;
const TIMEOUT: Duration = Duration::from_secs(1800);

/// What idling costs the median engine, and the most expensive one.
#[derive(Serialize)]
pub(super) struct Idle {
    pub(super) core_percent: f64,
    pub(super) core_percent_max: f64,
    /// Of all engines together.
    pub(super) core_percent_sum: f64,
    /// TCP segments with data that it sends.
    pub(super) packets_per_s: f64,
    /// Resident, without buffers and maps.
    pub(super) memory_mib_max: f64,
}

/// From the kill of an engine, including the time until it counts as lost.
#[derive(Serialize)]
pub(super) struct Rebuild {
    pub(super) replicas: u32,
    pub(super) seconds: f64,
}

/// The average of a batch.
#[derive(Clone, Copy, Default)]
pub(super) struct Creation {
    /// Of all engines, including their idling meanwhile.
    pub(super) cpu_ms: f64,
    pub(super) elapsed_ms: f64,
}

pub(super) struct Herd {
    cluster: Cluster,
    options: ClusterOptions,
    runtime: Runtime,
    watch: VolumeWatch,
    client: ControlClient,
}

/// The median and the maximum.
fn spread(values: impl Iterator<Item = f64>) -> (f64, f64) {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    (sorted[sorted.len() / 2], sorted[sorted.len() - 1])
}

fn memory_mib(engine: &Engine) -> Result<f64> {
    let (resident, page): (u64, Page) = (
        procfs::resident_bytes(engine.pid()?)?,
        Page::fetch(engine.config.at(engine.config.metrics))?,
    );
    // Registered buffers are pinned, so all of them are resident.
    let apart: f64 = ["cairn_arena_bytes", "cairn_map_memory_bytes"]
        .into_iter()
        .filter_map(|name| page.sum(name))
        .sum();
    Ok((resident as f64 - apart) / f64::from(1 << 20))
}

impl Herd {
    pub(super) fn start(binaries: &Binaries, engines: u8) -> Result<Self> {
        let options: ClusterOptions = ClusterOptions {
            engines: engines.min(FOUNDERS_MAX).into(),
            disk_bytes: (8192 / u64::from(engines)).max(256) << 20,
            lost_after_s: Some(LOST_AFTER_S),
            balance_after_s: Some(86_400),
            buffers: None,
            ..ClusterOptions::default()
        };
        let (cluster, runtime): (Cluster, Runtime) = (Cluster::start(binaries, &options)?, Runtime::new()?);
        let channel: Channel = runtime
            .block_on(Channel::from_shared(format!("http://{}", cluster.engines[0].control_address()))?.connect())?;
        let mut herd: Self = Self {
            cluster,
            options,
            runtime,
            watch: VolumeWatch::default(),
            client: ControlClient::new(channel).max_decoding_message_size(usize::MAX),
        };
        herd.until("the meta group is complete", |health| {
            engines < 5 || health.nodes.iter().filter(|node| node.meta_member).count() == 5
        })?;
        (FOUNDERS_MAX..engines).try_for_each(|_| herd.cluster.add_engine(&herd.options).map(drop))?;
        Ok(herd)
    }

    fn health(&self) -> Result<Health> {
        Ok(self
            .runtime
            .block_on(self.client.clone().get_health(api::GetHealthRequest::default()))?
            .into_inner())
    }

    /// Waits until something holds and no replica moves.
    fn until(&self, what: &str, holds: impl Fn(&Health) -> bool) -> Result<()> {
        wait::timed(what, TIMEOUT, || {
            sleep(Duration::from_millis(500));
            let health: Health = self.health()?;
            ensure!(
                health.moves == 0 && holds(&health),
                "{} moves, {:?}",
                health.moves,
                health.waiting.first()
            );
            Ok(())
        })
    }

    /// All volumes, once they are healthy.
    fn healthy_volumes(&self) -> Result<Vec<Volume>> {
        wait::timed("all volumes are healthy", TIMEOUT / 10, || {
            let volumes: Vec<Volume> = self
                .runtime
                .block_on(self.client.clone().list_volumes(api::ListVolumesRequest::default()))?
                .into_inner()
                .volumes;
            let unhealthy: Option<&Volume> = volumes.iter().find(|volume| volume.health != "healthy");
            ensure!(unhealthy.is_none(), "{unhealthy:?}");
            Ok(volumes)
        })
    }

    /// Waits until the watch shows that all is well, and sends nothing more; or that not all is.
    fn check_watch(&mut self, is_well: bool) -> Result<()> {
        let count: Option<usize> = is_well
            .then(|| self.healthy_volumes())
            .transpose()?
            .map(|all| all.len());
        wait::timed("the watch is up to date", TIMEOUT / 10, || {
            sleep(Duration::from_secs(2));
            let (mut next, mut sent): (Option<api::WatchVolumesRequest>, usize) = (Some(self.watch.begin()), 0);
            while let Some(request) = next {
                let page: api::WatchVolumesReply =
                    self.runtime.block_on(self.client.watch_volumes(request))?.into_inner();
                sent += page.volumes.len();
                next = self.watch.take(page);
            }
            let volumes: Vec<Volume> = self.watch.volumes();
            let healthy: usize = volumes.iter().filter(|volume| volume.health == "healthy").count();
            ensure!(
                count.map_or(healthy < volumes.len(), |count| healthy == count && sent == 0),
                "{healthy} are healthy, {sent} were sent"
            );
            Ok(())
        })
    }

    /// A figure of each running engine.
    fn each(&self, read: fn(u32) -> Result<u64>) -> Result<BTreeMap<u32, f64>> {
        self.cluster
            .engines
            .iter()
            .flat_map(Engine::pid)
            .map(|pid| Ok((pid, read(pid)? as f64)))
            .collect()
    }

    /// Of all running engines.
    pub(super) fn cpu_us(&self) -> Result<f64> {
        Ok(self.each(procfs::cpu_us)?.values().sum())
    }

    /// Creates volumes with names as long as those of PVCs, and returns what each took.
    pub(super) fn create(&self, numbers: Range<u32>) -> Result<Creation> {
        let create = |number: u32| {
            let name: String = format!("pvc-{:08x}-{number:027}", number.reverse_bits());
            let request = api::CreateVolumeRequest {
                name,
                size_bytes: 1 << 20,
                replicas: 3,
                ..Default::default()
            };
            wait::until("a volume is created", TIMEOUT / 10, || {
                Ok(self
                    .runtime
                    .block_on(self.client.clone().create_volume(request.clone()))?)
            })
            .map(drop)
        };
        let (before, began): (f64, Instant) = (self.cpu_us()?, Instant::now());
        std::thread::scope(|scope| {
            let shares = (0..CREATORS).map(|first| numbers.clone().skip(first).step_by(CREATORS));
            let creators = Vec::from_iter(shares.map(|mut share| scope.spawn(move || share.try_for_each(create))));
            creators
                .into_iter()
                .try_for_each(|creator| creator.join().ok().context("a creator has panicked")?)
        })?;
        Ok(Creation {
            cpu_ms: (self.cpu_us()? - before) / 1000.0 / numbers.len() as f64,
            elapsed_ms: began.elapsed().as_secs_f64() * 1000.0 / numbers.len() as f64,
        })
    }

    pub(super) fn idle(&mut self, seconds: u64) -> Result<Idle> {
        sleep(SETTLE);
        let sample = || {
            anyhow::Ok((
                sockets::by_process("data_segs_out", "")?,
                self.each(procfs::cpu_us)?,
                Instant::now(),
            ))
        };
        let before = sample()?;
        sleep(Duration::from_secs(seconds));
        let after = sample()?;
        let rate = |first: &BTreeMap<u32, f64>, last: &BTreeMap<u32, f64>| {
            spread(
                after
                    .1
                    .keys()
                    .map(|pid| (last[pid] - first[pid]) / (after.2 - before.2).as_secs_f64()),
            )
        };
        let (median_us, most_us): (f64, f64) = rate(&before.1, &after.1);
        let memory: Result<Vec<f64>> = self
            .cluster
            .engines
            .iter()
            .filter(|engine| engine.pid().is_ok())
            .map(memory_mib)
            .collect();
        let memory_mib_max: f64 = spread(memory?.into_iter()).1;
        let packets_per_s: f64 = rate(&before.0, &after.0).0;
        self.check_watch(true)?;
        Ok(Idle {
            core_percent: median_us / 1e4,
            core_percent_max: most_us / 1e4,
            core_percent_sum: after.1.iter().map(|(pid, us)| us - before.1[pid]).sum::<f64>()
                / (after.2 - before.2).as_secs_f64()
                / 1e4,
            packets_per_s,
            memory_mib_max,
        })
    }

    /// An engine with replicas that is outside the meta group, and is not the one that is called.
    pub(super) fn outsider(&self) -> Result<Option<usize>> {
        let health: Health = self.health()?;
        let is_fit = |engine: &Engine| {
            health
                .nodes
                .iter()
                .any(|node| node.name == engine.config.name && !node.meta_member && node.replicas > 0)
        };
        Ok((1..self.cluster.engines.len()).find(|index| is_fit(&self.cluster.engines[*index])))
    }

    /// What an engine receives from the others' control ports, beyond the usual, when a label of one of its volumes changes.
    pub(super) fn change_bytes(&self, engine: usize) -> Result<f64> {
        let (engine, health): (&Engine, Health) = (&self.cluster.engines[engine], self.health()?);
        let id: &str = &health
            .nodes
            .iter()
            .find(|node| node.name == engine.config.name)
            .context("no such node")?
            .node_id;
        let is_there = |volume: &Volume| volume.replicas.iter().any(|replica| replica.node_id == id);
        let name: String = self
            .healthy_volumes()?
            .into_iter()
            .find(is_there)
            .context("the engine has no volume")?
            .name;
        let ports: Vec<String> = self
            .cluster
            .engines
            .iter()
            .map(|other| format!("dport = :{}", other.config.control))
            .collect();
        let received = || anyhow::Ok(sockets::by_process("bytes_received", &ports.join(" or "))?[&engine.pid()?]);
        let first: f64 = received()?;
        sleep(CHANGE_PAUSE * CHANGES);
        let second: f64 = received()?;
        for number in 0..CHANGES {
            let request = api::UpdateVolumeRequest {
                name: name.clone(),
                labels: [("change".to_owned(), number.to_string())].into(),
                ..Default::default()
            };
            self.runtime.block_on(self.client.clone().update_volume(request))?;
            sleep(CHANGE_PAUSE);
        }
        Ok((received()? - second - (second - first)) / f64::from(CHANGES))
    }

    /// Kills an engine. Afterwards it is removed and a new one joins, so that later creations find the same cluster as the first.
    pub(super) fn rebuild(&mut self, engine: usize) -> Result<Rebuild> {
        let name: String = self.cluster.engines[engine].config.name.clone();
        let left = |health: &Health| {
            health
                .nodes
                .iter()
                .find(|node| node.name == name)
                .map_or(0, |node| node.replicas)
        };
        let (replicas, began): (u32, Instant) = (left(&self.health()?), Instant::now());
        self.cluster.engines[engine].kill()?;
        self.check_watch(false)?;
        self.until("its replicas are rebuilt", |health| left(health) == 0)?;
        let seconds: f64 = began.elapsed().as_secs_f64();
        self.check_watch(true)?;
        wait::until("it is removed", TIMEOUT / 10, || {
            let is_there: bool = self.health()?.nodes.iter().any(|node| node.name == name);
            is_there
                .then(|| self.cluster.cairn().args(["cluster", "remove", &name]).ok())
                .transpose()
        })?;
        self.cluster.add_engine(&self.options)?;
        Ok(Rebuild { replicas, seconds })
    }
}
