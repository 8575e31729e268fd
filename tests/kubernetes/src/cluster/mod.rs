//! A running test cluster: startup, fault injection and removal. No process owns it; any process
//! can control it through its directory.

mod control;
mod devices;
pub(crate) mod faults;
pub(crate) mod folder;
mod groups;
pub(crate) mod images;
mod launch;
mod loops;
pub(crate) mod machine;
mod node;
pub(crate) mod plan;
pub(crate) mod pod_logs;
mod processes;
pub(crate) mod settings;
mod supervisor;
pub(crate) mod throttle;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use cairn_support::{go, progress};
use cairn_tests::{Tool, wait};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;

pub(crate) use control::{DNS, PROGRAMS as CONTROL_PROGRAMS};
pub(crate) use devices::MODEL as DISK_MODEL;
pub(crate) use launch::{up, up_from};
use plan::{Node, Plan};
use processes::Process;
use supervisor::Service;

/// How long the API server may take to answer, and the nodes to be ready, on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(180);
/// Hidden commands by which this program becomes the first process of a namespace.
const INSIDE: [&str; 2] = ["kube", "inside"];
/// Some twenty Go programs share the CPUs. With these settings they collect garbage less often, and no thread spins looking for work.
const GO_RUNTIME: [(&str, &str); 2] = [("GOGC", "300"), ("GOMAXPROCS", "1")];
/// The file that tells a whole cluster from one whose start failed.
const STARTED: &str = "started";
/// What the control plane is called where nodes have their names.
pub(crate) const CONTROL_PLANE: &str = "control-plane";
/// JSONPath templates for an object's condition `Ready`.
pub(crate) const READY_STATUS: &str = r#"{.status.conditions[?(@.type=="Ready")].status}"#;
pub(crate) const READY_REASON: &str = r#"{.status.conditions[?(@.type=="Ready")].reason}"#;

/// How many times as long everything may take in this process, once it has started a real node: its CPUs may be emulated.
static SLOWDOWN: AtomicU32 = AtomicU32::new(1);

/// How long to wait for what takes `limit` at most on ordinary nodes.
pub(crate) fn with_slowdown(limit: Duration) -> Duration {
    limit * SLOWDOWN.load(Ordering::Relaxed)
}

/// Waits for something, and leaves the processors to it meanwhile: each probe starts a `kubectl`.
pub(crate) fn calmly<T>(what: &str, limit: Duration, mut probe: impl FnMut() -> Result<T>) -> Result<T> {
    let began: Instant = Instant::now();
    let pause = || (began.elapsed() / 8).clamp(Duration::from_secs(1), Duration::from_secs(3));
    wait::until(what, with_slowdown(limit), || {
        probe().inspect_err(|_| thread::sleep(pause()))
    })
}

/// What a cluster is to have.
#[derive(Debug, Clone)]
pub(crate) struct ClusterSpec {
    /// Its folder, absent or empty.
    pub(crate) dir: PathBuf,
    /// How many nodes.
    pub(crate) nodes: u8,
    /// Whether the last of them is [a real node](machine).
    pub(crate) has_real_node: bool,
    /// How many spare disks each of the others has.
    pub(crate) disks: u8,
    /// How large each is.
    pub(crate) disk_bytes: u64,
    /// Archives of images that pods will run.
    pub(crate) images: Vec<PathBuf>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) plan: Plan,
}

impl Cluster {
    /// Starts a cluster of Kubernetes' `programs` and waits until it runs pods. If that fails, what there is of it stays to be looked
    /// at, until [`remove`] is called.
    pub(crate) fn start(programs: PathBuf, spec: &ClusterSpec) -> Result<Self> {
        if spec.has_real_node {
            SLOWDOWN.store(4, Ordering::Relaxed);
        }
        // Who imports them has another working directory; and a wrong name is better told now than when half of the cluster runs.
        let archives = spec.images.iter().map(|path| find(path)).collect::<Result<Vec<_>>>()?;
        let dir = folder::prepare(&spec.dir)?;
        let _busy = folder::lock(&dir)?;
        let plan = Plan {
            nodes: folder::plan_nodes(&dir, spec)?,
            dir,
            programs,
        };
        control::prepare(&plan)?;
        settings::write(&plan)?;
        let off = plan.dir.join("off");
        fs::create_dir_all(&off)?;
        for node in &plan.nodes {
            File::create(off.join(node.name()))?;
        }
        plan.write()?;
        let cluster = Self { plan };
        progress::during("the control plane", |_| cluster.start_control_plane())?;
        let definitions = cluster.plan.programs.join(go::DEFINITIONS);
        let define = cluster
            .kubectl()
            .args(["apply", "--server-side", "-f"])
            .arg(definitions);
        progress::during("the definitions of snapshots", |_| define.ok())?;
        File::create(cluster.plan.dir.join(control::DEFINED))?;
        progress::during("images", |_| cluster.bring_images(&archives))?;
        progress::during(&format!("{} nodes ready", cluster.plan.nodes.len()), |_| {
            for node in &cluster.plan.nodes {
                fs::remove_file(off.join(node.name()))?;
            }
            cluster.wait_ready()
        })?;
        File::create(cluster.plan.dir.join(STARTED))?;
        Ok(cluster)
    }

