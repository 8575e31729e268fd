//! The cluster of one measurement: real engines with TLS, each in its own network namespace and on a modelled disk.

use std::io::BufReader;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, ExitStatus, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_tests::{Binaries, Cluster, ClusterOptions, Engine, Tool, stalls, wait};

use super::caps::{DiskCaps, KIB, Profile};
use super::disk::Disk;
use super::network::{CLIENT, NODES, Network, SPARE};
use super::status::Status;
use super::writer::{Shape, Writer};

/// For every step that is not measured.
pub(super) const SETUP_LIMIT: Duration = Duration::from_secs(60);
/// The data port is not listed, so it refuses links without TLS.
const SETTINGS: &str = "allow_insecure_network = [\"control\", \"metrics\", \"nbd\"]\n";
/// With two replicas, this node has the witnesses.
const WITNESS: usize = 2;

/// What a testbed is made of.
#[derive(Clone)]
pub(super) struct Setup {
    pub(super) profile: Profile,
    pub(super) replicas: u32,
    pub(super) binaries: Binaries,
    /// The programs of an earlier release, which engines start with.
    pub(super) before: Option<Binaries>,
}

impl Setup {
    pub(super) const fn has_witness(&self) -> bool {
        self.replicas == 2
    }
}

pub(super) struct Testbed<'a> {
    pub(super) setup: &'a Setup,
    pub(super) status: Status,
    /// It is dropped before its disks and its network.
    pub(super) cluster: Cluster,
    pub(super) network: Network,
    /// The nodes that have the replicas.
    pub(super) members: [usize; 3],
    disks: Vec<Disk>,
}

impl<'a> Testbed<'a> {
    /// Formats the disks. Nothing runs or is capped yet. The logs outlive the testbed.
    pub(super) fn prepare(setup: &'a Setup, dir: PathBuf) -> Result<Self> {
        let network: Network = Network::enter()?;
        let options: ClusterOptions = ClusterOptions {
            engines: NODES,
            dir: Some(dir),
            is_certified: true,
            fabric: Some(Arc::clone(&network.fabric)),
            settings: SETTINGS,
            buffers: None,
            pools: Vec::from_iter((0..NODES).map(|node| match setup.has_witness() && node == WITNESS {
                true => "witness",
                false => "default",
            })),
            ..ClusterOptions::default()
        };
        let first: &Binaries = setup.before.as_ref().unwrap_or(&setup.binaries);
        let mut cluster: Cluster = Cluster::prepare(first, &options)?;
        cluster.keep_files();
        let mut disks: Vec<Disk> = Vec::new();
        for engine in &mut cluster.engines {
            let disk: Disk = Disk::mount()?;
            disk.format(first)?;
            engine.config.disks = vec![disk.path().to_owned()];
            disks.push(disk);
        }
        Ok(Self {
            setup,
            status: Status::new(&cluster.engines)?,
            cluster,
            network,
            members: [0, 1, 2],
            disks,
        })
    }

    /// Gives a stopped engine the programs under test.
    pub(super) fn upgrade(&mut self, node: usize) {
        self.cluster.engines[node] = Engine::new(
            &self.setup.binaries,
            self.cluster.dir(),
            self.cluster.engines[node].config.clone(),
        );
    }

    pub(super) fn name(&self, node: usize) -> String {
        self.cluster.engines[node].config.name.clone()
    }

    pub(super) fn cairn(&self) -> Tool {
        self.cluster.cairn_to(&[CLIENT])
    }

    /// Starts the three members, and creates these volumes on them.
    pub(super) fn start(&mut self, volumes: &[String], volume_bytes: u64) -> Result<()> {
        for node in self.members {
            self.cluster.engines[node].start()?;
            self.cluster.engines[node].wait_healthy(SETUP_LIMIT)?;
        }
        self.cluster
            .cairn_to(&self.members)
            .args(["cluster", "init", "--name", "test"])
            .ok()?;
        for node in self.members {
            self.cluster.engines[node].wait_ready(SETUP_LIMIT)?;
        }
        let (size, count): (String, String) = (volume_bytes.to_string(), self.setup.replicas.to_string());
        for name in volumes {
            let create: [&str; 7] = ["volume", "create", name, "--size", &size, "--replicas", &count];
            stalls::ok(|| self.cluster.cairn().args(create))?;
        }
        self.settle()
    }

    /// The members that have the data.
    fn data_members(&self) -> Vec<usize> {
        let has_data = |node: &usize| !self.setup.has_witness() || *node != WITNESS;
        self.members.into_iter().filter(has_data).collect()
    }

