//! The two systems that every run of the suite `raw` measures: the raw disk and a Cairn volume.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use cairn_api::units::ByteSize;
use cairn_reactor::disk::{self, FormatOptions};
use cairn_tests::fio::{Figures, Target};
use cairn_tests::{Binaries, Cluster, ClusterOptions, Engine, stalls};

use super::load::Load;
use super::metrics::metric;
use super::peers::{Peer, Shape, Snapshotting};
use super::report::System;

/// Cairn's programs, and the system that they stand for.
pub(super) type Build = (System, Binaries);

/// A file that was written before.
pub(super) struct Raw(pub(super) PathBuf);

impl Peer for Raw {
    fn system(&self) -> System {
        System::Raw
    }

    fn run(&self, load: &Load) -> Result<Figures> {
        load.fio(Target::File(self.0.display().to_string())).run()
    }

    fn processes(&self) -> Result<Vec<u32>> {
        Ok(Vec::new())
    }

    fn replica(&self) -> Option<u32> {
        None
    }
}

/// A volume, through the socket of the engine that led it first.
pub(super) struct Volume {
    system: System,
    cluster: Cluster,
    leader: usize,
}

impl Volume {
    /// `segment_bytes` replaces the size that suits the disks, which no command can do.
    pub(super) fn start(
        (system, binaries): &Build,
        dir: &Path,
        shape: Shape,
        segment_bytes: Option<u64>,
    ) -> Result<Self> {
        let options = ClusterOptions {
            engines: shape.replicas,
            dir: Some(dir.join(system.name())),
            ..ClusterOptions::for_measuring()
        };
        let mut cluster: Cluster = Cluster::prepare(binaries, &options)?;
        if segment_bytes.is_some() {
            let format: FormatOptions = FormatOptions {
                size: Some(ByteSize(shape.disk_bytes)),
                segment_size: segment_bytes,
                ..FormatOptions::default()
            };
            for path in cluster.engines.iter().flat_map(|engine| &engine.config.disks) {
                disk::format(path, format, |_, _| {})?;
            }
            cluster.found_formatted()?;
        } else {
            cluster.found(shape.disk_bytes)?;
        }
        if *system == System::Witness {
            let size: String = shape.volume_bytes.to_string();
            let words: [&str; 7] = ["volume", "create", "bench", "--size", &size, "--replicas", "2"];
            stalls::ok(|| cluster.cairn().args(words))?;
        } else {
            cluster.create_volume("bench", shape.volume_bytes)?;
        }
        let leader = cluster.leader("bench")?;
        Ok(Self {
            system: *system,
            cluster,
            leader,
        })
    }

    /// Restarts all engines with this `map_memory`, and without the scrub, whose reads would count as a workload's.
    pub(super) fn restart_with(&mut self, map_memory: u64) -> Result<()> {
        for engine in &mut self.cluster.engines {
            engine.terminate(Duration::from_secs(60))?;
            engine.config.map_memory = Some(map_memory);
            engine.config.scrub_rate = Some("0");
        }
        self.cluster.start_engines()?;
        self.cluster.wait_ready()?;
        self.leader = self.cluster.leader("bench")?;
        Ok(())
    }

    fn target(&self) -> Target {
        Target::Nbd(self.cluster.engines[self.leader].unix_uri("bench"))
    }

    /// A metric of the engine that clients use.
    pub(super) fn metric(&self, name: &str) -> Result<f64> {
        metric(&self.cluster.engines[self.leader], name)
    }
}

impl Snapshotting for Volume {
    fn snapshot(&self, name: &str) -> Result<()> {
        stalls::ok(|| {
            self.cluster
                .cairn()
                .args(["snapshot", "create", "bench", "--name", name])
        })
        .map(drop)
    }

    fn delete_snapshot(&self, name: &str) -> Result<()> {
        let words: [&str; 6] = ["snapshot", "delete", "bench", name, "--now", "--no-wait"];
        stalls::ok(|| self.cluster.cairn().args(words)).map(drop)
    }
}

impl Peer for Volume {
    fn system(&self) -> System {
        self.system
    }

    fn run(&self, load: &Load) -> Result<Figures> {
        load.fio(self.target()).run()
    }

    fn processes(&self) -> Result<Vec<u32>> {
        self.cluster.engines.iter().map(Engine::pid).collect()
    }

    fn replica(&self) -> Option<u32> {
        let engines = self.cluster.engines.iter().enumerate();
        let mut followers = engines.filter(|(number, _)| *number != self.leader);
        followers.next().and_then(|(_, engine)| engine.pid().ok())
    }
}
