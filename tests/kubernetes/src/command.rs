//! The subcommands of `cargo xtask kube`.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process;

use anyhow::{Context, Result, bail, ensure};
use cairn_release::release::folder::Folder;
use cairn_support::go::{self, Group, Origin};
use cairn_support::{progress, target_dir};
use clap::{Args, Subcommand};

use crate::cluster::faults::Fault;
use crate::cluster::machine::shell::{self, Ended};
use crate::cluster::plan::Node;
use crate::cluster::{self, Cluster, ClusterSpec, folder, up};
use crate::scenarios::{examples, newcomer};
use crate::{acceptance, e2e, soak};

/// What `cargo xtask kube` takes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cargo xtask kube up --disks 2 --disk-size 10GiB\n  cargo xtask kube status\n  \
    cargo xtask kube fault power-off node2\n  cargo xtask kube down\n\n\
    It needs root, Go for the first build, and 3 GiB of memory. It listens in namespaces of its own only."
)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Command,
    /// The cluster's folder. [default: cairn-kubernetes in the target directory; cairn-kubernetes-test for `test --short`]
    #[arg(long, value_name = "DIR", global = true)]
    dir: Option<PathBuf>,
    /// Uses the folder cairn-kubernetes-scratch, and first removes a cluster that was left there.
    #[arg(long, global = true, conflicts_with = "dir")]
    scratch: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a cluster and say how to use it.
    Up(Up),
    /// Prove that Cairn works there: installed, used, killed, and its nodes cut off from power, on a cluster of its own.
    Test(acceptance::Options),
    /// Live through a year there in less than an hour: nodes updated, shut down, removed and replaced, node pools upgraded, programs killed,
    /// claims grown and copied, fields mistyped, certificates and releases renewed, in an order that a seed gives. No record may be lost, no pod may see an error.
    Year(soak::Options),
    /// Run the examples of the manual's Kubernetes pages, and compare their outputs. `CAIRN_UPDATE=1` rewrites those instead.
    Examples(examples::Options),
    /// Let Kubernetes' own suite judge the CSI driver. What was cut off goes on where it was.
    E2e(e2e::Options),
    /// Show the nodes and the pods.
    Status,
    /// Remove the cluster and all that it made, however it ended.
    Down,
    /// Bring images to all nodes, from archives in OCI layout or of `docker save`.
    Load {
        /// The archives.
        #[arg(required = true)]
        archives: Vec<PathBuf>,
    },
    /// Run a command on a node, as if logged in there.
    Exec {
        /// The node.
        node: String,
        /// The program and its arguments.
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// Do to a node, or to a process of the control plane, what happens to real ones.
    Fault {
        /// What happens.
        fault: Fault,
        /// The node, or the program's name.
        target: String,
    },
    /// Build programs ahead of their first use.
    Build {
        /// Which ones.
        #[arg(required = true)]
        groups: Vec<Group>,
    },
    /// Install a release from a registry, as the manual says. For `cargo xtask release --try kubernetes`.
    #[command(hide = true)]
    TryRelease { release: PathBuf, version: String },
    /// Become the first process of a part of the cluster.
    #[command(hide = true)]
    Inside { folder: PathBuf, part: String },
}

#[derive(Debug, Args)]
struct Up {
    /// How many nodes.
    #[arg(long, default_value_t = 3)]
    nodes: u8,
    /// Makes the last node a virtual machine with Debian's kernel, systemd, a partitioned system disk and five spare disks of 1 GiB.
    #[arg(long)]
    real_node: bool,
    /// How many spare disks each node has. They appear as sda, sdb and so on, on that node alone.
    #[arg(long, default_value_t = 0)]
    disks: u8,
    /// How large each disk is. It takes room as it is written.
    #[arg(long, default_value = "10GiB", value_parser = parse_size)]
    disk_size: u64,
    /// An archive with images that pods will run; may be repeated.
    #[arg(long, value_name = "FILE")]
    image: Vec<PathBuf>,
}

