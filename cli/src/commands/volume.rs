//! `cairn volume …`: requests a change, then waits until it has taken effect.

use cairn_api::control::{self, VolumeState};
use cairn_api::holder::AttachedTo;
use cairn_api::reserved::Owner;
use cairn_api::spec::VolumeSpec;
use cairn_client::{Client, Pauses, joining};
use tonic::Response;

use super::{bin, creation, wait};
use crate::context::{Context, list_volumes_remedy};
use cairn_api::units::ByteSize;

use crate::args::{CloneArgs, CreateArgs, DeleteArgs, DetachArgs, LimitArgs, ResizeArgs, volume_and_snapshot};
use crate::error::{CliError, Kind};
use crate::output::remark;
use crate::progress::Waiting;
use crate::views::{ClusterView, DeletedView, DetachedView, ExportListView, NodeNames, OrphanListView, VolumeListView};

/// `cairn volume create`.
pub(crate) async fn create(context: &Context, args: &CreateArgs) -> Result<(), CliError> {
    let mut spec: VolumeSpec = args.settings.0.clone();
    spec.replicas = spec.replicas.or(VolumeSpec::defaults().replicas);
    if args.keep_existing {
        creation::refuse_own_limits(context, &args.name, &spec).await?;
    }
    let request = control::CreateVolumeRequest {
        near: args.near.clone(),
        near_only: !args.near.is_empty(),
        request_id: creation::volume_request(context, &args.name, args.keep_existing).await?,
        ..spec.creation(&args.name, &VolumeSpec::default())
    };
    let created = request_volume(context, &request).await?;
    let volume = if args.no_wait {
        created
    } else {
        wait_until_ready(context, created).await?
    };
    context.show_volume(&volume).await
}

/// `cairn volume clone`.
pub(crate) async fn clone(context: &Context, args: &CloneArgs) -> Result<(), CliError> {
    let (source_volume, source_snapshot) = volume_and_snapshot(&args.source)?;
    let named: VolumeSpec = args.settings.0.clone().with_fixed_limits();
    if args.keep_existing {
        creation::refuse_own_limits(context, &args.name, &named).await?;
    }
    let request = control::CreateVolumeRequest {
        source_volume: source_volume.to_owned(),
        source_snapshot: source_snapshot.unwrap_or_default().to_owned(),
        force: args.force,
        request_id: creation::volume_request(context, &args.name, args.keep_existing).await?,
        ..named.creation(&args.name, &VolumeSpec::default())
    };
    let mut volume = request_volume(context, &request).await?;
    if !args.no_wait {
        volume = wait_until_ready(context, volume).await?;
    }
    if args.wait {
        volume = wait_until_flattened(context, volume).await?;
    }
    context.show_volume(&volume).await
}

/// Waits until a clone is flattened, which makes it independent of its source.
async fn wait_until_flattened(context: &Context, volume: control::Volume) -> Result<control::Volume, CliError> {
    let unfinished = format!("volume '{}' is ready but not flattened", volume.name);
    let remedy = "check `cairn volume show`; to keep waiting, run the command with --keep-existing";
    wait::until(context, volume, missing_for_flattened, &unfinished, remedy).await
}

fn missing_for_flattened(volume: &control::Volume) -> Option<String> {
    let origin = volume.origin.as_ref().filter(|origin| !origin.whole)?;
    let (filled, size) = (ByteSize(origin.filled_bytes), ByteSize(origin.size_bytes));
    Some(format!("{filled} of {size} are copied"))
}

/// Sends the request to create a volume. Without a `request_id`, an existing volume that matches is accepted.
pub(crate) async fn request_volume(
    context: &Context,
    request: &control::CreateVolumeRequest,
) -> Result<control::Volume, CliError> {
    let doing: String = format!("cannot create volume '{}'", request.name);
    let volume: control::Volume = context
        .call(&doing, async |client| client.create_volume(request.clone()).await)
        .await
        .map_err(|error| creation::explained(error, &request.request_id))?;
    if volume.writable_bytes > 0 {
        remark(&format!(
            "warning: at most {} of the {} of volume '{}' can be written: a volume's data must fit on one disk or region",
            ByteSize(volume.writable_bytes),
            ByteSize(volume.size_bytes),
            volume.name
        ));
    }
    Ok(volume)
}

/// Waits until every replica of `volume` is created and one of them is the leader.
pub(crate) async fn wait_until_ready(context: &Context, volume: control::Volume) -> Result<control::Volume, CliError> {
    let unfinished = format!("volume '{}' is accepted but not ready", volume.name);
    let remedy = "check `cairn cluster status`; to keep waiting, run the command with --keep-existing";
    wait::until(context, volume, missing_for_ready, &unfinished, remedy).await
}

