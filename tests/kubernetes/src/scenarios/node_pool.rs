//! A provider's node pool, played with the cluster's machines: some run, and the others are switched off until they are needed.

use std::collections::VecDeque;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::typing::eventually;
use super::{faults, nodes, volumes};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

/// As many nodes as a volume has replicas, so that every move needs a new one.
pub(crate) const SIZE: usize = 3;
/// Enough for a second pool beside the first.
pub(crate) const MACHINES: u8 = 6;

/// See the module.
pub(crate) struct NodePool<'a> {
    pub(super) cluster: &'a Cluster,
    /// The oldest first.
    pub(crate) nodes: Vec<String>,
    spare: VecDeque<String>,
    /// The key of the label that its nodes have.
    label: Option<&'static str>,
}

impl<'a> NodePool<'a> {
    /// Takes all machines but the first `size` out of the cluster.
    pub(crate) fn new(cluster: &'a Cluster, size: usize) -> Result<Self> {
        let mut pool: Self = Self {
            cluster,
            nodes: cluster.nodes(),
            spare: VecDeque::new(),
            label: None,
        };
        pool.delete(&cluster.nodes()[size..])?;
        Ok(pool)
    }

    /// Makes it the pool `storage` of the provider with this label, or of none.
    pub(super) fn label(&mut self, label: Option<&'static str>) -> Result<()> {
        let old: Option<String> = std::mem::replace(&mut self.label, label).map(|key| format!("{key}-"));
        for change in old.into_iter().chain(label.map(|key| format!("{key}=storage"))) {
            self.cluster.typed(&format!("label nodes --all {change}"))?;
        }
        Ok(())
    }

    /// Adds blank machines. Like a provider, it waits for Kubernetes, and not for Cairn.
    pub(super) fn grow(&mut self, count: usize) -> Result<()> {
        let new: Vec<String> = self.spare.drain(..count).collect();
        self.start(&new)
    }

    /// Gives a drained node a new system and blank disks under its old name.
    pub(super) fn reimage(&mut self, node: &str) -> Result<()> {
        self.delete(&[node.to_owned()])?;
        self.spare.retain(|spare| spare != node);
        self.start(&[node.to_owned()])
    }

    fn start(&mut self, new: &[String]) -> Result<()> {
        for node in new {
            self.cluster.inflict(Fault::Renew, node)?;
            self.cluster.inflict(Fault::PowerOn, node)?;
        }
        for node in new {
            faults::takes_pods(self.cluster, node)?;
            if let Some(key) = self.label {
                self.cluster.typed(&format!("label node {node} {key}=storage"))?;
            }
            self.nodes.push(node.clone());
        }
        Ok(())
    }

    /// Destroys machines together, whatever is on them.
    pub(super) fn delete(&mut self, old: &[String]) -> Result<()> {
        self.cluster.inflict_on_each(Fault::PowerOff, old)?;
        for node in old {
            nodes::forget(self.cluster, node)?;
            self.nodes.retain(|own| own != node);
            self.spare.push_back(node.clone());
        }
        Ok(())
    }

    pub(super) fn cordon(&self, nodes: &[String]) -> Result<()> {
        self.cluster.typed(&format!("cordon {}", nodes.join(" "))).map(drop)
    }

    /// Drains a node that leaves for good. When the drain ends, nothing may be left there.
    pub(super) fn drain(&self, node: &str) -> Result<()> {
        eventually(&format!("{node} is drained"), || {
            nodes::drain(self.cluster, node, "60s").ok()
        })?;
        let is_empty: bool = self.replicas()?.iter().flatten().all(|own| own != node);
        ensure!(is_empty, "{node} was let go with a replica");
        Ok(())
    }

    /// For each volume, the nodes of its replicas.
    pub(super) fn replicas(&self) -> Result<Vec<Vec<String>>> {
        let listed: Value = eventually("volumes are listed", || volumes::cairn(self.cluster, "volume list"))?;
        let nodes = |volume: &Value| -> Option<Vec<String>> {
            let replicas = volume["replicas"].as_array()?.iter();
            replicas.map(|own| own["node"].as_str().map(str::to_owned)).collect()
        };
        let volumes: &Vec<Value> = listed["volumes"].as_array().context("there are no volumes")?;
        let wanted = volumes.iter().filter(|volume| volume["health"] != "deleting");
        let all: Option<Vec<Vec<String>>> = wanted.map(nodes).collect();
        all.context("a replica has no node")
    }

    /// Those of the nodes that autoscalers are told to keep, because they have replicas.
    pub(super) fn kept(&self, nodes: &[String]) -> Result<Vec<String>> {
        let path: &str = r"jsonpath={.items[?(@.metadata.annotations.karpenter\.sh/do-not-disrupt)].metadata.name}";
        let kept: String = self.cluster.typed_words(&["get", "nodes", "-o", path])?;
        let kept = kept.split(' ').map(str::to_owned);
        Ok(kept.filter(|node| nodes.contains(node)).collect())
    }

    /// Waits until none of the nodes has replicas.
    pub(super) fn await_emptied(&self, nodes: &[String]) -> Result<()> {
        eventually(&format!("none of {nodes:?} has replicas"), || {
            let kept: Vec<String> = self.kept(nodes)?;
            ensure!(kept.is_empty(), "{kept:?} have");
            Ok(())
        })
    }

    /// Waits until no volume has more than one replica on the nodes, and returns a node with such a replica.
    pub(super) fn await_last_replica(&self, nodes: &[String]) -> Result<String> {
        eventually(&format!("{nodes:?} have one replica of each volume"), || {
            let mut volumes: Vec<Vec<String>> = self.replicas()?;
            volumes.retain(|own| own.len() >= SIZE);
            volumes
                .iter_mut()
                .for_each(|own| own.retain(|node| nodes.contains(node)));
            ensure!(volumes.iter().all(|own| own.len() <= 1), "they have {volumes:?}");
            volumes.into_iter().flatten().next().context("they have none")
        })
    }

    /// Waits until the StorageCluster's condition `Protected` has this reason.
    pub(super) fn await_protection(&self, reason: &str) -> Result<()> {
        let path: &str = r#"{.status.conditions[?(@.type=="Protected")].reason}"#;
        self.cluster.await_fields("storagecluster/cairn", path, reason)
    }
}
