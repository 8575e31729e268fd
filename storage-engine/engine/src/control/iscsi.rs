//! iSCSI exports on the meta leader: their settings and portals, and which engine serves each one (`docs/internals/shared-volumes.md`).

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::{Epoch, GroupId};
use cairn_api::iscsi::{Credential, Export, NAME_BYTES_MAX, PORTALS_MAX, Portal};
use cairn_api::state::Operation;
use cairn_catalogue::{Catalogue, Command, NodeRecord, Sharer, SharingChange, TenancyCommand, VolumeRecord};
use cairn_core::event::Standing;
use cairn_core::membership::first_epoch;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Status;

use super::admission::Trial;
use super::sectors;
use super::sharing::{acquire, by_id, commit, fence, granted};
use super::tunnel::Tunnelled;
use crate::peers::portal::probe;
use crate::peers::{lookup, route, standing, volume_state};
use crate::state::Engine;
use crate::tasks::SpawnBoxed as _;

/// Engines without a replica become portals until a target has this many portals.
const PORTALS_WANTED: usize = 3;

/// Lets `asking` serve the export, unless another engine still does.
pub(super) async fn choose_engine(
    engine: &Arc<Engine>,
    group: GroupId,
    asking: Sharer,
) -> Result<api::TakeOverReply, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let before: VolumeRecord = by_id(&catalogue, group)?;
    if let Some(serving) = before.sharing.writer.as_ref().filter(|serving| **serving != asking)
        && let Some(node) = catalogue.node_by_name(&serving.name)
        && let Some(portal) = probe(&engine.channels, &node.control_address, group).await
        && portal.generation == serving.generation
    {
        return Ok(api::TakeOverReply {
            term: 0,
            portal: portal.address,
            control_address: node.control_address.clone(),
        });
    }
    let change = SharingChange::Serve {
        engine: asking.clone(),
        term: before.sharing.term,
    };
    let volume: VolumeRecord = commit(engine, group, change).await?;
    let reply: api::TakeOverReply = granted(&volume, &asking)?;
    // The call that created the export may have stopped before it attached the volume.
    acquire(engine, &volume, None).await.map(|_| reply)
}

/// A sleeping volume is not woken for an export that would be refused afterwards.
pub(super) async fn check_before_waking(
    engine: &Arc<Engine>,
    request: &api::ExportVolumeRequest,
) -> Result<(), Status> {
    let catalogue: Arc<Catalogue> = route::catalogue_with_volume(engine, &request.name).await?;
    let Some(volume) = catalogue
        .volume_by_name(&request.name)
        .filter(|own| own.policy.tier.is_asleep)
    else {
        return Ok(());
    };
    portals(engine, &catalogue, volume).await?;
    let export: Box<Export> = settings(&catalogue, volume, Epoch(0), request.clone()).into();
    let mut trial = Trial::new(&catalogue);
    trial.run(&TenancyCommand::Wake(volume.group).into())?;
    trial.run(&Command::Share(volume.group, SharingChange::Export(Some(export))))?;
    match request.ignore_sector_size {
        true => Ok(()),
        false => Err(sectors::unknown_while_asleep(&volume.name)),
    }
}

/// Serves `ExportVolume`, which creates, changes or removes a volume's iSCSI target.
pub(super) async fn export(
    engine: &Arc<Engine>,
    listener: &mpsc::Sender<Tunnelled>,
    request: api::ExportVolumeRequest,
) -> Result<api::IscsiTarget, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let volume: &VolumeRecord = lookup::volume(&catalogue, &request.name)?;
    if request.remove {
        let unexported: VolumeRecord = commit(engine, volume.group, SharingChange::Export(None)).await?;
        fence(engine, &unexported).await?;
        return Ok(api::IscsiTarget::default());
    }
    volume_state::admit(engine, &catalogue, &request.name, Operation::Export).await?;
    let before: Option<&Export> = volume.sharing.iscsi.as_deref();
    let multipath: bool = before.map_or(request.multipath, |before| !before.portals.is_empty());
    if multipath != request.multipath && (request.multipath || !request.keep) {
        return Err(Status::failed_precondition(format!(
            "volume '{0}' is exported {1} multipath, and that cannot change under its initiators: keep it, or run `cairn volume unexport {0}` first",
            volume.name,
            if multipath { "with" } else { "without" },
        )));
    }
    if before.is_some_and(|before| would_reveal_name(before, &request)) {
        return Err(Status::failed_precondition(format!(
            "the target of volume '{0}' is named after it, and without a list of initiators anybody could discover that name: keep the list, or first end the export with `cairn volume unexport {0}` (iscsi.enabled: false in a Volume)",
            volume.name,
        )));
    }
    let portals: Vec<Portal> = portals(engine, &catalogue, volume).await?;
    let gets_small_sectors: bool = !request.ignore_sector_size && sectors::admit(listener, volume).await?;
    let addresses: Vec<String> = portals.iter().map(|portal| portal.address.clone()).collect();
    let history: Epoch = history_of(engine, &catalogue, volume).await?;
    let mut export: Export = settings(&catalogue, volume, history, request);
    if multipath {
        export.portals = portals;
    }
    let change = SharingChange::Export(Some(Box::new(export.clone())));
    let exported: VolumeRecord = commit(engine, volume.group, change).await?;
    let undo: Option<SharingChange> = before.is_none().then_some(SharingChange::Export(None));
    acquire(engine, &exported, undo).await?;
    if gets_small_sectors {
        sectors::record(engine, volume.group).await?;
    }
    Ok(api::IscsiTarget {
        target: export.target,
        portals: addresses,
        initiators: export.initiators,
        chap_user: export.chap.map(|chap| chap.user).unwrap_or_default(),
        mutual_chap_user: export.mutual_chap.map(|chap| chap.user).unwrap_or_default(),
        multipath,
    })
}