/// Runs the command.
pub(crate) fn run(options: &Options) -> Result<()> {
    if let Command::Build { groups } = &options.command {
        for group in groups {
            println!("{}", go::ensure_built(&[*group], Origin::Packages)?.display());
        }
        return Ok(());
    }
    ensure!(
        nix::unistd::geteuid().is_root(),
        "a cluster needs namespaces and mounts: run this as root"
    );
    // What a landing runs must not take the folder of a cluster that somebody has started with `kube up`.
    let name: &str = match &options.command {
        _ if options.scratch => "cairn-kubernetes-scratch",
        Command::Test(acceptance::Options { short: true, .. }) | Command::TryRelease { .. } => "cairn-kubernetes-test",
        _ => "cairn-kubernetes",
    };
    let dir: PathBuf = options.dir.clone().unwrap_or_else(|| target_dir().join(name));
    if options.scratch {
        folder::remove(&dir)?;
    }
    match &options.command {
        Command::Up(up) => start(dir, up),
        Command::Test(options) => acceptance::run(&dir, options),
        Command::Year(options) => soak::run(&dir, options),
        Command::Examples(options) => examples::run(&dir, options),
        Command::E2e(options) => e2e::run(&dir, options),
        Command::Status => status(&Cluster::open(&dir)?),
        Command::Down => {
            let found = progress::during("the cluster removed", |_| folder::remove(&dir))?;
            if !found {
                println!("there was none in {}", dir.display());
            }
            Ok(())
        }
        Command::Load { archives } => {
            let cluster = Cluster::open(&dir)?;
            archives.iter().try_for_each(|archive| {
                let off = progress::during(&format!("{} on all nodes", archive.display()), |_| {
                    cluster.load(archive)
                })?;
                if !off.is_empty() {
                    println!(
                        "nodes that are off do not have it: {}. Load it again once they run",
                        off.join(", ")
                    );
                }
                Ok(())
            })
        }
        Command::Exec { node, command } => exec(&Cluster::open(&dir)?, node, command),
        Command::Fault { fault, target } => Cluster::open(&dir)?.inflict(*fault, target),
        Command::TryRelease { release, version } => newcomer::run(
            &dir,
            &Folder {
                dir: release.clone(),
                version: version.clone(),
            },
        ),
        Command::Inside { folder, part } => cluster::run_inside(folder, part),
        Command::Build { .. } => Ok(()),
    }
}

/// Ends this process with the command's exit code.
fn exec(cluster: &Cluster, node: &str, command: &[String]) -> Result<()> {
    let words: Vec<String> = cluster.on_node(node)?;
    let node: &Node = cluster.plan.node(node)?;
    if node.is_real {
        let ended: Ended = shell::run(cluster, node, command)?;
        io::stdout().write_all(&ended.stdout)?;
        io::stdout().flush()?;
        io::stderr().write_all(&ended.stderr)?;
        process::exit(ended.code);
    }
    let failed: io::Error = process::Command::new(&words[0]).args(&words[1..]).args(command).exec();
    Err(failed).context("cannot run nsenter")
}

fn start(dir: PathBuf, up_options: &Up) -> Result<()> {
    let cluster = up(&ClusterSpec {
        dir,
        nodes: up_options.nodes,
        has_real_node: up_options.real_node,
        disks: up_options.disks,
        disk_bytes: up_options.disk_size,
        images: up_options.image.clone(),
    })?;
    println!("\nThe cluster is up. For kubectl and helm in this shell:\n");
    println!("  export PATH='{}':\"$PATH\"", cluster.commands().display());
    println!("  kubectl get nodes");
    println!("  kubectl run hello --image=busybox:stable --attach --restart=Never -- -c 'echo hello from $HOSTNAME'\n");
    println!("To end it: cargo xtask kube down");
    Ok(())
}

fn status(cluster: &Cluster) -> Result<()> {
    for what in [["get", "nodes", "--output=wide"], ["get", "pods", "--all-namespaces"]] {
        println!("{}", cluster.kubectl().args(what).ok()?.text());
    }
    println!("{}", cluster.helm().args(["list", "--all-namespaces"]).ok()?.text());
    println!("kubectl and helm for it are in {}", cluster.commands().display());
    Ok(())
}

/// A size such as `10GiB`, `512M` or a number of bytes.
fn parse_size(text: &str) -> Result<u64> {
    let digits = text.trim_end_matches(|letter: char| !letter.is_ascii_digit());
    let shift = match text[digits.len()..].trim().trim_end_matches("iB") {
        "" => 0,
        "K" => 10,
        "M" => 20,
        "G" => 30,
        "T" => 40,
        unit => bail!("{unit} is no unit: use KiB, MiB, GiB or TiB"),
    };
    let size = digits
        .parse::<u64>()
        .ok()
        .and_then(|number| number.checked_mul(1 << shift));
    match size {
        Some(size) if size >= 1 << 20 => Ok(size),
        _ => bail!("a disk has 1 MiB or more, such as 10GiB"),
    }
}

#[cfg(test)]
mod tests {
    use super::parse_size;

    #[test]
    fn sizes_are_read_as_people_write_them() {
        for (text, bytes) in [("10GiB", 10 << 30), ("512M", 512 << 20), ("1048576", 1 << 20)] {
            assert_eq!(parse_size(text).unwrap(), bytes);
        }
        for text in ["", "GiB", "10GB", "5", "99999999TiB", "-1G"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
