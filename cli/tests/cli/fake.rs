//! A fake engine: the control API over an in-memory catalogue, with switches that inject failures.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use cairn_api::control::control_server::{Control, ControlServer};
use cairn_api::control::*;
use cairn_api::reason::Reason;
use cairn_api::spec::VolumeSpec;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::run::{Ran, run};

/// What the fake knows, and how it is to behave.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) node: NodeInfo,
    pub(crate) cluster: ClusterStatus,
    pub(crate) volumes: BTreeMap<String, Volume>,
    /// The version of the master key that wraps.
    pub(crate) master_version: u32,
    pub(crate) keys: KeyStatus,
    /// The number of polls after which a new volume is ready.
    pub(crate) polls_until_ready: u32,
    /// Calls that are answered with "not now" before one is served.
    pub(crate) not_now: u32,
    /// How the next creations of volumes end, the last one first.
    pub(crate) creation_errors: Vec<tonic::Code>,
    /// Whether the reply to a deletion that is carried out gets lost.
    pub(crate) loses_deletion_replies: bool,
    /// What becomes of a volume or a snapshot that is deleted.
    pub(crate) deleted: Deleted,
    /// Every `InitCluster` that arrived.
    pub(crate) inits: Vec<InitClusterRequest>,
    /// Every `JoinCluster` that arrived.
    pub(crate) joins: Vec<JoinClusterRequest>,
    /// The replacement that was asked for. Each poll moves one group.
    pub(crate) replacement: Option<Replacement>,
    /// Whether the replacement makes no progress between polls.
    pub(crate) replacement_is_stuck: bool,
    /// Disks whose engines do not answer.
    pub(crate) silent_disks: Vec<String>,
    /// By volume and name. Each poll advances a snapshot that is being created.
    pub(crate) snapshots: BTreeMap<(String, String), Snapshot>,
    /// The scrubbing of any disk.
    pub(crate) scrub: Option<Scrub>,
    /// Whether the scrub makes no progress between polls.
    pub(crate) scrub_is_stuck: bool,
}

#[derive(Default, Clone, Copy, PartialEq)]
pub(crate) enum Deleted {
    #[default]
    Vanishes,
    /// Another one takes its name at once.
    HasNamesake,
    /// A volume's replicas are never dropped.
    Lingers,
}

/// A fake that serves until it is dropped.
pub(crate) struct Fake {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
    _runtime: Runtime,
}

impl Fake {
    /// Starts one in state `state`.
    pub(crate) fn start(state: State) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let state = Arc::new(Mutex::new(state));
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let service = ControlServer::new(Service(state.clone()));
        runtime.spawn(
            Server::builder()
                .add_service(service)
                .serve_with_incoming(TcpListenerStream::new(listener)),
        );
        Self {
            address,
            state,
            _runtime: runtime,
        }
    }

    /// Runs `cairn` against this engine.
    pub(crate) fn run(&self, line: &str) -> Ran {
        run(&format!("--engine {} {line}", self.address))
    }

    /// Its state, to look at or to change.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

struct Service(Arc<Mutex<State>>);

type Answer<T> = Result<Response<T>, Status>;

impl Service {
    fn enter(&self) -> Result<MutexGuard<'_, State>, Status> {
        let mut state = self.0.lock().unwrap();
        if state.not_now > 0 {
            state.not_now -= 1;
            return Err(Status::unavailable("the meta group has no leader"));
        }
        Ok(state)
    }
}

fn no_snapshot(volume: &str, name: &str) -> Status {
    Status::not_found(format!("there is no snapshot '{name}' of volume '{volume}'"))
}

/// Replaces the object with this ID by a namesake. An ID of 0 in the request matches any.
fn renumber(id: &mut u64, asked: u64) -> Result<(), Status> {
    if ![0, *id].contains(&asked) {
        return Err(Status::already_exists("it is another one"));
    }
    *id += 1;
    Ok(())
}

impl State {
    fn deletion_reply<T: Default>(&self) -> Answer<T> {
        if self.loses_deletion_replies {
            return Err(Status::unknown("transport error"));
        }
        Ok(Response::new(T::default()))
    }

    fn volume(&mut self, name: &str) -> Result<&mut Volume, Status> {
        let volume = self.volumes.get_mut(name);
        volume.ok_or_else(|| Status::not_found(format!("there is no volume '{name}'")))
    }
}

#[tonic::async_trait]
impl Control for Service {
    async fn get_node(&self, _: Request<GetNodeRequest>) -> Answer<NodeInfo> {
        Ok(Response::new(self.enter()?.node.clone()))
    }

