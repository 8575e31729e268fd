//! `cargo xtask kube examples`: the worked examples of the manual's Kubernetes pages, with their outputs.
//!
//! The pages of one series share a cluster, and each leaves it as the next expects it.

mod first_steps;
mod mistakes;
mod nodes;
mod trials;
mod volumes;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use cairn_release::image::Profile;
use cairn_support::progress;
use cairn_tests::Tool;
use cairn_tests::manual::example::{self, Example, Terminal};
use clap::Args;
use serde_json::{Value, json};

use super::installation::{self, PUBLISHED};
use super::{Hardware, begin, end, image_of, plugin, shared_filesystem};
use crate::cluster::Cluster;

/// What `cargo xtask kube examples` takes.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Continues with this page, such as kubernetes/drain.md, on the cluster that `--keep` has left.
    #[arg(long, value_name = "PAGE")]
    from: Option<String>,
    /// Runs only the series that has this page.
    #[arg(long, value_name = "PAGE", conflicts_with = "from")]
    series: Option<String>,
    /// Leaves the cluster up if a page fails.
    #[arg(long)]
    keep: bool,
}

/// A page's path in `docs`, and the script that runs its commands and does what it assumes between them.
type Page = (&'static str, fn(&mut Example, &Cluster) -> Result<()>);

/// The pages for each cluster, with its number of nodes.
fn all_series() -> [(u8, Vec<Page>); 3] {
    [
        (3, first_steps::PAGES.into()),
        (3, mistakes::PAGES.into()),
        (4, [&volumes::PAGES[..], &nodes::PAGES].concat()),
    ]
}

impl Terminal for Cluster {
    fn shell(&self, script: &str) -> Tool {
        plugin::shell(self, script).dir(&self.dir())
    }

    fn dir(&self) -> PathBuf {
        self.commands()
    }
}

pub(crate) fn run(dir: &Path, options: &Options) -> Result<()> {
    let named: Option<&str> = options.from.as_deref().or(options.series.as_deref());
    let place = |pages: &[Page]| {
        pages
            .iter()
            .position(|(path, _)| named.is_none_or(|named| named == *path))
    };
    let chosen: Vec<(u8, Vec<Page>)> = Vec::from_iter(all_series().into_iter().filter(|(_, own)| place(own).is_some()));
    chosen.first().context("no series has that page")?;
    for (nodes, pages) in chosen {
        let (cluster, first): (Cluster, usize) = match options.from {
            Some(_) => (Cluster::open(dir)?, place(&pages).unwrap_or(0)),
            None => (start(dir, nodes)?, 0),
        };
        let result: Result<()> = pages[first..].iter().try_for_each(|(path, script)| {
            progress::during(path, |_| {
                example::follow(path, |page| {
                    page.relocate(PUBLISHED, &installation::chart().display().to_string());
                    page.relocate(" --version VERSION", "");
                    script(page, &cluster)
                })
            })
        });
        end(&cluster, dir, options.keep && result.is_err(), false)?;
        result?;
    }
    Ok(())
}

fn start(dir: &Path, nodes: u8) -> Result<Cluster> {
    let images: Vec<PathBuf> = vec![image_of(Profile::Dev, None)?, shared_filesystem::image(Profile::Dev)?];
    let cluster: Cluster = begin(dir, nodes, Hardware::SpareDisks, images)?;
    plugin::install_built(&cluster)?;
    Ok(cluster)
}

/// The script of a page that assumes nothing between its commands.
fn as_printed(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_rest(cluster)
}

/// Runs lines that no page shows.
fn unprinted(cluster: &Cluster, lines: &str) -> Result<()> {
    lines.lines().try_for_each(|line| cluster.run(line.trim()).map(drop))
}

/// The workload of most examples: the pod `db-0` in the namespace `shop`, with a file on the PVC `data`.
fn open_shop(cluster: &Cluster) -> Result<()> {
    cluster.apply("shop", include_str!("shop.yaml"))?;
    await_shop(cluster)?;
    unprinted(
        cluster,
        "kubectl -n shop exec db-0 -- sh -c 'echo 42 orders >/data/orders; sync'",
    )
}

fn await_shop(cluster: &Cluster) -> Result<()> {
    unprinted(cluster, "kubectl -n shop rollout status statefulset/db --timeout=30s")
}

/// Checks in a temporary pod that a PVC has the file of [`open_shop`].
fn has_orders(cluster: &Cluster, namespace: &str, claim: &str) -> Result<()> {
    let pod: Value = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "check", "namespace": namespace}, "spec": {
        "restartPolicy": "Never",
        "containers": [{"name": "check", "image": "busybox:stable", "command": ["cat", "/data/orders"], "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
    }});
    cluster.apply("check", &pod.to_string())?;
    cluster.shows(&format!("kubectl -n {namespace} logs check"), "42 orders", 1)?;
    unprinted(cluster, "kubectl delete -f check.yaml")
}

/// Binds a volume of 1 GiB to a PVC in `shop`, with the manifests of the page on static provisioning. `edit` changes them.
fn bind(cluster: &Cluster, volume: &str, edit: impl Fn(String) -> String) -> Result<()> {
    let file = |name: &str| example::file("kubernetes/static-provisioning.md", name);
    let both: String = format!("{}---\n{}", file("reports-pv.yaml")?, file("reports-pvc.yaml")?);
    cluster.apply("bound", &edit(both.replace("reports", volume)))
}
