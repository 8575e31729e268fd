//! `cargo xtask kube test`: Cairn on a real Kubernetes cluster, from `helm install` to node failures under load.
//!
//! Pods write numbered records, acknowledge each once it is durable, and read all of them back whenever they start. An acknowledged record
//! that is missing is lost. Timings are printed, and never fail the test.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cairn_release::image::{self, Profile};
use cairn_support::progress;
use clap::{Args, ValueEnum};

use crate::cluster::Cluster;
use crate::scenarios::node_pool::{MACHINES, NodePool, SIZE};
use crate::scenarios::recorders::Recorders;
use crate::scenarios::report::Report;
use crate::scenarios::scale;
use crate::scenarios::typing::eventually;
use crate::scenarios::{
    Hardware, NODES, alerts, backups, begin, claims, cloudnative_pg, defaults, directories, drains, end, faults,
    getting_started, image_of, installation, keys, lost_blocks, migration, mistakes, nodes, outage, plugin,
    pool_upgrades, real_node, removal, requests, salvage, shared, shared_filesystem, snapshots, teams, undo, upkeep,
    velero, watch,
};
use crate::soak;

/// Trims meet everything else that happens.
const TRIMS: &str = "csi.trimIntervalSeconds=15";

/// What `cargo xtask kube test` takes.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// How many nodes lose their power, one after the other. The middle one of their times is told.
    #[arg(long, default_value_t = 5, default_value_if("short", "true", "1"))]
    rounds: usize,
    /// How many nodes are emptied and replaced by a new machine, one after the other. Also in rolling upgrades of a node pool.
    #[arg(long, default_value_t = NODES, default_value_if("short", "true", "1"), value_parser = clap::value_parser!(u8).range(1..=i64::from(NODES)))]
    replaced: u8,
    /// The form that a landing must pass: one power loss, and one node replaced.
    #[arg(long, conflicts_with_all = ["rounds", "replaced"])]
    pub(crate) short: bool,
    /// An image that was written before, instead of a new one.
    #[arg(long, value_name = "FILE")]
    image: Option<PathBuf>,
    /// Writes the figures for programs.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Only what nodes go through in maintenance, after the losses of power: drains, an upgrade, and new machines.
    #[arg(long, group = "only")]
    upkeep_only: bool,
    /// Only backups.
    #[arg(long, group = "only")]
    backups_only: bool,
    /// Only disasters: all nodes reboot without an operator, are reinstalled at once, and a salvage after two of three nodes are destroyed. No other run has it, since it ends the cluster.
    #[arg(long, group = "only")]
    salvage_only: bool,
    /// Only node pools: the providers' upgrades, a graceful shutdown, and drains of cordoned, dead and single nodes. `--short` leaves them out.
    #[arg(long, group = "only", conflicts_with = "short")]
    pools_only: bool,
    /// Only Velero: it backs a namespace up and restores it. No other run has it, since Velero is built from source first.
    #[arg(long, group = "only", conflicts_with = "short")]
    velero_only: bool,
    /// Only the manual's commands: getting started, restores, upgrade and uninstall. `--short` has them, too.
    #[arg(long, group = "only", conflicts_with = "short")]
    manual_only: bool,
    /// Only the steps that are timed for the performance page. Pass the `--image` of a release build.
    #[arg(long, group = "only")]
    timings_only: bool,
    /// Only ReadWriteMany volumes and an iSCSI export. No other run has them.
    #[arg(long, group = "only", conflicts_with = "short")]
    shared_only: bool,
    /// Only the bin, reverts, rollbacks, hooks, branches, copies and the isolation of tenants. No other run has them.
    #[arg(long, group = "only", conflicts_with = "short")]
    undo_only: bool,
    /// Only CloudNativePG: a branch, a revert and an undeletion of its PVCs. No other run has it, since it is built from source first.
    #[arg(long, group = "only", conflicts_with = "short")]
    cloudnative_pg_only: bool,
    /// Only quotas, usage, zones, locality, sleep, btrfs, the replication network and the CSI driver's alerts. No other run has them.
    #[arg(long, group = "only", conflicts_with = "short")]
    teams_only: bool,
    /// Only what must not happen under default settings: these groups of scenarios, or all. No other run has them.
    #[arg(long, value_name = "GROUP", num_args = 0.., group = "only", conflicts_with = "short")]
    defaults_only: Option<Vec<defaults::Group>>,
    /// Only count the requests to the API server, with 10 and with 1,000 nodes.
    #[arg(long, group = "only", conflicts_with = "short")]
    scale_only: bool,
    /// Only a lost block, in a PVC's events and in the dashboard. No other run has it.
    #[arg(long, group = "only", conflicts_with = "short")]
    lost_only: bool,
    /// Only a pool in a directory, on nodes without a spare disk, and a filesystem that is mounted late. No other run has them.
    #[arg(long, group = "only", conflicts_with = "short")]
    directories_only: bool,
    /// Only a real node, in QEMU: with NBD and with ublk. No other run has it.
    #[arg(long, group = "only", conflicts_with = "short")]
    real_node_only: bool,
    /// Only the disks of such a node: its system disk, md and LVM. No other run has them.
    #[arg(long, group = "only", conflicts_with = "short")]
    real_disks_only: bool,
    /// Only the whole cluster switched off and on, with its control plane and DNS. No other run has that.
    #[arg(long, group = "only", conflicts_with = "short")]
    outage_only: bool,
    /// How many minutes after the first node the last one returns from that power cut.
    #[arg(long, value_name = "MINUTES", default_value_t = 30, requires = "outage_only")]
    apart: u32,
    /// Leaves the last cluster up.
    #[arg(long)]
    keep: bool,
}