    async fn init_cluster(&self, request: Request<InitClusterRequest>) -> Answer<InitClusterReply> {
        let mut state = self.enter()?;
        let request = request.into_inner();
        state.node.cluster_id = request.cluster_id.clone();
        state.cluster = ClusterStatus {
            cluster_id: request.cluster_id.clone(),
            cluster_name: request.cluster_name.clone(),
            meta_leader: request.nodes[0].name.clone(),
            nodes: request
                .nodes
                .iter()
                .map(|spec| crate::engines::status(spec.clone(), true))
                .collect(),
            ..ClusterStatus::default()
        };
        state.inits.push(request);
        Ok(Response::new(InitClusterReply {}))
    }

    async fn join_cluster(&self, request: Request<JoinClusterRequest>) -> Answer<JoinClusterReply> {
        self.enter()?.joins.push(request.into_inner());
        Ok(Response::new(JoinClusterReply {}))
    }

    async fn replace_disk(&self, request: Request<ReplaceDiskRequest>) -> Answer<Replacement> {
        let mut state = self.enter()?;
        let request = request.into_inner();
        if request.old_disk_id == request.new_disk_id {
            return Err(Status::invalid_argument("a disk cannot replace itself"));
        }
        let begun = Replacement {
            old_disk_id: request.old_disk_id,
            new_disk_id: request.new_disk_id,
            old_node: "3".to_owned(),
            new_node: "4".to_owned(),
            groups: 3,
            items: vec![ReplacementItem {
                volume_id: 7,
                volume: "data".to_owned(),
                old_replica_id: 13,
                new_replica_id: 20,
                step: "catch-up".to_owned(),
                entries_held: 40,
                entries_last: 100,
            }],
            ..Replacement::default()
        };
        Ok(Response::new(state.replacement.get_or_insert(begun).clone()))
    }

    async fn get_activity(&self, _: Request<GetActivityRequest>) -> Answer<Activity> {
        Err(Status::unimplemented(""))
    }

    async fn list_changes(&self, _: Request<ListChangesRequest>) -> Answer<ListChangesReply> {
        Err(Status::unimplemented(""))
    }

    async fn get_health(&self, _: Request<GetHealthRequest>) -> Answer<Health> {
        Err(Status::unimplemented(""))
    }

    async fn drain_node(&self, _: Request<DrainNodeRequest>) -> Answer<Drain> {
        Err(Status::unimplemented(""))
    }

    async fn return_node(&self, _: Request<ReturnNodeRequest>) -> Answer<ReturnNodeReply> {
        Err(Status::unimplemented(""))
    }

    async fn locate_node(&self, _: Request<LocateNodeRequest>) -> Answer<LocateNodeReply> {
        Err(Status::unimplemented(""))
    }

    async fn set_rebuilds(&self, _: Request<SetRebuildsRequest>) -> Answer<RebuildSettings> {
        Err(Status::unimplemented(""))
    }

    /// The move ends at once, and its reply is lost.
    async fn move_volume(&self, request: Request<MoveVolumeRequest>) -> Answer<Volume> {
        let (mut state, request) = (self.enter()?, request.into_inner());
        let mut replicas = state.volume(&request.name)?.replicas.iter_mut();
        let replica = replicas.find(|replica| replica.node_id == request.from_node);
        let replica = replica.ok_or_else(|| Status::failed_precondition("it has no replica there"))?;
        replica.node_id = "node-3".to_owned();
        Err(Status::unknown("transport error"))
    }

    /// Applies only the limits among the settings.
    async fn update_volume(&self, request: Request<UpdateVolumeRequest>) -> Answer<Volume> {
        let mut state = self.enter()?;
        let request = request.into_inner();
        let volume = state.volume(&request.name)?;
        let change = VolumeSpec::read_known(&request.settings);
        if let Some(asked) = change.limits() {
            let limits = volume.limits.get_or_insert_default();
            limits.iops = change.iops.map_or(limits.iops, |_| asked.iops);
            limits.bytes_per_s = change.bandwidth.map_or(limits.bytes_per_s, |_| asked.bytes_per_s);
            limits.burst_ms = asked.burst_ms.or(limits.burst_ms);
        }
        Ok(Response::new(Volume {
            settings_applied: true,
            ..volume.clone()
        }))
    }

    async fn explain_volume(&self, _: Request<ExplainVolumeRequest>) -> Answer<Explanation> {
        Err(Status::unimplemented(""))
    }

    async fn what_if(&self, _: Request<WhatIfRequest>) -> Answer<WhatIfReply> {
        Err(Status::unimplemented(""))
    }