    /// Starts a cluster whose volumes are attached and led on the clients' node, which has the programs under test.
    pub(super) fn start_with_writers(&mut self, count: usize, volume_bytes: u64) -> Result<Vec<Writer>> {
        let volumes: Vec<String> = (0..count).map(|number| format!("v{number}")).collect();
        self.upgrade(CLIENT);
        self.start(&volumes, volume_bytes)?;
        let attach = |name: &String| Writer::attach(&self.cluster.engines[CLIENT].nbd_unix(), name);
        let mut writers: Vec<Writer> = volumes.iter().map(attach).collect::<Result<_>>()?;
        wait::until("leadership follows the clients", SETUP_LIMIT, || {
            for writer in &mut writers {
                writer.write(Shape::sequential(4 * KIB, 1), 4 * KIB)?;
            }
            ensure!(self.status.is_led_by_client()?, "another node leads a volume");
            Ok(())
        })?;
        // The only data follower hands the meta group over when it stops.
        if let (Err(_), &[_, follower]) = (self.follower(), self.data_members().as_slice()) {
            self.stop(follower)?;
            self.cluster.engines[follower].start()?;
        }
        Ok(writers)
    }

    /// Adds the spare node. It has no replicas, because it comes after the volumes.
    pub(super) fn add_spare(&mut self) -> Result<()> {
        let add: Tool = self.cairn().args(["cluster", "add"]);
        let spare: &mut Engine = &mut self.cluster.engines[SPARE];
        spare.start()?;
        spare.wait_healthy(SETUP_LIMIT)?;
        add.arg(spare.control_address()).ok()?;
        spare.wait_ready(SETUP_LIMIT)
    }

    /// Waits for all replicas, and then caps links and disks.
    pub(super) fn cap(&mut self) -> Result<()> {
        self.settle()?;
        self.network.cap(self.setup.profile)?;
        self.disks
            .iter()
            .try_for_each(|disk| disk.cap(self.setup.profile.disk()))
    }

    pub(super) fn uncap_disks(&self) -> Result<()> {
        self.disks.iter().try_for_each(|disk| disk.cap(DiskCaps::default()))
    }

    /// Waits until an idle cluster is healthy.
    pub(super) fn settle(&self) -> Result<()> {
        let is_healthy: bool = self.status.await_healthy(&self.members, Instant::now() + SETUP_LIMIT)?;
        ensure!(
            is_healthy,
            "the volumes are not healthy after {SETUP_LIMIT:?} without writes"
        );
        Ok(())
    }

    /// A member that leads nothing, so that its loss needs no election.
    pub(super) fn follower(&self) -> Result<usize> {
        let is_follower = |node: &usize| *node != CLIENT && self.status.leads_any(*node).is_ok_and(|leads| !leads);
        self.data_members()
            .into_iter()
            .rfind(is_follower)
            .context("every node leads a group")
    }

    /// Kills a member, and removes it as soon as the cluster allows. Its replicas are then rebuilt on the spare.
    pub(super) fn lose(&mut self, node: usize) -> Result<()> {
        self.cluster.engines[node].kill()?;
        self.members = self.members.map(|member| if member == node { SPARE } else { member });
        wait::timed("the lost node is removed", SETUP_LIMIT, || {
            self.cairn()
                .args(["cluster", "remove", &self.name(node)])
                .ok()
                .map(drop)
        })
    }

    /// Stops an engine gracefully.
    pub(super) fn stop(&mut self, node: usize) -> Result<()> {
        let exit: ExitStatus = self.cluster.engines[node].terminate(SETUP_LIMIT)?.0;
        ensure!(exit.success(), "engine {} ended with {exit}", self.name(node));
        Ok(())
    }

    /// Stops all members once they are level, so that their replicas can be exported.
    pub(super) fn shut_down(&mut self) -> Result<()> {
        self.uncap_disks()?;
        self.settle()?;
        self.members.into_iter().try_for_each(|node| self.stop(node))
    }

    /// The command that reads a replica from the disk of a stopped engine. It lacks the destination.
    pub(super) fn export(&self, node: usize, volume: &str) -> Tool {
        Tool::new("timeout")
            .arg(SETUP_LIMIT.as_secs().to_string())
            .arg(&self.setup.binaries.cli)
            .args(["disk", "export", "--config"])
            .args([self.cluster.engines[node].config_path(), self.disks[node].path()])
            .arg(volume)
    }

    /// Shuts down, and compares every replica with what was written. Reads by a client would only check the leader.
    pub(super) fn verify(&mut self, writers: &[Writer]) -> Result<()> {
        self.shut_down().context("the data was not verified")?;
        for node in self.data_members() {
            for writer in writers {
                let mut export: Child = self.export(node, &writer.volume).arg("-").start()?;
                let image: ChildStdout = export.stdout.take().context("the export has no output")?;
                let verdict: Result<()> = writer.verify(BufReader::with_capacity(1 << 20, image));
                let output: Output = export.wait_with_output()?;
                let said: String = String::from_utf8_lossy(&output.stderr).trim().to_owned();
                verdict.with_context(|| format!("{} on node {} ({said})", writer.volume, self.name(node)))?;
                ensure!(output.status.success(), "an export failed: {said}");
            }
        }
        Ok(())
    }
}
