//! Fences the mounts of shared filesystems that a pod has left behind on an unreachable node.
//!
//! A pod that somebody else deletes or evicts gets its successor without a failover, and its node would flush old writes over the
//! successor's when it returns. So this happens whatever [`super::decide`] says, as a successor takes an attached volume over regardless.
//!
//! The engines record which nodes can write to a share. A recorded mount of an unreachable node is fenced as soon as no
//! running pod there has it, however long ago its pods have vanished. A mount that other pods still have is fenced only
//! for a writer that is seen to leave, so every operator replica also remembers the pods of a node from the moment that
//! it is unreachable. All this has a loop of its own, which delays no failover.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cairn_api::control::Volume;
use kube::ResourceExt as _;
use tokio::sync::watch::Receiver;

use super::decide::NodeView;
use super::execute::change_taint;
use super::shares;
use super::users::{User, users};
use super::watch::ObservedNodes;
use crate::context::{Context, Error};
use crate::health::{self, HealthReport};

/// The pause between two listings of the unreachable nodes' pods.
const PAUSE: Duration = Duration::from_secs(3);
/// A kubelet that still sends heartbeats this long after a pod's deletion has seen it, and unmounts the volumes itself.
const CONFIRMATION_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Present,
    /// The pod has been terminating or gone since this time.
    Left(Instant),
    Fenced,
}

/// A pod, and the shared filesystems that it can write to.
#[derive(Debug)]
struct Writer {
    shares: Vec<String>,
    stage: Stage,
}

/// The pods of one node that write to shared filesystems, by uid.
#[derive(Default, Debug)]
struct Writers(BTreeMap<String, Writer>);

impl Writers {
    /// Updates the writers from the node's current pods.
    fn note(&mut self, users: &[User], node: &NodeView, now: Instant) {
        let mut staying: BTreeSet<String> = BTreeSet::new();
        let mut listed: BTreeSet<String> = BTreeSet::new();
        for user in users {
            let uid: String = user.pod.uid().unwrap_or_default();
            let stage: Stage = self.0.get(&uid).map_or(Stage::Present, |known| known.stage);
            let shares: Vec<String> = user.written_shares.clone();
            self.0.insert(uid.clone(), Writer { shares, stage });
            if user.pod.metadata.deletion_timestamp.is_none() {
                staying.insert(uid.clone());
            }
            listed.insert(uid);
        }
        self.0.retain(|uid, writer| {
            if writer.stage == Stage::Present && !staying.contains(uid) {
                writer.stage = Stage::Left(now);
            }
            let is_settled: bool = match writer.stage {
                Stage::Present => false,
                Stage::Left(since) => node.is_ready && node.has_kubelet() && now >= since + CONFIRMATION_TIME,
                Stage::Fenced => true,
            };
            !writer.shares.is_empty() && (listed.contains(uid) || !is_settled)
        });
    }

    /// The shared filesystems whose mounts on this node have to be fenced now.
    fn due(&self, node: &NodeView) -> BTreeSet<String> {
        let left = self
            .0
            .values()
            .filter(|own| matches!(own.stage, Stage::Left(_)) && node.is_unreachable());
        left.flat_map(|own| own.shares.clone()).collect()
    }

    fn note_fenced(&mut self, fenced: &BTreeSet<String>) {
        for writer in self.0.values_mut() {
            if matches!(writer.stage, Stage::Left(_)) && writer.shares.iter().all(|share| fenced.contains(share)) {
                writer.stage = Stage::Fenced;
            }
        }
    }
}

/// The engines' record of writable mounts. Reading it lists all volumes, and an unreachable node mounts nothing new, so
/// it is read again only when one more node becomes unreachable.
#[derive(Default, Debug)]
struct Mounts {
    /// The Nodes that were reachable at the last poll. `None` until the record has been read.
    present: Option<BTreeSet<String>>,
    /// The shared filesystems that are not fenced yet, for each node that is unreachable or deleted.
    by_node: BTreeMap<String, BTreeSet<String>>,
}

