//! `cargo xtask kube e2e`: Kubernetes' own end-to-end suite for storage drivers, on a cluster of its own.
//!
//! Each spec is a run of the suite's program: several at once, since specs mostly wait, and each is remembered when it has ended.

mod real_node;
mod results;
mod specs;

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread;

use anyhow::{Result, ensure};
use cairn_release::image::Profile;
use cairn_support::go::{self, Group, Origin};
use cairn_support::{progress, target_dir};
use cairn_tests::Tool;
use clap::Args;

use crate::cluster::{Cluster, ClusterSpec, images};
use crate::scenarios::{end, image_of, installation, shared_filesystem};
use results::Results;
use specs::Outcome;

const NODES: u8 = 3;
const DISKS: u8 = 1;
/// They take space as they are written.
const DISK_BYTES: u64 = 64 << 30;
/// What a spec's name says that must have the cluster to itself.
const ALONE: [&str; 2] = ["[Serial]", "[Disruptive]"];

/// What the chart has off, and the suite looks at, too.
const VALUES: [&str; 3] = [
    "csi.inlineVolumes=true",
    "csi.storageCapacity=true",
    "csi.volumesPerNode=30",
];

/// Storage classes that the suite makes volumes with, and what the names of specs say that use each. The first is for all others.
const CLASSES: [(&str, &[&str]); 6] = [
    ("cairn-suite", &[]),
    ("cairn-suite-growing-shared", &[]),
    (
        "cairn-suite-shared",
        &["(block volmode)] multiVolume", "(filesystem volmode)] multiVolume"],
    ),
    ("cairn-suite-local", &["] topology "]),
    ("cairn-suite-late-local", &["] capacity "]),
    ("cairn-suite-growing", &["expand", "expansion", "larger size", "resize"]),
];

/// What the names of specs say that cannot work on such a cluster, and why.
const IMPOSSIBLE: [(&str, &str); 1] = [(
    "any volume data source",
    "its pods run a populator and a validator, whose images are only in a registry",
)];

/// What `cargo xtask kube e2e` takes.
#[derive(Debug, Args)]
pub(super) struct Options {
    /// Only specs whose name holds this text; may be repeated.
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// How many specs run at once.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=32))]
    at_once: u8,
    /// Runs all specs, also those that have passed in an earlier run.
    #[arg(long)]
    anew: bool,
    /// An image that was written before, instead of a new one.
    #[arg(long, value_name = "FILE")]
    image: Option<PathBuf>,
    /// The specs for filesystems as ReadWriteMany, and whole migrations, on a real node in QEMU.
    #[arg(long)]
    real_node: bool,
    /// Leaves the cluster up; the next run uses it.
    #[arg(long)]
    keep: bool,
}

/// Runs what is left of the suite.
pub(super) fn run(dir: &Path, options: &Options) -> Result<()> {
    let suites = go::ensure_built(&[Group::Suites], Origin::Modules)?;
    let results_dir: PathBuf = target_dir().join(match options.real_node {
        true => "cairn-kubernetes-e2e-real-node",
        false => "cairn-kubernetes-e2e",
    });
    if options.anew && results_dir.exists() {
        fs::remove_dir_all(&results_dir)?;
    }
    let mut results = Results::open(&results_dir)?;
    write_drivers(&results_dir)?;
    let suite = |tool: Tool, name: &str| {
        let driver: PathBuf = results_dir.join(class_of(name, options.real_node));
        tool.args(["-provider", "local", "-storage.testdriver"]).arg(driver)
    };
    let program = suites.join("e2e.test");
    let listed: Vec<String> = specs::list(suite(Tool::new(&program), ""), &results_dir.join("list.json"))?;
    let names: Vec<String> = chosen(listed, options)?;
    for name in &names {
        if let Some((_, reason)) = IMPOSSIBLE.iter().find(|(words, _)| name.contains(words))
            && results.is_open(name)
        {
            results.add(Outcome::skipped(name, reason))?;
        }
    }
    let open: Vec<&String> = names.iter().filter(|name| results.is_open(name)).collect();
    println!("{} of {} specs are left to run", open.len(), names.len());
    if open.is_empty() {
        return judge(&results, &names);
    }

    let cluster = ready_cluster(dir, &suites, options)?;
    make_classes(&cluster)?;
    let work = Work {
        open: open.len(),
        ended: Mutex::new((0, results)),
        dir: results_dir.clone(),
    };
    let (alone, together): (Vec<&String>, Vec<&String>) = open
        .into_iter()
        .partition(|name| ALONE.iter().any(|mark| name.contains(mark)));
    let run = |worker: u8, name: &String| -> Result<()> {
        if let Some(outcome) = real_node::migrate(&cluster, name) {
            return work.note(outcome);
        }
        let tool = suite(cluster.tool(&program)?, name);
        let kubectl: PathBuf = cluster.commands().join("kubectl");
        let tool = tool
            .arg("-kubectl-path")
            .arg(kubectl)
            .arg("-kubeconfig")
            .arg(cluster.credentials());
        work.one(tool, worker, name)
    };
    progress::during("Kubernetes' suite for storage drivers", |_| {
        each(&together, options.at_once, &run)?;
        each(&alone, 1, &run)
    })?;
    let (_, results) = work.ended.into_inner().unwrap_or_else(PoisonError::into_inner);
    end(&cluster, dir, options.keep, false)?;
    judge(&results, &names)
}