/// The attachment epoch in which a revert, a copy's round or a salvage last replaced the volume's content, or 0. It is
/// only needed to name a new target: the content cannot be replaced while the volume is exported.
async fn history_of(engine: &Engine, catalogue: &Catalogue, volume: &VolumeRecord) -> Result<Epoch, Status> {
    let recorded: Option<Standing> = match volume.sharing.iscsi.is_none() && standing::is_kept(engine, catalogue) {
        true => standing::account(engine, volume, None).await?.standing,
        false => None,
    };
    Ok(first_epoch(volume.member_changes.generation()).max(recorded.unwrap_or_default().rewritten_at))
}

/// Builds a valid iSCSI name (RFC 7143, section 4.2.7). Its suffix keeps a returning initiator from using its old cache
/// on another volume, or on replaced content of this one. Exports stored by older builds have underscores, and a disk's
/// identifier derives from the name, so underscores are only replaced for disks with NAA type 6.
fn target_name(volume: Option<&str>, cluster: &str, (group, history): (GroupId, Epoch), has_naa6: bool) -> String {
    let end: String = match history.get() {
        0 => format!("{cluster:.8}-{group}"),
        history => format!("{cluster:.8}-{group}-{history:x}"),
    };
    let mut name: String = "iqn.2026-12.storage.cairn:".to_owned();
    if let Some(volume) = volume {
        name.push_str(&volume.replace('_', if has_naa6 { "-" } else { "_" }));
        name.truncate(NAME_BYTES_MAX - end.len() - 1);
        name.push('.');
    }
    name + &end
}

/// Whether a request removes the list of initiators that hides a target which is named after its volume. Only such a
/// name from [`target_name`] has a dot after the colon.
fn would_reveal_name(before: &Export, request: &api::ExportVolumeRequest) -> bool {
    let is_named: bool = before.target.split_once(':').is_some_and(|(_, own)| own.contains('.'));
    is_named && !before.initiators.is_empty() && request.initiators.is_empty() && !request.keep
}

fn settings(catalogue: &Catalogue, volume: &VolumeRecord, history: Epoch, request: api::ExportVolumeRequest) -> Export {
    let cluster: String = catalogue
        .cluster
        .as_ref()
        .map(|cluster| cluster.id.to_string())
        .unwrap_or_default();
    let credential = |api::ChapCredential { user, secret }| Credential { user, secret };
    let kept: Option<&Export> = volume.sharing.iscsi.as_deref().filter(|_| request.keep);
    let mut export: Export = kept.cloned().unwrap_or_default();
    export.has_naa6 = volume.sharing.gets_naa6(true);
    if !request.initiators.is_empty() {
        export.initiators = request.initiators.iter().map(|name| name.to_lowercase()).collect();
    }
    if request.chap.is_some() || request.mutual_chap.is_some() {
        (export.chap, export.mutual_chap) = (request.chap.map(credential), request.mutual_chap.map(credential));
    }
    // Discovery needs no secret, so without a list of initiators anybody can read the target's name.
    let shown: Option<&str> = (!export.initiators.is_empty()).then_some(volume.name.as_str());
    // Initiators identify a disk by its target's name, so that is kept, unless it is too long for any to have logged
    // in.
    export.target = match volume.sharing.iscsi.as_deref() {
        Some(before) if before.target.len() <= NAME_BYTES_MAX => before.target.clone(),
        _ => target_name(shown, &cluster, (volume.group, history), export.has_naa6),
    };
    export
}