impl Mounts {
    async fn refresh(
        &mut self,
        present: BTreeSet<String>,
        volumes: impl Future<Output = Result<Vec<Volume>, Error>>,
    ) -> Result<(), Error> {
        if self.present.as_ref().is_none_or(|before| !before.is_subset(&present)) {
            // The record is cleared first, so that a failed read leaves nothing outdated behind.
            *self = Self::default();
            for volume in volumes.await? {
                for node in volume.mounted_by {
                    self.by_node.entry(node).or_default().insert(volume.name.clone());
                }
            }
        }
        self.by_node
            .retain(|node, shares| !shares.is_empty() && !present.contains(node));
        self.present = Some(present);
        Ok(())
    }
}

/// The recorded mounts of an unreachable node that none of its pods is going to use again.
fn unused(recorded: &BTreeSet<String>, users: &[User], node: &NodeView) -> BTreeSet<String> {
    let keeps = |user: &User, share: &String| {
        user.runs() && user.pod.metadata.deletion_timestamp.is_none() && user.shares.contains(share)
    };
    recorded
        .iter()
        .filter(|share| node.is_unreachable() && !users.iter().any(|user| keeps(user, share)))
        .cloned()
        .collect()
}

fn present_nodes(context: &Context, views: &[NodeView]) -> BTreeSet<String> {
    let mut names: BTreeSet<String> = context.cache.nodes().iter().map(|node| node.name_any()).collect();
    for view in views.iter().filter(|view| view.is_unreachable()) {
        names.remove(&view.name);
    }
    names
}

async fn observe(context: &Context) -> Result<ObservedNodes, Error> {
    let health_report: HealthReport = health::current(context).await?;
    Ok(ObservedNodes {
        nodes: Vec::new(),
        volumes: health_report.volumes(context).await?,
        health_report,
    })
}

