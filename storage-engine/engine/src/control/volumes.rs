//! Lists, shows and deletes volumes. [`super::create_volume`] creates them.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_api::notes::{CLAIM, ORPHANED};
use cairn_api::reason::Reason;
use cairn_api::state::{Operation, Role, Verdict};
use cairn_catalogue::VolumeKey;
use cairn_catalogue::{Binned, Catalogue, Command, Item, UndoCommand, VolumeRecord};
use cairn_core::event::AttachmentChange;
use tokio::time::Instant;
use tonic::{Request, Status};

use super::{attach, bin};
use crate::access;
use crate::peers::attachment::client_name;
use crate::peers::volume_status;
use crate::peers::{lookup, route, shared_key, standing, survey, volume_state};
use crate::state::Engine;

/// How long a deletion waits for the replicas to be dropped. The rest happens in the background.
const DELETE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a deletion waits for a leader. Leadership moves to a new client's node, and a refusal during that election
/// would advise force against that client.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two polls for the volume's leader.
const PAUSE: Duration = Duration::from_millis(100);

/// All volumes with their live state.
pub(super) async fn list(
    engine: &Arc<Engine>,
    request: &api::ListVolumesRequest,
) -> Result<api::ListVolumesReply, Status> {
    route::require_cluster(engine)?;
    let catalogue = route::catalogue_soon(engine).await?;
    let (page, more) = page(&catalogue, request);
    if page.is_empty() {
        return Ok(api::ListVolumesReply::default());
    }
    let survey = survey::survey_volumes(engine, &catalogue, &page, |_, _| true).await;
    let volumes = page
        .into_iter()
        .map(|volume| volume_status::describe(&catalogue, volume, &survey));
    Ok(api::ListVolumesReply {
        volumes: volumes.collect(),
        more,
    })
}

/// The requested page of volumes, and whether more follow.
fn page<'a>(catalogue: &'a Catalogue, request: &api::ListVolumesRequest) -> (Vec<&'a VolumeRecord>, bool) {
    let is_meant = |volume: &&VolumeRecord| match request.restoring {
        true => volume.is_restoring() && !volume.deleting && !volume.hidden && !volume.policy.tier.is_asleep,
        false => !volume.hidden || volume.deleting,
    };
    if request.after.is_empty() && request.entries_max == 0 {
        return (catalogue.volumes.values().filter(is_meant).collect(), false);
    }
    let named = catalogue
        .volumes
        .starting_with(VolumeKey::Named(request.after.as_str().into()))
        .take_while(|(key, _)| matches!(key, VolumeKey::Named(_)));
    let mut rest = named
        .map(|(_, volume)| volume)
        .filter(|volume| volume.name > request.after)
        .filter(is_meant);
    let length: usize = match request.entries_max {
        0 => usize::MAX,
        length => usize::try_from(length).unwrap_or(usize::MAX),
    };
    (rest.by_ref().take(length).collect(), rest.next().is_some())
}

/// One volume with its live state.
pub(super) async fn get(engine: &Arc<Engine>, name: &str) -> Result<api::Volume, Status> {
    route::require_cluster(engine)?;
    let catalogue = route::catalogue_with_volume(engine, name).await?;
    let volume = lookup::volume(&catalogue, name)?;
    let (survey, portals) = tokio::join!(
        survey::survey(engine, &catalogue, Some(volume)),
        super::portals::Answers::ask(engine, &catalogue, volume)
    );
    let mut message: api::Volume = volume_status::describe(&catalogue, volume, &survey);
    portals.add_to(&mut message);
    Ok(message)
}

/// Describes a volume after a change, with the catalogue revision that contains the change.
pub(super) async fn after_change(engine: &Arc<Engine>, group: GroupId) -> Result<api::Volume, Status> {
    let view = engine.meta.view();
    let volume = view
        .volumes
        .get(&group)
        .ok_or_else(|| Status::not_found("the volume was deleted meanwhile"))?;
    let survey = survey::survey(engine, &view, Some(volume)).await;
    let revision = view.applied.get();
    Ok(api::Volume {
        revision,
        ..volume_status::describe(&view, volume, &survey)
    })
}

/// Makes the check for data loss the default. Only the first engine knows the caller's identity, so that engine
/// decides. The operator and the CSI controller of 0.1.0 lack `skip_loss_check`, and are known by their certificates.
pub(super) fn guarded(mut request: Request<api::DeleteVolumeRequest>) -> Request<api::DeleteVolumeRequest> {
    if !(request.get_ref().skip_loss_check || route::was_forwarded(&request) || access::acts_for_kubernetes(&request)) {
        request.get_mut().check_loss = true;
    }
    request
}