fn chosen(mut names: Vec<String>, options: &Options) -> Result<Vec<String>> {
    if options.real_node {
        names.retain(|name| real_node::is_about_shares(name));
        names.splice(..0, real_node::MIGRATIONS.map(|(name, _)| name.to_owned()));
    }
    names.retain(|name| options.only.is_empty() || options.only.iter().any(|text| name.contains(text)));
    ensure!(!names.is_empty(), "no spec has such a name");
    Ok(names)
}

fn class_of(name: &str, is_on_real_node: bool) -> &'static str {
    let is_for = |(_, marks): &&(&str, &[&str])| marks.iter().any(|words| name.contains(words));
    let has_filesystem: bool = name.contains("(filesystem volmode)") || name.contains("different volume mode");
    let can_mount = |(class, _): &&(&str, &[&str])| {
        !class.ends_with("shared") || !has_filesystem || shared_filesystem::has_nfs_client()
    };
    match CLASSES.iter().filter(can_mount).find(is_for).unwrap_or(&CLASSES[0]).0 {
        "cairn-suite-growing" if is_on_real_node => "cairn-suite-growing-shared",
        // Only classes that bind late have a capacity.
        class @ "cairn-suite-late-local" => class,
        _ if is_on_real_node => "cairn-suite-shared",
        class => class,
    }
}

/// Writes what the suite is told of the driver, for each class.
fn write_drivers(dir: &Path) -> Result<()> {
    for (class, _) in CLASSES {
        // Specs that are not about topology take one of nodes for a limit.
        let is_local = class.ends_with("local");
        let keys = if is_local { "csi.cairn.storage/node" } else { "" };
        let driver = include_str!("driver.yaml").replace("CLASS", class);
        let driver = driver.replace("KEYS", keys).replace("LOCAL", &is_local.to_string());
        let is_shared: bool = class.ends_with("shared");
        let driver: String = driver
            .replace("SHARED", &is_shared.to_string())
            .replace("MODES", if is_shared { "ReadWriteMany" } else { "" });
        fs::write(dir.join(class), driver)?;
    }
    Ok(())
}

fn judge(results: &Results, names: &[String]) -> Result<()> {
    let failed = results.print(names);
    ensure!(
        failed == 0,
        "{failed} specs have failed; run it again to try those once more"
    );
    Ok(())
}

/// The specs under way.
struct Work {
    open: usize,
    /// How many have ended, and how.
    ended: Mutex<(usize, Results)>,
    dir: PathBuf,
}

impl Work {
    fn one(&self, suite: Tool, worker: u8, name: &str) -> Result<()> {
        let logs = self.dir.join("logs");
        fs::create_dir_all(&logs)?;
        let report = self.dir.join(format!("report-{worker}.json"));
        self.note(specs::run(suite, name, &report, &logs.join(file_name(name)))?)
    }

    fn note(&self, outcome: Outcome) -> Result<()> {
        let mut ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner);
        ended.0 += 1;
        println!(
            "  {:3} of {} {:?} {:4.0} s  {}",
            ended.0, self.open, outcome.state, outcome.seconds, outcome.name
        );
        ended.1.add(outcome)
    }
}

/// Of a long name so much of each end is a file's.
const NAME_END_BYTES: usize = 120;

/// A name that can be a file's.
fn file_name(name: &str) -> String {
    let plain: String = name
        .trim_start_matches("External Storage ")
        .chars()
        .map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '-' })
        .collect();
    let words: Vec<&str> = plain.split('-').filter(|word| !word.is_empty()).collect();
    let name = words.join("-");
    // Filesystems take 255 bytes. Names that are alike differ at their ends.
    match name.len().checked_sub(NAME_END_BYTES) {
        Some(middle) if middle > NAME_END_BYTES => format!("{}--{}.log", &name[..NAME_END_BYTES], &name[middle..]),
        _ => name + ".log",
    }
}