/// What is done on one cluster.
type Part = fn(&Cluster, &Options, &mut Report) -> Result<()>;

/// The parts that the options ask for, each with its number of nodes.
fn parts(options: &Options) -> Vec<(u8, Part)> {
    let single: Part = |cluster, _, _| progress::during("the only node drained", |_| drains::prove_single(cluster));
    let pools: [(u8, Part); 2] = [(MACHINES, prove_pools), (1, single)];
    if options.salvage_only {
        vec![(salvage::NODES, |cluster, _, _| prove_salvage(cluster))]
    } else if options.velero_only {
        vec![(velero::NODES, |cluster, _, _| velero::prove(cluster))]
    } else if options.cloudnative_pg_only {
        vec![(3, |cluster, _, _| cloudnative_pg::prove(cluster))]
    } else if options.shared_only {
        vec![(3, |cluster, _, _| shared::prove(cluster))]
    } else if options.teams_only {
        vec![(teams::NODES, |cluster, _, _| teams::prove(cluster))]
    } else if let Some(groups) = &options.defaults_only {
        parts_of_defaults(groups)
    } else if options.scale_only {
        vec![(scale::NODES, |cluster, _, _| scale::prove(cluster))]
    } else if options.lost_only {
        vec![(lost_blocks::NODES, |cluster, _, _| lost_blocks::prove(cluster))]
    } else if options.directories_only {
        vec![(directories::NODES, |cluster, _, report| {
            directories::prove(cluster, report)
        })]
    } else if options.real_node_only {
        vec![(real_node::NODES, |cluster, _, report| real_node::prove(cluster, report))]
    } else if options.real_disks_only {
        vec![(real_node::NODES, |cluster, _, report| {
            real_node::prove_disks(cluster, report)
        })]
    } else if options.outage_only {
        vec![(NODES, |cluster, options, report| {
            outage::prove(cluster, options.apart, report)
        })]
    } else if options.undo_only {
        vec![(3, |cluster, _, _| undo::prove(cluster))]
    } else if options.manual_only {
        vec![(3, prove_manual)]
    } else if options.timings_only {
        vec![(NODES, measure)]
    } else if options.pools_only {
        pools.into()
    } else if options.short || options.upkeep_only || options.backups_only {
        vec![(NODES, prove)]
    } else {
        [&pools[..], &[(NODES, prove)]].concat()
    }
}

fn parts_of_defaults(named: &[defaults::Group]) -> Vec<(u8, Part)> {
    let part = |group: &defaults::Group| -> Part {
        match group {
            defaults::Group::Protection => |cluster, _, _| defaults::protection::prove(cluster),
            defaults::Group::Exposure => |cluster, _, _| defaults::exposure::prove(cluster),
            defaults::Group::Nodes => |cluster, _, _| defaults::nodes::prove(cluster),
        }
    };
    let all = defaults::Group::value_variants().iter();
    all.filter(|group| named.is_empty() || named.contains(group))
        .map(|group| (defaults::NODES, part(group)))
        .collect()
}

