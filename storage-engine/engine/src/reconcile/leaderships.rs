//! Moves Raft leadership off a node that has drain approval, where another replica can lead. However abruptly the node then stops, those
//! groups need not wait for an election.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_core::event::Command as CoreCommand;

use super::task::Task;
use crate::disks::ask;
use crate::state::Engine;

/// How long a core may take for the command.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The disks whose cores may have been told to avoid leadership.
#[derive(Default)]
pub(super) struct Leaderships(BTreeSet<DiskId>);

impl Task for Leaderships {
    const BUSY_PAUSE: Duration = Self::IDLE_PAUSE;
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let is_permitted: bool = engine.meta.view().is_permitted(engine.node());
        for (disk, thread) in engine.disks.serving() {
            if self.0.remove(&disk) || is_permitted {
                let told = ask(&thread, CoreCommand::AvoidLeading(is_permitted), TIMEOUT).await;
                self.0.extend((is_permitted || told.is_err()).then_some(disk));
            }
        }
        false
    }
}
