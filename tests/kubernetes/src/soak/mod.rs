//! `cargo xtask kube year`: what a cluster goes through in a year, in less than an hour.
//!
//! Two sequences of events run beside each other. In one, machines leave and come back, one after the other, as their owners would do it: drains wait
//! until the volumes can spare the node, and what happens without a warning happens to a healthy cluster. In the other one is everything else, at
//! any moment of the first. Both orders are the seed's; what meets what depends on the machine, so a seed that fails once may pass later.
//! The exception is an event that the first sequence would undo, such as a bare pod on a chosen node: it runs between two events of that sequence.
//!
//! The cluster has four nodes, and two more machines for providers' upgrades of its node pool, after which other machines run than before.
//!
//! The recorder pods write and verify their records throughout.

mod calendar;
mod machines;
mod others;
mod release;
mod report;
mod upgrade;

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_release::image::{self, Profile};
use cairn_support::progress;
use clap::Args;

use crate::cluster::Cluster;
use crate::cluster::throttle::Throttle;
use crate::scenarios::node_pool::{MACHINES, NodePool};
use crate::scenarios::recorders::Recorders;
use crate::scenarios::{Hardware, NODES, faults, installation, plugin, stall, typing, upkeep, volumes};
use calendar::{Entry, Form, Machine};
use release::Release;
use report::Report;

/// Tags of one image, between which the chart is upgraded to and fro.
const TAGS: [&str; 2] = ["spring", "autumn"];
/// The tag of an earlier release.
const EARLIER: &str = "earlier";
/// The seed and the months of the one that every change goes through.
const SHORT: (u64, u64) = (3, 2);
/// How long the last replicas may take to be whole again.
const TIMEOUT: Duration = Duration::from_secs(900);
const LISTING_TIMEOUT: Duration = Duration::from_secs(120);

/// What `cargo xtask kube year` takes.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Decides what happens, and in which order. [default: the time]
    #[arg(long)]
    seed: Option<u64>,
    /// How many months. With 0, only the start is run.
    #[arg(long, default_value_t = 12)]
    months: u64,
    /// An image that was written before, instead of a new one.
    #[arg(long, value_name = "FILE")]
    image: Option<PathBuf>,
    /// Begins with the previous release, and upgrades it first: a revision of git, which is built once, or its folder `charts/cairn` and its image.
    /// With `--months 0` the upgrade is all that happens.
    #[arg(long, num_args = 1..=2, value_names = ["REVISION|CHART", "IMAGE"])]
    since: Option<Vec<PathBuf>>,
    /// Has two storage nodes and a witness node, and volumes with two replicas. No node can then be retired, so an autoscaler removes
    /// none, and no provider upgrades the node pool.
    #[arg(long, conflicts_with = "since")]
    witness: bool,
    #[command(flatten)]
    throttle: Throttle,
    /// Writes the result for programs.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Leaves the cluster up.
    #[arg(long)]
    keep: bool,
}

