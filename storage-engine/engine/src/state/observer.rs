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
    /// The disk has been read, and needs the other engines' permission to open with this incarnation number.
    AsksToOpen(DiskId, u64),
    /// The disk has finished its recovery.
    Recovered(DiskId, RecoverySummary),
    /// The meta group's leader changed.
    MetaLeader {
        /// The disk whose replica reports the change.
        disk: DiskId,
        /// The new leader, if there is one.
        leader: Option<ReplicaId>,
        /// Whether the leader is the replica on that disk.
        is_local: bool,
    },
    /// A gateway holds back this client's writes to a shared volume, until the client becomes its writer.
    WantsTakeover(DiskId, GroupId, ClientId),
    /// A comparison has found that other replicas of a volume differ from the given one.
    ReplicasDiffer(GroupId, ReplicaId, Difference),
    /// A pass of scrubbing has ended.
    Scrubbed(DiskId),
    /// The disk has failed, for this reason.
    Failed(DiskId, String),
}

/// Routes the reports of one disk's core to the metrics, the catalogue and the engine's event loop.
pub struct DiskReporter {
    disk: DiskId,
    events: mpsc::UnboundedSender<DiskEvent>,
    apply: ApplyQueue,
    metrics: Arc<Metrics>,
    own: Arc<DiskMetrics>,
    traffic: Arc<ThreadTraffic>,
}

impl DiskReporter {
    /// Creates the reporter for `disk`.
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
        // The send fails only if the engine is stopping.
        let _ = self.events.send(event);
    }

    /// Handles one report of the disk's core, on the disk's thread.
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
            // A refused recovery is also reported as a failure, with its reason. The disk's thread tracks the space
            // itself.
            Report::RecoveryRefused(_) | Report::Space(_) => {}
        }
    }
}
