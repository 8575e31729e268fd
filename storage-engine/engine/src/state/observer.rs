//! From the disks' threads to the engine: rare events over a counted channel, measurements straight into the histograms.

use std::sync::Arc;

use cairn_api::client::ClientId;
use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_core::event::{Difference, RecoverySummary, Report, Stage};
use tokio::sync::mpsc;

use crate::meta::group::ApplyQueue;
use crate::metrics::{DiskMetrics, Metrics, ThreadTraffic};

/// Something that happened on a disk's thread.
#[derive(Debug)]
pub enum DiskEvent {
    /// The disk was read; whether it may be opened, as the opening of this number, is for the cluster to say.
    AsksToOpen(DiskId, u64),
    /// Recovery is over.
    Recovered(DiskId, RecoverySummary),
    /// The meta group's leader changed.
    MetaLeader {
        /// On whose view.
        disk: DiskId,
        /// Who leads.
        leader: Option<ReplicaId>,
        /// Whether it is the replica on that disk.
        is_local: bool,
    },
    /// A gateway holds writes of this client of a shared volume.
    WantsTakeover(DiskId, GroupId, ClientId),
    /// Replicas of a volume differ from this one.
    ReplicasDiffer(GroupId, ReplicaId, Difference),
    /// A pass of scrubbing has ended.
    Scrubbed(DiskId),
    /// The disk serves no more.
    Failed(DiskId, String),
}

/// The observer of one disk.
pub struct DiskReporter {
    disk: DiskId,
    events: mpsc::UnboundedSender<DiskEvent>,
    apply: ApplyQueue,
    metrics: Arc<Metrics>,
    own: Arc<DiskMetrics>,
    traffic: Arc<ThreadTraffic>,
}

impl DiskReporter {
    /// The observer of `disk`.
    pub fn new(
        disk: DiskId,
        events: mpsc::UnboundedSender<DiskEvent>,
        apply: ApplyQueue,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            disk,
            events,
            apply,
            own: metrics.disk(disk),
            traffic: metrics.traffic_of(disk),
            metrics,
        }
    }

    fn tell(&self, event: DiskEvent) {
        // The receiver goes away only when the engine stops; then nobody needs to know.
        let _ = self.events.send(event);
    }

    /// Takes what the disk's core tells.
    pub fn take(&self, report: Report) {
        let disk = self.disk;
        match report {
            Report::AsksToOpen { incarnation } => self.tell(DiskEvent::AsksToOpen(disk, incarnation)),
            Report::Recovered(summary) => self.tell(DiskEvent::Recovered(disk, summary)),
            Report::WantsTakeover(group, client) => self.tell(DiskEvent::WantsTakeover(disk, group, client)),
            Report::ReplicasDiffer { group, by, difference } => {
                self.tell(DiskEvent::ReplicasDiffer(group, by, difference));
            }
            Report::DiskFailed(reason) => self.tell(DiskEvent::Failed(disk, reason)),
            Report::Apply { group, index, data } if group == GroupId::META => {
                self.apply.apply(self.apply.revision(disk, index), data);
            }
            Report::Skipped { group, upto } if group == GroupId::META => {
                self.apply.skip(self.apply.revision(disk, upto));
            }
            Report::Apply { group, index, .. } | Report::Skipped { group, upto: index } => {
                tracing::error!(%group, %index, "a command of a group that has no state machine here was delivered");
            }
            Report::LeaderChanged {
                group,
                leader,
                is_local,
            } => {
                self.metrics.leader_changed(disk, group, is_local);
                if group == GroupId::META {
                    self.tell(DiskEvent::MetaLeader { disk, leader, is_local });
                }
            }
            Report::Measured { stage, nanos } => {
                self.metrics.measured(stage, nanos);
                if stage == Stage::Disk {
                    self.own.writes.observe(nanos);
                }
            }
            Report::Served {
                group,
                is_write,
                bytes,
                nanos,
            } => {
                self.metrics.served(is_write, nanos);
                self.traffic.served(group, is_write, bytes, nanos);
            }
            Report::Throttled { group, nanos } => self.traffic.throttled(group, nanos),
            Report::Damage { damage, blocks, .. } => {
                self.metrics.damaged(damage, blocks);
                self.own.damaged(damage, blocks);
            }
            Report::CaughtUp { bytes } => self.metrics.caught_up(bytes),
            Report::Filled { blocks } => self.metrics.filled(blocks),
            Report::Collected(report) => self.metrics.collected(report),
            Report::Checkpointed(report) => self.metrics.checkpointed(report),
            Report::Scrubbed { blocks, is_over } => {
                self.metrics.scrubbed(blocks, is_over);
                if is_over {
                    self.tell(DiskEvent::Scrubbed(disk));
                }
            }
            Report::Startable(is_startable) => self.own.note_startable(disk, is_startable),
            Report::Stalled(volumes) => self.metrics.note_stalled(disk, volumes),
            // The reason follows in words, and the disk's thread keeps the space.
            Report::RecoveryRefused(_) | Report::Space(_) => {}
        }
    }
}