/// Runs `run` for each name, so many at once, and stops at the first error.
fn each(names: &[&String], at_once: u8, run: &(impl Fn(u8, &String) -> Result<()> + Sync)) -> Result<()> {
    let queue: Mutex<VecDeque<&String>> = Mutex::new(names.iter().copied().collect());
    let queue = &queue;
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..at_once)
            .map(|worker| {
                scope.spawn(move || {
                    while let Some(name) = next() {
                        if let Err(error) = run(worker, name) {
                            // The others need not begin anything more.
                            queue.lock().unwrap_or_else(PoisonError::into_inner).clear();
                            return Err(error);
                        }
                    }
                    Ok(())
                })
            })
            .collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// A cluster with Cairn in it: the one that an earlier run has left, or a new one.
fn ready_cluster(dir: &Path, suites: &Path, options: &Options) -> Result<Cluster> {
    if let Ok(cluster) = Cluster::open(dir)
        && cluster.has_started()
    {
        println!("using the cluster in {}", dir.display());
        return Ok(cluster);
    }
    // An unoptimised engine would need all of an emulated CPU for its heartbeats.
    let profile: Profile = if options.real_node {
        Profile::Release
    } else {
        Profile::Dev
    };
    let archive: PathBuf = image_of(profile, options.image.as_deref())?;
    let [pods, gnu] = images::write_suite(&target_dir(), &suites.join("agnhost"))?;
    let (mut images, mut values): (Vec<PathBuf>, Vec<&str>) = (vec![archive, pods, gnu], VALUES.into());
    if options.real_node {
        return real_node::start(dir, images, &values);
    }
    if shared_filesystem::has_nfs_client() {
        images.push(shared_filesystem::image(Profile::Dev)?);
        values.push(shared_filesystem::ENABLED);
    } else {
        cairn_skip::skip(
            "this kernel has no NFS client (`modprobe nfsv4`): filesystems are tested as ReadWriteOnce only",
        );
    }
    let cluster = crate::cluster::up_from(
        Origin::Modules,
        &ClusterSpec {
            dir: dir.to_owned(),
            nodes: NODES,
            has_real_node: false,
            disks: DISKS,
            disk_bytes: DISK_BYTES,
            images,
        },
    )?;
    progress::during("helm install, until the pool is ready", |_| {
        installation::install(&cluster, &values)
    })?;
    Ok(cluster)
}

fn make_classes(cluster: &Cluster) -> Result<()> {
    let class = cluster.commands().join("class.yaml");
    let filesystem = if can_grow_ext4()? {
        "ext4"
    } else {
        println!("ext4 cannot grow here, as root lacks CAP_SYS_RESOURCE: specs about that get xfs");
        "xfs"
    };
    fs::write(&class, include_str!("class.yaml").replace("FILESYSTEM", filesystem))?;
    cluster.kubectl().args(["apply", "-f"]).arg(class).ok()?;
    Ok(())
}

/// Whether this process, and with it every node, has the right that Linux asks of who lets a mounted ext4 grow.
fn can_grow_ext4() -> Result<bool> {
    const SYS_RESOURCE: u32 = 24;
    let status = fs::read_to_string("/proc/self/status")?;
    let rights = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let rights = u64::from_str_radix(rights.unwrap_or_default().trim(), 16)?;
    Ok(rights >> SYS_RESOURCE & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_named_after_its_spec() {
        assert_eq!(
            file_name("External Storage [Driver: csi.x] subPath should (a/b)"),
            "Driver-csi-x-subPath-should-a-b.log"
        );
        assert_eq!(file_name(&"word ".repeat(100)).len(), 246);
    }

    #[test]
    fn every_name_is_run_once_and_an_error_is_told() {
        let names: Vec<String> = (0..20).map(|number| number.to_string()).collect();
        let names: Vec<&String> = names.iter().collect();
        let ran = Mutex::new(Vec::new());
        each(&names, 3, &|_, name| {
            ran.lock().unwrap().push(name.clone());
            Ok(())
        })
        .unwrap();
        let mut ran = ran.into_inner().unwrap();
        ran.sort_by_key(|name| name.parse::<u32>().unwrap());
        assert_eq!(ran.iter().collect::<Vec<_>>(), names);
        assert!(each(&names, 2, &|_, _| anyhow::bail!("no")).is_err());
    }
}
