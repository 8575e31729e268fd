//! Notifies this engine's gateways when the catalogue changes a volume's members, size or limits.
//!
//! A gateway also learns of membership changes from the members, but one that was idle while all of them were replaced knows none any more.
//! All other changes reach it only from here. The code that hands a connection to a disk's thread sends the update again, so no change is
//! missed in between. The engine publishes the catalogue revision that it has passed on, so a caller that changes a volume can wait until
//! every reachable engine has seen the change.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::{GroupId, LogIndex};
use cairn_catalogue::Catalogue;
use cairn_catalogue::VolumeRecord;
use cairn_core::event::Command as CoreCommand;

use super::task::Task;
use crate::disks::DiskSet;
use crate::disks::{AskError, ask};
use crate::state::Engine;

/// How long a core may take for a command.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends volumes' changes to the gateways, and remembers the last update of each volume.
#[derive(Default)]
pub(super) struct GatewayUpdater {
    told: BTreeMap<GroupId, VolumeUpdate>,
    seen: Arc<Catalogue>,
    /// The volumes that have changed up to the catalogue in `seen`, and are not handled yet.
    pending: BTreeSet<GroupId>,
}

#[derive(Clone, PartialEq, Debug)]
struct VolumeUpdate {
    /// The revision of the volume's membership.
    revision: LogIndex,
    update: CoreCommand,
}

impl VolumeUpdate {
    fn of(volume: &VolumeRecord) -> Self {
        Self {
            revision: volume.member_changes.revision,
            update: volume.update(),
        }
    }
}

impl Task for GatewayUpdater {
    const BUSY_PAUSE: Duration = Self::IDLE_PAUSE;
    const IDLE_PAUSE: Duration = Duration::from_secs(2);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view = engine.meta.view();
        self.pending.extend(view.volumes.difference(&self.seen.volumes));
        self.seen = Arc::clone(&view);
        while let Some(group) = self.pending.pop_first() {
            let Some(volume) = view.volumes.get(&group) else {
                self.told.remove(&group);
                continue;
            };
            let Some(news) = self.news(volume) else { continue };
            match tell(&engine.disks, volume, &news).await {
                Ok(()) => {
                    self.told.insert(volume.group, news);
                }
                Err(error) => {
                    tracing::warn!(volume = volume.name, %error, "a volume's change has not reached a disk's thread yet");
                    self.pending.insert(group);
                    return false;
                }
            }
        }
        engine.signals.set_told_revision(view.applied.get());
        false
    }
}

impl GatewayUpdater {
    /// The update to send for a volume; `None` if the gateways have it, or the volume has never changed.
    fn news(&self, volume: &VolumeRecord) -> Option<VolumeUpdate> {
        let now = VolumeUpdate::of(volume);
        match self.told.get(&volume.group) {
            Some(told) => (*told != now).then_some(now),
            None => (now.revision > LogIndex(0) || volume.was_changed()).then_some(now),
        }
    }
}

async fn tell(disks: &DiskSet, volume: &VolumeRecord, news: &VolumeUpdate) -> Result<(), AskError> {
    let members = (news.revision > LogIndex(0)).then(|| CoreCommand::UpdateMembers {
        group: volume.group,
        revision: news.revision,
        voters: volume.members(),
    });
    // A core without a gateway for the volume ignores the update. A blocked one finds it in its mailbox, before any
    // request.
    for (_, thread) in disks.serving() {
        for command in std::iter::once(news.update.clone()).chain(members.clone()) {
            match ask(&thread, command, TIMEOUT).await {
                Err(AskError::TimedOut) if thread.is_unresponsive() => {}
                result => drop(result?),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_catalogue::samples::{add_volume, sample};

    #[test]
    fn what_changed_is_told_once_and_what_never_changed_not_at_all() {
        let mut catalogue = sample(3);
        let group = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
        let mut volume = catalogue.volumes[&group].clone();
        let mut updater = GatewayUpdater::default();
        assert_eq!(updater.news(&volume), None);
        volume.size_bytes = 16384;
        let news = updater.news(&volume).unwrap();
        updater.told.insert(group, news);
        assert_eq!(updater.news(&volume), None);
        volume.member_changes.revision = LogIndex(7);
        assert_eq!(updater.news(&volume).unwrap().revision, LogIndex(7));
    }
}
