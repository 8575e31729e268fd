//! Takes a recovery point of each volume that has them and is led here, at the start of every minute.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::history::Point;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::notes::ROLLOUT;
use cairn_catalogue::VolumeKey;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{Command, HistoryStep};

use super::task::Task;
use crate::clock::now_unix_s;
use crate::state::Engine;

const PERIOD_S: u64 = 60;

#[derive(Default)]
pub(super) struct PointDriver {
    minute: u64,
    seen: Arc<Catalogue>,
    /// The volumes that were handled in this minute, each with its setting, so that a changed setting takes effect at
    /// once.
    served: BTreeSet<(GroupId, bool)>,
}

/// The command that takes a recovery point of a volume now.
pub(crate) fn take(volume: &VolumeRecord, tag: u64) -> Command {
    let rollout: Option<Point> = ROLLOUT
        .read(&volume.policy.labels)
        .filter(|own| !own.previous.is_empty())
        .and_then(|own| Point::of(own.point));
    let changes = volume
        .policy
        .protection
        .revision_changes
        .iter()
        .filter(|own| !own.from.is_empty());
    let rollouts: Vec<Point> = changes
        .filter_map(|own| Point::of(SnapshotId(own.point)))
        .chain(rollout)
        .collect();
    Command::History(
        volume.group,
        HistoryStep::TakePoint {
            point: Point {
                unix_s: now_unix_s(),
                tag,
            },
            rollouts,
        },
    )
}

impl Task for PointDriver {
    const BUSY_PAUSE: Duration = Duration::from_millis(20);
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let (now, view): (u64, Arc<Catalogue>) = (now_unix_s(), engine.meta.view());
        let before: Arc<Catalogue> = std::mem::replace(&mut self.seen, Arc::clone(&view));
        let volumes: Vec<&VolumeRecord> = if std::mem::replace(&mut self.minute, now / PERIOD_S) == now / PERIOD_S {
            view.volumes
                .difference(&before.volumes)
                .iter()
                .filter_map(|group| view.volumes.get(group))
                .collect()
        } else {
            self.served.clear();
            view.volumes.with(VolumeKey::WithPoints).collect()
        };
        for volume in volumes.into_iter().filter(|volume| !volume.deleting) {
            let command: Command = match volume
                .policy
                .protection
                .points
                .filter(|is_on| self.served.insert((volume.group, *is_on)))
            {
                None => continue,
                Some(true) => take(volume, 0),
                Some(false) => Command::History(volume.group, HistoryStep::DropPoints),
            };
            // Followers refuse the command. A blocked thread is skipped, since its point would be later than its
            // timestamp.
            let threads = volume
                .members_and_coming()
                .filter_map(|member| engine.disks.thread_of(member.disk));
            threads
                .filter(|thread| !thread.is_unresponsive())
                .for_each(|thread| thread.command(command.clone(), Box::new(drop)));
        }
        now % PERIOD_S >= PERIOD_S - 2
    }
}
