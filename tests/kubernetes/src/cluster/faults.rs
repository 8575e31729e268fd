//! Fault injection for the test cluster.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use cairn_tests::Tool;
use cairn_tests::command::system;
use clap::ValueEnum;
use nix::sys::signal::Signal;

use super::Cluster;
use super::plan::Plan;
use super::processes::Process;
use super::{folder, groups, loops};

/// A fault, or the end of one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Fault {
    /// Cut a node's power: every process there is gone at once
    PowerOff,
    /// Start a node again
    PowerOn,
    /// Put a new machine of the same name in the place of one that is switched off: with blank disks, and nothing that the old one kept
    Renew,
    /// Write a new system image to a node that is switched off: it keeps its disks, and nothing else
    Reinstall,
    /// Give a node that is switched off another address
    Move,
    /// Pull a node's network cable
    Unplug,
    /// Plug it in again
    Plug,
    /// Kill a process of the control plane, such as kube-apiserver; it is started again within a second
    Kill,
    /// Kill a process of the control plane, such as dns, until `start`
    Stop,
    /// Start it again
    Start,
    /// Stop a process of the control plane until `resume`
    Freeze,
    /// Let it go on
    Resume,
}

impl Cluster {
    /// Brings a fault upon a node or a process of the control plane, or ends it.
    pub(crate) fn inflict(&self, fault: Fault, target: &str) -> Result<()> {
        let is_real: bool = self.plan.node(target).is_ok_and(|node| node.is_real);
        ensure!(
            !is_real || !matches!(fault, Fault::Renew | Fault::Reinstall | Fault::Move),
            "{target} is a real node, whose disks and address cannot be replaced"
        );
        match fault {
            Fault::PowerOff => self.power_off(target),
            Fault::PowerOn => self.power_on(target),
            Fault::Renew => self.renew(target),
            Fault::Reinstall => self.reinstall(target),
            Fault::Move => self.give_address(target),
            Fault::Unplug => self.set_port(target, "down"),
            Fault::Plug => self.set_port(target, "up"),
            Fault::Kill => self.control_process(target)?.signal(Signal::SIGKILL),
            Fault::Stop => self.stop(target),
            Fault::Start => fs::remove_file(self.off(target)).with_context(|| format!("{target} was not stopped")),
            Fault::Freeze => self.control_process(target)?.signal(Signal::SIGSTOP),
            Fault::Resume => self.control_process(target)?.signal(Signal::SIGCONT),
        }
    }

    /// Brings the same fault upon each target in turn.
    pub(crate) fn inflict_on_each(&self, fault: Fault, targets: &[impl AsRef<str>]) -> Result<()> {
        let mut targets = targets.iter();
        targets.try_for_each(|target| self.inflict(fault, target.as_ref()))
    }

    /// Except on a real node, the page cache survives, so this tells of failing over, not of durability.
    fn power_off(&self, node: &str) -> Result<()> {
        let node = self.plan.node(node)?;
        let process = self.node_process(node)?;
        File::create(self.off(&node.name()))?;
        process.end()?;
        // Those of a real node would be gone as well.
        let before = serde_json::from_slice(&fs::read(self.plan.dir.join("loops.json"))?)?;
        loops::detach_orphans(&before)?;
        folder::detach_kept(&self.plan.node_dir(node))?;
        groups::remove(&groups::name(&self.plan, node))
    }

    /// Its images stay: a registry would have them.
    fn reinstall(&self, node: &str) -> Result<()> {
        let node = self.plan.node(node)?;
        ensure!(
            self.off(&node.name()).exists(),
            "{} is on: switch it off first",
            node.name()
        );
        let kept = self.plan.node_dir(node).join(folder::KEPT);
        for place in ["var/lib/cairn", "var/lib/kubelet"] {
            match fs::remove_dir_all(kept.join(place)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                other => other?,
            }
        }
        Ok(())
    }

    fn renew(&self, node: &str) -> Result<()> {
        self.reinstall(node)?;
        for disk in &self.plan.node(node)?.disks {
            let device = PathBuf::from("/dev").join(&disk.device);
            Tool::new(system("blkdiscard")).arg("--force").arg(device).ok()?;
        }
        Ok(())
    }

    /// The others learn the new way to its pods, as from a cloud's network.
    fn give_address(&self, name: &str) -> Result<()> {
        ensure!(self.off(name).exists(), "{name} is on: switch it off first");
        // Not this process's own plan, which may be from before an earlier move.
        let mut plan = Plan::read(&self.plan.dir)?.context("there is no cluster")?;
        let moved = plan.nodes.iter_mut().find(|node| node.name() == name);
        let moved = moved.with_context(|| format!("there is no node {name}"))?;
        moved.moves += 1;
        let route = format!("route replace {} via {}", moved.pods(), moved.address());
        plan.write()?;
        let ip = system("ip");
        self.tool(&ip)?.args(route.split(' ')).ok()?;
        for other in plan.nodes.iter().filter(|node| node.name() != name) {
            // One that is off learns it when it starts.
            if let Ok(words) = self.on_node(&other.name()) {
                let there = Tool::new(&words[0]).args(&words[1..]).arg(&ip);
                there.args(route.split(' ')).ok()?;
            }
        }
        Ok(())
    }

    fn power_on(&self, node: &str) -> Result<()> {
        let name = self.plan.node(node)?.name();
        match fs::remove_file(self.off(&name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => bail!("{name} is on"),
            other => Ok(other?),
        }
    }

    fn set_port(&self, node: &str, state: &str) -> Result<()> {
        let port = self.plan.node(node)?.port();
        self.tool(&system("ip"))?.args(["link", "set", &port, state]).ok()?;
        Ok(())
    }

    fn stop(&self, program: &str) -> Result<()> {
        let process: Process = self.control_process(program)?;
        File::create(self.off(program))?;
        process.end()
    }

    fn control_process(&self, program: &str) -> Result<Process> {
        let process: Option<Process> = self.control_plane()?.child(program);
        process.with_context(|| format!("the control plane runs no {program}"))
    }

    /// While this file is there, the service of this name is left alone.
    pub(crate) fn off(&self, service: &str) -> PathBuf {
        self.plan.dir.join("off").join(service)
    }
}
