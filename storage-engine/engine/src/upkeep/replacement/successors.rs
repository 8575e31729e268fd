//! Replicas on disks that are gone get successors elsewhere, by themselves: the meta leader's part. What is to be done is decided by
//! [`cairn_catalogue::repair`]; here engines are asked, and commands proposed.
//!
//! A disk is *lost* when it was missing for `lost_after_s`, because its engine is silent or does not have it, or at once when somebody says
//! that its node is gone ([`crate::control`], `RemoveNode`), or soon when another disk is in its place. A moment's silence moves nothing, and neither does the silence of many: then it
//! is the network, and copying would only add to it. What returns is kept.
//!
//! Who leads next begins to count anew. Then a loss is noticed later, never too early.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_catalogue::placement::NodeReport;
use cairn_catalogue::repair::{self, Orphan};
use cairn_catalogue::{Catalogue, Command};

use crate::peers::survey::{self, Survey};
use crate::peers::{pools, rules};
use crate::state::Engine;
use crate::upkeep::watch::Task;

/// How long a disk must be missing while another one is in its place. After a start, disks are opened one after the other, and some by new names.
const DISPLACED_AFTER: Duration = Duration::from_secs(30);

/// The background task's memory.
#[derive(Default)]
pub(in crate::upkeep) struct SuccessorPlanner {
    looked: Option<Instant>,
    /// Since when each missing disk is missing.
    missing: BTreeMap<DiskId, Instant>,
    /// What was said of each group that waits.
    problems: BTreeMap<GroupId, String>,
}

impl Task for SuccessorPlanner {
    /// The pause between two looks while replicas wait for a successor.
    const BUSY_PAUSE: Duration = Duration::from_secs(1);
    /// The pause between two looks otherwise: each asks every engine.
    const IDLE_PAUSE: Duration = Duration::from_secs(5);

    /// Gives up what is lost, keeps what is back, and plans successors; whether replicas wait for one.
    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        if !engine.meta.is_leader() {
            *self = Self::default();
            return false;
        }
        let view = engine.meta.view();
        let is_waiting = view
            .replacements
            .values()
            .any(|known| known.is_spread() && !known.is_done());
        // The catalogue may change many times a second, and each look asks every engine.
        let pause = if is_waiting { Self::BUSY_PAUSE } else { Self::IDLE_PAUSE };
        if self.looked.is_some_and(|looked| looked.elapsed() < pause) {
            return is_waiting;
        }
        self.looked = Some(Instant::now());
        let reports = pools::node_reports(engine, &view).await;
        for disk in repair::returned(&view, &reports) {
            self.propose(engine, &Command::KeepDisk(disk), "a disk that was given up is back")
                .await;
        }
        for disk in self.lost(&view, &reports, engine.config.lost_after) {
            let node = view.node_of(disk).map_or(NodeId::NIL, |node| node.id);
            if let Err(status) = rules::check_without(engine, rules::MOVES, node).await {
                tracing::debug!(%disk, %status, "a lost disk cannot be given up yet");
                break;
            }
            self.propose(engine, &Command::GiveUpDisk(disk), "a disk is lost").await;
        }
        // Not by the old view: one that was just kept must not be given up again.
        for disk in repair::emptied(&engine.meta.view()) {
            self.propose(engine, &Command::GiveUpDisk(disk), "nothing is left on a lost disk")
                .await;
        }
        self.plan(engine, &reports).await;
        is_waiting
    }
}

impl SuccessorPlanner {
    /// The disks that have been missing for too long.
    fn lost(&mut self, view: &Catalogue, reports: &[NodeReport], lost_after: Option<Duration>) -> Vec<DiskId> {
        let missing: BTreeSet<DiskId> = repair::missing(view, reports);
        self.missing.retain(|disk, _| missing.contains(disk));
        let now = Instant::now();
        for disk in missing {
            self.missing.entry(disk).or_insert(now);
        }
        let Some(lost_after) = lost_after.filter(|_| !repair::is_outage(view, reports)) else {
            return Vec::new();
        };
        let is_lost = |disk: DiskId, since: Instant| {
            let missing_for = now.duration_since(since);
            missing_for >= lost_after || missing_for >= DISPLACED_AFTER && repair::is_displaced(view, reports, disk)
        };
        let missing = self.missing.iter().map(|(disk, since)| (*disk, *since));
        missing
            .filter(|(disk, since)| is_lost(*disk, *since))
            .map(|(disk, _)| disk)
            .collect()
    }

    /// Plans a successor for each replica that needs one and can have one now.
    async fn plan(&mut self, engine: &Arc<Engine>, reports: &[NodeReport]) {
        let orphans = repair::orphans(&engine.meta.view());
        self.problems
            .retain(|group, _| orphans.iter().any(|orphan| orphan.group == *group));
        if orphans.is_empty() {
            return;
        }
        let survey = survey::survey(engine, &engine.meta.view(), None).await;
        // Who decides on commands has to know them all: during an upgrade not everybody does.
        let knows = |report: &&NodeReport| {
            report.node == engine.node() || engine.rules.has(&report.node.to_string(), rules::MOVES)
        };
        let knowing: Vec<NodeReport> = reports.iter().filter(knows).cloned().collect();
        for orphan in orphans {
            // Each place that is taken counts for the next one.
            let view = engine.meta.view();
            let reports = if orphan.group == GroupId::META {
                &knowing
            } else {
                reports
            };
            let planned = match place(&view, reports, &survey, orphan) {
                Ok(command) => engine.meta.execute(&command).await.map_err(|error| error.to_string()),
                Err(problem) => Err(problem),
            };
            match planned {
                Ok(_) => {
                    self.problems.remove(&orphan.group);
                    let group = view.group_name(orphan.group);
                    tracing::info!(group, replica = %orphan.replica, "a lost replica gets a successor");
                }
                Err(problem) => self.note(&view, orphan.group, problem),
            }
        }
    }

    async fn propose(&mut self, engine: &Arc<Engine>, command: &Command, why: &str) {
        match engine.meta.execute(command).await {
            Ok(_) => tracing::info!(?command, "{why}"),
            Err(error) => tracing::debug!(?command, %error, "{why}, and the catalogue does not take it"),
        }
    }

    /// Says once what a group waits for.
    fn note(&mut self, view: &Catalogue, group: GroupId, problem: String) {
        if self.problems.get(&group) != Some(&problem) {
            let name = view.group_name(group);
            tracing::info!(group = name, problem, "a lost replica has no successor yet");
            self.problems.insert(group, problem);
        }
    }
}

/// The command that gives a replica its successor, or why there can be none now.
fn place(view: &Catalogue, reports: &[NodeReport], survey: &Survey, orphan: Orphan) -> Result<Command, String> {
    let Orphan { group, replica } = orphan;
    let mut needed_bytes = 0;
    if let Some(volume) = view.volumes.get(&group) {
        let alive = volume
            .replicas
            .iter()
            .filter(|member| survey.is_alive(member.id))
            .count();
        if alive * 2 <= volume.replicas.len() {
            return Err(format!(
                "only {alive} of {} replicas answer, and a new one is made from a majority",
                volume.replicas.len()
            ));
        }
        needed_bytes = survey.allocated(volume);
    }
    let place = repair::successor(view, reports, orphan, needed_bytes)?;
    Ok(Command::MoveReplica { group, replica, place })
}
