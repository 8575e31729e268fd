//! Nodes in network namespaces, with a profile's links between them, and the kernel's counts of their bytes.

use std::fs;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_tests::Tool;
use cairn_tests::command::system;
use cairn_tests::net::Fabric;

use super::caps::Profile;
use super::delay::Delay;

/// Three with replicas, and a spare.
pub(super) const NODES: usize = 4;
/// The node that has the clients.
pub(super) const CLIENT: usize = 0;
/// The node that a lost replica is rebuilt on.
pub(super) const SPARE: usize = 3;
/// 2 ms of 1 GbE, so that a late timer costs no bandwidth. The quantum is one offloaded packet.
const BURSTS: &str = "burst 256k cburst 256k quantum 65536";
/// The columns of `/proc/net/dev`. What a bridge port receives, its node has sent.
const PORT_RECEIVED: usize = 0;
const PORT_SENT: usize = 8;
/// A link is idle if it carries less than this, which is far more than heartbeats, in that time.
const QUIET_BYTES: u64 = 64 << 10;
const QUIET_TIME: Duration = Duration::from_millis(250);
const QUIET_POLLS_MAX: usize = 20;

pub(super) struct Network {
    pub(super) fabric: Arc<Fabric>,
    delays: Vec<Delay>,
}

impl Network {
    /// Creates a network without caps, and moves the calling thread to its bridge. Only that thread may use it.
    pub(super) fn enter() -> Result<Self> {
        let fabric: Arc<Fabric> = Arc::new(Fabric::new(NODES)?);
        fabric.enter()?;
        for node in 0..NODES {
            for peer in (0..NODES).filter(|peer| *peer != node) {
                // Linux's default, whatever this machine has.
                fabric.run(
                    node,
                    "ip",
                    &format!("route add {} dev eth0 congctl cubic", fabric.address(peer)),
                )?;
            }
        }
        Ok(Self {
            fabric,
            delays: Vec::new(),
        })
    }

    /// Applies the profile's caps, once.
    pub(super) fn cap(&mut self, profile: Profile) -> Result<()> {
        for node in 0..NODES {
            if let Some(mbit) = profile.link_mbit() {
                for words in self.shaper("eth0", "dst", mbit) {
                    self.fabric.run(node, "tc", &words)?;
                }
                for words in self.shaper(&format!("port{node}"), "src", mbit) {
                    Tool::new(system("tc")).args(words.split(' ')).ok()?;
                }
            }
            if let Some(round_trip) = profile.round_trip() {
                self.delays
                    .push(self.fabric.within(node, || Delay::start(round_trip / 2))?);
            }
        }
        Ok(())
    }

    /// The `tc` commands that cap a device, and share it evenly among the nodes in the address field `side`.
    fn shaper(&self, device: &str, side: &str, mbit: u32) -> Vec<String> {
        let mut commands: Vec<String> = vec![
            format!("qdisc add dev {device} root handle 1: htb"),
            format!("class add dev {device} parent 1: classid 1:1 htb rate {mbit}mbit {BURSTS}"),
        ];
        for peer in 0..NODES {
            let (class, address): (String, String) = (format!("1:1{peer}"), self.fabric.address(peer).to_string());
            commands.extend([
                format!("class add dev {device} parent 1:1 classid {class} htb rate 1mbit ceil {mbit}mbit {BURSTS}"),
                format!("filter add dev {device} parent 1: protocol ip u32 match ip {side} {address} flowid {class}"),
            ]);
        }
        commands
    }

    /// The bytes that a node has sent so far.
    pub(super) fn sent_by(&self, node: usize) -> Result<u64> {
        counter(node, PORT_RECEIVED)
    }

    /// The bytes that were sent to a node so far.
    pub(super) fn sent_to(&self, node: usize) -> Result<u64> {
        counter(node, PORT_SENT)
    }

    /// The same once the link is idle, so that duplicates that are still queued count too.
    pub(super) fn sent_to_when_quiet(&self, node: usize) -> Result<u64> {
        for _ in 0..QUIET_POLLS_MAX {
            let before: u64 = self.sent_to(node)?;
            thread::sleep(QUIET_TIME);
            if self.sent_to(node)? - before < QUIET_BYTES {
                break;
            }
        }
        self.sent_to(node)
    }
}

fn counter(node: usize, column: usize) -> Result<u64> {
    let table: String = fs::read_to_string("/proc/thread-self/net/dev")?;
    let (_, columns): (&str, &str) = table
        .split_once(&format!("port{node}:"))
        .context("the bridge lacks a port")?;
    Ok(columns
        .split_whitespace()
        .nth(column)
        .context("a port lacks a counter")?
        .parse()?)
}
