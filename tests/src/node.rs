//! A node as the CSI driver sees one: folders and mounts that outlive the driver, and are gone with the test.
//!
//! The driver's mounts are made in a mount namespace that a sleeping process holds. This process looks into it by way of `/proc`.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::binaries::Binaries;
use crate::cluster::Cluster;
use crate::command::Tool;
use crate::engine::Engine;
use crate::{ports, wait};

/// The node, and its driver while that runs.
#[derive(Debug)]
pub struct Node {
    name: String,
    dir: PathBuf,
    program: PathBuf,
    engine: String,
    nbd_socket: PathBuf,
    /// The engine's network namespace, if it has one.
    network: Option<PathBuf>,
    /// Holds the mounts.
    holder: Child,
    driver: Option<Child>,
}

/// Writes certificates for the shared filesystems of these nodes into `dir`, and names the files as the operator does.
pub fn certify(cluster: &Cluster, nodes: &[&str], dir: &Path) -> Result<()> {
    let authority: PathBuf = cluster.dir().join("authority");
    cluster.make_authority(&authority, "test")?;
    for node in nodes {
        cluster.issue(&format!("engine/{node}"), &authority, dir)?;
        for file in ["certificate.pem", "key.pem"] {
            fs::rename(dir.join(file), dir.join(format!("{node}.{file}")))?;
        }
    }
    Ok(())
}

/// The process ids that a driver has logged with this message.
pub fn logged_ids(log: &str, message: &str) -> Vec<u32> {
    let id = |line: &str| line.split_once(message)?.1.rsplit_once("pid=")?.1.parse().ok();
    log.lines().filter_map(id).collect()
}

impl Node {
    /// A node whose kubelet's folder is `dir/NAME`, and whose engine is this one. The driver does not run yet.
    pub fn new(binaries: &Binaries, dir: &Path, name: &str, engine: &Engine) -> Result<Self> {
        let dir = dir.join(name);
        for folder in ["pods", "plugins_registry"] {
            fs::create_dir_all(dir.join(folder))?;
        }
        let mut holder = Command::new("unshare");
        holder.args([
            "--mount",
            "--uts",
            "--propagation",
            "private",
            "setpriv",
            "--pdeathsig",
            "KILL",
            "sleep",
            "infinity",
        ]);
        let holder = holder.stdin(Stdio::null()).spawn().context("cannot run unshare")?;
        let node = Self {
            name: name.to_owned(),
            dir,
            program: binaries.csi.clone(),
            engine: engine.control_address(),
            nbd_socket: engine.config.socket.clone(),
            network: engine.config.namespace.clone(),
            holder,
            driver: None,
        };
        let own = fs::read_link("/proc/self/ns/mnt")?;
        wait::until("the node has mounts of its own", Duration::from_secs(60), || {
            ensure!(fs::read_link(node.process().join("ns/mnt"))? != own, "not yet");
            let program = fs::read_to_string(node.process().join("comm"))?;
            ensure!(program.trim() == "sleep", "{program}");
            Ok(())
        })?;
        Tool::new("nsenter")
            .args([
                &format!("--uts={}/ns/uts", node.process().display()),
                "sh",
                "-c",
                "echo \"$0\" >/proc/sys/kernel/hostname",
                name,
            ])
            .ok()?;
        Ok(node)
    }

