//! Detection of duplicated and rolled-back disks by incarnation numbers. Before an engine opens a disk for writing, it asks every other
//! engine for permission.
//!
//! A cloned machine, or a disk restored from an older image, has the identity of replicas that others rely on. Two processes that answer as
//! one replica can form quorums that do not intersect. A replica that has forgotten what it confirmed can form a quorum that lacks
//! acknowledged writes. So a disk is not written, and does not answer its peers, until all reachable engines agree.
//!
//! # Protocol
//! A disk records how often it has been opened: its *incarnation*. A process **asks** for the next incarnation, then **claims** it. Once
//! the first frame of that incarnation is durable, the process **announces** it.
//! - Each engine lets one process proceed at a time. Two that ask concurrently may each get some of the grants. The one with the lower
//!   (random) process number then goes first, and the other retries after a pause. A process that has claimed the disk is not overtaken.
//! - A disk that another process has claimed is refused, as long as that process responds and reports that it has the disk.
//! - A new incarnation must be higher than the last announced one; otherwise the disk was rolled back. Only durable incarnations are
//!   announced, so no crash can get the next start refused. Nothing is written before all agree, so a refused disk keeps its old
//!   incarnation.
//!
//! Announced incarnations are stored in the data directory, so they survive a restart of all engines.
//!
//! # Limitation
//! Unreachable engines are not waited for, because a node must be able to start while others are offline. A copy that runs in a separate
//! network partition is therefore not detected before the partition heals.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::{self as api, OpenStage, OpenVerdict};
use cairn_api::ids::DiskId;
use cairn_core::event::Command as CoreCommand;

use crate::disks::{AskError, DiskSet, DiskState, DiskThread, ask};
use crate::peers::{remains, route};
use crate::state::Engine;
use crate::state::openings::{Opening, judge};
use crate::tasks::spawn_boxed;

/// How long another engine may take to answer, including its own probe of the disk's current holder.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the disk's thread may take to open the disk.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The pauses between attempts while somebody else asks for the same disk, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 50..400;
/// Why a disk may not be opened, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("the engine is stopping")]
    Stopping,
    #[error("the disk's thread has ended")]
    ThreadEnded,
    #[error("the disk was not opened: {0}")]
    Core(#[from] AskError),
    #[error(
        "disk {disk} is open in another engine, at {address}: this machine, or the disk, is a copy of that one. Stop the \
         one that is not meant to run. To let this machine join as one of its own, remove its data_dir, and format the \
         disk (`cairn disk format --force`)"
    )]
    Elsewhere { disk: DiskId, address: String },
    #[error(
        "disk {disk} was opened {known} times before, and knows of {own} only: it was rolled back to an older copy, and \
         has lost what it had acknowledged since. Replace it (`cairn disk replace`); the same device will do once it \
         was formatted (`cairn disk format --force`)"
    )]
    RolledBack { disk: DiskId, known: u64, own: u64 },
}

/// Serves `OpenDisk`: decides whether another engine may open a disk.
pub async fn answer(engine: &Arc<Engine>, request: &api::OpenDiskRequest) -> Result<api::OpenDiskReply, tonic::Status> {
    let disk: DiskId = request
        .disk_id
        .parse()
        .map_err(|_| tonic::Status::invalid_argument("disk_id is not a valid id"))?;
    let asked = Opening {
        incarnation: request.incarnation,
        process: request.process,
        address: request.control_address.clone(),
        stage: request.stage(),
    };
    let openings = &engine.openings;
    let known = openings.known(disk);
    if asked.stage == OpenStage::Written {
        openings.keep(disk, asked.incarnation);
        openings.note(disk, known.as_ref(), asked);
        return Ok(api::OpenDiskReply {
            verdict: OpenVerdict::Granted.into(),
            ..api::OpenDiskReply::default()
        });
    }
    let is_other = known.as_ref().is_some_and(|known| known.process != asked.process);
    let is_alive = match &known {
        Some(known) if is_other => has_disk(engine, known, disk).await,
        _ => false,
    };
    let mut verdict = judge(&asked, known.as_ref(), is_alive, openings.last_written(disk));
    if verdict == OpenVerdict::Granted && !openings.note(disk, known.as_ref(), asked) {
        verdict = OpenVerdict::Wait;
    }
    Ok(api::OpenDiskReply {
        verdict: verdict.into(),
        holder_address: known
            .filter(|_| is_alive)
            .map(|known| known.address)
            .unwrap_or_default(),
        incarnation: openings.last_written(disk),
        salvages: remains::salvages(&engine.meta),
    })
}