    async fn salvage_volume(&self, _: Request<SalvageVolumeRequest>) -> Answer<SalvageReply> {
        Err(Status::unimplemented(""))
    }

    async fn salvage_cluster(&self, _: Request<SalvageClusterRequest>) -> Answer<SalvageReply> {
        Err(Status::unimplemented(""))
    }

    async fn repair_volume(&self, _: Request<RepairVolumeRequest>) -> Answer<RepairVolumeReply> {
        Err(Status::unimplemented(""))
    }

    async fn get_lost_blocks(&self, _: Request<GetLostBlocksRequest>) -> Answer<GetLostBlocksReply> {
        Err(Status::unimplemented(""))
    }

    async fn mark_lost(&self, _: Request<MarkLostRequest>) -> Answer<MarkLostReply> {
        Err(Status::unimplemented(""))
    }

    async fn request_bin_space(&self, _: Request<RequestBinSpaceRequest>) -> Answer<RequestBinSpaceReply> {
        Err(Status::unimplemented(""))
    }

    async fn shed_replica(&self, _: Request<ShedReplicaRequest>) -> Answer<ShedReplicaReply> {
        Err(Status::unimplemented(""))
    }

    async fn offer_donor(&self, _: Request<OfferDonorRequest>) -> Answer<OfferDonorReply> {
        Err(Status::unimplemented(""))
    }

    async fn get_remains(&self, _: Request<GetRemainsRequest>) -> Answer<GetRemainsReply> {
        Err(Status::unimplemented(""))
    }

    async fn salvage_replica(&self, _: Request<SalvageReplicaRequest>) -> Answer<SalvageReplicaReply> {
        Err(Status::unimplemented(""))
    }

    async fn report_silence(&self, _: Request<ReportSilenceRequest>) -> Answer<ReportSilenceReply> {
        Err(Status::unimplemented(""))
    }

    async fn ping(&self, _: Request<PingRequest>) -> Answer<PingReply> {
        Err(Status::unimplemented(""))
    }

    async fn remove_disk(&self, _: Request<RemoveDiskRequest>) -> Answer<DiskRemoval> {
        Err(Status::unimplemented(""))
    }

    async fn remove_node(&self, request: Request<RemoveNodeRequest>) -> Answer<RemoveNodeReply> {
        let state = self.enter()?;
        let asked = request.into_inner().node;
        let spec = |node: &NodeStatus| node.spec.clone().filter(|spec| spec.name == asked);
        let Some(spec) = state.cluster.nodes.iter().find_map(spec) else {
            return Err(Status::not_found(format!("there is no node '{asked}'")));
        };
        let disk = |disk: &Disk| Replacement {
            old_disk_id: disk.disk_id.clone(),
            old_node: asked.clone(),
            groups: 3,
            groups_done: 1,
            ..Replacement::default()
        };
        let disks = spec.disks.iter().map(disk).collect();
        Ok(Response::new(RemoveNodeReply {
            disks,
            ..RemoveNodeReply::default()
        }))
    }

    async fn create_join_token(&self, request: Request<CreateJoinTokenRequest>) -> Answer<JoinToken> {
        let request = request.into_inner();
        Ok(Response::new(JoinToken {
            token: "cairn1.x.y@127.0.0.1:7400".to_owned(),
            identity: format!("prod/{}", request.who),
            valid_s: request.valid_s,
        }))
    }

    async fn verify_volume(&self, _: Request<VerifyVolumeRequest>) -> Answer<Verification> {
        Err(Status::unimplemented(""))
    }

    async fn report_difference(&self, _: Request<ReportDifferenceRequest>) -> Answer<ReportDifferenceReply> {
        Err(Status::unimplemented(""))
    }

    async fn scrub_disk(&self, request: Request<ScrubDiskRequest>) -> Answer<Scrub> {
        let mut state = self.enter()?;
        let request = request.into_inner();
        if state.silent_disks.contains(&request.disk_id) {
            return Err(Status::unavailable("its engine does not answer"));
        }
        let is_stuck = state.scrub_is_stuck;
        let scrub = state.scrub.get_or_insert_with(|| Scrub {
            node: "3".to_owned(),
            path: "/dev/sdb".to_owned(),
            bytes_per_s: 8 << 20,
            next_in_s: Some(3600),
            ..Scrub::default()
        });
        scrub.disk_id.clone_from(&request.disk_id);
        let pass = |blocks| ScrubPass {
            blocks,
            damaged: 2,
            repaired: 1,
            unrepairable: 1,
            took_ms: 700,
        };
        match request.action() {
            ScrubAction::Begin | ScrubAction::BeginSurface => {
                (scrub.running, scrub.next_in_s) = (Some(pass(0)), None);
                scrub.blocks_expected = 512;
                scrub.bytes_per_s = request.bytes_per_s.max(1 << 20);
            }
            ScrubAction::Stop => scrub.running = None,
            ScrubAction::Unspecified if is_stuck => {}
            // Each poll advances the scrub.
            ScrubAction::Unspecified => {
                if let Some(running) = scrub.running.take() {
                    match running.blocks {
                        512.. => (scrub.last, scrub.last_ended_s_ago) = (Some(pass(512)), 0),
                        blocks => scrub.running = Some(pass(blocks + 256)),
                    }
                }
            }
        }
        Ok(Response::new(scrub.clone()))
    }

