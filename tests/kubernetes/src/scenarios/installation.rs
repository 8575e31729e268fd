//! The chart, installed, upgraded and uninstalled with the manual's commands.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_support::{progress, root};
use cairn_tests::manual::{GETTING_STARTED, UNINSTALL, UPGRADE};

use super::plugin;
use super::typing::{calmly, eventually};
use crate::cluster::{Cluster, DISK_MODEL, READY_STATUS};

pub(crate) const NAMESPACE: &str = "cairn-system";
/// Where the manual takes the chart from.
pub(super) const PUBLISHED: &str = "oci://REGISTRY/charts/cairn";
/// What follows `pools[0].spec.` there.
const PRINTED_POOL: &str = "directory.size=10Gi";
const TIMEOUT: Duration = Duration::from_secs(600);
/// How long an upgrade may take to reach every engine.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(900);

/// Installs the chart with a pool of every spare disk and further values, and returns the seconds until volumes can be made.
pub(crate) fn install(cluster: &Cluster, values: &[&str]) -> Result<f64> {
    install_chart(cluster, &chart(), values)
}

/// Puts `kubectl cairn` in the path, and runs [`install`] as a step of its own.
pub(crate) fn set_up(cluster: &Cluster, values: &[&str]) -> Result<f64> {
    plugin::install_built(cluster)?;
    progress::during("helm install", |_| install(cluster, values))
}

pub(crate) fn chart() -> PathBuf {
    root().join("charts/cairn")
}

/// The same with a chart of another release.
pub(crate) fn install_chart(cluster: &Cluster, chart: &Path, values: &[&str]) -> Result<f64> {
    let nodes: usize = cluster.running_nodes().len();
    install_with(cluster, chart, &spare_disks(), &set(values), nodes)
}

/// Installs on two storage nodes and a third with only a directory for witnesses. The chart's class has two replicas.
pub(crate) fn install_with_witness(cluster: &Cluster, values: &[&str]) -> Result<f64> {
    let nodes: Vec<String> = cluster.running_nodes();
    let (witness, storage): (&String, &[String]) = nodes.split_last().context("no node runs")?;
    let own: [String; 3] = [
        format!("pools[0].spec.selector.nodes={{{}}}", storage.join(",")),
        format!(
            "pools[1].name=witness,pools[1].spec.directory.size=1Gi,pools[1].spec.directory.reserve=1Gi,pools[1].spec.selector.nodes={{{witness}}}"
        ),
        "storageClasses[0].name=cairn,storageClasses[0].parameters.replicas=2".to_owned(),
    ];
    let flags: String = set(&[values, &own.each_ref().map(String::as_str)].concat());
    install_with(cluster, &chart(), &spare_disks(), &flags, storage.len())
}

/// The replica count of the chart's class, which the classes of tests have too.
pub(crate) fn replica_count(cluster: &Cluster) -> Result<String> {
    cluster.get("storageclass/cairn", "{.parameters.replicas}")
}

/// Without a selector, the pool would claim the loop devices of other programs on this machine.
fn spare_disks() -> String {
    format!("claim=true,pools[0].spec.selector.models[0]={DISK_MODEL}")
}

/// Installs with the manual's own pool, in a directory, and perhaps a file of values.
pub(crate) fn install_as_printed(cluster: &Cluster, file: Option<&str>, values: &[&str]) -> Result<f64> {
    let file: String = file.map(|file| format!(" -f '{file}'")).unwrap_or_default();
    let nodes: usize = cluster.running_nodes().len();
    install_with(cluster, &chart(), PRINTED_POOL, &(file + &set(values)), nodes)
}

/// The same with the pool on only these nodes.
pub(crate) fn install_on(cluster: &Cluster, nodes: &[String], values: &[&str]) -> Result<f64> {
    let selector: &str = &format!("pools[0].spec.selector.nodes={{{}}}", nodes.join(","));
    let flags: String = set(&[values, &[selector]].concat());
    install_with(cluster, &chart(), PRINTED_POOL, &flags, nodes.len())
}

fn set(values: &[&str]) -> String {
    values.iter().map(|value| format!(" --set '{value}'")).collect()
}

fn install_with(cluster: &Cluster, chart: &Path, pool: &str, flags: &str, nodes: usize) -> Result<f64> {
    let start = Instant::now();
    GETTING_STARTED.follow("1. Install the chart", |page| {
        page.replace(PUBLISHED, &format!("'{}'", chart.display()))?;
        page.replace(PRINTED_POOL, pool)?;
        cluster.run(&(page.command("helm install")? + flags))?;
        page.run_rest(|line| cluster.run(line))
    })?;
    let pool: String = format!("get storagepool default -o jsonpath={READY_STATUS},{{.status.nodes}}");
    cluster.await_answer("the pool is ready", TIMEOUT, &pool, &format!("True,{nodes}"))?;
    // Whoever makes volumes comes up beside the engines.
    let args = ["rollout", "status", "deployment/cairn-csi-controller", "-n", NAMESPACE];
    cluster.kubectl().args(args).timeout(TIMEOUT).ok()?;
    Ok(start.elapsed().as_secs_f64())
}

