//! Marks a VolumeSnapshot as failed while the catalogue lacks its snapshot, as after a salvage or `cairn snapshot delete`.
//!
//! The snapshotter never checks a ready snapshot again, so nobody else would. But it answers a content that is not
//! ready with `CreateSnapshot`, which would put today's data under the old date. So the content first gets a class that
//! does not exist, without which the snapshotter calls nothing, and only then the status. If the snapshot returns from
//! the bin, so does the class, and the snapshotter finds it ready.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use cairn_api::control::{Snapshot, SnapshotState};
use cairn_api::labels::DRIVER;
use cairn_client::Engines;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::{Client, Resource as _, ResourceExt as _};
use serde_json::{Value, json};

use crate::binding::{self, SNAPSHOT_GROUP};
use crate::context::Context;
use crate::objects::{Objects, is_terminating, name, text};
use crate::{health, snapshots};

/// The annotation that marks a VolumeSnapshotContent as lost. Its value is the content's original class.
const LOST: &str = "cairn.storage/lost";
/// The nonexistent class of a lost snapshot's content. The snapshotter quotes this name in its own error.
const NO_CLASS: &str = "cairn-has-lost-this-snapshot";
const MESSAGE: &str = "its snapshot was lost in a salvage, or deleted in Cairn: delete it (cairn runbook SnapshotLost)";
const PAUSE: Duration = Duration::from_secs(15);
/// One pass in this many lists all VolumeSnapshotContents even if no snapshot has disappeared.
const PASSES: u32 = 20;

/// The snapshots that the catalogue has.
pub(crate) struct Existing {
    engines: Engines,
    handles: BTreeSet<String>,
}

/// The handle of a VolumeSnapshotContent that is, or was, a ready snapshot in this cluster. Backups, whose handles have
/// a slash, are excluded.
fn handle(content: &Value) -> Option<&str> {
    let was_ready: bool = content["status"]["readyToUse"] == true || is_marked(content);
    let is_meant: bool = was_ready && content["spec"]["driver"] == DRIVER && !is_terminating(content);
    content["status"]["snapshotHandle"]
        .as_str()
        .filter(|own| is_meant && !own.contains('/'))
}

fn is_marked(content: &Value) -> bool {
    content["metadata"]["annotations"][LOST].is_string()
}

impl Existing {
    pub(crate) async fn read(context: &Context) -> Result<Self> {
        let engines: Engines = health::engines(context).await?;
        let all: Vec<Snapshot> = snapshots::list(&engines, "").await?;
        let ready = all.iter().filter(|own| own.state() == SnapshotState::Ready);
        let handles: BTreeSet<String> = ready.map(|own| format!("{}@{}", own.volume, own.name)).collect();
        Ok(Self { engines, handles })
    }

    /// Whether a VolumeSnapshotContent's snapshot exists. `None` for a backup, and for one that has never been ready.
    pub(crate) async fn has(&self, content: &Value) -> Result<Option<bool>> {
        let Some((volume, name)) = handle(content).and_then(|own| own.split_once('@')) else {
            return Ok(None);
        };
        if self.is_listed(content) {
            return Ok(Some(true));
        }
        // The snapshot may have been created after the listing.
        let found: Option<Snapshot> = snapshots::find(&self.engines.renewed(), volume, name).await?;
        Ok(Some(found.is_some_and(|own| own.state() == SnapshotState::Ready)))
    }

    fn is_listed(&self, content: &Value) -> bool {
        handle(content).is_some_and(|own| self.handles.contains(own))
    }
}

pub(crate) async fn run(context: &Context) {
    let mut settled: Option<BTreeSet<String>> = None;
    for pass in (0..PASSES).cycle() {
        settled = reconcile(context, settled.filter(|_| pass > 0))
            .await
            .unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot look for lost snapshots; retrying");
                None
            });
        tokio::time::sleep(PAUSE).await;
    }
}

