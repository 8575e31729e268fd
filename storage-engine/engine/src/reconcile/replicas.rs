//! Creates and drops replicas on this engine's disks as [`cairn_catalogue::duties`] decides, and reports them to the meta leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId};
use cairn_catalogue::duties::{self, Duty};
use cairn_catalogue::{Catalogue, MoveStep, VolumeRecord, salvage};
use cairn_core::event::{Command as CoreCommand, GroupStatus, Member};

use super::error::{DutyError, StepError};
use super::init;
use crate::disks::ask;
use crate::peers::{report, route};
use crate::state::Engine;

/// How long a core may take for a control command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the creation of a volume's first replica waits for the others.
const OTHERS_TIMEOUT: Duration = Duration::from_millis(500);

/// The state that the reconciliation of local replicas keeps between passes.
#[derive(Default)]
pub(super) struct LocalReplicas {
    /// The replicas that were already logged as missing from their disks.
    damaged: BTreeSet<ReplicaId>,
    /// The first replicas of new volumes that wait for the others, each with the start of its wait.
    waiting: BTreeMap<ReplicaId, Instant>,
}

impl LocalReplicas {
    /// Creates and drops the replicas of a disk that has these groups, and returns the result of each step.
    pub(super) async fn make_and_drop(
        &mut self,
        engine: &Arc<Engine>,
        view: &Catalogue,
        disk: DiskId,
        groups: &[GroupStatus],
        only: Option<&BTreeSet<GroupId>>,
    ) -> Vec<(GroupId, Result<(), DutyError>)> {
        let present: BTreeSet<(GroupId, ReplicaId)> = groups
            .iter()
            .map(|status| (status.spec.group, status.replica))
            .collect();
        let mut results: Vec<(GroupId, Result<(), DutyError>)> = Vec::new();
        for (duty, group, replica) in duties_of(view, disk, &present, only) {
            let (is_present, name) = (present.contains(&(group, replica)), view.group_name(group));
            // A disk shows a creation or a drop before it is durable. Repeating the command waits for that.
            // But a drop names no replica, so it must not hit a successor. Other tasks can create one of the meta group.
            let may_have_successor =
                || group == GroupId::META || groups.iter().any(|status| status.spec.group == group);
            let result = match duty {
                Duty::Make if is_present => make(engine, disk, duty, group, replica).await,
                Duty::Make
                    if view
                        .volumes
                        .get(&group)
                        .is_some_and(|volume| self.waits_for_others(volume, replica)) =>
                {
                    Ok(())
                }
                Duty::Make | Duty::Join => make(engine, disk, duty, group, replica).await,
                Duty::Drop if !is_present && may_have_successor() => report::replica(engine, group, replica, true)
                    .await
                    .map_err(StepError::NotReported),
                Duty::Drop => drop(engine, disk, &name, group, replica).await,
                // Donating waits for other engines, so it has a task of its own.
                Duty::Donate => continue,
                Duty::Missing => {
                    if self.damaged.insert(replica) {
                        tracing::error!(
                            group = name, %replica, %disk,
                            "the replica is missing from its disk; it is not recreated there, since it would \
                             vote with an empty log"
                        );
                    }
                    continue;
                }
            };
            results.push((
                group,
                result.map_err(|problem| DutyError::Replica(replica, name, problem)),
            ));
        }
        for status in groups {
            let member = Member::data(status.replica, engine.node(), disk);
            if let Some(remains) = salvage::correction(view, member, status) {
                let group: GroupId = status.spec.group;
                let failed = |status| DutyError::Members(view.group_name(group), StepError::NotReported(status));
                results.push((group, report::correction(engine, &remains).await.map_err(failed)));
            }
        }
        results
    }

    /// Whether to delay a replica's creation. A volume's first replica campaigns at once, and again only after a
    /// timeout. If the others exist by then, it wins, and the volume is usable immediately.
    fn waits_for_others(&mut self, volume: &VolumeRecord, replica: ReplicaId) -> bool {
        let is_first = volume.replicas.first().is_some_and(|first| first.id == replica);
        let made = volume.replicas.iter().filter(|other| other.created).count();
        // Together with this replica, those that exist form a quorum.
        let is_enough = made + 1 > volume.replicas.len() / 2;
        if !is_first || is_enough {
            self.waiting.remove(&replica);
            return false;
        }
        let since = *self.waiting.entry(replica).or_insert_with(Instant::now);
        since.elapsed() < OTHERS_TIMEOUT
    }
}

fn duties_of(
    view: &Catalogue,
    disk: DiskId,
    present: &BTreeSet<(GroupId, ReplicaId)>,
    only: Option<&BTreeSet<GroupId>>,
) -> Vec<(Duty, GroupId, ReplicaId)> {
    match only {
        Some(only) => duties::among(
            view,
            disk,
            present,
            only.iter().filter_map(|group| view.volumes.get(group)),
        ),
        None => duties::of_disk(view, disk, present),
    }
}

async fn make(
    engine: &Arc<Engine>,
    disk: DiskId,
    duty: Duty,
    group: GroupId,
    replica: ReplicaId,
) -> Result<(), StepError> {
    let current = route::current_catalogue(engine).await.map_err(StepError::NoCatalogue)?;
    let Some(spec) = duties::to_make(&current, group, replica) else {
        return Ok(());
    };
    let thread = engine.disks.thread_of(disk).ok_or(StepError::DiskNotServing)?;
    ask(&thread, CoreCommand::CreateGroup { spec, replica }, COMMAND_TIMEOUT)
        .await
        .map_err(StepError::NotCreated)?;
    if group == GroupId::META {
        init::attach_meta_group(engine, disk, &thread)
            .await
            .map_err(StepError::NotAttached)?;
    }
    tracing::info!(group = current.group_name(group), %replica, %disk, "made a replica");
    if duty == Duty::Join {
        report::step(engine, group, replica, MoveStep::Join, LogIndex(0))
            .await
            .map_err(StepError::NotReported)
    } else {
        report::replica(engine, group, replica, false)
            .await
            .map_err(StepError::NotReported)
    }
}

pub(super) async fn drop(
    engine: &Arc<Engine>,
    disk: DiskId,
    name: &str,
    group: GroupId,
    replica: ReplicaId,
) -> Result<(), StepError> {
    let thread = engine.disks.thread_of(disk).ok_or(StepError::DiskNotServing)?;
    if group == GroupId::META {
        engine.meta.detach(disk);
    }
    ask(&thread, CoreCommand::DropGroup(group), COMMAND_TIMEOUT)
        .await
        .map_err(StepError::NotDropped)?;
    tracing::info!(group = name, %replica, %disk, "dropped a replica");
    report::replica(engine, group, replica, true)
        .await
        .map_err(StepError::NotReported)
}