fn missing_for_ready(volume: &control::Volume) -> Option<String> {
    if volume.state() == VolumeState::Ready && !volume.leader.is_empty() {
        return None;
    }
    let unmade = volume.replicas.iter().filter(|replica| !replica.created);
    let nodes: Vec<&str> = unmade.map(|replica| replica.node.as_str()).collect();
    Some(if nodes.is_empty() {
        "the volume has no leader yet".to_owned()
    } else {
        let made = volume.replicas.len() - nodes.len();
        let all = volume.replicas.len();
        format!(
            "{made} of {all} replicas are created, waiting for node {}",
            nodes.join(" and ")
        )
    })
}

/// `cairn volume limit`.
pub(crate) async fn limit(context: &Context, args: &LimitArgs) -> Result<(), CliError> {
    if args.settings.0.is_empty() {
        return Err(CliError::new(
            Kind::Usage,
            format!("no limit was given for volume '{}'", args.name),
            "name at least one of --iops, --bandwidth and --burst; `cairn volume show` shows the current limits",
        ));
    }
    set(context, &args.name, &args.settings.0).await
}

/// `cairn volume set`, and the commands that take some of its flags.
pub(crate) async fn set(context: &Context, name: &str, change: &VolumeSpec) -> Result<(), CliError> {
    if change.is_empty() {
        return Err(CliError::new(
            Kind::Usage,
            "no change is named",
            "cairn volume set --help",
        ));
    }
    let change: &VolumeSpec = &change.clone().with_fixed_limits();
    let volume: control::Volume = context
        .call(&format!("cannot change volume '{name}'"), async |client| {
            cairn_client::settings::update(client, name, change).await
        })
        .await
        .map_err(list_volumes_remedy)?;
    if change.limits().is_some() {
        wait_until_applied(context, name, volume.revision).await?;
    }
    context.show_volume(&volume).await
}

/// `cairn volume resize`.
pub(crate) async fn resize(context: &Context, args: &ResizeArgs) -> Result<(), CliError> {
    let name = &args.name;
    let request = control::ResizeVolumeRequest {
        name: name.clone(),
        size_bytes: args.size.0,
        ..Default::default()
    };
    let accepted = context
        .call(&format!("cannot resize volume '{name}'"), async |client| {
            client.resize_volume(request.clone()).await
        })
        .await
        .map_err(list_volumes_remedy)?;
    let volume = if args.no_wait {
        accepted
    } else {
        let revision = accepted.revision;
        let expanded = wait_until_expanded(context, accepted).await?;
        wait_until_applied(context, name, revision).await?;
        expanded
    };
    context.show_volume(&volume).await
}

/// Waits until the leader of `volume` serves the new size.
async fn wait_until_expanded(context: &Context, volume: control::Volume) -> Result<control::Volume, CliError> {
    let wanted = volume.size_bytes;
    let missing = |volume: &control::Volume| {
        (volume.served_bytes < wanted).then(|| {
            if volume.leader.is_empty() {
                "the volume has no leader".to_owned()
            } else {
                format!("{} of {} are served", ByteSize(volume.served_bytes), ByteSize(wanted))
            }
        })
    };
    let unfinished = format!("the size of volume '{}' is accepted but not served", volume.name);
    let remedy = "the expansion continues once the volume has a quorum; run the same command to keep waiting";
    wait::until(context, volume, missing, &unfinished, remedy).await
}

/// Waits until every reachable engine has applied this revision of the catalogue to its I/O path.
async fn wait_until_applied(context: &Context, name: &str, revision: u64) -> Result<(), CliError> {
    let waiting = Waiting::start();
    let mut pauses = Pauses::start();
    loop {
        let cluster = context.cluster().await?;
        let infos = cluster.nodes.iter().filter_map(|node| node.info.as_ref());
        let behind: Vec<&str> = infos
            .filter(|info| info.heard_revision < revision)
            .map(|info| info.name.as_str())
            .collect();
        if behind.is_empty() {
            return Ok(());
        }
        let behind = format!("node {} has not applied it yet", behind.join(", "));
        waiting.say(format!("volume {name}: {behind}"));
        if context.engines.is_over() {
            return Err(context.engines.too_late(
                &format!("the change of volume '{name}' is committed but not applied on all nodes"),
                &behind,
                "it propagates automatically; check `cairn cluster status` if it does not",
            ));
        }
        pauses.next().await;
    }
}

