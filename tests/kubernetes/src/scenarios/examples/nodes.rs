//! The examples on nodes. They follow those of [`super::volumes`], with only the volume of `shop/data` left.

use anyhow::{Result, ensure};
use cairn_tests::manual::example::Example;
use serde_json::Value;

use super::{Page, as_printed, await_shop, unprinted};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;
use crate::scenarios::typing::eventually;
use crate::scenarios::{installation, replication_network, volumes};

pub(super) const PAGES: [Page; 5] = [
    ("kubernetes/node-failure.md", node_failure),
    ("kubernetes/drain.md", drain),
    ("operations/replication-network.md", second_network),
    ("kubernetes/remove-node.md", remove_node),
    ("kubernetes/shared-filesystems.md", as_printed),
];

/// Leaves one volume, with its replicas on the first three nodes.
fn place_replicas(cluster: &Cluster) -> Result<()> {
    eventually("only the shop's volume is left", || {
        unprinted(cluster, "kubectl cairn bin empty --yes")?;
        let listed: Value = volumes::cairn(cluster, "volume list")?;
        ensure!(
            listed["volumes"].as_array().is_some_and(|all| all.len() == 1),
            "{listed}"
        );
        Ok(())
    })?;
    eventually("its replicas are in place", || {
        let shown: Value = volumes::cairn(cluster, "volume show shop/data")?;
        let has = |node: &&str| {
            shown["replicas"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|own| own["node"] == *node)
        };
        match ["node1", "node2", "node3"].into_iter().find(|node| !has(node)) {
            Some(node) => unprinted(
                cluster,
                &format!("kubectl cairn volume move shop/data --from node4 --to {node}"),
            ),
            None => Ok(()),
        }
    })
}

fn node_failure(page: &mut Example, cluster: &Cluster) -> Result<()> {
    place_replicas(cluster)?;
    page.run_through("get pod", cluster)?;
    cluster.inflict(Fault::PowerOff, "node2")?;
    cluster.shows("kubectl -n shop get pods -o wide", " node1 ", 1)?;
    await_shop(cluster)?;
    page.run_section("Example: a node loses power", cluster)?;
    cluster.inflict(Fault::PowerOn, "node2")?;
    cluster.await_fields("node/node2", "{.spec.taints[*].key}", "")?;
    page.run_rest(cluster)
}

fn drain(page: &mut Example, cluster: &Cluster) -> Result<()> {
    eventually("the cluster is healthy", || unprinted(cluster, "kubectl cairn status"))?;
    page.run_through("kubectl drain", cluster)?;
    // The reboot also gives the node another address.
    for fault in [Fault::PowerOff, Fault::Move, Fault::PowerOn] {
        cluster.inflict(fault, "node2")?;
    }
    page.run_rest(cluster)
}

fn remove_node(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_through("volume show", cluster)?;
    cluster.inflict(Fault::PowerOff, "node3")?;
    page.run_rest(cluster)
}

fn second_network(page: &mut Example, cluster: &Cluster) -> Result<()> {
    replication_network::plug_in(cluster)?;
    page.run_through("patch", cluster)?;
    installation::await_ready(cluster)?;
    page.run_rest(cluster)
}