/// Runs everything on clusters of its own in `dir`, one after the other.
pub(crate) fn run(dir: &Path, options: &Options) -> Result<()> {
    let has_real_node: bool = options.real_node_only || options.real_disks_only;
    // An unoptimised engine would need all of an emulated CPU for its heartbeats.
    let profile: Profile = if has_real_node { Profile::Release } else { Profile::Dev };
    let mut images: Vec<PathBuf> = vec![image_of(profile, options.image.as_deref())?];
    let shares: bool = options.shared_only || options.real_node_only;
    images.extend(shares.then(|| shared_filesystem::image(profile)).transpose()?);
    images.extend(
        (options.undo_only || options.cloudnative_pg_only)
            .then(crate::cluster::images::write_postgres)
            .transpose()?,
    );
    let hardware: Hardware = match (has_real_node, options.directories_only) {
        (true, _) => Hardware::RealNode,
        (_, true) => Hardware::NoSpareDisks,
        _ => Hardware::SpareDisks,
    };
    let mut report = Report::default();
    let parts: Vec<(u8, Part)> = parts(options);
    for (number, (nodes, part)) in (1..).zip(&parts) {
        let cluster: Cluster = begin(dir, *nodes, hardware, images.clone())?;
        let result: Result<()> = part(&cluster, options, &mut report);
        report.failure = result.as_ref().err().map(|error| format!("{error:#}"));
        let is_last: bool = number == parts.len() || result.is_err() || !report.is_clean();
        if is_last {
            report.print();
            if let Some(path) = &options.json {
                report.write(path)?;
            }
        }
        end(&cluster, dir, options.keep && is_last, result.is_err())?;
        result?;
        ensure!(
            report.is_clean(),
            "records were lost, or pods saw errors: see the table"
        );
    }
    Ok(())
}

fn prove_pools(cluster: &Cluster, options: &Options, report: &mut Report) -> Result<()> {
    let mut pool: NodePool<'_> = NodePool::new(cluster, SIZE)?;
    progress::during("helm install", |_| installation::install(cluster, &[]))?;
    let recorders: Recorders = progress::during("four recorders", |_| Recorders::start(cluster))?;
    let result: Result<()> = (|| {
        progress::during("a volume with one replica", |_| recorders.add_single(cluster))?;
        pool_upgrades::prove(&mut pool, &recorders, options.replaced.into(), report)?;
        drains::prove(&mut pool, &recorders)?;
        progress::during("all records are read", |_| recorders.read_again(cluster))
    })();
    recorders.count(&mut report.counts);
    result
}

fn prove_manual(cluster: &Cluster, options: &Options, report: &mut Report) -> Result<()> {
    report.install_s = installation::set_up(cluster, &[])?;
    progress::during("getting started", |_| getting_started::prove(cluster))?;
    progress::during("backups and restores", |_| backups::prove(cluster))?;
    progress::during("uninstalled and installed again", |_| {
        installation::uninstall(cluster).and_then(|()| installation::install(cluster, &[]))
    })?;
    progress::during("all engines upgraded", |_| upkeep::upgrade(cluster))?;
    remove(cluster, options)
}

/// A cluster that is kept keeps Cairn, too.
fn remove(cluster: &Cluster, options: &Options) -> Result<()> {
    match options.keep {
        true => Ok(()),
        false => progress::during("Cairn removed completely", |_| removal::prove(cluster)),
    }
}

fn prove_salvage(cluster: &Cluster) -> Result<()> {
    installation::set_up(cluster, &["preflight.enabled=false"])?;
    progress::during("two of three nodes destroyed, and salvaged", |_| {
        salvage::prove(cluster)
    })
}

