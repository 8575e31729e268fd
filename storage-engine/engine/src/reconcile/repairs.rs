//! Tells this engine's replicas where their lost blocks may be: on the donors that offer themselves ([`super::donors`]), or on a leader
//! that has been repaired.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{Command, CommandReply, GroupStatus, RepairStep, Role};
use tokio::sync::MutexGuard;
use tokio::time::Instant;
use tonic::Status;

use super::task::Task;
use crate::disks::DiskSet;
use crate::disks::ask;
use crate::peers::convert;
use crate::peers::survey::{self, Survey};
use crate::state::Engine;
use crate::state::donors::{Donors, Recipient};

/// How long a core may take for a step of a repair.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two passes, each of which inspects every replica.
const PAUSE: Duration = Duration::from_secs(15);

/// Gives one of this engine's replicas a step of a repair.
pub(crate) async fn ask_core(
    disks: &DiskSet,
    (disk, group): Recipient,
    step: RepairStep,
) -> Result<CommandReply, Status> {
    let thread = disks.thread_of(disk);
    let thread = thread.ok_or_else(|| Status::unavailable(format!("disk {disk} does not serve")))?;
    ask(&thread, Command::Repair(group, step), TIMEOUT)
        .await
        .map_err(|error| Status::unavailable(error.to_string()))
}

/// Serves `OfferDonor`, on the engine whose replica leads the volume.
pub(crate) async fn take_offer(
    engine: &Engine,
    offer: &api::OfferDonorRequest,
) -> Result<api::OfferDonorReply, Status> {
    let (group, donor): (GroupId, DiskId) = (GroupId(offer.volume_id), convert::parse_id("disk_id", &offer.disk_id)?);
    let local: Vec<(DiskId, GroupStatus)> = survey::local_groups(engine, Some(&[group].into())).await;
    let Some((disk, _)) = local.iter().find(|(_, status)| status.role == Role::Leader) else {
        return Err(Status::unavailable(format!("volume {group} is not led here")));
    };
    let recipient: Recipient = (*disk, group);
    let mut donors: MutexGuard<'_, Donors> = engine.donors.lock().await;
    donors.offer(recipient, donor, Instant::now());
    ask_core(&engine.disks, recipient, RepairStep::SetDonors(donors.of(recipient))).await?;
    let verified: bool =
        offer.verify && ask_core(&engine.disks, recipient, RepairStep::Verify).await? == CommandReply::Verified(true);
    drop(donors);
    Ok(api::OfferDonorReply { verified })
}

/// Periodically refreshes the donors of local replicas. It remembers when the current pause began.
#[derive(Default)]
pub(super) struct RepairDriver {
    passed: Option<Instant>,
}

impl Task for RepairDriver {
    const BUSY_PAUSE: Duration = PAUSE;
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        if self.passed.get_or_insert_with(Instant::now).elapsed() < PAUSE {
            return false;
        }
        self.passed = None;
        let mut due: Vec<Recipient> = behind_their_leaders(engine).await;
        let mut donors: MutexGuard<'_, Donors> = engine.donors.lock().await;
        due.extend(donors.expire(Instant::now()));
        for recipient in due {
            if let Err(status) = ask_core(&engine.disks, recipient, RepairStep::SetDonors(donors.of(recipient))).await {
                tracing::debug!(group = %recipient.1, %status, "a replica was not told of its donors");
            }
        }
        drop(donors);
        false
    }
}

/// The local followers that have more lost blocks than their leaders. A rebuild may have copied a lost block that was
/// repaired afterwards.
async fn behind_their_leaders(engine: &Arc<Engine>) -> Vec<Recipient> {
    let view: Arc<Catalogue> = engine.meta.view();
    let local = survey::local_groups(engine, None).await.into_iter();
    let followers: Vec<(DiskId, &VolumeRecord, u64)> = local
        .filter(|(_, status)| status.role == Role::Follower && !status.lost.is_empty())
        .filter_map(|(disk, status)| Some((disk, view.volumes.get(&status.spec.group)?, status.lost.blocks())))
        .collect();
    let volumes: Vec<&VolumeRecord> = followers.iter().map(|(_, volume, _)| *volume).collect();
    let seen: Survey = survey::survey_volumes(engine, &view, &volumes, |_, holds| holds).await;
    let behind = followers.iter().filter(|(_, volume, blocks)| {
        survey::leader_of(volume, &seen).is_some_and(|(_, leader)| {
            leader
                .lost
                .as_ref()
                .is_none_or(|lost| lost.bytes < blocks * BLOCK_BYTES)
        })
    });
    behind.map(|(disk, volume, _)| (*disk, volume.group)).collect()
}
