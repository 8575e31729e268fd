//! Binds a new connection to the history that its volume is in, also across the relay and across a reader's reconnects.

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

/// A client that was found to be entitled to an export.
pub(super) struct Entrant<'a> {
    /// The whole name that it asked for.
    pub(super) export: &'a str,
    pub(super) opener: Opener,
    pub(super) volume: &'a VolumeRecord,
    pub(super) snapshot: Option<SnapshotId>,
    /// Whether the relay may get its connection.
    pub(super) may_be_relayed: bool,
}

/// What the volume's leader checks the connection by, and the name under which another engine can continue it. Nobody continues a writer
/// without a name, which stands for this node.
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
                // Without a quorum it is let in all the same, and ends with this engine.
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
    // A snapshot has one history, and a copy's worker is the one that rewrites.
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

/// Whether a reader that returns would be in another volume, snapshot or history than before. If the volume's leader does not say, its
/// first request finds out.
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
            let opened: Opened = Opened {
                revision: catalogue.applied,
                epoch,
            };
            let told = standing::account(engine, volume, None).await;
            told.is_ok_and(|account| is_superseded(opened, account.epoch, account.standing))
        }
        Pin::Volume(..) | Pin::Snapshot(..) => false,
    }
}