/// On the meta leader: deletes the volume or moves it to the bin, and waits briefly for it to disappear.
pub(super) async fn delete(
    engine: &Arc<Engine>,
    request: api::DeleteVolumeRequest,
    must_bin: bool,
) -> Result<api::DeleteVolumeReply, Status> {
    let catalogue = engine.meta.barrier().await?;
    let volume = lookup::volume(&catalogue, &request.name)?.clone();
    lookup::refuse_namesake(&request.name, volume.group.0, request.volume_id)?;
    let binned: Option<Binned> = if must_bin {
        Some(bin::required_stay(engine, &volume).await?)
    } else {
        bin::stay(engine, &catalogue, &volume, false).filter(|_| !request.now)
    };
    if !volume.deleting {
        if request.check_loss {
            refuse_bound(&volume, &request)?;
        }
        if !request.force {
            refuse_if_attached(engine, &catalogue, &volume).await?;
        }
        let command: Command = match binned {
            Some(binned) => Command::Undo(UndoCommand::Bin {
                item: Item {
                    group: volume.group,
                    snapshot: None,
                },
                binned,
                with_snapshots: (request.snapshots || request.keep_snapshots).then_some(!request.keep_snapshots),
            }),
            None => Command::DeleteVolume {
                group: volume.group,
                snapshots: request.snapshots,
                keep_snapshots: request.keep_snapshots,
            },
        };
        engine.meta.execute(&command).await?;
        engine.signals.wake();
    }
    let deadline = Instant::now() + DELETE_TIMEOUT;
    let is_recorded: bool = standing::record_change(engine, &catalogue, volume.group).await;
    let is_gone = |view: &Arc<Catalogue>| {
        view.volumes
            .get(&volume.group)
            .is_none_or(|own| own.hidden && !own.deleting)
    };
    let _ = tokio::time::timeout_at(deadline, engine.meta.watch_view().wait_for(is_gone)).await;
    let of_key: Option<String> = match binned {
        Some(_) => None,
        None => shared_key::warning(&catalogue, &engine.meta.view(), volume.group),
    };
    Ok(api::DeleteVolumeReply {
        warning: warning(&catalogue, &volume, is_recorded, of_key),
        binned_until_unix_s: binned.map_or(0, |binned| binned.until_unix_s),
    })
}

/// Refuses to delete a volume that is bound to a PVC, unless the request is forced.
fn refuse_bound(volume: &VolumeRecord, request: &api::DeleteVolumeRequest) -> Result<(), Status> {
    let (name, labels) = (&volume.name, &volume.policy.labels);
    if let Some(claim) = CLAIM
        .text(labels)
        .filter(|_| !request.force && !ORPHANED.is_set(labels))
    {
        return Err(Reason::NeedsForce.refusal(format!(
            "volume '{name}' is bound to the PVC {}, whose pods could not start without it: delete the PVC, or the volume with --force",
            claim.escape_debug()
        )));
    }
    Ok(())
}

/// The warnings for the user who has deleted a volume, joined into one text.
fn warning(catalogue: &Catalogue, volume: &VolumeRecord, is_recorded: bool, of_key: Option<String>) -> String {
    let (name, mut sentences): (&str, Vec<String>) = (&volume.name, Vec::new());
    if volume_state::of(catalogue, volume, &survey::Survey::default()).role != Role::None {
        sentences.push(format!(
            "volume '{name}' was part of a copy. If this cluster is its primary, no round is sent until you undelete the volume, or leave it out with `cairn copy set --remove`"
        ));
    }
    if !is_recorded {
        sentences.push(format!(
            "the replicas of volume '{name}' have no quorum, and have not recorded its deletion. If they return while the meta group is unreachable, they still serve it"
        ));
    }
    sentences.extend(of_key);
    sentences.join("; ")
}

/// Refuses to delete a volume that is attached, or whose attachment is unknown because it has no leader.
async fn refuse_if_attached(engine: &Arc<Engine>, catalogue: &Catalogue, volume: &VolumeRecord) -> Result<(), Status> {
    let name = &volume.name;
    super::sharing::require_unshared(engine, volume).await?;
    // No client can have attached a volume whose quorum is not created yet.
    if !volume.has_majority() {
        return Ok(());
    }
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    let mut survey: survey::Survey = survey::survey(engine, catalogue, Some(volume)).await;
    while survey::leader_of(volume, &survey).is_none() && Instant::now() < deadline {
        tokio::time::sleep(PAUSE).await;
        survey = survey::survey(engine, catalogue, Some(volume)).await;
    }
    let message = volume_status::describe(catalogue, volume, &survey);
    if message.leader.is_empty() {
        return Err(Reason::NeedsForce.refusal(format!(
            "volume '{name}' has no leader now, so it is unknown whether it is attached: delete it with --force, or \
             wait until it serves"
        )));
    }
    if volume_state::of(catalogue, volume, &survey).admit(Operation::Delete, name)? != Verdict::Idle {
        return Ok(());
    }
    // The attachment of a holder that is gone ends here; that of a live one is refused.
    match attach::hand(engine, volume, AttachmentChange::detach(false)).await {
        Ok(_) => Ok(()),
        Err(_) => Err(Reason::NeedsForce.refusal(format!(
            "volume '{name}' is attached to {}: disconnect it, or delete the volume with --force",
            attach::holder_words(catalogue, &client_name(engine, volume, message.attached_to).await)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_catalogue::samples::{add_volume, sample};

    #[test]
    fn a_deletion_is_checked_unless_it_says_otherwise_or_another_engine_has_decided() {
        let plain = api::DeleteVolumeRequest::default;
        let skipping = api::DeleteVolumeRequest {
            skip_loss_check: true,
            ..plain()
        };
        let requests = [Request::new(plain()), Request::new(skipping), route::forward(plain())];
        assert_eq!(
            requests.map(|own| guarded(own).get_ref().check_loss),
            [true, false, false]
        );
    }

    #[test]
    fn pages_are_by_name_and_say_whether_there_is_another() {
        let mut catalogue = sample(3);
        for name in ["c", "a", "b"] {
            add_volume(&mut catalogue, name, 8192, &[1, 2, 3]);
        }
        let names = |after: &str, entries_max: u32| {
            let request = api::ListVolumesRequest {
                restoring: false,
                after: after.to_owned(),
                entries_max,
            };
            let (volumes, more) = page(&catalogue, &request);
            let names: Vec<String> = volumes.iter().map(|volume| volume.name.clone()).collect();
            (names.concat(), more)
        };
        assert_eq!(names("", 0), ("cab".to_owned(), false), "as they were made");
        assert_eq!(names("", 2), ("ab".to_owned(), true));
        assert_eq!(names("b", 2), ("c".to_owned(), false));
        assert_eq!(names("aa", 0), ("bc".to_owned(), false));
        assert_eq!(names("c", 1), (String::new(), false));
    }
}
