//! A cluster of up to three engines on one machine, with the names and ports of `cairn dev`.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use cairn_tests::wait;

use crate::machine::{Daemon, Machine, PATIENCE};

/// Each node's name and zone.
const NODES: [(&str, &str); 3] = [("a", "east"), ("b", "east"), ("c", "west")];

pub(crate) struct Site {
    pub(crate) machine: Machine,
    engines: [Option<Daemon>; 3],
    /// The address at which each engine listens from its next start.
    pub(crate) hosts: [&'static str; 3],
    /// TOML lines with dotted keys, which each engine reads at its next start.
    pub(crate) settings: &'static str,
}

impl Site {
    pub(crate) fn new(machine: Machine, nodes: usize, settings: &'static str) -> Result<Self> {
        let mut site: Self = Self {
            machine,
            engines: [None, None, None],
            hosts: ["127.0.0.1"; 3],
            settings,
        };
        for (node, (name, _)) in NODES.iter().enumerate().take(nodes) {
            site.machine
                .run(&format!("cairn disk format /var/lib/cairn/{name}.img --size 64MiB"))?;
            site.start(node)?;
        }
        let addresses: Vec<String> = (0..nodes).map(|node| format!("127.0.0.1:74{node}0")).collect();
        site.machine
            .run(&format!("cairn cluster init --engine {}", addresses.join(",")))?;
        site.machine.wait_until_healthy()?;
        Ok(site)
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
        wait::until("the engine runs", PATIENCE, || self.machine.run(&probe)).map(drop)
    }

    pub(crate) fn stop(&mut self) {
        self.engines = [None, None, None];
    }

    /// Creates a volume of 16 MiB with one replica and 2 MiB of data.
    pub(crate) fn create(&self, volume: &str) -> Result<()> {
        self.machine
            .run(&format!("cairn volume create {volume} --size 16MiB --replicas 1"))?;
        self.write(volume, 2)
    }

    /// Overwrites the start of a volume with random data.
    pub(crate) fn write(&self, volume: &str, mebibytes: u32) -> Result<()> {
        let line: String =
            format!("head -c {mebibytes}M /dev/urandom >random; nbdcopy -C1 random nbd://127.0.0.1:7403/{volume}");
        self.machine.run(&line)?;
        self.machine.wait_until_detached(volume)
    }

    /// Returns the checksum of an export's content.
    pub(crate) fn checksum(&self, export: &str) -> Result<String> {
        self.machine.run(&format!(
            "nbdcopy -C1 nbd://127.0.0.1:7403/{export},access=read content; cksum <content"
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
