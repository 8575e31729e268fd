//! Raft membership changes of the groups that are led on this engine, in the steps that [`cairn_catalogue::steps`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, ReplicaId};
use cairn_catalogue::steps::{self, Step};
use cairn_catalogue::{Catalogue, Group, MemberChanges, MoveStep};
use cairn_core::event::{GroupStatus, Member, Role};

use super::error::StepError;
use super::task::Task;
use crate::disks::ask;
use crate::peers::{report, survey};
use crate::state::Engine;

/// How long a membership change may take: a few round trips, unless the leader has lost its quorum.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Drives membership changes, and remembers each group's last problem so that it is logged once.
#[derive(Default)]
pub(super) struct MoveDriver {
    problems: BTreeMap<GroupId, String>,
}

impl Task for MoveDriver {
    const BUSY_PAUSE: Duration = Duration::from_millis(200);
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    /// Advances the changes of the groups led on this engine. Returns whether any group with a local replica is
    /// changing.
    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view = engine.meta.view();
        let moving: BTreeSet<GroupId> = view
            .moves()
            .map(|(group, _)| group)
            .chain(view.departing().map(|(group, _)| group))
            .collect();
        if moving.is_empty() {
            self.problems.clear();
            return false;
        }
        let mut is_busy = false;
        for (disk, status) in survey::local_groups(engine, Some(&(&moving | &[GroupId::META].into()))).await {
            let id: GroupId = status.spec.group;
            if id == GroupId::META && status.membership.was_removed(status.replica) {
                engine.meta.note_removed(disk);
            }
            let Some(group) = view.group(id).filter(|group| group.changes.is_under_way()) else {
                continue;
            };
            is_busy = true;
            if status.role == Role::Leader
                && let Err(problem) = advance(engine, &view, disk, &group, status)
                    .await
                    .map_err(|error| error.to_string())
                && self.problems.get(&id) != Some(&problem)
            {
                tracing::info!(
                    group = view.group_name(id),
                    problem,
                    "a replica cannot be added or removed yet"
                );
                self.problems.insert(id, problem);
            }
        }
        is_busy
    }
}

/// Takes all possible steps without a pause, because a group tolerates fewer failures between two changes of voters.
async fn advance(
    engine: &Arc<Engine>,
    view: &Catalogue,
    disk: DiskId,
    group: &Group<'_>,
    mut status: GroupStatus,
) -> Result<(), StepError> {
    // Reported steps are applied to this clone at once, since the local catalogue may take a second to show them.
    let mut changes: MemberChanges = group.changes.clone();
    loop {
        let next: Option<Step> = steps::next(
            view,
            &Group {
                changes: &changes,
                ..group.clone()
            },
            &status,
        );
        match next {
            None => return Ok(()),
            Some(Step::Report(replica, step)) => {
                report::step(engine, group.id, replica, step, LogIndex(0))
                    .await
                    .map_err(StepError::NotReported)?;
                changes.advance(replica, step);
            }
            Some(Step::Change(change)) => {
                let thread = engine.disks.thread_of(disk).ok_or(StepError::DiskNotServing)?;
                ask(&thread, (*change).clone(), CHANGE_TIMEOUT).await?;
                tracing::info!(group = view.group_name(group.id), ?change, "changed members");
                let mut all = survey::local_groups(engine, Some(&[group.id].into()))
                    .await
                    .into_iter()
                    .map(|(_, own)| own);
                match all.find(|own| own.replica == status.replica && own.role == Role::Leader) {
                    Some(own) if own.membership != status.membership => status = own,
                    _ => return Ok(()),
                }
            }
            Some(Step::Settle(replica, end)) => return settle(engine, view, &status, replica, end).await,
        }
    }
}

async fn settle(
    engine: &Arc<Engine>,
    view: &Catalogue,
    status: &GroupStatus,
    replica: ReplicaId,
    end: MoveStep,
) -> Result<(), StepError> {
    let (group, members) = (status.spec.group, &status.membership);
    let live = members
        .voters
        .iter()
        .filter(|voter| !status.silent.contains(&voter.replica));
    let nodes: BTreeSet<NodeId> = live.map(|voter| voter.node).collect();
    let found = survey::survey_group(engine, view, group, &nodes).await.replicas;
    let revision = |voter: &Member| found.get(&voter.replica).map(|own| LogIndex(own.members_revision));
    if !steps::is_known(members, revision) {
        return Ok(());
    }
    report::step(engine, group, replica, end, members.revision)
        .await
        .map_err(StepError::NotReported)?;
    engine.signals.wake();
    Ok(())
}