/// Goes over to today's chart with what was set before and these values.
pub(crate) fn upgrade(cluster: &Cluster, values: &[&str]) -> Result<()> {
    let args = ["upgrade", "cairn", "-n", NAMESPACE, "--reset-then-reuse-values"];
    let further = values.iter().flat_map(|value| ["--set", value]);
    let helm = cluster.helm().args(args).args(further).arg(chart());
    helm.timeout(TIMEOUT).ok()?;
    Ok(())
}

/// Upgrades to an image that the nodes have, and waits until no engine runs another.
pub(crate) fn upgrade_engines(cluster: &Cluster, tag: &str) -> Result<()> {
    UPGRADE.follow("Upgrade on Kubernetes", |page| {
        page.replace(PUBLISHED, &format!("'{}'", chart().display()))?;
        page.replace("--version VERSION", &format!("--set image.tag={tag}"))?;
        // Nobody is there to interrupt it.
        page.replace(" --watch", "")?;
        page.run_rest(|line| cluster.run(line))
    })?;
    let described: String = UPGRADE.run("An upgrade is stuck", |line| cluster.run(line))?;
    ensure!(described.contains("UpToDate"), "{described}");
    await_tag(cluster, tag, cluster.running_nodes().len())
}

/// Returns to the chart and the values before the last upgrade.
pub(crate) fn roll_back(cluster: &Cluster) -> Result<()> {
    let helm = cluster.helm().args(["rollback", "cairn", "--namespace", NAMESPACE]);
    helm.timeout(TIMEOUT).ok().map(drop)
}

/// Waits until exactly so many engines have an image with this tag.
pub(crate) fn await_tag(cluster: &Cluster, tag: &str, engines: usize) -> Result<()> {
    eventually(&format!("{engines} engines have the tag {tag}"), || {
        let images: String = cluster.get_component("engine", "{.items[*].spec.containers[0].image}")?;
        let new = images.split_whitespace().filter(|image| image.ends_with(tag));
        ensure!(new.count() == engines, "they are {images}");
        Ok(())
    })
}

/// Waits until all node plugins are as the chart has them now.
pub(crate) fn await_plugins(cluster: &Cluster) -> Result<()> {
    let line: String = format!("rollout status daemonset/cairn-csi-node -n {NAMESPACE} --timeout=30s");
    eventually("all node plugins are new", || cluster.ask(&line)).map(drop)
}

/// Removes the release. What it must leave is looked at when it is installed again.
pub(crate) fn uninstall(cluster: &Cluster) -> Result<()> {
    UNINSTALL.run("Uninstall and keep the data", |line| cluster.run(line))?;
    let pods: String = format!("get pods -n {NAMESPACE} -o name");
    cluster.await_answer("all its pods are gone", TIMEOUT, &pods, "")?;
    let kept: String = cluster.ask("get storagepool,storagecluster -o name")?;
    ensure!(kept.lines().count() == 2, "of pool and cluster there is only {kept:?}");
    Ok(())
}

/// Prints what somebody would look at who wonders why it does not work.
pub(crate) fn tell_what_is_wrong(cluster: &Cluster) {
    let lines: [&str; 5] = [
        "get pods,pvc --all-namespaces -o wide",
        "get storageclusters,storagepools,storagenodes,cvol -o wide",
        "get events --all-namespaces --sort-by=.lastTimestamp",
        &format!("logs -n {NAMESPACE} -l app.kubernetes.io/name=cairn --all-containers --prefix --tail=25"),
        "describe pods -n default",
    ];
    for line in lines {
        println!("\n$ kubectl {line}");
        match cluster.kubectl().args(line.split(' ')).run() {
            Ok(ran) => {
                let text = ran.text();
                let lines: Vec<&str> = text.lines().collect();
                println!("{}", lines[lines.len().saturating_sub(60)..].join("\n"));
            }
            Err(error) => println!("{error:#}"),
        }
    }
}

/// Waits until the StorageCluster says that its latest spec is in effect: each upgrade reached every engine.
pub(crate) fn await_ready(cluster: &Cluster) -> Result<()> {
    calmly(
        "the storage cluster is ready, and its engines up to date",
        ROLLOUT_TIMEOUT,
        || {
            let object = ["get", "storagecluster", "cairn", "-o", "json"];
            let object = cluster.kubectl().args(object).ok()?.json()?;
            let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
            for about in ["Ready", "UpToDate"] {
                let found = conditions.iter().find(|condition| condition["type"] == about);
                let found = found.with_context(|| format!("there is no condition {about}"))?;
                ensure!(
                    found["status"] == "True" && found["observedGeneration"] == object["metadata"]["generation"],
                    "it says {found}"
                );
            }
            Ok(())
        },
    )
}

/// How often the containers of Cairn's current pods have been restarted.
pub(crate) fn restarts(cluster: &Cluster) -> Result<u64> {
    let counts: &str = "jsonpath={.items[*].status.containerStatuses[*].restartCount}";
    let counts: String = cluster.typed_words(&["get", "pods", "-n", NAMESPACE, "-o", counts])?;
    counts.split_whitespace().map(|count| Ok(count.parse::<u64>()?)).sum()
}