/// `cairn volume list`.
pub(crate) async fn list(context: &Context, only_orphans: bool) -> Result<(), CliError> {
    let volumes = context.volumes().await?;
    // Only the JSON output has the replicas' node names, so the table skips that request.
    let names = if context.output.is_json() {
        context.node_names().await
    } else {
        NodeNames::new()
    };
    let mut list = VolumeListView::new(&volumes, &names);
    list.volumes.retain(|volume| context.shows(volume.claim.as_deref()));
    if only_orphans {
        let now_unix_s: u64 = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        return context.output.show(&OrphanListView::new(list.volumes, now_unix_s));
    }
    context.output.show(&list)
}

/// `cairn volume show`.
pub(crate) async fn show(context: &Context, name: &str) -> Result<(), CliError> {
    let volume = context.volume(name).await?;
    context.show_volume(&volume).await
}

/// `cairn volume delete`.
pub(crate) async fn delete(context: &Context, args: &DeleteArgs) -> Result<(), CliError> {
    let name = &args.name;
    if let Some(id) = args.id {
        crate::compat::check_id(name, context.volume(name).await?.volume_id, id)?;
    }
    let seen_id: Option<u64> = context.volume_before(name).await.map(|volume| volume.volume_id);
    let mut of_backups: Vec<String> = match args.snapshots || args.keep_snapshots {
        true => Vec::new(),
        false => kept_for_backups(context, name).await,
    };
    // A standby volume is consistent only in the snapshot of its last sync cycle. So that snapshot goes to the bin with
    // the volume, and is undeleted with it.
    let has_round: bool = of_backups.iter().any(|own| cairn_backup::replication::is_for_copy(own));
    if has_round {
        of_backups.clear();
    }
    let request = control::DeleteVolumeRequest {
        check_loss: true,
        skip_loss_check: false,
        now: args.now,
        name: name.clone(),
        force: args.force,
        snapshots: args.snapshots || has_round,
        keep_snapshots: args.keep_snapshots || !of_backups.is_empty(),
        // A repeated request must not delete a volume that has taken the name meanwhile.
        volume_id: args.id.or(seen_id).unwrap_or(0),
    };
    let ask = async |client: &mut Client| match args.bin {
        true => client.bin_volume(request.clone()).await,
        false => client.delete_volume(request.clone()).await,
    };
    let doing: String = format!("cannot delete volume '{name}'");
    let until_unix_s: u64 = match bin::send_deletion(context, &doing, ask).await {
        Ok(reply) => {
            if !reply.warning.is_empty() {
                remark(&format!("warning: {}", reply.warning));
            }
            reply.binned_until_unix_s
        }
        Err(error) if let Some(id) = seen_id.filter(|_| error.kind == Kind::NotFound) => {
            bin::after_lost_reply(context, (id, 0), args.now, error).await?
        }
        // An earlier attempt was interrupted before it deleted these snapshots, which keep the name in use.
        Err(error) if error.kind == Kind::NotFound && !of_backups.is_empty() => {
            remark(&format!(
                "Deleting what an earlier deletion has left: {}.",
                of_backups.join(", ")
            ));
            delete_snapshots(context, name, of_backups).await?;
            return Err(list_volumes_remedy(error));
        }
        Err(error) => {
            let remedy = format!("disconnect its clients and `cairn volume detach {name}`, or delete it with --force");
            return Err(explain(context, error, name, args.force, &remedy).await);
        }
    };
    delete_snapshots(context, name, of_backups).await?;
    let complete: bool = !args.no_wait && wait_until_gone(context, name, seen_id).await?;
    context.output.show(&DeletedView {
        in_bin_until: (until_unix_s > 0).then(|| cairn_backup::time_text(until_unix_s)),
        name: name.clone(),
        complete,
    })
}