    async fn get_replacement(&self, _: Request<GetReplacementRequest>) -> Answer<Replacement> {
        let mut state = self.enter()?;
        let is_stuck = state.replacement_is_stuck;
        let replacement = state
            .replacement
            .as_mut()
            .ok_or_else(|| Status::not_found("no such replacement"))?;
        if is_stuck {
            return Ok(Response::new(replacement.clone()));
        }
        replacement.groups_done = (replacement.groups_done + 1).min(replacement.groups);
        replacement.done = replacement.groups_done == replacement.groups;
        if replacement.done {
            replacement.items.clear();
        }
        Ok(Response::new(replacement.clone()))
    }

    async fn advance_swap(&self, _: Request<AdvanceSwapRequest>) -> Answer<AdvanceSwapReply> {
        Err(Status::unimplemented("the command never asks this"))
    }

    async fn get_cluster(&self, _: Request<GetClusterRequest>) -> Answer<ClusterStatus> {
        let state = self.enter()?;
        let volumes = state.volumes.values().cloned().collect();
        Ok(Response::new(ClusterStatus {
            volumes,
            ..state.cluster.clone()
        }))
    }

    async fn get_catalogue(&self, _: Request<GetCatalogueRequest>) -> Answer<Catalogue> {
        let state = self.enter()?;
        Ok(Response::new(Catalogue {
            cluster_id: state.cluster.cluster_id.clone(),
            cluster_name: state.cluster.cluster_name.clone(),
            revision: 1,
            nodes: state
                .cluster
                .nodes
                .iter()
                .filter_map(|node| node.spec.clone())
                .collect(),
            volumes: state.volumes.values().cloned().collect(),
            record: Vec::new(),
        }))
    }

    async fn create_volume(&self, request: Request<CreateVolumeRequest>) -> Answer<Volume> {
        let mut state = self.enter()?;
        let mut request = request.into_inner();
        if let Some(settings) = request.settings.take() {
            let spec = VolumeSpec::read_known(&settings.named);
            request.size_bytes = spec.size_bytes.unwrap_or_default();
            request.replicas = spec.replicas.unwrap_or_default();
            request.limits = spec.limits();
            request.encrypted = spec.encrypted.unwrap_or_default();
            request.key_name = spec.key_name.unwrap_or_default();
        }
        if let Some(code) = state.creation_errors.pop() {
            return Err(Status::new(code, "as the test wants"));
        }
        let mut origin = None;
        if !request.source_volume.is_empty() {
            let source = state.volume(&request.source_volume)?;
            if request.size_bytes == 0 {
                request.size_bytes = source.size_bytes;
            }
            request.replicas = 3;
            origin = Some(VolumeOrigin {
                backup: String::new(),
                name: match request.source_snapshot.as_str() {
                    "" => request.source_volume.clone(),
                    snapshot => format!("{}@{snapshot}", request.source_volume),
                },
                whole: false,
                lost: false,
                still_needed: true,
                size_bytes: source.size_bytes,
                filled_bytes: source.size_bytes / 4,
            });
        }
        if let Some(volume) = state.volumes.get(&request.name) {
            if volume.size_bytes == request.size_bytes {
                return Ok(Response::new(volume.clone()));
            }
            return Err(Status::already_exists(format!(
                "its size is {} bytes, not {}",
                volume.size_bytes, request.size_bytes
            )));
        }
        let mut volume = crate::engines::volume(&request.name, request.size_bytes, request.replicas);
        volume.limits = request.limits;
        volume.origin = origin;
        volume.encryption = request.encrypted.then(|| VolumeEncryption {
            cipher: "aes-256-xts".to_owned(),
            service: "file".to_owned(),
            key_name: match request.key_name.as_str() {
                "" => "main".to_owned(),
                name => name.to_owned(),
            },
            key_version: 1,
            erased: false,
        });
        if state.polls_until_ready > 0 {
            volume.set_state(VolumeState::Creating);
        }
        state.volumes.insert(request.name, volume.clone());
        Ok(Response::new(volume))
    }

