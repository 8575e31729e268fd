//! The two systems that every run of the suite `raw` measures: the raw disk and a Cairn volume.

use std::path::{Path, PathBuf};

use anyhow::Result;
use cairn_tests::fio::{Figures, Target};
use cairn_tests::{Binaries, Cluster, ClusterOptions, Engine};

use super::peers::{Load, Peer};
use super::report::System;
use super::{DISK_BYTES, REGION_BYTES};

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

/// A volume of three replicas, through the socket of the engine that led it first.
pub(super) struct Volume {
    cluster: Cluster,
    leader: usize,
}

impl Volume {
    pub(super) fn start(binaries: &Binaries, dir: &Path) -> Result<Self> {
        let options = ClusterOptions {
            disk_bytes: DISK_BYTES,
            dir: Some(dir.to_owned()),
            ..ClusterOptions::for_measuring()
        };
        let cluster = Cluster::start(binaries, &options)?;
        cluster.create_volume("bench", REGION_BYTES)?;
        let leader = cluster.leader("bench")?;
        Ok(Self { cluster, leader })
    }
}

impl Peer for Volume {
    fn system(&self) -> System {
        System::Cairn
    }

    fn run(&self, load: &Load) -> Result<Figures> {
        let uri = self.cluster.engines[self.leader].unix_uri("bench");
        load.fio(Target::Nbd(uri)).run()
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