async fn delete_snapshots(context: &Context, name: &str, of_backups: Vec<String>) -> Result<(), CliError> {
    for snapshot in of_backups {
        let doing: String = format!("volume '{name}' is deleted, but not its snapshot '{snapshot}'");
        let request = control::DeleteSnapshotRequest {
            check_loss: true,
            now: true,
            volume: name.to_owned(),
            name: snapshot,
            ..Default::default()
        };
        match context
            .call(&doing, async |client| client.delete_snapshot(request.clone()).await)
            .await
        {
            Err(error) if error.kind != Kind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// The volume's snapshots, if all are internal bases for its next backup or sync cycle. Empty if any is a user's.
async fn kept_for_backups(context: &Context, volume: &str) -> Vec<String> {
    let request = control::ListSnapshotsRequest {
        volume: volume.to_owned(),
        name: String::new(),
        without_space: true,
    };
    let listed = context
        .engines
        .glance(async |client| client.list_snapshots(request.clone()).await.map(Response::into_inner))
        .await;
    let names = listed
        .unwrap_or_default()
        .snapshots
        .into_iter()
        .map(|snapshot| Owner::of(&snapshot.name).is_worker().then_some(snapshot.name));
    names.collect::<Option<Vec<String>>>().unwrap_or_default()
}

/// Adds `remedy`, which suggests `--force`, to a refused deletion or detachment. If the volume exists, the engine
/// objects to its state, which is what `--force` overrides.
async fn explain(context: &Context, error: CliError, name: &str, forced: bool, remedy: &str) -> CliError {
    if error.kind != Kind::Precondition || forced || context.volume(name).await.is_err() {
        return list_volumes_remedy(error);
    }
    CliError {
        kind: Kind::Refused,
        ..error.with_remedy(remedy)
    }
}

/// Returns false if the deletion is accepted, and cannot be completed before an unreachable node returns.
async fn wait_until_gone(context: &Context, name: &str, id: Option<u64>) -> Result<bool, CliError> {
    let progress: String = format!("volume {name}: its replicas are being dropped");
    let unfinished: String = format!("the deletion of volume '{name}' is accepted but not complete");
    let remedy: &str = "the deletion continues once every node with a replica runs; --no-wait does not wait for that";
    let poll = async || -> Result<Option<bool>, CliError> {
        let volume: control::Volume = context.volume(name).await?;
        if id.is_some_and(|id| id != volume.volume_id) {
            return Ok(Some(true));
        }
        let Some(node) = unreachable_node(context, &volume).await else {
            return Ok(None);
        };
        remark(&format!(
            "warning: node '{node}' is unreachable, and the name '{name}' stays in use until its replica is dropped"
        ));
        Ok(Some(false))
    };
    let ended: Option<bool> = wait::until_gone(context, poll, &progress, &unfinished, remedy).await?;
    Ok(ended.unwrap_or(true))
}

/// An unreachable node that has a replica of a volume that is being deleted.
async fn unreachable_node(context: &Context, volume: &control::Volume) -> Option<String> {
    let replicas = || volume.replicas.iter().chain(&volume.joining);
    if volume.state() != VolumeState::Deleting || replicas().all(|replica| replica.status.is_some()) {
        return None;
    }
    let nodes: Vec<control::NodeStatus> = joining::nodes(&context.engines).await.ok()?.nodes;
    let mut unreachable = nodes
        .into_iter()
        .filter(|node| !node.reachable)
        .filter_map(|node| node.spec);
    let found = unreachable.find(|node| replicas().any(|replica| replica.node_id == node.node_id));
    found.map(|node| node.name)
}

/// `cairn volume detach`.
pub(crate) async fn detach(context: &Context, args: &DetachArgs) -> Result<(), CliError> {
    let name = &args.name;
    if let Some(client) = &args.client {
        let volume: control::Volume = context.volume(name).await?;
        if !volume.shared_with.is_empty() && !volume.shared_with.contains(client) {
            return Err(CliError::failed(
                format!("client '{client}' does not have volume '{name}' attached"),
                format!("its clients are: {}", volume.shared_with.join(", ")),
            ));
        }
    }
    let request = control::DetachVolumeRequest {
        name: name.clone(),
        force: args.force,
        client: args.client.clone().unwrap_or_default(),
        generation: args.client.as_ref().map_or(0, |_| cairn_api::client::GENERATION_MAX),
    };
    let detached = context
        .call(&format!("cannot detach volume '{name}'"), async |client| {
            client.detach_volume(request.clone()).await
        })
        .await;
    match detached {
        Ok(reply) => context.output.show(&DetachedView {
            name: name.clone(),
            epoch: reply.epoch,
        }),
        Err(error) => {
            let volume: Result<control::Volume, CliError> = context.volume(name).await;
            let remedy: &str = if volume.is_ok_and(|volume| volume.attachment() == AttachedTo::Fence) {
                "only its copy can lift this fence: see `cairn copy promote` and `cairn copy release`"
            } else {
                "disconnect its clients first, or fence them with --force: their writes fail from then on"
            };
            Err(explain(context, error, name, args.force, remedy).await)
        }
    }
}

/// `cairn volume export`.
pub(crate) async fn export(context: &Context, name: &str) -> Result<(), CliError> {
    let volume = context.volume(name).await?;
    let cluster = ClusterView::new(&context.cluster().await?);
    let view = ExportListView::new(&volume, &cluster.nodes);
    if view.exports.is_empty() {
        return Err(CliError::failed(
            format!(
                "no engine serves volume '{name}': NBD is off on all {} nodes",
                cluster.nodes.len()
            ),
            "give an engine's configuration [nbd] listen = \"HOST:10809\" or socket = \"PATH\", and restart it",
        ));
    }
    context.output.show(&view)
}