    async fn list_volumes(&self, _: Request<ListVolumesRequest>) -> Answer<ListVolumesReply> {
        Ok(Response::new(ListVolumesReply {
            more: false,
            volumes: self.enter()?.volumes.values().cloned().collect(),
        }))
    }

    async fn get_volume(&self, request: Request<GetVolumeRequest>) -> Answer<Volume> {
        let mut state = self.enter()?;
        let name = request.into_inner().name;
        state.polls_until_ready = state.polls_until_ready.saturating_sub(1);
        let ready = state.polls_until_ready == 0;
        let volume = state.volume(&name)?;
        if ready && volume.state() != VolumeState::Deleting {
            // Those that take another's place have numbers.
            let mut joined = volume.joining.clone();
            joined.retain(|replica| replica.replica_id == 0);
            volume.joining.retain(|replica| replica.replica_id > 0);
            volume.replicas.extend(joined);
            volume.set_state(VolumeState::Ready);
            volume.served_bytes = volume.size_bytes;
        }
        Ok(Response::new(volume.clone()))
    }

    async fn resize_volume(&self, request: Request<ResizeVolumeRequest>) -> Answer<Volume> {
        let mut state = self.enter()?;
        let request = request.into_inner();
        let volume = state.volume(&request.name)?;
        if request.size_bytes < volume.size_bytes {
            return Err(Status::failed_precondition("a volume cannot shrink"));
        }
        volume.size_bytes = request.size_bytes;
        Ok(Response::new(volume.clone()))
    }

    async fn limit_volume(&self, _: Request<LimitVolumeRequest>) -> Answer<Volume> {
        Err(Status::unimplemented("the command never asks this"))
    }

    async fn set_replicas(&self, request: Request<SetReplicasRequest>) -> Answer<Volume> {
        let mut state = self.enter()?;
        let request = request.into_inner();
        let volume = state.volume(&request.name)?;
        let more = usize::try_from(request.replicas)
            .unwrap()
            .saturating_sub(volume.replicas.len());
        volume.joining = vec![Replica::default(); more];
        Ok(Response::new(volume.clone()))
    }

    async fn delete_volume(&self, request: Request<DeleteVolumeRequest>) -> Answer<DeleteVolumeReply> {
        let mut state = self.enter()?;
        let request = request.into_inner();
        let snapshots = state.snapshots.keys().filter(|(volume, _)| *volume == request.name);
        let has_snapshots = snapshots.count() > 0;
        let volume = state.volume(&request.name)?;
        if has_snapshots && !request.snapshots {
            return Err(Reason::HasSnapshots.refusal("it has snapshots: delete the volume with --snapshots"));
        }
        if !volume.attached_to.is_empty() && !request.force {
            return Err(Status::failed_precondition(format!(
                "it is attached to node {}",
                volume.attached_to
            )));
        }
        let deleted = state.deleted;
        match deleted {
            Deleted::Vanishes => drop(state.volumes.remove(&request.name)),
            Deleted::HasNamesake => renumber(&mut state.volume(&request.name)?.volume_id, request.volume_id)?,
            Deleted::Lingers => state.volume(&request.name)?.set_state(VolumeState::Deleting),
        }
        state.deletion_reply()
    }

    async fn create_snapshot(&self, request: Request<CreateSnapshotRequest>) -> Answer<Snapshot> {
        let mut state = self.enter()?;
        let CreateSnapshotRequest { volume, name, .. } = request.into_inner();
        let size_bytes = state.volume(&volume)?.size_bytes;
        let made = state.polls_until_ready == 0;
        let snapshot = Snapshot {
            volume: volume.clone(),
            name: name.clone(),
            snapshot_id: 3,
            state: if made {
                SnapshotState::Ready
            } else {
                SnapshotState::Creating
            }
            .into(),
            created_unix_s: 951_827_696,
            size_bytes,
            index: 99,
            ..Snapshot::default()
        };
        let snapshot = state.snapshots.entry((volume, name)).or_insert(snapshot).clone();
        Ok(Response::new(snapshot))
    }

