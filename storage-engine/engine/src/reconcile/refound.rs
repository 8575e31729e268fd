//! Follows the catalogue into a new generation of the meta group ([`cairn_catalogue::generation`]).
//!
//! `cairn cluster salvage` only stores the new generation's catalogue as the founder's copy. Everything else follows from that copy, so
//! a crash interrupts nothing. Every engine drops its replicas of earlier generations. The founder creates the first new one, and
//! writes the catalogue into its log as a state, which members restore as they do after a cut.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_catalogue::{Catalogue, codec, salvage};
use cairn_core::event::Command;

use super::init;
use crate::disks::ask;
use crate::state::Engine;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Takes the next step, if there is one.
pub(crate) async fn follow(engine: &Arc<Engine>) -> Result<(), String> {
    for (disk, thread) in engine
        .meta
        .fenced()
        .into_iter()
        .filter(|(_, thread)| !thread.is_unresponsive())
    {
        let dropped = ask(&thread, Command::DropGroup(GroupId::META), TIMEOUT).await;
        dropped.map_err(|error| format!("the fenced replica of the meta group is not dropped: {error}"))?;
        engine.meta.detach(disk);
        tracing::warn!(%disk, "dropped a replica of the meta group from before its salvage");
    }
    let view: Arc<Catalogue> = engine.meta.view();
    let (Some(cluster), Some(own)) = (&view.cluster, salvage::founding(&view, engine.node())) else {
        return Ok(());
    };
    let refuse = |error: &dyn std::fmt::Display| format!("the meta group is not refounded yet: {error}");
    if !engine.meta.is_on(own.disk) {
        let thread = engine
            .disks
            .thread_of(own.disk)
            .ok_or_else(|| refuse(&"its disk does not serve"))?;
        let create = Command::CreateGroup {
            spec: cluster.meta_spec(),
            replica: own.replica,
        };
        ask(&thread, create, TIMEOUT).await.map_err(|error| refuse(&error))?;
        init::attach_meta_group(engine, own.disk, &thread)
            .await
            .map_err(|error| refuse(&error))?;
    }
    // After a restart the log may have the state already.
    if engine.meta.is_leader() && engine.meta.barrier().await.map_err(|error| refuse(&error))?.applied == view.applied {
        let state: Vec<u8> = codec::encode_catalogue(&view);
        engine
            .meta
            .write_state(&state, view.applied)
            .await
            .map_err(|error| refuse(&error))?;
        tracing::warn!(generation = view.generation(), "the meta group is refounded");
    }
    Ok(())
}
