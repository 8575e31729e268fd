//! Deletes the imports and snapshots of branches that have ended, were deleted, or have lost their grant.
//!
//! They are listed before the branches, so one that begins meanwhile loses nothing. The grants are read here too, because a
//! tenant that can write a status can keep its branch from ever ending.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use cairn_api::claims::BRANCH_PREFIX;
use cairn_api::control::Snapshot;
use cairn_client::Engines;
use kube::api::{Api, DynamicObject, ListParams};
use kube::{Client, ResourceExt as _};

use super::grant::{Granted, Refusal};
use super::imports::{Imports, LABEL, SOURCE};
use crate::context::Context;
use crate::crds::VolumeBranch;
use crate::{health, snapshots};

const PAUSE: Duration = Duration::from_secs(10);
/// One sweep in this many checks the engines for leftover snapshots even if it finds no import to delete.
const PASSES: u32 = 60;

pub(super) async fn run(context: &Context) {
    for pass in (0..PASSES).cycle() {
        if let Err(error) = sweep(context, pass == 0).await {
            tracing::debug!(%error, "cannot clean up after branches; retrying");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The grants of the unfinished branches that have one, by the branches' uids.
pub(super) struct Needed(BTreeMap<String, Granted>);

impl Needed {
    pub(super) async fn read(client: &Client) -> Result<Self> {
        let branches: Vec<VolumeBranch> = Api::all(client.clone()).list(&ListParams::default()).await?.items;
        let mut needed: BTreeMap<String, Granted> = BTreeMap::new();
        for branch in branches.iter().filter(|branch| !super::has_ended(branch)) {
            match Granted::read(client, branch).await {
                Err(error) if error.is::<Refusal>() => {}
                granted => needed.extend(branch.uid().zip(Some(granted?))),
            }
        }
        Ok(Self(needed))
    }

    /// Whether an import is still needed. One that an earlier release created names no source, and stays under any
    /// grant.
    pub(super) fn has_import(&self, content: &DynamicObject) -> bool {
        let granted: Option<&Granted> = content.labels().get(LABEL).and_then(|uid| self.0.get(uid));
        granted.is_some_and(|granted| {
            content
                .annotations()
                .get(SOURCE)
                .is_none_or(|claim| granted.covers(claim))
        })
    }
}

async fn sweep(context: &Context, is_thorough: bool) -> Result<()> {
    let mut contents: Vec<DynamicObject> = Imports::new(&context.client, "")
        .contents
        .list(&ListParams::default().labels(LABEL))
        .await?
        .items;
    if !contents.is_empty() {
        let needed: Needed = Needed::read(&context.client).await?;
        contents.retain(|content| !needed.has_import(content));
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
    let engines: Engines = health::engines(context).await?;
    let listed: Vec<Snapshot> = snapshots::list(&engines, "").await?;
    let needed: Needed = Needed::read(&context.client).await?;
    for Snapshot { volume, name, .. } in listed {
        if name
            .strip_prefix(BRANCH_PREFIX)
            .is_some_and(|uid| uid.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && !needed.0.contains_key(uid))
            && let Err(error) = snapshots::delete(&engines, volume, name, true).await
        {
            tracing::warn!(%error, "a snapshot of a branch stays; retrying");
        }
    }
    Ok(())
}
