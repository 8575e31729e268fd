//! Runs the planner on the meta leader, for rebuilds, drains and rebalancing: polls the engines, lets [`cairn_catalogue::planner`] decide,
//! and proposes its commands.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::features::Feature;
use cairn_api::ids::{GroupId, LogIndex};
use cairn_catalogue::observation::Observation;
use cairn_catalogue::planner::{Findings, Planner, Proposal};
use cairn_catalogue::{Catalogue, Command, Domain, Fate, NodeRecord, UndoCommand};
use tonic::Status;

use super::task::Task;
use crate::peers::changed::KnownReplicas;
use crate::peers::observe::{self, Answer};
use crate::peers::{fates, feature_gates, purge};
use crate::state::Engine;

/// The pause between two polls while the catalogue is unchanged, or nothing has to move. Each poll asks every engine.
const QUIET_PAUSE: Duration = Duration::from_secs(3);

/// Whether this engine follows a leader, and would get the operator's report whichever engine is asked.
fn follower_gets_reports(engine: &Engine) -> bool {
    let view: Arc<Catalogue> = engine.meta.view();
    view.is_meta_member(engine.node())
        && engine.meta.leader().member.is_some()
        && feature_gates::are_known(engine, &view, Feature::SharedReports)
}

#[derive(Default)]
pub(super) struct PlanDriver {
    /// The time and the catalogue revision of the last poll.
    polled: Option<(Instant, LogIndex)>,
    /// The groups whose wait for a destination was already logged.
    waiting: BTreeSet<GroupId>,
    outage: Option<String>,
    replicas: KnownReplicas,
}

impl Task for PlanDriver {
    const BUSY_PAUSE: Duration = Duration::from_millis(300);
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let planning = &engine.planning;
        let is_leader: bool = engine.meta.is_leader();
        let is_expected: bool = engine.config.has_operator && (is_leader || follower_gets_reports(engine));
        planning.problems().expect_operator(is_expected, planning.now());
        if !is_leader {
            *self = Self::default();
            *planning.lock_planner().await = Planner::new(engine.config.planner);
            return false;
        }
        if self.polled.is_some_and(|(at, _)| at.elapsed() < Self::BUSY_PAUSE) {
            return true;
        }
        let view = engine.meta.view();
        let is_due = planning.lock_planner().await.is_plan_due(&view, planning.now());
        if self
            .polled
            .is_none_or(|(at, revision)| at.elapsed() >= QUIET_PAUSE || is_due && revision != view.applied)
        {
            if let Err(status) = reconcile(engine, &mut self.replicas).await {
                tracing::debug!(%status, "the planner's reconciliation failed");
            }
            self.polled = Some((Instant::now(), view.applied));
            self.log(planning.lock_planner().await.findings());
        }
        is_due
    }
}

impl PlanDriver {
    /// Logs each problem that the planner cannot solve, once.
    fn log(&mut self, findings: &Findings) {
        let new = findings
            .waiting
            .iter()
            .filter(|(group, _)| !self.waiting.contains(group));
        let outage = findings.outage.iter().filter(|_| findings.outage != self.outage);
        for text in new.map(|(_, text)| text).chain(outage) {
            tracing::warn!("{text}");
        }
        self.waiting = findings.waiting.keys().copied().collect();
        self.outage.clone_from(&findings.outage);
    }
}

async fn reconcile(engine: &Arc<Engine>, replicas: &mut KnownReplicas) -> Result<(), Status> {
    let planning = &engine.planning;
    let view: Arc<Catalogue> = engine.meta.barrier().await?;
    let told: Vec<Answer> = observe::reported(engine, &view).await;
    let mut seen: Observation = observe::disks(engine, &view, &told);
    propose(engine, completed_records(&engine.meta.view(), &told)).await;
    let proposals: Vec<Proposal> = planning.lock_planner().await.watch(&view, &seen, planning.now());
    propose(engine, proposals).await;
    let view: Arc<Catalogue> = engine.meta.view();
    if !planning.lock_planner().await.is_plan_due(&view, planning.now()) {
        return Ok(());
    }
    let view: Arc<Catalogue> = replicas.add_to(engine, &mut seen).await;
    let (mut planner, now) = (planning.lock_planner().await, planning.now());
    let planned = tokio::task::spawn_blocking(move || planner.plan(&view, &seen, now)).await;
    propose(engine, planned.map_err(|error| Status::internal(error.to_string()))?).await;
    Ok(())
}

/// Brings the nodes' versions, zones and racks up to date. A stored catalogue of an older build may lack them.
fn completed_records(view: &Catalogue, told: &[Answer]) -> Vec<Proposal> {
    let completed = |(node, info): &Answer| {
        let (known, info) = (view.nodes.get(node)?, info.as_ref().ok()?);
        let configured = Domain {
            zone: info.zone.clone(),
            rack: info.rack.clone(),
        };
        let record = NodeRecord {
            rules: info.rules,
            configured,
            ..known.clone()
        };
        (record != *known).then_some((Command::RegisterNode(record), "a node's record is completed"))
    };
    told.iter().filter_map(completed).collect()
}

async fn propose(engine: &Arc<Engine>, proposals: Vec<Proposal>) {
    for (command, reason) in proposals {
        match execute(engine, &command, reason).await {
            Ok(()) => tracing::info!(?command, reason, "planned"),
            Err(status) => tracing::debug!(?command, reason, %status, "the catalogue rejected a planned change"),
        }
    }
}

async fn execute(engine: &Arc<Engine>, command: &Command, reason: &str) -> Result<(), Status> {
    match command {
        Command::Undo(UndoCommand::Shed(group, replica)) => return purge::shed(engine, *group, *replica, reason).await,
        Command::GiveUpDisk(disk) => fates::note_if_last(engine, *disk, Fate::Lost).await?,
        _ => {}
    }
    engine.meta.execute(command).await?;
    Ok(())
}