fn prove(cluster: &Cluster, options: &Options, report: &mut Report) -> Result<()> {
    let is_whole: bool = !options.upkeep_only && !options.backups_only;
    plugin::install_built(cluster)?;
    if is_whole {
        progress::during("preflight", |_| plugin::preflight(cluster, image::NAME))?;
    }
    report.install_s = progress::during("helm install, until the pool is ready", |_| {
        let preflight: String = format!("preflight.enabled={is_whole}");
        installation::install(cluster, &[TRIMS, "dashboard.enabled=true", &preflight])
    })?;
    if is_whole {
        plugin::preflight_job(cluster)?;
        keys::prove_private(cluster)?;
        progress::during("getting started", |_| getting_started::prove(cluster))?;
    }
    let backups = || {
        progress::during(
            "backups, scheduled and as snapshots, restored with the recovery key",
            |_| backups::prove(cluster),
        )
    };
    if options.backups_only {
        return backups();
    }
    if !options.upkeep_only {
        progress::during("claims and pods with new volumes", |_| claims::measure(cluster, report))?;
        progress::during("a hundred claims at once", |_| claims::measure_many(cluster, report))?;
        progress::during("snapshots, restored and cloned", |_| snapshots::prove(cluster))?;
        backups()?;
        progress::during("a claim migrated while it is written", |_| migration::prove(cluster))?;
        // Every later failure would rebuild the hundred volumes, too.
        eventually("the bin is emptied", || {
            plugin::shell(cluster, "kubectl cairn bin empty --yes").ok()
        })?;
    }
    let recorders = progress::during("three recorders and a raw block device", |_| Recorders::start(cluster))?;
    let result = (|| {
        if !options.upkeep_only {
            progress::during("kubectl cairn, and the dashboards", |_| watch::prove(cluster))?;
            progress::during("a volume grows while it is written", |_| {
                recorders.grow(cluster, "recorder-0")
            })?;
            for fault in faults::ALL {
                progress::during(&format!("killed under load: {fault}"), |_| {
                    faults::kill(cluster, &recorders, fault)
                })?;
            }
        }
        power_losses(cluster, &recorders, options.rounds, report)?;
        if !options.upkeep_only {
            mishaps(cluster, &recorders, report)?;
        }
        upkeep::prove(cluster, &recorders, options.replaced.into(), report)
    })();
    recorders.count(&mut report.counts);
    result.and_then(|()| remove(cluster, options))
}

fn measure(cluster: &Cluster, options: &Options, report: &mut Report) -> Result<()> {
    plugin::install_built(cluster)?;
    report.install_s = progress::during("helm install, until the pool is ready", |_| {
        installation::install(cluster, &[TRIMS, "dashboard.enabled=true"])
    })?;
    progress::during("claims and pods with new volumes", |_| claims::measure(cluster, report))?;
    progress::during("a hundred claims at once", |_| claims::measure_many(cluster, report))?;
    let recorders: Recorders = progress::during("four recorders", |_| Recorders::start(cluster))?;
    let result: Result<()> = power_losses(cluster, &recorders, options.rounds, report)
        .and_then(|()| replace_node(cluster, &recorders, report))
        .and_then(|()| upkeep::prove(cluster, &recorders, options.replaced.into(), report));
    recorders.count(&mut report.counts);
    result
}

fn power_losses(cluster: &Cluster, recorders: &Recorders, rounds: usize, report: &mut Report) -> Result<()> {
    for round in 1..=rounds {
        let title: String = format!("a node loses its power, {round} of {rounds}");
        let took: f64 = progress::during(&title, |_| {
            requests::few_during(cluster, || faults::power_off(cluster, recorders))
        })?;
        println!("    its pod served elsewhere after {took:.1} s");
        report.failovers_s.push(took);
    }
    Ok(())
}

fn replace_node(cluster: &Cluster, recorders: &Recorders, report: &mut Report) -> Result<()> {
    let took: f64 = progress::during("a node removed, and a new one of its name", |_| {
        nodes::replace(cluster, recorders)
    })?;
    println!("    all volumes were healthy again {took:.1} s after the node was deleted");
    report.restored_s = took;
    Ok(())
}

/// What happens without a warning, and a volume with one replica would not survive.
fn mishaps(cluster: &Cluster, recorders: &Recorders, report: &mut Report) -> Result<()> {
    let make = |number: usize| {
        progress::during(&format!("a mistake: {}", mistakes::title(number)), |_| {
            mistakes::make(cluster, number, &|| recorders.await_all())
        })
    };
    let (evicting, others): (Vec<usize>, Vec<usize>) =
        (0..mistakes::COUNT).partition(|number| mistakes::evicts(*number));
    progress::during("the alerts on snapshots and backups", |_| {
        alerts::prove(cluster, || others.into_iter().try_for_each(make))
    })?;
    evicting.into_iter().try_for_each(make)?;
    replace_node(cluster, recorders, report)?;
    progress::during("two months of an ordinary year", |_| {
        soak::live_shortly(cluster, recorders)
    })?;
    progress::during("uninstalled and installed again", |_| {
        recorders.stop(cluster)?;
        installation::uninstall(cluster)?;
        installation::install(cluster, &[TRIMS])?;
        recorders.resume(cluster)
    })
}
