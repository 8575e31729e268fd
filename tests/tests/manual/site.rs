//! A cluster of up to four engines on one machine, with the names and ports of `cairn dev`.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use cairn_tests::wait;

use crate::machine::{Daemon, Machine, TIMEOUT};

/// Each node's name and zone.
const NODES: [(&str, &str); 4] = [("a", "east"), ("b", "east"), ("c", "west"), ("d", "west")];

pub(crate) struct Site {
    pub(crate) machine: Machine,
    engines: [Option<Daemon>; NODES.len()],
    /// The address at which each engine listens from its next start.
    pub(crate) hosts: [&'static str; NODES.len()],
    /// TOML lines with dotted keys, which each engine reads at its next start.
    pub(crate) settings: &'static str,
}

impl Site {
    pub(crate) fn new(machine: Machine, nodes: usize, settings: &'static str) -> Result<Self> {
        let mut site: Self = Self {
            machine,
            engines: [const { None }; NODES.len()],
            hosts: ["127.0.0.1"; NODES.len()],
            settings,
        };
        (0..nodes).try_for_each(|node| site.install(node))?;
        let addresses: Vec<String> = (0..nodes).map(|node| format!("127.0.0.1:74{node}0")).collect();
        site.machine
            .run(&format!("cairn cluster init --engine {}", addresses.join(",")))?;
        site.machine.wait_until_healthy()?;
        Ok(site)
    }

    /// Starts a stopped or new node with an empty disk and data directory.
    pub(crate) fn install(&mut self, node: usize) -> Result<()> {
        let path: String = format!("/var/lib/cairn/{}", NODES[node].0);
        self.machine.run(&format!(
            "rm -rf {path} {path}.img; cairn disk format {path}.img --size 64MiB"
        ))?;
        self.start(node)
    }

    /// Starts or restarts an engine.
    pub(crate) fn start(&mut self, node: usize) -> Result<()> {
        let (name, zone): (&str, &str) = NODES[node];
        // An address without the last digit of its port.
        let base: String = format!("{}:74{node}", self.hosts[node]);
        let config: String = format!(
            "name = '{name}'\nzone = '{zone}'\ndata_dir = '/var/lib/cairn/{name}'\n{}\n\
             control.listen = '{base}0'\ndata.listen = '{base}1'\nmetrics.listen = '{base}2'\n\
             nbd.listen = '{base}3'\niscsi.listen = '{base}4'\n\
             [[disk]]\npath = '/var/lib/cairn/{name}.img'\nmemory = '8MiB'\n",
            self.settings
        );
        let path: PathBuf = self.machine.home.join(format!("etc/cairn/{name}.toml"));
        self.engines[node] = None;
        fs::write(path, config)?;
        self.engines[node] = Some(
            self.machine
                .start(&format!("cairn-engine --config /etc/cairn/{name}.toml"))?,
        );
        let probe: String = format!("curl -sSf {base}2/healthz");
        wait::until("the engine runs", TIMEOUT, || self.machine.run(&probe)).map(drop)
    }

    pub(crate) fn stop(&mut self) {
        self.engines.fill_with(|| None);
    }

    pub(crate) fn stop_node(&mut self, node: usize) {
        self.engines[node] = None;
    }

    /// Creates a volume of 16 MiB with one replica and 2 MiB of data.
    pub(crate) fn create(&self, volume: &str) -> Result<()> {
        self.machine
            .run(&format!("cairn volume create {volume} --size 16MiB --replicas 1"))?;
        self.write(volume, 2)
    }

    /// Overwrites the start of a volume with random data.
    pub(crate) fn write(&self, volume: &str, mebibytes: u32) -> Result<()> {
        let host: &str = self.hosts[0];
        let line: String =
            format!("head -c {mebibytes}M /dev/urandom >random; nbdcopy -C1 random nbd://{host}:7403/{volume}");
        self.machine.run(&line)?;
        self.machine.wait_until_detached(volume)
    }

    /// Returns the checksum of an export's content.
    pub(crate) fn checksum(&self, export: &str) -> Result<String> {
        self.machine.run(&format!(
            "nbdcopy -C1 nbd://{}:7403/{export},access=read content; cksum <content",
            self.hosts[0]
        ))
    }

    /// Deletes volumes permanently, so that later pages do not list them.
    pub(crate) fn delete(&self, volumes: &[&str]) -> Result<()> {
        for volume in volumes {
            self.machine
                .run(&format!("cairn volume delete {volume} --snapshots --now --force"))?;
        }
        Ok(())
    }
}
