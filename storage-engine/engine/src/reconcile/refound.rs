//! Follows the catalogue into a new generation of the meta group ([`cairn_catalogue::generation`]).
//!
//! `cairn cluster salvage` only stores the new generation's catalogue as the founder's copy. Everything else follows from that copy, so
//! a crash interrupts nothing. Every engine drops its replicas of earlier generations. The founder creates the first new one, and
//! writes the catalogue into its log as a snapshot, which members restore as they do after a compaction.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_catalogue::{Catalogue, codec, salvage};
use cairn_core::event::Command;

use super::init;
use crate::disks::{AskError, ask};
use crate::meta::group::MetaError;
use crate::state::Engine;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(super) enum RefoundError {
    #[error("the fenced replica of the meta group is not dropped: {0}")]
    NotDropped(AskError),
    #[error("the meta group is not refounded yet: its disk does not serve")]
    DiskNotServing,
    #[error("the meta group is not refounded yet: {0}")]
    Core(#[from] AskError),
    #[error("the meta group is not refounded yet: {0}")]
    Meta(#[from] MetaError),
}

/// Drops the meta group's fenced replicas, and on the founder of a new generation, creates its first replica.
pub(super) async fn follow(engine: &Arc<Engine>) -> Result<(), RefoundError> {
    for (disk, thread) in engine
        .meta
        .fenced()
        .into_iter()
        .filter(|(_, thread)| !thread.is_unresponsive())
    {
        let dropped = ask(&thread, Command::DropGroup(GroupId::META), TIMEOUT).await;
        dropped.map_err(RefoundError::NotDropped)?;
        engine.meta.detach(disk);
        tracing::warn!(%disk, "dropped a replica of the meta group from before its salvage");
    }
    let view: Arc<Catalogue> = engine.meta.view();
    let (Some(cluster), Some(own)) = (&view.cluster, salvage::founding(&view, engine.node())) else {
        return Ok(());
    };

    if !engine.meta.is_on(own.disk) {
        let thread = engine.disks.thread_of(own.disk).ok_or(RefoundError::DiskNotServing)?;
        let create = Command::CreateGroup {
            spec: cluster.meta_spec(),
            replica: own.replica,
        };
        ask(&thread, create, TIMEOUT).await?;
        init::attach_meta_group(engine, own.disk, &thread).await?;
    }
    // After a restart, the log may already have the snapshot.
    if engine.meta.is_leader() && engine.meta.barrier().await?.applied == view.applied {
        let state: Vec<u8> = codec::encode_catalogue(&view);
        engine.meta.write_state(&state, view.applied).await?;
        tracing::warn!(generation = view.generation(), "the meta group is refounded");
    }
    Ok(())
}