    fn process(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}", self.holder.id()))
    }

    /// Where this process sees what the node has at `path`.
    pub fn see(&self, path: &Path) -> PathBuf {
        self.process().join("root").join(path.strip_prefix("/").unwrap_or(path))
    }

    /// The kubelet's folder.
    pub fn kubelet_dir(&self) -> &Path {
        &self.dir
    }

    /// The driver's socket.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("plugins/csi.cairn.storage/csi.sock")
    }

    /// A program that runs among the node's mounts.
    pub fn run(&self, program: &str) -> Tool {
        Tool::new("nsenter").args([&format!("--mount={}/ns/mnt", self.process().display()), "--", program])
    }

    /// Uses another release's driver from its next start on.
    pub fn install(&mut self, binaries: &Binaries) {
        self.program.clone_from(&binaries.csi);
    }

    /// Starts the driver, and waits until it listens.
    pub fn start_driver(&mut self, args: &[&str]) -> Result<()> {
        self.start_driver_with(args, &[])
    }

    /// The same, with variables in its environment.
    pub fn start_driver_with(&mut self, args: &[&str], variables: &[(&str, &str)]) -> Result<()> {
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.dir.join("driver.log"))?;
        self.start_driver_logging_to(log.into(), args, variables)
    }

    /// The same, with its output sent to `log`.
    pub fn start_driver_logging_to(&mut self, log: OwnedFd, args: &[&str], variables: &[(&str, &str)]) -> Result<()> {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--mount={}/ns/mnt", self.process().display()))
            .arg(format!("--uts={}/ns/uts", self.process().display()))
            .args(self.network.iter().map(|path| format!("--net={}", path.display())))
            .arg("--");
        command
            .arg(&self.program)
            .args(["node", "--name", &self.name, "--engine", &self.engine]);
        command
            .arg("--kubelet-dir")
            .arg(&self.dir)
            .arg("--nbd-socket")
            .arg(&self.nbd_socket);
        command
            .args(["--health", &format!("127.0.0.1:{}", ports::free()?)])
            .args(args)
            .envs(variables.iter().copied());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.driver = Some(command.spawn()?);
        wait::until("the driver listens", Duration::from_secs(20), || {
            let driver = self.driver.as_mut().context("no driver")?;
            ensure!(driver.try_wait()?.is_none(), "it has ended");
            std::os::unix::net::UnixStream::connect(self.socket())
                .map(|_| ())
                .context("no socket")
        })
        .with_context(|| self.log())
    }

    /// Whether the driver has exited, or was never started.
    pub fn has_driver_ended(&mut self) -> Result<bool> {
        match &mut self.driver {
            Some(driver) => Ok(driver.try_wait()?.is_some()),
            None => Ok(true),
        }
    }

    /// SIGKILL to the driver, and to nothing that it has started.
    pub fn kill_driver(&mut self) -> Result<()> {
        if let Some(mut driver) = self.driver.take() {
            driver.kill()?;
            driver.wait()?;
        }
        Ok(())
    }

    /// SIGTERM to the driver. Waits for its end.
    pub fn stop_driver(&mut self) -> Result<()> {
        let mut driver: Child = self.driver.take().context("no driver")?;
        kill(Pid::from_raw(driver.id().try_into()?), Signal::SIGTERM)?;
        ensure!(driver.wait()?.success(), "the driver has failed");
        Ok(())
    }

    /// SIGKILL to the driver and its keepers. The driver may not end before its devices have.
    pub fn kill_driver_and_keepers(&mut self) -> Result<()> {
        self.driver.iter_mut().try_for_each(Child::kill)?;
        for id in self.volumes().filter_map(|volume| Self::keeper_in(&volume.path())) {
            let _ = kill(Pid::from_raw(id.try_into()?), Signal::SIGKILL);
        }
        self.kill_driver()
    }

    /// What the driver and the keepers of its volumes have said.
    pub fn log(&self) -> String {
        let mut log = fs::read_to_string(self.dir.join("driver.log")).unwrap_or_default();
        for volume in self.volumes() {
            log.push_str(&format!("--- keeper of {}\n", volume.file_name().display()));
            log.push_str(&fs::read_to_string(volume.path().join("keeper.log")).unwrap_or_default());
        }
        log
    }

    /// The directories of the volumes that pods use, and of those that file servers do.
    fn volumes(&self) -> impl Iterator<Item = fs::DirEntry> {
        let lists = ["volumes", "shares/volumes"].map(|dir| fs::read_dir(self.socket().with_file_name(dir)));
        lists.into_iter().flatten().flatten().flatten()
    }

    /// The process ids of all the file servers that it has started.
    pub fn file_servers(&self) -> Vec<u32> {
        logged_ids(&self.log(), "the file server runs")
    }

    /// The process that keeps the volume.
    pub fn keeper(&self, volume: &str) -> Option<u32> {
        Self::keeper_in(&self.socket().with_file_name("volumes").join(volume))
    }

    /// The process that is freezing the volume.
    pub fn freezer(&self, volume: &str) -> Option<u32> {
        Self::process_for("freeze", &self.socket().with_file_name("volumes").join(volume))
    }

    fn keeper_in(dir: &Path) -> Option<u32> {
        Self::process_for("keep", dir)
    }

    fn process_for(mode: &str, dir: &Path) -> Option<u32> {
        let wanted = format!("\0{mode}\0{}\0", dir.display());
        let processes = fs::read_dir("/proc").ok()?.flatten();
        let mut ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        ids.find(|id| fs::read_to_string(format!("/proc/{id}/cmdline")).is_ok_and(|line| line.contains(&wanted)))
    }

    /// The loop devices that the node's volumes have.
    pub fn loop_devices(&self) -> Vec<String> {
        let plans = self
            .volumes()
            .filter_map(|volume| fs::read_to_string(volume.path().join("plan.json")).ok());
        let instances: Vec<String> = plans
            .filter_map(|plan| {
                let plan: serde_json::Value = serde_json::from_str(&plan).ok()?;
                Some(format!("cairn-{}", plan["instance"].as_str()?))
            })
            .collect();
        let blocks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
        // The whole name: other tests' devices have names that are like it.
        let is_ours = |file: &str| {
            let name = Path::new(file.trim().trim_end_matches(" (deleted)")).file_name();
            instances.iter().any(|instance| name == Some(instance.as_ref()))
        };
        let ours = blocks.filter(|block| {
            let backing = fs::read_to_string(block.path().join("loop/backing_file"));
            backing.is_ok_and(|file| is_ours(&file))
        });
        ours.map(|block| format!("/dev/{}", block.file_name().display()))
            .collect()
    }
}

impl Drop for Node {
    /// Ends what a failed test has left. Where nothing is left there is nothing to end.
    fn drop(&mut self) {
        let _ = self.driver.as_mut().map(Child::kill);
        let _ = self.holder.kill();
        let _ = self.holder.wait();
        for device in self.loop_devices() {
            let _ = Tool::new("losetup").args(["--detach", &device]).run();
        }
        let _ = self.kill_driver_and_keepers();
        for id in logged_ids(&self.log(), "the stand-in is ready") {
            // One that has ended may have left its id to another process.
            let line: String = fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
            if line.contains(&*self.dir.to_string_lossy()) {
                let _ = kill(Pid::from_raw(id.cast_signed()), Signal::SIGKILL);
            }
        }
    }
}