/// Marks and unmarks lost snapshots. Returns the catalogue's snapshots if none is lost. `settled` is that result from
/// the last pass, which saves listing the contents.
async fn reconcile(context: &Context, settled: Option<BTreeSet<String>>) -> Result<Option<BTreeSet<String>>> {
    let existing: Existing = Existing::read(context).await?;
    if settled.is_some_and(|before| before.is_subset(&existing.handles)) {
        return Ok(Some(existing.handles));
    }
    let contents = Objects::new(&context.client, SNAPSHOT_GROUP, "VolumeSnapshotContent", None);
    let is_doubtful =
        |content: &Value| handle(content).is_some() && (is_marked(content) || !existing.is_listed(content));
    let doubtful: Vec<Value> = contents.list_where(is_doubtful).await?;
    for content in &doubtful {
        let is_lost: bool = existing.has(content).await? == Some(false);
        if let Err(error) = follow(&context.client, &contents, content, is_lost).await {
            tracing::warn!(content = name(content), %error, "cannot mark a lost snapshot; retrying");
        }
    }
    Ok(doubtful.is_empty().then_some(existing.handles))
}

/// The patch that marks or unmarks a content as lost, if it needs one. An imported content keeps its class, because the
/// snapshotter only looks its snapshot up.
fn marking(content: &Value, is_lost: bool) -> Option<Value> {
    let spec: &Value = &content["spec"];
    let (mark, class): (Option<&str>, &str) = match is_lost {
        true => (Some(text(&spec["volumeSnapshotClassName"])), NO_CLASS),
        false => (None, text(&content["metadata"]["annotations"][LOST])),
    };
    let mut patch = json!({"metadata": {"annotations": {LOST: mark}}});
    if spec["source"]["snapshotHandle"].is_null() {
        patch["spec"] = json!({"volumeSnapshotClassName": (!class.is_empty()).then_some(class)});
    }
    (is_marked(content) != is_lost).then_some(patch)
}

async fn follow(client: &Client, contents: &Objects, content: &Value, is_lost: bool) -> Result<()> {
    if let Some(patch) = marking(content, is_lost) {
        contents.patch(content, patch).await?;
    }
    if !is_lost {
        return Ok(());
    }
    let failed: Patch<Value> = Patch::Merge(json!({"status": {"readyToUse": false, "error": {"message": MESSAGE}}}));
    let params = PatchParams::default();
    if content["status"]["readyToUse"] == true {
        binding::contents(client)
            .patch_status(name(content), &params, &failed)
            .await?;
    }
    let bound: &Value = &content["spec"]["volumeSnapshotRef"];
    let snapshots: Api<DynamicObject> = binding::snapshots(client, text(&bound["namespace"]));
    let is_wrong =
        |own: &DynamicObject| own.uid().as_deref() == bound["uid"].as_str() && own.data["status"]["readyToUse"] == true;
    if let Some(snapshot) = binding::get(&snapshots, text(&bound["name"])).await?.filter(is_wrong) {
        snapshots.patch_status(&snapshot.name_any(), &params, &failed).await?;
        let event = Event {
            type_: EventType::Warning,
            reason: "SnapshotLost".to_owned(),
            note: Some(MESSAGE.to_owned()),
            action: "Check".to_owned(),
            secondary: None,
        };
        let about = snapshot.object_ref(&binding::snapshot_kind("VolumeSnapshot"));
        Recorder::new(client.clone(), "cairn-operator".into())
            .publish(&event, &about)
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fakes::bound_snapshot;

    #[test]
    fn only_snapshots_that_were_ready_in_this_cluster_can_be_lost() {
        for (own, is_ready, is_meant) in [("v@s", true, true), ("v@s", false, false), ("vault/v@s", true, false)] {
            let [_, mut content] = bound_snapshot("shop", "monday", "data", own);
            content["status"]["readyToUse"] = json!(is_ready);
            assert_eq!(handle(&content).is_some(), is_meant, "{content}");
        }
    }

    #[test]
    fn a_lost_snapshot_has_no_class_to_be_taken_again_with_until_it_returns() {
        let [_, mut content] = bound_snapshot("shop", "monday", "data", "v@s");
        content["spec"]["volumeSnapshotClassName"] = json!("cairn");
        assert_eq!(marking(&content, false), None);
        let marked: Value = marking(&content, true).unwrap();
        assert_eq!(marked["spec"]["volumeSnapshotClassName"], NO_CLASS);
        assert_eq!(marking(&marked, true), None);
        assert_eq!(
            marking(&marked, false).unwrap()["spec"]["volumeSnapshotClassName"],
            "cairn"
        );
    }
}
