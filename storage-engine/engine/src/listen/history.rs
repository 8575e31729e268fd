//! Ties a new connection to its volume's current history, so that it cannot outlive a revert or deletion, even through
//! the relay or a reader's reconnect.

use std::sync::Arc;

use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, SnapshotId};
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{Opened, Since, is_superseded};
use tonic::Status;

use super::export_name::{Opener, Pin};
use crate::control::attach;
use crate::peers::standing;
use crate::state::Engine;

/// A client that is authorised to open an export.
pub(super) struct Entrant<'a> {
    /// The full export name that the client asked for, with its options.
    pub(super) export: &'a str,
    pub(super) opener: Opener,
    pub(super) volume: &'a VolumeRecord,
    pub(super) snapshot: Option<SnapshotId>,
    /// Whether the connection may be handed to the relay when this engine stops.
    pub(super) may_be_relayed: bool,
}

/// Returns the point in the volume's history that its leader checks the connection against, and the export name under
/// which another engine can resume it. An anonymous writer cannot be resumed, since its attachment is this node's.
pub(super) async fn bind(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    entrant: Entrant<'_>,
) -> Result<(Since, Option<String>), Status> {
    let Entrant {
        export,
        opener,
        volume,
        snapshot,
        may_be_relayed,
    } = entrant;
    let is_kept: bool = standing::is_kept(engine, catalogue);
    let mut epoch: Option<Epoch> = None;
    let portable: Option<String> = match opener {
        Opener::Client(client) => {
            epoch = Some(attach::renew(engine, volume, client, export).await?);
            Some(export.to_owned())
        }
        Opener::Returning(Pin::Volume(_, pinned)) => {
            epoch = Some(pinned);
            Some(export.to_owned())
        }
        Opener::Reader if may_be_relayed && is_kept => {
            if snapshot.is_none() {
                // Without a quorum the reader is still admitted, but the relay cannot resume it.
                epoch = standing::account(engine, volume, None).await.ok().map(|own| own.epoch);
            }
            let of_snapshot: Option<Pin> = snapshot.map(|id| Pin::Snapshot(volume.group, id));
            let pin: Option<Pin> = of_snapshot.or_else(|| Some(Pin::Volume(volume.group, epoch?)));
            pin.zip(export.split(',').next())
                .map(|(pin, name)| format!("{name},{pin}"))
        }
        Opener::Sharer(_) | Opener::Reader | Opener::Returning(Pin::Snapshot(..)) => Some(export.to_owned()),
        Opener::Anybody | Opener::Background | Opener::Unconfirmed => None,
    };
    // Neither needs a check: a snapshot never changes, and the replication worker is the one that rewrites the volume.
    let is_worker: bool = matches!(opener, Opener::Client(client) if Holder::from(client).is_fence());
    let since: Since = match epoch {
        _ if !is_kept || snapshot.is_some() || is_worker => Since::Unchecked,
        Some(epoch) => Since::Opened(Opened {
            revision: catalogue.applied,
            epoch,
        }),
        None => Since::Found(catalogue.applied),
    };
    Ok((since, portable.filter(|_| may_be_relayed)))
}

/// Whether a reconnecting reader would get another volume, snapshot or history than before. If the volume's leader does
/// not answer, the reader's first request is checked instead.
pub(super) async fn is_outdated(
    engine: &Engine,
    catalogue: &Catalogue,
    pin: Pin,
    volume: &VolumeRecord,
    snapshot: Option<SnapshotId>,
) -> bool {
    match pin {
        _ if !pin.is_of(volume.group, snapshot) => true,
        Pin::Volume(_, epoch) if standing::is_kept(engine, catalogue) => {
            let opened = Opened {
                revision: catalogue.applied,
                epoch,
            };
            let told = standing::account(engine, volume, None).await;
            told.is_ok_and(|account| is_superseded(opened, account.epoch, account.standing))
        }
        Pin::Volume(..) | Pin::Snapshot(..) => false,
    }
}
