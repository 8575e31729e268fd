//! Sessions that this engine serves itself: claiming the volume for them, and closing them when it can no longer serve it.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::block::DeviceInfo;
use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_api::iscsi::Export;
use cairn_api::limits::VolumeLimits;
use cairn_catalogue::{Catalogue, Sharer, VolumeRecord};
use cairn_core::event::Command;
use cairn_iscsi::limits::{SESSIONS_MAX, TICK};
use cairn_iscsi::{Established, Refusal, Session, Unit};
use cairn_reactor::Opening;
use tonic::{Code, Request, Status};

use super::Failure;
use crate::control::sharing;
use crate::control::takeover;
use crate::disks::DiskThread;
use crate::listen::exports::{Lookups, Source, adopt};
use crate::peers::route;
use crate::state::Engine;
use crate::state::targets::Service;

/// A partitioned or blocked engine closes its sessions after this long, so that initiators fail over.
const STALL_MAX: Duration = Duration::from_secs(5);
/// The longer limit while a meta leader is known, or a QoS limit may cause the stall. Initiators time out after 30 s.
const LONG_STALL_MAX: Duration = Duration::from_secs(25);
/// The pause before asking again, when several engines claim a volume at once or the meta group has an election.
const CLAIM_PAUSE: Duration = Duration::from_millis(50);

/// A session that is ready to be served here, once it gets its socket.
pub(super) struct Local {
    session: Session,
    opening: Opening,
    thread: Arc<dyn DiskThread>,
    update: Command,
}

impl Local {
    pub(super) fn adopt(mut self, engine: &Engine, socket: OwnedFd, counted: Arc<()>) {
        self.opening.counted = Some(counted);
        adopt(
            engine,
            &*self.thread,
            socket,
            Box::new(self.session),
            self.opening,
            self.update,
        );
    }
}

/// Which engine serves a session.
pub(super) enum Place {
    Here(Box<Local>),
    Elsewhere(GroupId, api::TakeOverReply),
}

/// Serves an authenticated login here, unless another engine serves its volume. The caller limits the time.
pub(super) async fn place(engine: &Arc<Engine>, login: &Established) -> Result<Place, Failure> {
    let gone = || Failure::unavailable(format!("the export of {} has just changed", login.target));
    let name_in = |known: &Catalogue| {
        exported(known, &login.target)
            .next()
            .map(|(volume, _)| volume.name.clone())
    };
    let name: String = match name_in(&engine.meta.view()) {
        Some(name) => name,
        None => name_in(&*route::current_catalogue(engine).await?).ok_or_else(gone)?,
    };
    let mut lookups = Lookups::new(engine, Source::Iscsi);
    let info: DeviceInfo = lookups.lookup(&name).await.map_err(Failure::unavailable)?;
    let (volume, cipher, admission) = lookups.into_volume().ok_or_else(gone)?;
    let is_meant = |export: &&Export| export.target == login.target && export.admits(&login.initiator);
    let export: &Export = volume.sharing.iscsi.as_deref().filter(is_meant).ok_or_else(gone)?;
    let thread: Arc<dyn DiskThread> = engine
        .disk_for(&volume)
        .and_then(|disk| engine.disks.thread_of(disk))
        .filter(|thread| thread.blocked_for() < STALL_MAX)
        .ok_or_else(|| Failure::unavailable("no disk of this engine serves"))?;
    let (group, woken): (GroupId, Arc<dyn DiskThread>) = (volume.group, Arc::clone(&thread));
    let port: u8 = export.port_of(&engine.config.name).ok_or_else(gone)?;
    let fresh: Arc<Unit> = Unit::new(export.clone(), port, move || woken.wake_streams_of(group));
    let (unit, service): (Arc<Unit>, Service) = engine.targets.get_or_begin(group, fresh, thread);
    let own = Sharer {
        name: engine.config.name.clone(),
        generation: service.generation,
    };
    let term: u64 = match service.term.get_or_try_init(|| claim(engine, group, &own)).await {
        Ok(term) => *term,
        Err(serving) => return Ok(Place::Elsewhere(group, serving?)),
    };
    let session: Session = Session::new(&unit, login, info.size_bytes).ok_or_else(|| match unit.is_retired() {
        true => gone(),
        false => Failure(
            Refusal::OutOfResources,
            format!("volume '{name}' has {SESSIONS_MAX} sessions already"),
        ),
    })?;
    tracing::info!(
        initiator = login.initiator,
        volume = name,
        port = login.port,
        "an iSCSI session"
    );
    Ok(Place::Here(Box::new(Local {
        session,
        opening: Opening {
            info: DeviceInfo {
                read_only: false,
                shared: true,
                ..info
            },
            spec: volume.present_spec(),
            cipher,
            client: Some(own.id().ok_or_else(gone)?),
            admission,
            successor: None,
            counted: None,
        },
        thread: service.thread,
        update: sharing::update(&volume, own, term),
    })))
}

/// Claims the volume, and returns the term in which this engine serves it. The error names the engine that serves it
/// instead, or is the call's failure.
async fn claim(engine: &Arc<Engine>, group: GroupId, own: &Sharer) -> Result<u64, Result<api::TakeOverReply, Status>> {
    loop {
        let request = api::TakeOverRequest {
            volume_id: group.get(),
            client: own.name.clone(),
            generation: own.generation,
            iscsi: true,
        };
        match takeover::take_over(engine, Request::new(request))
            .await
            .map(tonic::Response::into_inner)
        {
            Ok(reply) if reply.term > 0 => return Ok(reply.term),
            Err(status) if status.code() == Code::Unavailable => tokio::time::sleep(CLAIM_PAUSE).await,
            other => return Err(other),
        }
    }
}

/// Periodically ticks all logical units and updates their export settings, and retires those that are stalled or
/// superseded.
pub(super) async fn supervise(engine: Arc<Engine>) {
    loop {
        tokio::time::sleep(TICK).await;
        let view: Arc<Catalogue> = engine.meta.view();
        for (group, unit, service) in engine.targets.all() {
            let stalled: Duration = TICK * u32::try_from(unit.tick()).unwrap_or(u32::MAX);
            let is_limited: bool = view
                .volumes
                .get(&group)
                .is_some_and(|volume| volume.limits != VolumeLimits::default());
            let time_limit: Duration = if engine.meta.has_leader() || is_limited {
                LONG_STALL_MAX
            } else {
                STALL_MAX
            };
            if stalled >= time_limit || engine.signals.is_draining() || service.thread.blocked_for() >= STALL_MAX {
                unit.retire();
            }
            // This engine's copy of the catalogue may be older than the term.
            match (
                view.volumes.get(&group).map(|volume| &volume.sharing),
                service.term.get(),
            ) {
                (Some(sharing), Some(term)) if sharing.term > *term => unit.retire(),
                (Some(sharing), Some(term)) if sharing.term == *term => {
                    sharing.iscsi.iter().for_each(|export| unit.update(export));
                }
                _ => {}
            }
        }
    }
}

/// The exported volumes. A target's name selects one, and the empty name all.
pub(super) fn exported<'a>(
    catalogue: &'a Catalogue,
    target: &'a str,
) -> impl Iterator<Item = (&'a VolumeRecord, &'a Export)> {
    let all = catalogue
        .visible_volumes()
        .filter_map(|volume| Some((volume, volume.sharing.iscsi.as_deref()?)));
    all.filter(move |(volume, export)| !volume.deleting && (target.is_empty() || export.target == target))
}
