//! Where another system's servers and its client run.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use cairn_tests::net::Fabric;

use super::server::Server;

/// Replica N is on node N. Node 0 also has the client and all other servers.
pub(in crate::bench) enum Hosts {
    /// All nodes are this machine.
    Loopback,
    /// Each node is a network namespace, and one more is a spare. The calling thread must be on their bridge.
    Fabric(Arc<Fabric>),
}

impl Hosts {
    pub(super) fn has_spare(&self) -> bool {
        matches!(self, Self::Fabric(_))
    }

    pub(super) fn address(&self, node: usize) -> IpAddr {
        match self {
            Self::Loopback => Ipv4Addr::LOCALHOST.into(),
            Self::Fabric(fabric) => fabric.address(node),
        }
    }

    /// As [`Server::start`], on a node.
    pub(super) fn start(&self, node: usize, dir: &Path, name: &str, words: &[impl AsRef<str>]) -> Result<Server> {
        let mut all: Vec<String> = match self {
            Self::Loopback => Vec::new(),
            Self::Fabric(fabric) => vec![
                "nsenter".to_owned(),
                format!("--net={}", fabric.namespace(node).display()),
            ],
        };
        all.extend(words.iter().map(|word| word.as_ref().to_owned()));
        Server::start(dir, name, all)
    }

    pub(super) fn as_client<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        match self {
            Self::Loopback => work(),
            Self::Fabric(fabric) => fabric.within(0, work),
        }
    }
}