    async fn create_snapshots_together(
        &self,
        request: Request<CreateSnapshotsTogetherRequest>,
    ) -> Answer<ListSnapshotsReply> {
        let CreateSnapshotsTogetherRequest { volumes, name, .. } = request.into_inner();
        let mut state = self.enter()?;
        let mut snapshots = Vec::new();
        for volume in volumes {
            let size_bytes = state.volume(&volume)?.size_bytes;
            snapshots.push(Snapshot {
                volume,
                name: name.clone(),
                snapshot_id: 3,
                state: SnapshotState::Ready.into(),
                created_unix_s: 951_827_696,
                size_bytes,
                kept_bytes: Some(8192),
                exclusive_bytes: Some(4096),
                together_id: 3,
                ..Snapshot::default()
            });
        }
        for snapshot in &snapshots {
            let key = (snapshot.volume.clone(), name.clone());
            state.snapshots.insert(key, snapshot.clone());
        }
        Ok(Response::new(ListSnapshotsReply { snapshots }))
    }

    async fn freeze_volume(&self, _: Request<FreezeVolumeRequest>) -> Answer<FreezeVolumeReply> {
        Err(Status::unimplemented("engines ask each other"))
    }

    async fn hold_volume(&self, _request: Request<HoldVolumeRequest>) -> Answer<HoldVolumeReply> {
        Err(Status::unimplemented("engines ask each other"))
    }

    async fn list_snapshots(&self, request: Request<ListSnapshotsRequest>) -> Answer<ListSnapshotsReply> {
        let mut state = self.enter()?;
        let of = request.into_inner().volume;
        if !of.is_empty() {
            state.volume(&of)?;
        }
        let snapshots = state
            .snapshots
            .values()
            .filter(|snapshot| of.is_empty() || snapshot.volume == of);
        Ok(Response::new(ListSnapshotsReply {
            snapshots: snapshots.cloned().collect(),
        }))
    }

    async fn get_snapshot(&self, request: Request<GetSnapshotRequest>) -> Answer<Snapshot> {
        let mut state = self.enter()?;
        state.polls_until_ready = state.polls_until_ready.saturating_sub(1);
        let ready = state.polls_until_ready == 0;
        let GetSnapshotRequest { volume, name, .. } = request.into_inner();
        let key = (volume.clone(), name.clone());
        let snapshot = state
            .snapshots
            .get_mut(&key)
            .ok_or_else(|| no_snapshot(&volume, &name))?;
        if ready {
            snapshot.set_state(SnapshotState::Ready);
            snapshot.kept_bytes = Some(8192);
            snapshot.exclusive_bytes = Some(4096);
        }
        Ok(Response::new(snapshot.clone()))
    }

    async fn delete_snapshot(&self, request: Request<DeleteSnapshotRequest>) -> Answer<DeleteSnapshotReply> {
        let DeleteSnapshotRequest {
            volume,
            name,
            snapshot_id,
            ..
        } = request.into_inner();
        let mut state = self.enter()?;
        let key = (volume.clone(), name.clone());
        let has_namesake = state.deleted == Deleted::HasNamesake;
        let snapshot = state
            .snapshots
            .get_mut(&key)
            .ok_or_else(|| no_snapshot(&volume, &name))?;
        if has_namesake {
            renumber(&mut snapshot.snapshot_id, snapshot_id)?;
        } else {
            state.snapshots.remove(&key);
        }
        state.deletion_reply()
    }

    type RestoreVolumeStream = tokio_stream::Empty<Result<RestoreReply, Status>>;

    async fn restore_volume(&self, _: Request<tonic::Streaming<RestoreRequest>>) -> Answer<Self::RestoreVolumeStream> {
        Err(Status::unimplemented("it has no data"))
    }

    async fn attach_reader(&self, _: Request<AttachVolumeRequest>) -> Answer<Attachment> {
        Err(Status::unimplemented(""))
    }

    async fn share_volume(&self, _: Request<AttachVolumeRequest>) -> Answer<Attachment> {
        Err(Status::unimplemented(""))
    }

    async fn export_volume(&self, _: Request<ExportVolumeRequest>) -> Answer<IscsiTarget> {
        Err(Status::unimplemented(""))
    }

    async fn bin_volume(&self, _: Request<DeleteVolumeRequest>) -> Answer<DeleteVolumeReply> {
        Err(Status::unimplemented(""))
    }

    async fn list_bin(&self, _: Request<ListBinRequest>) -> Answer<BinEntries> {
        Ok(Response::new(BinEntries::default()))
    }

    async fn empty_bin(&self, _: Request<BinEntries>) -> Answer<BinEntries> {
        Err(Status::unimplemented(""))
    }

    async fn undelete(&self, _: Request<UndeleteRequest>) -> Answer<UndeleteReply> {
        Err(Status::unimplemented(""))
    }

    async fn set_terms(&self, _: Request<SetTermsRequest>) -> Answer<Volume> {
        Err(Status::unimplemented(""))
    }