    /// The cluster that runs in this folder.
    pub(crate) fn open(dir: &Path) -> Result<Self> {
        let plan = match dir.canonicalize() {
            Ok(dir) => Plan::read(&dir)?,
            Err(_) => None,
        };
        let Some(plan) = plan else {
            bail!(
                "there is no cluster in {}: start one with `cargo xtask kube up`",
                dir.display()
            );
        };
        let cluster = Self { plan };
        cluster.control_plane()?;
        Ok(cluster)
    }

    /// Whether its start came to its end.
    pub(crate) fn has_started(&self) -> bool {
        self.plan.dir.join(STARTED).exists()
    }

    /// The first process of the control plane's namespaces.
    pub(crate) fn control_plane(&self) -> Result<Process> {
        Process::with_args(&inside(&self.plan.dir, CONTROL_PLANE)).with_context(|| {
            let dir = self.plan.dir.display();
            format!("the cluster in {dir} does not run any more: remove its rest with `cargo xtask kube down`")
        })
    }

    fn start_control_plane(&self) -> Result<()> {
        let log = File::create(self.plan.dir.join("control-plane.log"))?;
        let mut command = Command::new("unshare");
        command.args("--net --mount --ipc --pid --fork --kill-child --mount-proc".split(' '));
        // A copy: cargo may replace the program that runs, and nodes are started from it for as long as the cluster lives.
        let program = self.plan.dir.join("program");
        fs::copy("/proc/self/exe", &program).context("cannot copy this program")?;
        command.arg(program).args(inside(&self.plan.dir, CONTROL_PLANE));
        command.envs(GO_RUNTIME);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // It outlives this process, and a stop that is typed for this one.
        command.process_group(0);
        let mut child = command.spawn().context("cannot run unshare")?;
        let control = self.await_first(&mut child, "the control plane starts", || self.control_plane())?;
        self.write_commands(control)?;
        self.await_first(&mut child, "the API server answers", || self.ask("get --raw /readyz"))?;
        Ok(())
    }

    /// Waits for something of the control plane, but not for longer than its first process lives.
    fn await_first<T>(&self, first: &mut Child, what: &str, mut probe: impl FnMut() -> Result<T>) -> Result<T> {
        wait::until(what, START_LIMIT, || {
            if let Some(status) = first.try_wait()? {
                let log = fs::read_to_string(self.plan.dir.join("control-plane.log"))?;
                return Ok(Err(anyhow!("the control plane ended with {status}\n{log}")));
            }
            probe().map(Ok)
        })?
    }

    /// Imports images once, for all nodes, and gives each node its copy.
    fn bring_images(&self, archives: &[PathBuf]) -> Result<()> {
        let control = self.control_plane()?;
        let ctr = || enter(control, &["net", "mnt", "pid"], &self.plan.programs.join("ctr"));
        wait::until("containerd answers", START_LIMIT, || ctr().arg("version").ok())?;
        let own = images::write_own(&self.plan.dir)?;
        for archive in own.iter().chain(archives) {
            images::import(archive, ctr)?;
        }
        File::create(self.plan.dir.join("off").join(control::IMPORTER))?;
        let importer = control.child("containerd").context("containerd is gone")?;
        importer.signal(Signal::SIGTERM)?;
        wait::until("containerd ends", START_LIMIT, || {
            ensure!(control.child("containerd").is_none(), "it still runs");
            Ok(())
        })?;
        for node in &self.plan.nodes {
            let (images, kept): (PathBuf, PathBuf) = (
                self.plan.dir.join("images"),
                self.plan.node_dir(node).join(folder::KEPT),
            );
            match node.is_real {
                true => machine::system::write(&self.plan, node, &images)?,
                false => folder::copy_images(&images, &kept.join("var/lib/containerd"))?,
            }
        }
        Ok(())
    }