/// Whether the process that last asked for a disk is still running, and still has the disk.
async fn has_disk(engine: &Arc<Engine>, opening: &Opening, disk: DiskId) -> bool {
    if opening.process == engine.openings.process() {
        return engine.disks.threads().iter().any(|(own, _)| *own == disk);
    }
    if opening.process == 0 {
        return false;
    }
    let Ok(info) = route::probe(Arc::clone(engine), opening.address.clone()).await else {
        return false;
    };
    let id = disk.to_string();
    let has_it = |disk: &api::Disk| disk.disk_id == id && !disk.has_failed();
    info.process == opening.process && info.disks.iter().any(has_it)
}

/// Asks all engines whether the disk may be opened, and opens it.
pub(crate) async fn open(engine: &Arc<Engine>, disk: DiskId, incarnation: u64) -> Result<(), OpenError> {
    let own = |stage: OpenStage| Opening {
        incarnation,
        process: engine.openings.process(),
        address: engine.addresses.control.clone(),
        stage,
    };
    loop {
        let mut verdict = OpenVerdict::Granted;
        for stage in [OpenStage::Ask, OpenStage::Claim] {
            verdict = ask_everybody(engine, disk, &own(stage)).await?;
            if verdict != OpenVerdict::Granted {
                break;
            }
        }
        if verdict == OpenVerdict::Granted {
            break;
        }
        if engine.signals.is_draining() {
            return Err(OpenError::Stopping);
        }
        let random = uuid::Uuid::new_v4().as_u64_pair().0;
        let pause = PAUSE_MS.start + random % (PAUSE_MS.end - PAUSE_MS.start);
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
    let openings = &engine.openings;
    openings.note(disk, openings.known(disk).as_ref(), own(OpenStage::Claim));
    let thread = thread_of(&engine.disks, disk).await.ok_or(OpenError::ThreadEnded)?;
    ask(&thread, CoreCommand::Open, COMMAND_TIMEOUT).await?;
    Ok(())
}

/// Waits for the disk's thread, which may ask to open the disk before the engine has registered it.
async fn thread_of(disks: &DiskSet, disk: DiskId) -> Option<Arc<dyn DiskThread>> {
    loop {
        let views = disks.views();
        let view = views.iter().find(|view| view.id() == Some(disk))?;
        if view.thread.is_some() || view.state != DiskState::Recovering {
            return view.thread.clone();
        }
        tokio::time::sleep(Duration::from_millis(PAUSE_MS.start)).await;
    }
}

/// Announces a disk's new incarnation to all engines, once its first frame is durable.
pub async fn opened(engine: &Arc<Engine>, disk: DiskId, incarnation: u64) {
    engine.openings.keep(disk, incarnation);
    let own = Opening {
        incarnation,
        process: engine.openings.process(),
        address: engine.addresses.control.clone(),
        stage: OpenStage::Written,
    };
    // An engine that misses the announcement only fails to detect an older copy of the disk.
    let _ = ask_everybody(engine, disk, &own).await;
}

/// Asks all engines, and returns the most restrictive verdict. An error is final. Engines that do not answer are
/// ignored.
async fn ask_everybody(engine: &Arc<Engine>, disk: DiskId, opening: &Opening) -> Result<OpenVerdict, OpenError> {
    let request = api::OpenDiskRequest {
        disk_id: disk.to_string(),
        incarnation: opening.incarnation,
        process: opening.process,
        control_address: opening.address.clone(),
        stage: opening.stage.into(),
    };
    // This node's own address in the catalogue is asked too if it differs, since a clone of this machine may answer
    // there.
    let view = engine.meta.view();
    let known = view.nodes.values().map(|node| node.control_address.clone());
    let mut addresses: Vec<String> = known.chain(engine.hints.addresses()).collect();
    addresses.retain(|address| *address != engine.addresses.control);
    addresses.sort();
    addresses.dedup();
    let asked: Vec<_> = addresses
        .into_iter()
        .filter_map(|address| Some((engine.channels.client(&address).ok()?, request.clone(), address)))
        .map(|(mut client, request, address)| {
            let answer = async move { tokio::time::timeout(ANSWER_TIMEOUT, client.open_disk(request)).await };
            (address, spawn_boxed(answer))
        })
        .collect();
    let mut is_to_wait = false;
    for (address, answer) in asked {
        let Ok(Ok(Ok(reply))) = answer.await else { continue };
        let reply = reply.into_inner();
        remains::catch_up(engine, &address, reply.salvages).await;
        match reply.verdict() {
            OpenVerdict::Granted | OpenVerdict::Unspecified => {}
            OpenVerdict::Wait => is_to_wait = true,
            OpenVerdict::Elsewhere => {
                let address: String = reply.holder_address;
                return Err(OpenError::Elsewhere { disk, address });
            }
            OpenVerdict::Forgotten => {
                let (known, own): (u64, u64) = (reply.incarnation, opening.incarnation.saturating_sub(1));
                return Err(OpenError::RolledBack { disk, known, own });
            }
        }
    }
    Ok(if is_to_wait {
        OpenVerdict::Wait
    } else {
        OpenVerdict::Granted
    })
}
