//! Lists the cluster's volumes and nodes. A listing makes one engine query all others, so frequent or multi-page
//! listings are served from caches.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_client::watch::{self, VolumeWatch};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;
use tonic::Status;

use super::pages;
use crate::engine::{Client, Engines};

/// How long to wait for the volume watch, which needs a meta leader, before falling back to a listing.
const WATCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The most volumes in one page. A sidecar accepts responses of up to 4 MiB.
const PAGE_VOLUMES_MAX: i32 = 2000;
/// How long the cached list of nodes is trusted to show that a node exists.
const NODES_AGE_MAX: Duration = Duration::from_secs(30);

/// Volumes, and the token of the next page.
type Page = (Vec<api::Volume>, String);

#[derive(Debug)]
pub(super) struct Listing {
    engines: Engines,
    watch: Mutex<VolumeWatch>,
    nodes: Mutex<(Instant, BTreeSet<String>)>,
}

impl Listing {
    pub(super) fn new(engines: Engines) -> Self {
        Self {
            engines,
            watch: Mutex::default(),
            nodes: Mutex::new((Instant::now(), BTreeSet::new())),
        }
    }

    /// Whether the cluster has this node. Only a positive answer comes from the cache.
    pub(super) async fn has_node(&self, name: &str) -> Result<bool, Status> {
        if matches!(&*self.nodes.lock().await, (listed, names) if listed.elapsed() < NODES_AGE_MAX && names.contains(name))
        {
            return Ok(true);
        }
        let nodes: Vec<api::NodeStatus> = self.engines.nodes().await?;
        let names: BTreeSet<String> = nodes.into_iter().filter_map(|node| Some(node.spec?.name)).collect();
        let exists: bool = names.contains(name);
        *self.nodes.lock().await = (Instant::now(), names);
        Ok(exists)
    }

    /// The page of volumes that answers a `ListVolumes` request.
    pub(super) async fn requested(&self, token: &str, entries_max: i32) -> Result<Page, Status> {
        match entries_max {
            0 if token.is_empty() => Ok((self.volumes().await?, String::new())),
            0 | PAGE_VOLUMES_MAX.. => self.full_page(token).await,
            _ => self.listed(token, entries_max).await,
        }
    }

    /// All volumes, with every change from before the call.
    pub(super) async fn volumes(&self) -> Result<Vec<api::Volume>, Status> {
        match self.full_page("").await? {
            (all, next) if next.is_empty() => Ok(all),
            _ => self.watched().await,
        }
    }

    /// All volumes as of about a second ago, fetching only those that have changed. Falls back to a full listing if the
    /// watch is unavailable.
    pub(super) async fn watched(&self) -> Result<Vec<api::Volume>, Status> {
        if let Some(watch) = self.update().await {
            return Ok(watch.volumes());
        }
        let (mut all, mut token): Page = self.listed("", PAGE_VOLUMES_MAX).await?;
        while !token.is_empty() {
            let (page, next): Page = self.listed(&token, PAGE_VOLUMES_MAX).await?;
            all.extend(page);
            token = next;
        }
        Ok(all)
    }

    /// A page of the maximum size. Pages after the first come from the watch, so if there are any, the first is delayed
    /// until the watch has caught up.
    async fn full_page(&self, token: &str) -> Result<Page, Status> {
        let after: &str = pages::after(token)?;
        if !after.is_empty()
            && let Some(watch) = self.update().await
        {
            let volumes: Vec<api::Volume> = watch.page(after, PAGE_VOLUMES_MAX as usize + 1);
            return pages::page(volumes, |volume| &volume.name, token, PAGE_VOLUMES_MAX);
        }
        let caught_up = tokio::time::sleep(watch::LAG);
        let (volumes, next): Page = self.listed(token, PAGE_VOLUMES_MAX).await?;
        if after.is_empty() && !next.is_empty() {
            caught_up.await;
        }
        Ok((volumes, next))
    }

    async fn update(&self) -> Option<MutexGuard<'_, VolumeWatch>> {
        let mut watch: MutexGuard<'_, VolumeWatch> = timeout(WATCH_TIMEOUT, self.watch.lock()).await.ok()?;
        let mut next: Option<api::WatchVolumesRequest> = Some(watch.begin());
        while let Some(request) = next {
            next = watch.take(
                timeout(WATCH_TIMEOUT, self.engines.call(request, Client::watch_volumes))
                    .await
                    .ok()?
                    .ok()?,
            );
        }
        Some(watch)
    }

    async fn listed(&self, token: &str, entries_max: i32) -> Result<Page, Status> {
        let request = api::ListVolumesRequest {
            restoring: false,
            after: pages::after(token)?.to_owned(),
            entries_max: u32::try_from(entries_max).unwrap_or(0),
        };
        let reply: api::ListVolumesReply = self.engines.call(request, Client::list_volumes).await?;
        // This refuses a negative length, and sorts a full listing, which the engines do not order by name.
        let (volumes, next): Page = pages::page(reply.volumes, |volume| &volume.name, token, entries_max)?;
        let next: String = match volumes.last() {
            Some(last) if reply.more && next.is_empty() => pages::token(&last.name),
            _ => next,
        };
        Ok((volumes, next))
    }
}