/// Runs it on a cluster of its own in `dir`.
pub(crate) fn run(dir: &Path, options: &Options) -> Result<()> {
    let archive = crate::scenarios::image_of(Profile::Dev, options.image.as_deref())?;
    let since: Option<Release> = options.since.as_deref().map(Release::named).transpose()?;
    let first = since.as_ref().map_or(&archive, |since| &since.image);
    let mut images: Vec<PathBuf> = vec![first.clone()];
    images.extend(
        (options.months > 0)
            .then(crate::cluster::images::write_postgres)
            .transpose()?,
    );
    let (machines, nodes, form): (u8, u8, Form) = match options.witness {
        true => (3, 3, Form::Witness),
        false => (MACHINES, NODES, Form::Long),
    };
    let cluster = crate::scenarios::begin(dir, machines, Hardware::SpareDisks, images)?;
    let mut report = Report::new(options.seed.unwrap_or_else(now), options.months);
    let result: Result<()> = (|| {
        if options.months > 0 {
            plugin::install_built(&cluster)?;
        }
        match &since {
            Some(since) => name_earlier(&cluster, &since.chart, &archive)?,
            None => name_images(&cluster)?,
        }
        let pool: NodePool<'_> = NodePool::new(&cluster, nodes.into())?;
        options.throttle.during(&cluster, || {
            let recorders: Recorders = start(&cluster, since.as_ref(), form, &mut report)?;
            if options.throttle.is_set() {
                println!("{}", stall::describe(&cluster.commands().join("kubectl")));
            }
            let upgraded = match &options.since {
                Some(_) => upgrade::prove(&cluster, &recorders, EARLIER, TAGS[0]),
                None => Ok(()),
            };
            let lived: Result<()> = upgraded
                .and_then(|()| live(&cluster, pool, &recorders, form, &mut report))
                .and_then(|()| progress::during("all records are read", |_| recorders.read_again(&cluster)));
            recorders.count(&mut report.counts);
            lived
        })
    })();
    report.failure = result.as_ref().err().map(|error| format!("{error:#}"));
    report.print();
    if let Some(path) = &options.json {
        report.write(path)?;
    }
    crate::scenarios::end(&cluster, dir, options.keep, result.is_err())?;
    result.with_context(|| format!("--seed {} --months {}", report.seed, report.months))?;
    ensure!(
        report.is_clean(),
        "records were lost, pods saw errors, or volumes lack replicas: see the table"
    );
    Ok(())
}

/// Installs today's release or an earlier one, and waits until the recorders write.
fn start(cluster: &Cluster, since: Option<&Release>, form: Form, report: &mut Report) -> Result<Recorders> {
    let began: Instant = Instant::now();
    let (chart, tag): (PathBuf, &str) = match since {
        Some(since) => (since.chart.clone(), EARLIER),
        None => (installation::chart(), TAGS[0]),
    };
    let values: [&str; 1] = [&format!("image.tag={tag}")];
    progress::during("helm install", |_| match form {
        Form::Witness => installation::install_with_witness(cluster, &values),
        Form::Short | Form::Long => installation::install_chart(cluster, &chart, &values),
    })
    .inspect_err(|_| println!("{}", stall::describe(&cluster.commands().join("kubectl"))))?;
    let recorders: Recorders = progress::during("four recorders", |_| match form {
        Form::Witness => Recorders::start_with_witness(cluster),
        Form::Short | Form::Long => Recorders::start(cluster),
    })?;
    report.start_s = began.elapsed().as_secs_f64();
    report.start_restarts = installation::restarts(cluster)?;
    println!(
        "    the start took {:.0} s, with {} restarts of Cairn's containers",
        report.start_s, report.start_restarts
    );
    Ok(recorders)
}

/// Two months on a cluster that is there, the same on every machine.
pub(crate) fn live_shortly(cluster: &Cluster, recorders: &Recorders) -> Result<()> {
    name_images(cluster)?;
    let pool: NodePool<'_> = NodePool::new(cluster, cluster.nodes().len())?;
    live(
        cluster,
        pool,
        recorders,
        Form::Short,
        &mut Report::new(SHORT.0, SHORT.1),
    )
}

fn now() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

fn name_images(cluster: &Cluster) -> Result<()> {
    TAGS.iter()
        .try_for_each(|tag| cluster.name_image(image::NAME, &upkeep::image_with(tag)?))
}

/// Gives the image of an earlier release, which the nodes have, a tag of its own, and brings today's: both may have the same name.
fn name_earlier(cluster: &Cluster, chart: &Path, archive: &Path) -> Result<()> {
    let repository = said(cluster, "values", chart, "repository:")?;
    let version = said(cluster, "chart", chart, "appVersion:")?;
    cluster.name_image(&format!("{repository}:{version}"), &format!("{repository}:{EARLIER}"))?;
    cluster.load(archive)?;
    name_images(cluster)
}