    async fn set_quota(&self, _: Request<SetQuotaRequest>) -> Answer<SetQuotaReply> {
        Err(Status::unimplemented(""))
    }

    async fn list_tenants(&self, _: Request<ListTenantsRequest>) -> Answer<ListTenantsReply> {
        Err(Status::unimplemented(""))
    }

    async fn fence_mount(&self, _: Request<FenceMountRequest>) -> Answer<FenceMountReply> {
        Err(Status::unimplemented(""))
    }

    async fn admit_mount(&self, _: Request<AdmitMountRequest>) -> Answer<AdmitMountReply> {
        Err(Status::unimplemented(""))
    }

    async fn record_mount(&self, _: Request<RecordMountRequest>) -> Answer<RecordMountReply> {
        Err(Status::unimplemented(""))
    }

    async fn admit_reverts(&self, _: Request<AdmitRevertsRequest>) -> Answer<AdmitRevertsReply> {
        Err(Status::unimplemented(""))
    }

    async fn undelete_volumes(&self, _: Request<UndeleteVolumesRequest>) -> Answer<UndeleteReply> {
        Err(Status::unimplemented(""))
    }

    async fn leave_copy(&self, _: Request<LeaveCopyRequest>) -> Answer<LeaveCopyReply> {
        Err(Status::unimplemented(""))
    }

    async fn report_problems(&self, _: Request<ReportProblemsRequest>) -> Answer<ReportProblemsReply> {
        Err(Status::unimplemented(""))
    }

    async fn report_backups(&self, _: Request<ReportBackupsRequest>) -> Answer<ReportBackupsReply> {
        Err(Status::unimplemented(""))
    }

    async fn get_usage(&self, _: Request<GetUsageRequest>) -> Answer<UsageReport> {
        Err(Status::unimplemented(""))
    }

    async fn get_traffic(&self, _: Request<GetTrafficRequest>) -> Answer<Traffic> {
        Err(Status::unimplemented(""))
    }

    async fn plan_deletion(&self, _: Request<PlanDeletionRequest>) -> Answer<DeletionPlan> {
        Err(Status::unimplemented("the fake has no bin"))
    }

    async fn plan_sleep(&self, _: Request<PlanSleepRequest>) -> Answer<SleepPlan> {
        Err(Status::unimplemented(""))
    }

    async fn sleep_volume(&self, _: Request<SleepVolumeRequest>) -> Answer<Volume> {
        Err(Status::unimplemented(""))
    }

    async fn wake_volume(&self, _: Request<GetVolumeRequest>) -> Answer<Volume> {
        Err(Status::unimplemented(""))
    }

    async fn protect_volume(&self, _: Request<ProtectVolumeRequest>) -> Answer<Volume> {
        Err(Status::unimplemented(""))
    }

    async fn list_points(&self, _: Request<GetVolumeRequest>) -> Answer<ListPointsReply> {
        Err(Status::unimplemented(""))
    }

    async fn create_point(&self, _: Request<CreatePointRequest>) -> Answer<CreatePointReply> {
        Err(Status::unimplemented(""))
    }

    async fn keep_point(&self, _: Request<CreateSnapshotRequest>) -> Answer<Snapshot> {
        Err(Status::unimplemented(""))
    }

    async fn plan_revert(&self, _: Request<PlanRevertRequest>) -> Answer<RevertPlan> {
        Err(Status::unimplemented(""))
    }

    async fn revert_volume(&self, _: Request<RevertVolumeRequest>) -> Answer<RevertProgress> {
        Err(Status::unimplemented(""))
    }

    async fn get_revert(&self, _: Request<GetSnapshotRequest>) -> Answer<RevertProgress> {
        Err(Status::unimplemented(""))
    }

    async fn cancel_revert(&self, _: Request<CancelRevertRequest>) -> Answer<CancelRevertReply> {
        Err(Status::unimplemented(""))
    }

    async fn take_over(&self, _: Request<TakeOverRequest>) -> Answer<TakeOverReply> {
        Err(Status::unimplemented(""))
    }

    async fn get_portal(&self, _: Request<GetPortalRequest>) -> Answer<GetPortalReply> {
        Err(Status::unimplemented(""))
    }

    async fn forward_iscsi(&self, _: Request<tonic::Streaming<NbdBytes>>) -> Answer<Self::OpenNbdStream> {
        Err(Status::unimplemented(""))
    }

    type WatchCatalogueStream = tokio_stream::Empty<Result<CataloguePiece, Status>>;

    async fn watch_catalogue(&self, _: Request<WatchCatalogueRequest>) -> Answer<Self::WatchCatalogueStream> {
        Err(Status::unimplemented("for engines"))
    }