    /// Waits until all nodes are ready and pods are let in.
    fn wait_ready(&self) -> Result<()> {
        for node in &self.plan.nodes {
            let name: String = node.name();
            let line: String = format!("get node {name} -o jsonpath={READY_STATUS}");
            self.await_answer(&format!("{name} is ready"), START_LIMIT, &line, "True")?;
        }
        wait::until("pods are let in", START_LIMIT, || {
            self.ask("get serviceaccount default")
        })?;
        Ok(())
    }

    /// Runs `kubectl` once with the words of `line`, and returns what it prints.
    pub(crate) fn ask(&self, line: &str) -> Result<String> {
        Ok(self.kubectl().args(line.split(' ')).ok()?.stdout.trim().to_owned())
    }

    /// Repeats [`Self::ask`] until it prints `expected`.
    pub(crate) fn await_answer(&self, what: &str, limit: Duration, line: &str, expected: &str) -> Result<()> {
        calmly(what, limit, || {
            let found: String = self.ask(line)?;
            ensure!(found == expected, "`kubectl {line}` prints {found:?}");
            Ok(())
        })
    }

    /// The names of the nodes.
    pub(crate) fn nodes(&self) -> Vec<String> {
        self.plan.nodes.iter().map(Node::name).collect()
    }

    /// The names of those that are switched on.
    pub(crate) fn running_nodes(&self) -> Vec<String> {
        let all = self.nodes().into_iter();
        all.filter(|node| !self.off(node).exists()).collect()
    }

    /// `kubectl` with an administrator's rights, to be given its arguments.
    pub(crate) fn kubectl(&self) -> Tool {
        Tool::new(self.commands().join("kubectl"))
    }

    /// `helm` with an administrator's rights, to be given its arguments.
    pub(crate) fn helm(&self) -> Tool {
        Tool::new(self.commands().join("helm"))
    }

    /// A program run in the network where the API server is. It finds the credentials in `KUBECONFIG`.
    pub(crate) fn tool(&self, program: &Path) -> Result<Tool> {
        Ok(enter(self.control_plane()?, &["net"], program).env("KUBECONFIG", self.credentials()))
    }