/// Chooses the export's portals: first its existing ones, unless their nodes are gone or have stopped listening, then
/// the engines with replicas, then other engines.
async fn portals(engine: &Arc<Engine>, catalogue: &Catalogue, volume: &VolumeRecord) -> Result<Vec<Portal>, Status> {
    let before: &[Portal] = volume.sharing.iscsi.as_ref().map_or(&[], |export| &export.portals);
    let mut probes: JoinSet<(NodeRecord, Option<String>)> = JoinSet::new();
    for node in catalogue.present_nodes().cloned() {
        let (engine, group): (Arc<Engine>, GroupId) = (Arc::clone(engine), volume.group);
        probes.spawn_boxed(async move {
            let reply: Option<api::GetPortalReply> = probe(&engine.channels, &node.control_address, group).await;
            (node, reply.map(|reply| reply.address))
        });
    }
    let known = |node: &NodeRecord| before.iter().find(|portal| portal.node == node.name);
    let has_replica = |node: &NodeRecord| volume.data_replicas().any(|replica| replica.node == node.id);
    let mut nodes: Vec<(NodeRecord, Option<String>)> = probes.join_all().await;
    nodes.sort_by_key(|(node, _)| (known(node).is_none(), !has_replica(node), node.name.clone()));
    // A removed portal's registrations may still name its port, so low numbers are reused last.
    let highest: u8 = before.iter().map(|portal| portal.port).max().unwrap_or(1);
    let mut free_ports = (highest..=u8::MAX)
        .chain(1..highest)
        .filter(|port| before.iter().all(|portal| portal.port != *port));
    let mut portals: Vec<Portal> = Vec::new();
    for (node, address) in nodes {
        let known: Option<&Portal> = known(&node);
        let address: String = address.or_else(|| Some(known?.address.clone())).unwrap_or_default();
        let limit: usize = if known.is_some() || has_replica(&node) {
            PORTALS_MAX
        } else {
            PORTALS_WANTED
        };
        if !address.is_empty()
            && portals.len() < limit
            && let Some(port) = known.map(|known| known.port).or_else(|| free_ports.next())
        {
            portals.push(Portal {
                port,
                node: node.name,
                address,
            });
        }
    }
    if portals.is_empty() {
        return Err(Status::failed_precondition(
            "no engine listens for iSCSI: set `listen` in the [iscsi] section of their configuration, or iscsiPort in the StorageCluster",
        ));
    }
    Ok(portals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_with_its_volume_s_name_keeps_a_list_of_initiators() {
        for (volume, had, wanted, keep, expected) in [
            (Some("payroll"), 1, 0, false, true),
            (Some("payroll"), 1, 0, true, false),
            (Some("payroll"), 1, 2, false, false),
            (Some("payroll"), 0, 0, false, false),
            (None, 1, 0, false, false),
        ] {
            let before = Export {
                target: target_name(volume, "0123abcd-ef", (GroupId(2), Epoch(0)), true),
                initiators: vec!["iqn.2026-12.test:host".to_owned(); had],
                ..Export::default()
            };
            let request = api::ExportVolumeRequest {
                initiators: vec!["iqn.2026-12.test:other".to_owned(); wanted],
                keep,
                ..Default::default()
            };
            assert_eq!(
                would_reveal_name(&before, &request),
                expected,
                "{volume:?} {had} {wanted} {keep}"
            );
        }
    }

    #[test]
    fn a_target_name_is_valid_and_tells_volumes_apart() {
        let name =
            |volume: &str, group: u64| target_name(Some(volume), "0123abcd-ef", (GroupId(group), Epoch(0)), true);
        assert_eq!(name("data", 2), "iqn.2026-12.storage.cairn:data.0123abcd-2");
        assert_eq!(name("sql_data", 3), "iqn.2026-12.storage.cairn:sql-data.0123abcd-3");
        assert!(
            target_name(Some("sql_data"), "0123abcd", (GroupId(3), Epoch(26)), false)
                .ends_with(":sql_data.0123abcd-3-1a")
        );
        assert_eq!(
            target_name(None, "0123abcd-ef", (GroupId(3), Epoch(26)), true),
            "iqn.2026-12.storage.cairn:0123abcd-3-1a"
        );
        let long: [String; 2] = [4, 5].map(|group| name(&"a".repeat(253), group));
        assert!(long[0].len() == NAME_BYTES_MAX && long[0] != long[1]);
    }
}
