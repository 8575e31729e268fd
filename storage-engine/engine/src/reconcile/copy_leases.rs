//! Fences the volumes of a primary whose worker has not renewed their lease (`docs/internals/copies.md`). So `fenceAfter` also holds if the
//! worker is dead.
//!
//! Every engine times every lease on its monotonic clock, and the engine that leads the volume acts. A lease that was there when the
//! engine started is shortened by its age on the wall clock, which never extends one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::holder::{Holder, HolderKind};
use cairn_api::ids::{DiskId, GroupId};
use cairn_api::notes::{COPY, COPY_LEASE, CopyLease, Decode as _};
use cairn_catalogue::VolumeKey;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{AttachmentChange, Command, GroupStatus, Role};

use super::task::Task;
use crate::clock::now_unix_s;
use crate::peers::route;
use crate::peers::survey::{self, Survey};
use crate::state::Engine;
use crate::tasks::SpawnBoxed as _;

struct Lease {
    label: String,
    seen: Instant,
    length: Duration,
}

#[derive(Default)]
pub(super) struct CopyLeases(BTreeMap<GroupId, Lease>);

fn label(volume: &VolumeRecord) -> Option<&str> {
    let labels: &BTreeMap<String, String> = &volume.policy.labels;
    COPY_LEASE
        .text(labels)
        .filter(|_| COPY.is_set(labels) && !volume.deleting && !volume.hidden)
}

impl Lease {
    fn after(before: Option<Self>, label: &str, now_unix_s: u64) -> Option<Self> {
        if before.as_ref().is_some_and(|before| before.label == label) {
            return before;
        }
        let lease: CopyLease = CopyLease::decode(label)?;
        let age_s: u64 = if before.is_some() {
            0
        } else {
            now_unix_s.saturating_sub(lease.written_unix_s?)
        };
        Some(Self {
            label: label.to_owned(),
            seen: Instant::now(),
            length: Duration::from_secs(lease.seconds.saturating_sub(age_s)),
        })
    }
}

impl Task for CopyLeases {
    const BUSY_PAUSE: Duration = Duration::from_secs(1);
    const IDLE_PAUSE: Duration = Duration::from_secs(30);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view: Arc<Catalogue> = engine.meta.view();
        let mut before: BTreeMap<GroupId, Lease> = std::mem::take(&mut self.0);
        let mut fencing: tokio::task::JoinSet<Option<()>> = tokio::task::JoinSet::new();
        for volume in view.volumes.with(VolumeKey::Leased) {
            if let Some(lease) =
                label(volume).and_then(|label| Lease::after(before.remove(&volume.group), label, now_unix_s()))
            {
                if lease.seen.elapsed() >= lease.length
                    && volume.replicas.iter().any(|replica| replica.node == engine.node())
                {
                    fencing.spawn_boxed(fence(Arc::clone(engine), volume.clone()));
                }
                self.0.insert(volume.group, lease);
            }
        }
        fencing.join_all().await;
        !self.0.is_empty()
    }
}

async fn fence(engine: Arc<Engine>, volume: VolumeRecord) -> Option<()> {
    // The local state is checked first: a former primary keeps its expired lease, which should cause no calls to other
    // engines.
    let local: Vec<(DiskId, GroupStatus)> = survey::local_groups(&engine, Some(&[volume.group].into())).await;
    local
        .iter()
        .find(|(_, own)| own.role == Role::Leader && !own.holder.is_fence())?;
    let seen: Survey = survey::survey(&engine, &engine.meta.view(), Some(&volume)).await;
    let (leader, _) =
        survey::leader_of(&volume, &seen).filter(|(_, status)| !Holder::from_api(&status.holder).is_fence())?;
    let thread = engine.disks.thread_of(leader.disk)?;
    // This engine may not have heard of a renewal yet.
    let current: Arc<Catalogue> = route::catalogue_soon(&engine).await.ok()?;
    if label(current.volumes.get(&volume.group)?) == label(&volume) {
        tracing::warn!(
            volume = volume.name,
            "fencing: its copy has not confirmed in time that this cluster is the primary"
        );
        let change: AttachmentChange = AttachmentChange::take(HolderKind::ExpiredLease, true);
        thread.command(
            Command::Attach {
                spec: volume.present_spec(),
                change,
            },
            Box::new(drop),
        );
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wall_clock_only_shortens_a_lease_found_at_the_start() {
        let length = |before: Option<Lease>, now: u64| Lease::after(before, "60,1000", now).unwrap().length.as_secs();
        assert_eq!([0, 1010, 5000].map(|now| length(None, now)), [60, 50, 0]);
        assert_eq!(length(Lease::after(None, "60,990", 990), 5000), 60);
    }
}
