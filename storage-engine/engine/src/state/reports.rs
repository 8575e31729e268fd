//! What engines report to the meta leader every second: their disks, and which volumes' replicas may have changed
//! (`docs/internals/scale.md`).
//!
//! A report never says that a volume is healthy. It only tells which volumes need not be surveyed again. So whenever a node's reports
//! are missing, have a gap or show a disk in another state, all its volumes count as changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{GroupId, NodeId};
use cairn_catalogue::Catalogue;

const AGE_MAX: Duration = Duration::from_millis(2500);
/// The change tracking is reset, with a new epoch, once it remembers this many deleted volumes.
const DELETED_MAX: usize = 10_000;

/// A reader's position in the stream of changes. A cursor of another epoch counts as having seen nothing.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cursor {
    pub(crate) epoch: u64,
    pub(crate) serial: u64,
}

struct Report {
    at: Duration,
    serial: u64,
    info: api::NodeInfo,
    has_stalled: bool,
    /// The cursor's serial since which the node's reports have had no gap.
    steady_since: u64,
}

#[derive(Default)]
pub(crate) struct Reports {
    nodes: BTreeMap<NodeId, Report>,
    cursor: Cursor,
    /// The serial at which each volume last changed.
    changed: BTreeMap<GroupId, u64>,
    /// The catalogue up to which changes are recorded in `changed`.
    catalogue: Arc<Catalogue>,
}

impl Reports {
    fn fresh(&self, node: NodeId, now: Duration) -> Option<&Report> {
        self.nodes
            .get(&node)
            .filter(|report| now.saturating_sub(report.at) <= AGE_MAX)
    }

    /// The status in a node's last report, if that is recent.
    pub(crate) fn info(&self, node: NodeId, now: Duration) -> Option<&api::NodeInfo> {
        self.fresh(node, now).map(|report| &report.info)
    }

    /// The nodes whose clients have stalled requests.
    pub(crate) fn stalled_nodes(&self, now: Duration) -> BTreeSet<NodeId> {
        self.nodes
            .keys()
            .copied()
            .filter(|node| self.fresh(*node, now).is_some_and(|report| report.has_stalled))
            .collect()
    }

    pub(crate) fn take(
        &mut self,
        node: NodeId,
        report: api::ReportSilenceRequest,
        catalogue: &Catalogue,
        now: Duration,
    ) {
        if self.changed.len() > catalogue.volumes.len() + DELETED_MAX || self.nodes.len() > 2 * catalogue.nodes.len() {
            *self = Self::default();
        }
        self.mark(report.active_volume_ids.into_iter().map(GroupId));
        let Some(info) = report.info else {
            self.nodes.remove(&node);
            return;
        };
        let continues = |last: &&Report| {
            let [before, after] = [&last.info, &info].map(|info| info.disks.iter().map(|disk| &disk.state));
            (last.info.process, last.serial + 1) == (info.process, report.serial) && before.eq(after)
        };
        let steady_since: u64 = self
            .fresh(node, now)
            .filter(continues)
            .map_or(self.cursor.serial, |last| last.steady_since);
        self.nodes.insert(
            node,
            Report {
                at: now,
                serial: report.serial,
                info,
                has_stalled: report.has_stalled,
                steady_since,
            },
        );
    }

    /// Marks volumes as changed, so that they are surveyed again.
    pub(crate) fn mark(&mut self, groups: impl IntoIterator<Item = GroupId>) {
        self.cursor.serial += 1;
        self.changed.extend(
            groups
                .into_iter()
                .filter(|group| *group != GroupId::META)
                .map(|group| (group, self.cursor.serial)),
        );
    }

    /// The volumes that may have changed or gone since a cursor, and the next cursor. Catalogues must come in their order.
    pub(crate) fn changed_since(
        &mut self,
        known: Cursor,
        catalogue: &Arc<Catalogue>,
        now: Duration,
    ) -> (BTreeSet<GroupId>, Cursor) {
        if self.cursor.epoch == 0 {
            self.cursor.epoch = uuid::Uuid::new_v4().as_u64_pair().1;
        }
        let before: Arc<Catalogue> = std::mem::replace(&mut self.catalogue, Arc::clone(catalogue));
        self.mark(catalogue.volumes_changed(&before));
        for id in catalogue.nodes.difference(&before.nodes) {
            self.mark(
                before
                    .nodes
                    .get(&id)
                    .into_iter()
                    .flat_map(|node| catalogue.volumes_on(node))
                    .map(|volume| volume.group),
            );
        }
        if known.epoch != self.cursor.epoch {
            return (catalogue.volumes.keys().copied().collect(), self.cursor);
        }
        let unsteady = catalogue.nodes.values().filter(|node| {
            self.fresh(node.id, now)
                .is_none_or(|report| report.steady_since > known.serial)
        });
        let marked = self
            .changed
            .iter()
            .filter(|(_, serial)| **serial > known.serial)
            .map(|(group, _)| *group);
        (
            marked
                .chain(
                    unsteady
                        .flat_map(|node| catalogue.volumes_on(node))
                        .map(|volume| volume.group),
                )
                .collect(),
            self.cursor,
        )
    }
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::{add_volume, node, sample};

    use super::*;

    #[test]
    fn only_continuous_reports_spare_a_survey() {
        let mut catalogue: Catalogue = sample(1);
        let groups: [GroupId; 3] = ["a", "b", "c"].map(|name| add_volume(&mut catalogue, name, 4096, &[1]));
        let (mut reports, mut cursor): (Reports, Cursor) = Default::default();
        // Each with the second, the report's process, serial, disk state and active volumes, and the volumes that have changed.
        for (second, report, expected) in [
            (1, Some((7, 1, "ok", 0)), 3),
            (2, Some((7, 2, "ok", 0)), 0),
            (3, Some((7, 3, "ok", 2)), 2),
            (4, Some((7, 5, "ok", 0)), 3),
            (5, Some((8, 6, "ok", 0)), 3),
            (6, Some((8, 7, "failed", 0)), 3),
            (7, None, 0),
            (9, None, 3),
            (10, Some((8, 8, "failed", 0)), 3),
            (11, Some((8, 9, "failed", 0)), 0),
            (12, None, 1),
        ] {
            let now: Duration = Duration::from_secs(second);
            if let Some((process, serial, state, active)) = report {
                let disks: Vec<api::Disk> = vec![api::Disk {
                    state: state.to_owned(),
                    ..Default::default()
                }];
                let info: Option<api::NodeInfo> = Some(api::NodeInfo {
                    disks,
                    process,
                    ..Default::default()
                });
                let active_volume_ids: Vec<u64> = groups[..active].iter().map(|group| group.get()).collect();
                reports.take(
                    node(1),
                    api::ReportSilenceRequest {
                        info,
                        serial,
                        active_volume_ids,
                        ..Default::default()
                    },
                    &catalogue,
                    now,
                );
            }
            if second == 12 {
                catalogue.volumes.remove(&groups[0]);
            }
            let (changed, next) = reports.changed_since(cursor, &Arc::new(catalogue.clone()), now);
            assert_eq!(changed.len(), expected, "at second {second}");
            cursor = next;
        }
    }
}