/// Processes each new view of the nodes, and fences mounts while this operator replica is the leader.
pub(super) async fn run(context: &Context, mut views: Receiver<Vec<NodeView>>, leads: &Receiver<bool>) {
    let mut known: BTreeMap<String, Writers> = BTreeMap::new();
    let mut mounts = Mounts::default();
    while views.changed().await.is_ok() {
        let present: BTreeSet<String> = present_nodes(context, &views.borrow());
        let volumes = Box::pin(async { observe(context).await.map(|seen| seen.volumes) });
        let is_leading: bool = *leads.borrow();
        if !is_leading {
            mounts = Mounts::default();
        } else if let Err(error) = mounts.refresh(present, volumes).await {
            tracing::warn!(%error, "cannot read which nodes mount shared filesystems; retrying");
        }
        let mut names: BTreeSet<String> = known.keys().chain(mounts.by_node.keys()).cloned().collect();
        names.extend(views.borrow().iter().map(|node| node.name.clone()));
        for name in names {
            let view: Option<NodeView> = views.borrow().iter().find(|node| node.name == name).cloned();
            let recorded: &mut BTreeSet<String> = mounts.by_node.entry(name.clone()).or_default();
            // Kubernetes force-deletes the pods of a Node that was deleted.
            let has_writers: bool =
                !recorded.is_empty() || known.get(&name).is_some_and(|writers| !writers.0.is_empty());
            let deleted = || (has_writers && context.cache.node(&name).is_none()).then(|| NodeView::deleted(&name));
            let Some(node) = view.or_else(deleted).filter(|node| node.silent_for.is_some()) else {
                known.remove(&name);
                continue;
            };
            let writers: &mut Writers = known.entry(name).or_default();
            let is_leader: bool = *leads.borrow();
            if let Err(error) = Box::pin(attend(context, &node, writers, recorded, is_leader)).await {
                tracing::warn!(node = node.name, %error, "cannot fence the mounts of deleted pods; retrying");
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn attend(
    context: &Context,
    node: &NodeView,
    writers: &mut Writers,
    recorded: &mut BTreeSet<String>,
    is_leader: bool,
) -> Result<(), Error> {
    let listed: Vec<User> = users(&context.client, &node.name).await?;
    writers.note(&listed, node, Instant::now());
    let mut due: BTreeSet<String> = writers.due(node);
    due.extend(unused(recorded, &listed, node));
    if due.is_empty() || !is_leader {
        return Ok(());
    }
    let seen: ObservedNodes = observe(context).await?;
    let mut failures: Vec<(String, Error)> = shares::fence_all(context, &seen, &node.name, &due).await;
    due.retain(|share| failures.iter().all(|(failed, _)| failed != share));
    // When the taint is lifted, the node's other pods on these mounts are ended: they could never recover.
    if !due.is_empty() && context.cache.node(&node.name).is_some() {
        change_taint(context, &node.name, true).await?;
    }
    writers.note_fenced(&due);
    recorded.retain(|share| !due.contains(share));
    failures.pop().map_or(Ok(()), |(_, error)| Err(error))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A pod that writes to the share of its own name.
    fn writer(name: &str, is_terminating: bool) -> User {
        let deleted = is_terminating.then_some("2026-01-01T00:00:00Z");
        User {
            pod: serde_json::from_value(json!({
                "metadata": {"uid": name, "deletionTimestamp": deleted}, "status": {"phase": "Running"},
            }))
            .unwrap(),
            shares: vec![name.to_owned()],
            written_shares: vec![name.to_owned()],
            ..User::default()
        }
    }

    fn silent(lease_age_s: u64) -> NodeView {
        NodeView {
            silent_for: Some(Duration::from_secs(60)),
            lease_age: Duration::from_secs(lease_age_s),
            is_ready: true,
            ..NodeView::default()
        }
    }

    #[test]
    fn the_mounts_of_a_vanished_or_evicted_pod_are_fenced_once() {
        let (mut writers, node, now) = (Writers::default(), silent(60), Instant::now());
        writers.note(
            &["evicted", "forced", "stays"].map(|name| writer(name, false)),
            &node,
            now,
        );
        assert!(writers.due(&node).is_empty());
        let later = [writer("evicted", true), writer("stays", false)];
        for time in [now, now + CONFIRMATION_TIME] {
            writers.note(&later, &node, time);
            assert_eq!(Vec::from_iter(writers.due(&node)), ["evicted", "forced"]);
        }
        writers.note_fenced(&["evicted".to_owned()].into());
        writers.note(&later, &node, now);
        assert_eq!(Vec::from_iter(writers.due(&node)), ["forced"], "its fence has failed");
    }

    fn names(all: &[&str]) -> BTreeSet<String> {
        all.iter().copied().map(str::to_owned).collect()
    }

    #[test]
    fn a_recorded_mount_is_fenced_although_its_pod_was_never_seen() {
        let recorded: BTreeSet<String> = names(&["evicted", "stays", "vanished"]);
        let listed: [User; 2] = [writer("evicted", true), writer("stays", false)];
        assert_eq!(unused(&recorded, &listed, &silent(60)), names(&["evicted", "vanished"]));
        assert_eq!(unused(&recorded, &[], &NodeView::deleted("a")), recorded);
        assert!(
            unused(&recorded, &[], &silent(5)).is_empty(),
            "its kubelet unmounts them"
        );
    }

    #[tokio::test]
    async fn the_record_is_read_at_the_start_and_whenever_another_node_is_away() {
        let mut mounts = Mounts::default();
        for (present, answers, is_read, away) in [
            (&["a", "b"][..], true, true, &["deleted"][..]),
            (&["a", "b", "new"], true, false, &["deleted"]),
            (&["b", "new"], false, true, &[]),
            (&["b", "new"], true, true, &["a", "deleted"]),
            (&["a", "b", "new"], true, false, &["deleted"]),
        ] {
            let mut was_read: bool = false;
            let volumes = async {
                was_read = true;
                let volume = Volume {
                    name: "files".to_owned(),
                    mounted_by: ["a", "b", "deleted"].map(str::to_owned).into(),
                    ..Volume::default()
                };
                answers.then(|| vec![volume]).ok_or(Error::Uninstalled)
            };
            assert_eq!(mounts.refresh(names(present), volumes).await.is_ok(), answers);
            assert_eq!(was_read, is_read, "{present:?}");
            let found: BTreeSet<String> = mounts.by_node.keys().cloned().collect();
            assert_eq!(found, names(away), "{present:?}");
        }
    }

    #[test]
    fn a_kubelet_that_goes_on_reporting_has_ended_the_pod_itself() {
        let (mut writers, now) = (Writers::default(), Instant::now());
        writers.note(&[writer("web", false)], &silent(5), now);
        writers.note(&[], &silent(5), now);
        assert!(writers.due(&silent(5)).is_empty());
        assert_eq!(writers.due(&silent(12)).len(), 1, "its last report may be older");
        writers.note(&[], &silent(5), now + CONFIRMATION_TIME);
        assert!(writers.due(&silent(60)).is_empty());
    }
}