    /// Does something in that network, from where pods can be reached, too.
    pub(crate) fn within<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let network: File = File::open(self.control_plane()?.namespace("net"))?;
        let enter = || {
            setns(&network, CloneFlags::CLONE_NEWNET).context("cannot enter the cluster's network")?;
            work()
        };
        thread::scope(|scope| scope.spawn(enter).join()).map_err(|_| anyhow!("a thread has panicked"))?
    }

    /// The file with an administrator's credentials.
    pub(crate) fn credentials(&self) -> PathBuf {
        self.plan.kubeconfig("admin")
    }

    /// The API server's record of what the operator has listed.
    pub(crate) fn audit_log(&self) -> PathBuf {
        self.plan.dir.join(control::AUDIT_LOG)
    }

    /// The words before a command that run it on a node, as somebody would who has logged in there.
    pub(crate) fn on_node(&self, node: &str) -> Result<Vec<String>> {
        let node: &Node = self.plan.node(node)?;
        let process: Process = self.node_process(node)?;
        if node.is_real {
            let [program, dir]: [String; 2] =
                [&self.plan.dir.join("program"), &self.plan.dir].map(|path| path.display().to_string());
            return Ok([&program, "kube", "--dir", &dir, "exec", &node.name(), "--"]
                .map(str::to_owned)
                .into());
        }
        Ok(entering(process, &["net", "mnt", "pid", "uts", "ipc"]))
    }

    /// containerd's client on a node.
    fn ctr(&self, on_node: &[String]) -> Tool {
        Tool::new(&on_node[0])
            .args(&on_node[1..])
            .arg(self.plan.programs.join("ctr"))
    }

    /// Imports an archive of images on every node that runs. Returns the names of those that do not.
    pub(crate) fn load(&self, archive: &Path) -> Result<Vec<String>> {
        let archive = find(archive)?;
        let shared = self.plan.dir.join("load.tar");
        // Nodes see the cluster's folder at its own path, and may not see others.
        fs::copy(&archive, &shared)?;
        let mut off = Vec::new();
        for node in self.nodes() {
            let Ok(words) = self.on_node(&node) else {
                off.push(node);
                continue;
            };
            images::import(&shared, || self.ctr(&words))?;
        }
        fs::remove_file(shared)?;
        Ok(off)
    }

    /// Gives an image that every node has a second name.
    pub(crate) fn name_image(&self, image: &str, second: &str) -> Result<()> {
        for node in self.nodes() {
            let ctr: Tool = self.ctr(&self.on_node(&node)?);
            ctr.args(["--namespace", "k8s.io", "images", "tag", "--force", image, second])
                .ok()?;
        }
        Ok(())
    }

    /// The folder of commands that work with this cluster.
    pub(crate) fn commands(&self) -> PathBuf {
        self.plan.dir.join("bin")
    }

    /// Writes `kubectl` and `helm` for this cluster: the API server is in a network of its own, so they are run there.
    fn write_commands(&self, control: Process) -> Result<()> {
        for name in ["kubectl", "helm"] {
            let home = self.plan.dir.join("home");
            let text = format!(
                "#!/bin/sh\n\
                 export GOGC=1000 GOMAXPROCS=1 KUBECONFIG='{}' KUBECACHEDIR='{home}/kube' HELM_CACHE_HOME='{home}/cache' \
                 HELM_CONFIG_HOME='{home}/config' HELM_DATA_HOME='{home}/data'\n\
                 exec nsenter --net={} -- '{}' \"$@\"\n",
                self.plan.kubeconfig("admin").display(),
                control.namespace("net"),
                self.plan.programs.join(name).display(),
                home = home.display(),
            );
            self.write_script(name, &text)?;
        }
        Ok(())
    }

    /// Writes an executable file, at a path below [`Self::commands`].
    pub(crate) fn write_script(&self, name: &str, text: &str) -> Result<()> {
        let path: PathBuf = self.commands().join(name);
        fs::create_dir_all(path.parent().context("a file in no folder")?)?;
        fs::write(&path, text)?;
        Ok(fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?)
    }

    pub(crate) fn node_process(&self, node: &Node) -> Result<Process> {
        let name = node.name();
        Process::with_args(&inside(&self.plan.dir, &name)).with_context(|| format!("{name} is off"))
    }
}

/// The paths in a directory. One that has vanished or cannot be read has none.
pub(crate) fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let readable = fs::read_dir(dir).into_iter().flatten().flatten();
    readable.map(|entry| entry.path())
}

/// The full path of an archive.
fn find(path: &Path) -> Result<PathBuf> {
    path.canonicalize()
        .with_context(|| format!("cannot find {}", path.display()))
}

/// The arguments by which this program becomes the first process of the control plane or of a node.
pub(crate) fn inside(dir: &Path, part: &str) -> Vec<String> {
    let [kube, inside] = INSIDE.map(str::to_owned);
    vec![kube, inside, dir.display().to_string(), part.to_owned()]
}

/// Becomes the first process of a part of the cluster.
pub(crate) fn run_inside(dir: &Path, part: &str) -> Result<()> {
    let plan = Plan::read(dir)?.context("there is no cluster in this folder")?;
    if part != CONTROL_PLANE {
        let node: &Node = plan.node(part)?;
        return if node.is_real {
            machine::run(&plan, node)
        } else {
            node::run(&plan, node)
        };
    }
    let program = std::env::current_exe()?;
    control::run(&plan, |node| {
        Service::new(node.name(), "unshare")
            .args("--net --mount --uts --ipc --pid --fork --kill-child")
            .program(&program, inside(dir, &node.name()))
    })
}

/// A program to be run in the namespaces of a process.
fn enter(process: Process, namespaces: &[&str], program: &Path) -> Tool {
    let words = entering(process, namespaces);
    Tool::new(&words[0]).args(&words[1..]).arg(program)
}

/// The words before a command that run it in the namespaces of a process.
fn entering(process: Process, namespaces: &[&str]) -> Vec<String> {
    let flags = namespaces.iter().map(|kind| {
        let name = if *kind == "mnt" { "mount" } else { kind };
        format!("--{name}={}", process.namespace(kind))
    });
    let program = "nsenter".to_owned();
    [program].into_iter().chain(flags).chain(["--".to_owned()]).collect()
}