    async fn watch_volumes(&self, _: Request<WatchVolumesRequest>) -> Answer<WatchVolumesReply> {
        Err(Status::unimplemented("for controllers"))
    }

    type ForwardIscsiStream = Self::OpenNbdStream;
    type OpenNbdStream = tokio_stream::Empty<Result<NbdBytes, Status>>;

    async fn open_nbd(&self, _: Request<tonic::Streaming<NbdBytes>>) -> Answer<Self::OpenNbdStream> {
        Err(Status::unimplemented("these volumes hold no data"))
    }

    type DiffSnapshotsStream = tokio_stream::Iter<std::vec::IntoIter<Result<DiffSnapshotsReply, Status>>>;

    async fn diff_snapshots(&self, request: Request<DiffSnapshotsRequest>) -> Answer<Self::DiffSnapshotsStream> {
        let request = request.into_inner();
        let key = (request.volume.clone(), request.to.clone());
        let state = self.enter()?;
        let snapshot = state.snapshots.get(&key).ok_or_else(|| no_snapshot(&key.0, &key.1))?;
        let part = |offset, length, zero| {
            Ok(DiffSnapshotsReply {
                size_bytes: snapshot.size_bytes,
                extents: vec![ChangedExtent { offset, length, zero }],
                next_byte: offset + length,
            })
        };
        let all = vec![part(0, 4096, false), part(4096, 8192, false), part(1 << 20, 4096, true)];
        let parts = if request.from.is_empty() { all } else { Vec::new() };
        Ok(Response::new(tokio_stream::iter(parts)))
    }

    async fn report_snapshot(&self, _: Request<ReportSnapshotRequest>) -> Answer<ReportSnapshotReply> {
        Err(Status::unimplemented("no engine asks a fake"))
    }

    async fn report_whole(&self, _: Request<ReportWholeRequest>) -> Answer<ReportWholeReply> {
        Err(Status::unimplemented("no engine asks a fake"))
    }

    async fn attach_volume(&self, _: Request<AttachVolumeRequest>) -> Answer<Attachment> {
        Err(Status::unimplemented("nobody attaches a volume of a fake"))
    }

    async fn open_disk(&self, _: Request<OpenDiskRequest>) -> Answer<OpenDiskReply> {
        Err(Status::unimplemented("no engine asks a fake"))
    }

    async fn list_devices(&self, _: Request<ListDevicesRequest>) -> Answer<ListDevicesReply> {
        Err(Status::unimplemented("a fake has no devices"))
    }

    async fn add_disk(&self, _: Request<AddDiskRequest>) -> Answer<Disk> {
        Err(Status::unimplemented("a fake takes no disks"))
    }

    async fn list_pools(&self, _: Request<ListPoolsRequest>) -> Answer<ListPoolsReply> {
        Err(Status::unimplemented("a fake has no pools"))
    }

    async fn detach_volume(&self, request: Request<DetachVolumeRequest>) -> Answer<DetachVolumeReply> {
        let mut state = self.enter()?;
        let name = request.into_inner().name;
        let volume = state.volume(&name)?;
        volume.attached_to.clear();
        Ok(Response::new(DetachVolumeReply { epoch: 4 }))
    }

    async fn rewrap_volume(&self, request: Request<RewrapVolumeRequest>) -> Answer<RewrapVolumeReply> {
        let mut state = self.enter()?;
        let request = request.into_inner();
        let current = state.master_version;
        let volume = state.volume(&request.name)?;
        let Some(encryption) = &mut volume.encryption else {
            let text = format!("volume '{}' is not encrypted: there is nothing to rewrap", request.name);
            return Err(Status::failed_precondition(text));
        };
        let changed = encryption.key_version != current;
        encryption.key_version = current;
        Ok(Response::new(RewrapVolumeReply {
            changed,
            encryption: Some(encryption.clone()),
        }))
    }

    async fn get_key_status(&self, _: Request<GetKeyStatusRequest>) -> Answer<KeyStatus> {
        Ok(Response::new(self.enter()?.keys.clone()))
    }

    async fn list_local_replicas(&self, _: Request<ListLocalReplicasRequest>) -> Answer<ListLocalReplicasReply> {
        Err(Status::unimplemented("the command never asks this"))
    }

    async fn report_replica(&self, _: Request<ReportReplicaRequest>) -> Answer<ReportReplicaReply> {
        Err(Status::unimplemented("the command never asks this"))
    }

    async fn register_node(&self, _: Request<RegisterNodeRequest>) -> Answer<RegisterNodeReply> {
        Err(Status::unimplemented("the command never asks this"))
    }
}
