//! The Kubernetes sections of the pages on rollbacks, the bin and quotas. The manual's own suite runs their other sections.

use anyhow::Result;
use cairn_tests::manual::example::Example;

use super::{Page, await_shop, has_orders, open_shop, unprinted};
use crate::cluster::Cluster;
use crate::scenarios::installation;
use crate::scenarios::typing::eventually;

pub(super) const PAGES: [Page; 3] = [
    ("operations/revert.md", roll_back),
    ("operations/bin.md", undelete),
    ("operations/quotas.md", quota),
];

fn roll_back(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.keep_section("Roll back a deployment with its data")?;
    installation::install(cluster, &["preflight.enabled=false"])?;
    open_shop(cluster)?;
    eventually("the volume has the name of its PVC", || {
        unprinted(cluster, "kubectl cairn volume protect shop/data --points on")
    })?;
    // The first pod has started without recovery points, so nothing can be rolled back to its revision.
    for version in 1..=2 {
        unprinted(
            cluster,
            &format!("kubectl -n shop set env statefulset/db VERSION={version}"),
        )?;
        await_shop(cluster)?;
        let revision: String = cluster.typed("get -n shop statefulset/db -o jsonpath={.status.updateRevision}")?;
        cluster.shows("kubectl cairn volume points shop/data", &revision, 1)?;
    }
    unprinted(
        cluster,
        "kubectl -n shop exec db-0 -- sh -c 'echo 0 orders >/data/orders; sync'",
    )?;
    page.run_rest(cluster)
}

fn undelete(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.keep_section("Recover a deleted PVC or namespace")?;
    page.run_rest(cluster)?;
    has_orders(cluster, "shop", "data")
}

fn quota(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.keep_section("Set a quota on Kubernetes")?;
    page.run_rest(cluster)
}
