//! What a test cluster consists of: its folder, its nodes, and who has which address.
//!
//! | | |
//! |---|---|
//! | control plane, and DNS for the pods | 10.90.0.1 |
//! | node i | 10.90.0.1i, and 10.90.0.2i after its first move |
//! | pods of node i | 10.91.i.0/24 |
//! | services | 10.92.0.0/16, the API server is 10.92.0.1 |
//!
//! These addresses exist in namespaces of the cluster's own only, so they clash with nobody's.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use cairn_support::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Where the control plane listens, and the nodes' way out.
pub(crate) const CONTROL: &str = "10.90.0.1";
/// All services.
pub(crate) const SERVICES: &str = "10.92.0.0/16";
/// All pods.
pub(crate) const PODS: &str = "10.91.0.0/16";
/// An address ends in one digit for the node.
pub(crate) const NODES_MAX: u8 = 9;

/// After so many a node has its first address again.
const MOVES_MAX: u8 = 9;

/// A cluster, as its folder remembers it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The folder that holds everything of it.
    pub(crate) dir: PathBuf,
    /// Where Kubernetes' programs are.
    pub(crate) programs: PathBuf,
    /// The nodes, `node1` first.
    pub(crate) nodes: Vec<Node>,
}

/// A node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Node {
    /// From 1.
    pub(crate) number: u8,
    /// Its spare disks.
    pub(crate) disks: Vec<Disk>,
    /// How often it got another address.
    #[serde(default)]
    pub(crate) moves: u8,
    /// Whether it is [a virtual machine](super::machine), and not a set of namespaces.
    #[serde(default)]
    pub(crate) is_real: bool,
}

/// A spare disk of a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Disk {
    /// Its name on the node, such as `sda`.
    pub(crate) name: String,
    /// The loop device that it is on this machine, such as `loop8`.
    pub(crate) device: String,
}

impl Plan {
    /// The plan that the folder holds; `None` where there is no cluster.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join("cluster.json");
        if !path.exists() {
            return Ok(None);
        }
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let plan = serde_json::from_str(&text).with_context(|| format!("{} is damaged", path.display()))?;
        Ok(Some(plan))
    }

    pub(crate) fn write(&self) -> Result<()> {
        let path = self.dir.join("cluster.json");
        fs::write(&path, serde_json::to_vec_pretty(self)?).with_context(|| format!("cannot write {}", path.display()))
    }

    pub(crate) fn node(&self, name: &str) -> Result<&Node> {
        let Some(node) = self.nodes.iter().find(|node| node.name() == name) else {
            let names: Vec<String> = self.nodes.iter().map(Node::name).collect();
            bail!("there is no node {name}, only {}", names.join(", "));
        };
        Ok(node)
    }

    /// The folder of a node's own files.
    pub(crate) fn node_dir(&self, node: &Node) -> PathBuf {
        self.dir.join(node.name())
    }

    /// The credentials of somebody who speaks to the API server.
    pub(crate) fn kubeconfig(&self, user: &str) -> PathBuf {
        self.dir.join("pki").join(format!("{user}.conf"))
    }
}

impl Node {
    /// The name that Kubernetes knows it by.
    pub(crate) fn name(&self) -> String {
        format!("node{}", self.number)
    }

    pub(crate) fn address(&self) -> String {
        format!("10.90.0.{}{}", 1 + self.moves % MOVES_MAX, self.number)
    }

    /// The addresses of its pods.
    pub(crate) fn pods(&self) -> String {
        format!("10.91.{}.0/24", self.number)
    }

    /// The control plane's end of its cable.
    pub(crate) fn port(&self) -> String {
        format!("port{}", self.number)
    }
}

/// What the names of all control groups of the cluster in this folder begin with, so that they are found without its plan.
pub(crate) fn group_prefix(dir: &Path) -> String {
    let hash = Sha256::digest(dir.as_os_str().as_encoded_bytes());
    format!("cairn-{}-", hex(&hash[..4]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_survives_its_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Plan::read(dir.path()).unwrap().is_none());
        let disk = Disk {
            name: "sda".to_owned(),
            device: "loop8".to_owned(),
        };
        let plan = Plan {
            dir: dir.path().to_owned(),
            programs: "/programs".into(),
            nodes: vec![Node {
                number: 1,
                disks: vec![disk],
                moves: 0,
                is_real: false,
            }],
        };
        plan.write().unwrap();
        let read = Plan::read(dir.path()).unwrap().unwrap();
        assert_eq!(read.node("node1").unwrap().disks[0].device, "loop8");
        let refusal = read.node("node2").unwrap_err().to_string();
        assert_eq!(refusal, "there is no node node2, only node1");
    }
}
