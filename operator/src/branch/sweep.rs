//! Deletes the imports and snapshots of branches that have ended or were deleted.
//!
//! They are listed before the branches, so one that begins meanwhile loses nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use cairn_api::claims::BRANCH_PREFIX;
use cairn_api::control::{DeleteSnapshotRequest, ListSnapshotsRequest, Snapshot};
use cairn_client::Engines;
use kube::ResourceExt as _;
use kube::api::{Api, DynamicObject, ListParams};

use super::imports::{Imports, LABEL};
use crate::context::Context;
use crate::crds::VolumeBranch;
use crate::{engines, health};

const PAUSE: Duration = Duration::from_secs(10);
/// The engines are also asked in one of so many passes that find no import.
const PASSES: u32 = 60;

pub(super) async fn run(context: &Context) {
    for pass in (0..PASSES).cycle() {
        if let Err(error) = sweep(context, pass == 0).await {
            tracing::debug!(%error, "cannot clean up after branches; retrying");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn unfinished(context: &Context) -> Result<BTreeSet<String>> {
    let branches: Vec<VolumeBranch> = Api::all(context.client.clone())
        .list(&ListParams::default())
        .await?
        .items;
    Ok(branches
        .iter()
        .filter(|branch| !super::has_ended(branch))
        .filter_map(VolumeBranch::uid)
        .collect())
}

async fn sweep(context: &Context, is_thorough: bool) -> Result<()> {
    let mut contents: Vec<DynamicObject> = Imports::new(&context.client, "")
        .contents
        .list(&ListParams::default().labels(LABEL))
        .await?
        .items;
    if !contents.is_empty() {
        let needed: BTreeSet<String> = unfinished(context).await?;
        contents.retain(|content| !needed.contains(&content.labels()[LABEL]));
    }
    for content in &contents {
        let namespace: &str = content.data["spec"]["volumeSnapshotRef"]["namespace"]
            .as_str()
            .unwrap_or_default();
        if let Err(error) = Imports::new(&context.client, namespace)
            .delete(&content.name_any())
            .await
        {
            tracing::warn!(content = content.name_any(), %error, "cannot delete the import of a branch; retrying");
        }
    }
    if contents.is_empty() && !is_thorough {
        return Ok(());
    }
    let engines: Engines = health::ask(context, &engines::pods(context)).await?.engines(context);
    let listed = engines
        .call("cannot list snapshots", async |client| {
            client
                .list_snapshots(ListSnapshotsRequest {
                    without_space: true,
                    ..Default::default()
                })
                .await
        })
        .await?;
    let needed: BTreeSet<String> = unfinished(context).await?;
    for Snapshot { volume, name, .. } in listed.into_inner().snapshots {
        if name
            .strip_prefix(BRANCH_PREFIX)
            .is_some_and(|uid| uid.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && !needed.contains(uid))
        {
            let request: DeleteSnapshotRequest = DeleteSnapshotRequest {
                volume,
                name,
                now: true,
            };
            let deleted = engines
                .renewed()
                .call("cannot delete a snapshot", async move |client| {
                    client.delete_snapshot(request.clone()).await
                })
                .await;
            if let Err(error) = deleted {
                tracing::warn!(%error, "a snapshot of a branch stays; retrying");
            }
        }
    }
    Ok(())
}
