//! A pod on a node of the tests' own.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_tests::{Cluster, ClusterOptions, Node};

use crate::kubelet::Kubelet;

/// A pod with a volume.
pub(crate) struct Pod<'a> {
    pub(crate) node: &'a mut Node,
    kubelet: Kubelet,
}

impl<'a> Pod<'a> {
    /// A pod that wants `volume` with this filesystem, or as a device if that is empty.
    pub(crate) fn new(node: &'a mut Node, volume: &str, filesystem: &'static str) -> Result<Self> {
        let driver = format!("unix:{}", node.socket().display());
        let kubelet = Kubelet::new(driver, node.kubelet_dir(), volume, filesystem)?;
        Ok(Self { node, kubelet })
    }

    /// Where the pod has the volume, as this process sees it.
    pub(crate) fn path(&self) -> PathBuf {
        self.node.see(&self.target())
    }
}

impl Deref for Pod<'_> {
    type Target = Kubelet;

    fn deref(&self) -> &Kubelet {
        &self.kubelet
    }
}

impl DerefMut for Pod<'_> {
    fn deref_mut(&mut self) -> &mut Kubelet {
        &mut self.kubelet
    }
}

/// The driver's flags for FUSE devices.
pub(crate) const DRIVER: [&str; 2] = ["--device", "fuse"];

/// A node on this engine, whose driver uses FUSE.
pub(crate) fn start_node(cluster: &Cluster, name: &str, engine: usize) -> Result<Node> {
    let mut node = Node::new(cluster.binaries(), cluster.dir(), name, &cluster.engines[engine])?;
    node.start_driver(&DRIVER).map(|()| node)
}

/// A cluster, and a node on its first engine whose driver uses FUSE.
pub(crate) fn with_node(work: impl FnOnce(&mut Cluster, &mut Node) -> Result<()>) -> Result<()> {
    cairn_tests::cluster::with_fresh(&ClusterOptions::default(), |cluster| {
        let mut node = start_node(cluster, "node-1", 0)?;
        let result = work(cluster, &mut node);
        result.with_context(|| node.log())
    })
}

/// Writes a file, and returns once it is durable.
pub(crate) fn write(path: &Path, data: &[u8]) -> Result<()> {
    let mut file = std::fs::File::create(path)?;
    std::io::Write::write_all(&mut file, data)?;
    file.sync_all().with_context(|| format!("fsync of {}", path.display()))
}