/// What a chart says behind the first `key` of its values or of itself.
fn said(cluster: &Cluster, what: &str, chart: &Path, key: &str) -> Result<String> {
    let shown = cluster.helm().args(["show", what]).arg(chart).ok()?.stdout;
    let mut lines = shown.lines().map(str::trim);
    let value = lines.find_map(|line| line.strip_prefix(key));
    let value = value.with_context(|| format!("{} has no {key}", chart.display()))?;
    Ok(value.trim().trim_matches('"').to_owned())
}

/// Lets the months of a report happen to a cluster, and sees that all is whole afterwards.
fn live(cluster: &Cluster, pool: NodePool<'_>, recorders: &Recorders, form: Form, report: &mut Report) -> Result<()> {
    let (machines, others) = calendar::events(report.seed, report.months, form);
    report.planned = machines.len() + others.len();
    println!(
        "{} events; to have them again: --seed {} --months {}",
        report.planned, report.seed, report.months
    );
    let start = Instant::now();
    let (failed, done): (AtomicBool, AtomicUsize) = Default::default();
    let row = Row {
        start,
        failed: &failed,
        done: &done,
    };
    let (pool, queue): (Mutex<NodePool<'_>>, Mutex<()>) = (Mutex::new(pool), Mutex::default());
    let hold_nodes = || {
        // Without a queue, the row that has just let go could take the nodes again and again.
        let _next = queue.lock().unwrap_or_else(PoisonError::into_inner);
        pool.lock().unwrap_or_else(PoisonError::into_inner)
    };
    let (pool_upgrades, shutdowns): (AtomicUsize, AtomicUsize) = Default::default();
    let (first, second) = thread::scope(|scope| {
        let machines = scope.spawn(|| {
            row.run(&machines, |entry| {
                let whom: String = machines::happen(cluster, &mut hold_nodes(), recorders, entry)?;
                pool_upgrades.fetch_add((entry.event == Machine::PoolUpgraded).into(), Ordering::Relaxed);
                shutdowns.fetch_add((entry.event == Machine::ShutDown).into(), Ordering::Relaxed);
                Ok(whom)
            })
        });
        let others = row.run(&others, |entry| {
            let _held = others::needs_its_nodes(entry).then(hold_nodes);
            others::happen(cluster, recorders, entry)
        });
        (machines.join(), others)
    });
    report.events = done.into_inner();
    (report.pool_upgrades, report.shutdowns) = (pool_upgrades.into_inner(), shutdowns.into_inner());
    report.minutes = start.elapsed().as_secs_f64() / 60.0;
    let happened = first
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        .and(second);
    let whole: Result<()> = happened
        .and_then(|()| faults::all_is_well_within(cluster, TIMEOUT))
        .and_then(|()| installation::await_ready(cluster));
    let listed: Result<()> = typing::calmly("volumes are listed", LISTING_TIMEOUT, || volumes::ill(cluster))
        .map(|ill| report.degraded = ill.len());
    whole.and(listed)
}

/// Events that follow one another, until one of any row fails.
struct Row<'a> {
    start: Instant,
    failed: &'a AtomicBool,
    done: &'a AtomicUsize,
}

impl Row<'_> {
    fn run<T: Copy + Debug>(&self, entries: &[Entry<T>], happen: impl Fn(Entry<T>) -> Result<String>) -> Result<()> {
        for entry in entries {
            if self.failed.load(Ordering::Relaxed) {
                break;
            }
            let began = self.start.elapsed().as_secs();
            let result = happen(*entry);
            let took = self.start.elapsed().as_secs() - began;
            let time = format!("{:2}:{:02} +{took:3} s  {:?}", began / 60, began % 60, entry.event);
            match result {
                Ok(whom) => {
                    self.done.fetch_add(1, Ordering::Relaxed);
                    println!("{time} {whom}");
                }
                Err(error) => {
                    println!("{time} FAILED: {error:#}");
                    self.failed.store(true, Ordering::Relaxed);
                    return Err(error.context(format!("{:?} (draw {})", entry.event, entry.draw)));
                }
            }
        }
        Ok(())
    }
}
