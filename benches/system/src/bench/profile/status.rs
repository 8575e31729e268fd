//! What the engines say about their replicas. Each is asked on its Unix socket, so polling stays off the capped links.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cairn_api::control::control_client::ControlClient;
use cairn_api::control::{ListLocalReplicasRequest, ListVolumesRequest, LocalReplica, ReplicaStatus, Volume};
use cairn_tests::Engine;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::Endpoint;

use super::network::CLIENT;

/// The resolution of all measured recovery times.
const POLL: Duration = Duration::from_millis(50);
const REQUEST_LIMIT: Duration = Duration::from_secs(10);
/// Under load no follower is ever level. It keeps up if it applies within this time what was committed.
const LAG_MAX: Duration = Duration::from_secs(1);
/// The values of `ListLocalReplicasRequest::volume_id`.
const ALL_VOLUMES: u64 = 0;
const META_GROUP: u64 = 1;

/// Replicas of one node, by their Raft group.
type Replicas = BTreeMap<u64, ReplicaStatus>;

pub(super) struct Status {
    clients: Vec<ControlClient>,
    runtime: Runtime,
}

impl Status {
    pub(super) fn new(engines: &[Engine]) -> Result<Self> {
        // Its thread closes connections between calls, which an engine that stops waits for.
        let runtime: Runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut clients: Vec<ControlClient> = Vec::new();
        for engine in engines {
            let socket: PathBuf = engine
                .config
                .control_socket()
                .context("an engine has no control socket")?;
            let endpoint: Endpoint =
                Endpoint::from_shared(format!("unix:{}", socket.display()))?.timeout(REQUEST_LIMIT);
            clients.push(ControlClient::new(runtime.block_on(async { endpoint.connect_lazy() })));
        }
        Ok(Self { clients, runtime })
    }

    fn replicas(&self, node: usize, volume_id: u64) -> Result<Replicas> {
        let request: ListLocalReplicasRequest = ListLocalReplicasRequest {
            volume_id,
            ..Default::default()
        };
        let mut client: ControlClient = self.clients[node].clone();
        let all: Vec<LocalReplica> = self
            .runtime
            .block_on(client.list_local_replicas(request))?
            .into_inner()
            .replicas;
        Ok(all
            .into_iter()
            .filter_map(|replica| Some((replica.volume_id, replica.status?)))
            .collect())
    }

    /// The sum of the Raft terms of all volumes and the meta group. Each election adds 1.
    pub(super) fn terms(&self) -> Result<u64> {
        let mut groups: Replicas = self.replicas(CLIENT, ALL_VOLUMES)?;
        groups.extend(self.replicas(CLIENT, META_GROUP)?);
        Ok(groups.values().map(|status| status.term).sum())
    }

    /// Whether the node leads a volume or the meta group.
    pub(super) fn leads_any(&self, node: usize) -> Result<bool> {
        let groups: [Replicas; 2] = [self.replicas(node, ALL_VOLUMES)?, self.replicas(node, META_GROUP)?];
        Ok(groups
            .iter()
            .flat_map(Replicas::values)
            .any(|status| status.role == "leader"))
    }

    /// Whether the clients' node leads all volumes.
    pub(super) fn is_led_by_client(&self) -> Result<bool> {
        Ok(self
            .replicas(CLIENT, ALL_VOLUMES)?
            .values()
            .all(|status| status.role == "leader"))
    }

    /// Waits until these nodes have applied all that is committed now. Returns whether they did by the deadline.
    pub(super) fn await_applied(&self, nodes: &[usize], deadline: Instant) -> Result<bool> {
        let mut known: Vec<Replicas> = vec![self.replicas(CLIENT, ALL_VOLUMES)?];
        // An engine that is starting does not answer yet.
        known.extend(nodes.iter().filter_map(|node| self.replicas(*node, ALL_VOLUMES).ok()));
        let is_level = |own: Replicas| {
            known.iter().flatten().all(|(group, other)| {
                own.get(group)
                    .is_some_and(|own| own.catch_up.is_none() && own.applied >= other.committed)
            })
        };
        for node in nodes {
            while !self.replicas(*node, ALL_VOLUMES).is_ok_and(is_level) {
                if Instant::now() >= deadline {
                    return Ok(false);
                }
                thread::sleep(POLL);
            }
        }
        Ok(true)
    }

    /// Waits until these nodes keep up, and the cluster calls all volumes healthy. Returns whether that was in time.
    pub(super) fn await_healthy(&self, nodes: &[usize], deadline: Instant) -> Result<bool> {
        while Instant::now() < deadline {
            if self.await_applied(nodes, Instant::now() + LAG_MAX)? && self.is_reported_healthy() {
                return Ok(true);
            }
            thread::sleep(POLL);
        }
        Ok(false)
    }

    fn is_reported_healthy(&self) -> bool {
        let mut client: ControlClient = self.clients[CLIENT].clone();
        let is_healthy = |volume: &Volume| volume.health == "healthy" && volume.joining.is_empty();
        self.runtime
            .block_on(client.list_volumes(ListVolumesRequest::default()))
            .is_ok_and(|reply| reply.get_ref().volumes.iter().all(is_healthy))
    }
}
