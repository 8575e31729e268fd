//! Implements replication's `Site` on a real cluster. A label makes a volume a member of a copy, and an attachment by a
//! reserved client fences it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_api::client::{ClientId, STANDBY};
use cairn_api::control as api;
use cairn_api::notes::{
    self, CLAIM, CLAIM_MANIFEST, COPY, COPY_LEASE, COPY_LEASE_OVER, COPY_LEFT, COPY_MARKS, COPY_SALVAGED, CopyLease,
    SECTOR_SIZE,
};
use cairn_api::spec::VolumeSpec;
use cairn_api::state::{Access, Operation, State, Verdict};
use cairn_backup_core::backup::Source;
use cairn_backup_core::format::{Id, Lost};
use cairn_backup_core::replication::{Holding, Mark, Patch, Shape, Site, Snapshot, VolumeState};
use cairn_backup_core::{Error, Result};
use cairn_backup_store::{now_unix_s, random};
use cairn_client::copies;
use tonic::{Code, Status};

use super::changes::{Change, Changes};
use super::marks;
use super::standby::{self, Placement};
use super::writer::Writer;
use crate::cluster::{Cluster, if_found};
use crate::create::replicas_of;
use crate::last_backup::Labels;
use crate::settings;
use crate::source::Snapshots;
use crate::space::tenant_of;

/// The timeout of a lease renewal. It must be bounded, since a lease counts from the renewal's arrival.
const RENEWAL_TIME_MAX: Duration = Duration::from_secs(10);

pub(super) struct ClusterSite {
    cluster: Cluster,
    /// The value of the membership label on the copy's volumes; `None` stands for any copy.
    copy: Option<String>,
    placement: Placement,
    begun: Instant,
    writer: Mutex<Option<Writer>>,
    /// Each volume's latest token, and the volume's generation before it was taken. A salvage keeps the token, but may lose its writes.
    tokens: Mutex<BTreeMap<String, (u64, u32)>>,
    pub(super) changes: Changes,
}

impl ClusterSite {
    pub(super) fn new(cluster: &Cluster, copy: Option<String>, placement: Placement) -> Self {
        Self {
            cluster: cluster.clone(),
            copy,
            placement,
            begun: Instant::now(),
            writer: Mutex::default(),
            tokens: Mutex::default(),
            changes: Changes::default(),
        }
    }

    fn is_member(&self, volume: &api::Volume) -> bool {
        COPY.text(&volume.labels) == self.copy.as_deref() && !COPY_LEFT.is_set(&volume.labels)
    }

    /// The volume of this name, if it is in the copy.
    pub(super) fn member(&self, name: &str) -> Result<Option<api::Volume>> {
        Ok(if_found(self.cluster.volume(name))?.filter(|found| self.is_member(found)))
    }

    /// Waits until the volume has a leader, since only the leader knows who has it attached.
    fn served(&self, name: &str) -> Result<api::Volume> {
        self.cluster.persist(|| {
            Some(self.cluster.volume_once(name)?)
                .filter(|volume| !volume.leader.is_empty())
                .ok_or_else(|| Error::Unavailable(format!("volume '{name}' has no leader")))
        })
    }

    /// A volume's labels, and the copy that it is or was last in, unless that is another copy than this site's.
    fn labels(&self, volume: &str) -> Result<(Labels, Option<String>)> {
        let labels: Labels = self.cluster.volume(volume)?.labels.into_iter().collect();
        let copy: Option<String> = COPY_LEFT
            .text(&labels)
            .or_else(|| COPY.text(&labels))
            .filter(|&named| self.copy.as_deref().is_none_or(|own| own == named))
            .map(str::to_owned);
        Ok((labels, copy))
    }

    fn label_as_member(&self, volume: &str, mut update: Labels) -> Result<()> {
        update.extend(self.copy.as_deref().map(|copy| COPY.set(copy)));
        self.cluster.label(volume, update)?;
        self.changes.note(Change::Enrolled, volume);
        Ok(())
    }

    fn ready_snapshots(&self, volume: &str) -> Result<Vec<api::Snapshot>> {
        let mut all: Vec<api::Snapshot> = self.cluster.persist(|| self.cluster.look_up(volume, ""))?;
        all.retain(|snapshot| snapshot.state() == api::SnapshotState::Ready);
        Ok(all)
    }

    /// Fails if a volume has too many snapshots to take those that a failover needs. The engines keep that reserve for
    /// members, but the volume may have used it up before joining.
    pub(super) fn check_reserve(&self, volume: &str) -> Result<()> {
        let all: Vec<api::Snapshot> = self.ready_snapshots(volume)?;
        copies::check_snapshots(volume, all.iter().map(|own| own.name.as_str()), 0).map_err(Error::Locked)
    }

    fn expand(&self, volume: &str, size_bytes: u64) -> Result<()> {
        let doing = format!("cannot expand standby volume '{volume}'");
        self.cluster.persist(|| {
            let found: api::Volume = self.cluster.volume_once(volume)?;
            if found.size_bytes < size_bytes {
                self.cluster.call_once(&doing, async |client| {
                    client
                        .resize_volume(api::ResizeVolumeRequest {
                            name: volume.to_owned(),
                            size_bytes,
                            actor: api::Actor::Cairn.into(),
                        })
                        .await
                })?;
                self.changes.note(Change::Expanded, volume);
            }
            (found.served_bytes >= size_bytes)
                .then_some(())
                .ok_or_else(|| Error::Unavailable(format!("{doing}: it is not served at its new size yet")))
        })
    }
}

/// Refuses an operation that the volume's state does not admit.
pub(super) fn admit(volume: &api::Volume, operation: Operation) -> Result<()> {
    match State::from(volume).admit(operation, &volume.name) {
        Ok(_) => Ok(()),
        Err(refusal) if refusal.verdict == Verdict::Wait => Err(Error::Unavailable(refusal.message)),
        Err(refusal) => Err(Error::Conflict(refusal.message)),
    }
}

/// Whether an existing volume can be adopted as a standby: it is unused, as when a worker was killed right after
/// creating it, or an administrator has placed it. It must also fit: no round could shrink a larger volume, no tenant
/// may lose a volume to another, and no data may get a master key or a sector size that nobody chose.
fn is_spare(found: &api::Volume, shape: &Shape, size_bytes: u64, placement: &Placement) -> bool {
    let mut states = found.replicas.iter().filter_map(|replica| replica.status.as_ref());
    let primary: Option<String> = settings::read(&shape.notes).and_then(|(_, spec)| spec.tenant);
    let key: Option<String> = placement.key_for(shape).filter(|name| !name.is_empty());
    found.origin.is_none()
        && key.is_none_or(|key| found.encryption.as_ref().is_some_and(|own| own.key_name == key))
        && SECTOR_SIZE
            .text(&found.labels)
            .is_none_or(|own| own == standby::sector_size(&shape.notes))
        && found.size_bytes <= size_bytes
        && (found.encryption.is_some() || !shape.encrypted)
        && tenant_of(found).is_none_or(|own| primary.is_none_or(|primary| primary == own))
        && states.all(|status| status.epoch == 0)
        && [COPY, COPY_LEFT, CLAIM].iter().all(|note| !note.is_set(&found.labels))
}

impl Site for ClusterSite {
    fn id(&self) -> &str {
        self.cluster.id()
    }

    fn new_id(&self) -> Result<Id> {
        random().map(Id)
    }

    fn now_s(&self) -> u64 {
        self.begun.elapsed().as_secs()
    }

    fn wait(&self, seconds: u64) {
        std::thread::sleep(Duration::from_secs(seconds));
    }

    fn state(&self, volume: &str) -> Result<VolumeState> {
        let member: Option<api::Volume> = match self.member(volume)? {
            // Only a member's leader is waited for.
            Some(own) if own.leader.is_empty() => if_found(self.served(volume))?.filter(|own| self.is_member(own)),
            member => member,
        };
        Ok(match member {
            None => VolumeState::Outside,
            Some(volume) if State::from(&volume).access == Access::Fenced => VolumeState::Fenced,
            Some(_) => VolumeState::Open,
        })
    }

    fn each(&self, volumes: &BTreeSet<String>, work: &(dyn Fn(&str) -> Result<()> + Sync)) -> Result<()> {
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(volumes.iter().map(|volume| scope.spawn(|| work(volume))));
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    fn is_fenced(&self, volume: &str) -> Result<bool> {
        Ok(State::from(&self.served(volume)?).access == Access::Fenced)
    }

    fn add_mark(&self, volume: &str, mark: &Mark) -> Result<()> {
        let (labels, copy): (Labels, Option<String>) = self.labels(volume)?;
        // Skip the final mark if a worker has enrolled the volume again, since no later mark could replace it.
        copy.filter(|_| *mark != Mark::RELEASED || COPY_LEFT.is_set(&labels))
            .and_then(|copy| marks::adding(&labels, &copy, mark))
            .map_or(Ok(()), |update| self.cluster.label(volume, update))
    }

    fn mark(&self, volume: &str) -> Result<Mark> {
        let (labels, copy): (Labels, Option<String>) = self.labels(volume)?;
        Ok(copy.and_then(|copy| marks::newest(&labels, &copy)).unwrap_or_default())
    }

    fn unchecked_salvage(&self, volume: &str) -> Result<Option<u32>> {
        let found: api::Volume = self.cluster.volume(volume)?;
        let is_unchecked: bool = COPY_SALVAGED.of(found.generation).is_set(&found.labels);
        Ok(is_unchecked.then_some(found.generation))
    }

    fn note_whole(&self, volume: &str, generation: u32) -> Result<()> {
        self.cluster.label(volume, [COPY_SALVAGED.of(generation).clear()])
    }

    fn shape(&self, volume: &str) -> Result<Shape> {
        let volume: api::Volume = self.cluster.volume(volume)?;
        let (replicas, encrypted): (u32, bool) = (replicas_of(&volume), volume.encryption.is_some());
        let settings: (String, String) = self.cluster.note_settings(&volume)?;
        let labels = volume
            .labels
            .into_iter()
            .filter(|(key, _)| key == CLAIM.key() || key == SECTOR_SIZE.key());
        let notes = labels
            .chain([CLAIM_MANIFEST.set(&volume.claim_manifest), settings])
            .filter(|(_, value)| !value.is_empty());
        Ok(Shape {
            replicas,
            encrypted,
            notes: notes.collect(),
        })
    }

    fn enrol(&self, volumes: &BTreeSet<String>) -> Result<()> {
        let mut new: Vec<api::Volume> = volumes
            .iter()
            .map(|volume| self.served(volume))
            .collect::<Result<_>>()?;
        new.retain(|volume| !self.is_member(volume));
        for volume in &new {
            admit(volume, Operation::JoinCopy)?;
            self.check_reserve(&volume.name)?;
        }
        new.into_iter().try_for_each(|volume| {
            let mut update: Labels = COPY_MARKS.clear(&volume.labels, |_, _| true);
            update.extend([COPY_LEFT.clear(), COPY_LEASE.clear()]);
            self.label_as_member(&volume.name, update)?;
            // The membership label keeps the volume awake only from now on, so it may be asleep already.
            if self.cluster.volume(&volume.name)?.asleep {
                self.cluster.wake(&volume.name)?;
            }
            Ok(())
        })
    }

    fn dismiss(&self, volume: &str) -> Result<()> {
        let (labels, Some(copy)) = self.labels(volume)? else {
            return Ok(());
        };
        self.cluster.label(volume, notes::leaving(&copy))?;
        if !COPY_LEFT.is_set(&labels) {
            self.changes.note(Change::Dismissed, volume);
        }
        Ok(())
    }

    fn dismiss_deleted(&self, volume: &str) -> Result<()> {
        let request = api::LeaveCopyRequest {
            name: volume.to_owned(),
            copy: self.copy.clone().unwrap_or_default(),
        };
        let doing = format!("cannot take the deleted volume '{volume}' out of its copy");
        self.cluster
            .call(&doing, async |client| client.leave_copy(request.clone()).await)
            .map(drop)
    }

    fn may_refuse(&self, volume: &str, shape: &Shape) -> bool {
        let (named, inherited): (VolumeSpec, VolumeSpec) = standby::first_settings(shape, &self.placement);
        matches!(self.cluster.volume(volume), Err(Error::NotFound(_))) && self.cluster.may_lack_pool(&named, &inherited)
    }

    fn provide(&self, volume: &str, shape: &Shape, size_bytes: u64) -> Result<()> {
        if if_found(self.cluster.volume(volume))?.is_none() {
            standby::create(&self.cluster, volume, shape, size_bytes, &self.placement)?;
            self.changes.note(Change::Created, volume);
        }
        let found: api::Volume = self.served(volume)?;
        if !self.is_member(&found) {
            if !is_spare(&found, shape, size_bytes, &self.placement) || !self.ready_snapshots(volume)?.is_empty() {
                return Err(Error::Locked(format!(
                    "this cluster has a volume '{volume}' that is not part of the copy: delete it if you do not need it, or end the copy with `cairn copy delete --force`"
                )));
            }
            self.cluster.keep_sector_size(&found, &shape.notes)?;
            let empty = Mark {
                version: (0, 0),
                holding: Holding::Standby(None),
            };
            let update: Option<Labels> = self
                .copy
                .as_ref()
                .and_then(|copy| marks::adding(&Labels::new(), copy, &empty));
            self.label_as_member(volume, update.unwrap_or_default())?;
            self.fence(volume, false)?;
        }
        self.expand(volume, size_bytes)
    }

    fn configure(&self, volume: &str, token: u64, shape: &Shape, before: Option<&Shape>) -> Result<()> {
        self.changes.note(Change::RoundBegun, volume);
        standby::configure(&self.cluster, (volume, token), shape, before, &self.placement)
    }

    fn fence(&self, volume: &str, force: bool) -> Result<u64> {
        let before: api::Volume = self.cluster.volume(volume)?;
        // Each attempt has its own token, so that a delayed request cannot give the volume back to this worker.
        let attached: api::Attachment =
            self.cluster
                .call(&format!("cannot fence volume '{volume}'"), async |client| {
                    let token: u64 = u64::from_le_bytes(random().map_err(|error| Status::internal(error.to_string()))?);
                    let request = api::AttachVolumeRequest {
                        name: volume.to_owned(),
                        client: STANDBY.to_owned(),
                        generation: ClientId::standby(token).generation(),
                        force,
                        ..api::AttachVolumeRequest::default()
                    };
                    client
                        .attach_volume(request)
                        .await
                        .map_err(|status| match status.code() {
                            Code::FailedPrecondition => Status::aborted(status.message()),
                            _ => status,
                        })
                })?;
        self.tokens
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(volume.to_owned(), (attached.generation, before.generation));
        if State::from(&before).access != Access::Fenced {
            self.changes.note(Change::Fenced, volume);
        }
        Ok(attached.generation)
    }

    fn confirm(&self, volume: &str, token: u64) -> Result<()> {
        // Drop the cached connection: reopening renews the attachment, perhaps through another engine.
        self.writer.lock().unwrap_or_else(PoisonError::into_inner).take();
        Writer::open(&self.cluster, volume, token)?;
        let now: (u64, u32) = (token, self.cluster.volume(volume)?.generation);
        if self.tokens.lock().unwrap_or_else(PoisonError::into_inner).get(volume) != Some(&now) {
            return Err(Error::Conflict(format!(
                "volume '{volume}' was salvaged or fenced again meanwhile: try again"
            )));
        }
        Ok(())
    }

    fn unfence(&self, volume: &str, token: u64) -> Result<()> {
        let request = api::DetachVolumeRequest {
            name: volume.to_owned(),
            force: false,
            client: STANDBY.to_owned(),
            generation: token,
        };
        self.cluster
            .call(&format!("cannot unfence volume '{volume}'"), async |client| {
                client.detach_volume(request.clone()).await
            })?;
        self.changes.note(Change::Unfenced, volume);
        Ok(())
    }

    fn lease(&self, volume: &str, seconds: u64) -> Result<()> {
        let deadline = Instant::now() + RENEWAL_TIME_MAX;
        let member: Option<api::Volume> = self.member(volume)?;
        if member.is_none_or(|found| seconds == 0 && !COPY_LEASE.is_set(&found.labels)) {
            return Ok(());
        }
        let lease = CopyLease {
            seconds,
            written_unix_s: Some(now_unix_s()),
        };
        let change: notes::Change = match seconds {
            0 => COPY_LEASE.clear(),
            _ => COPY_LEASE.set(&lease),
        };
        let request = api::UpdateVolumeRequest::labelling(volume, [change]);
        let renewed: Result<api::Volume> = self.cluster.call_once(
            &format!("cannot renew the lease of volume '{volume}'"),
            async |client| {
                let late = || Status::aborted("the engines did not answer in time");
                let left: Duration = deadline.checked_duration_since(Instant::now()).ok_or_else(late)?;
                tokio::time::timeout(left, client.update_volume(request.clone()))
                    .await
                    .map_err(|_| late())?
            },
        );
        renewed.map(drop)
    }

    fn abandon_lease(&self, volume: &str) -> Result<()> {
        let (labels, _): (Labels, Option<String>) = self.labels(volume)?;
        COPY_LEASE
            .text(&labels)
            .and_then(|lease| COPY_LEASE_OVER.update(&labels, Some(lease)))
            .map_or(Ok(()), |change| self.cluster.label(volume, [change]))
    }

    fn write(&self, volume: &str, token: u64, patches: &[Patch]) -> Result<()> {
        let mut kept = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let mut writer: Writer = kept
            .take()
            .filter(|writer| writer.token == token)
            .map_or_else(|| Writer::open(&self.cluster, volume, token), Ok)?;
        self.cluster.runtime.block_on(writer.write(patches)).map_err(|error| {
            let what = format!("cannot write to standby volume '{volume}': {error}");
            if error.kind() == ErrorKind::StorageFull {
                Error::Failed(what)
            } else {
                Error::Unavailable(what)
            }
        })?;
        *kept = Some(writer);
        Ok(())
    }

    fn mark_lost(&self, volume: &str, token: u64, lost: &Lost) -> Result<()> {
        self.cluster.mark_lost(&self.cluster.volume(volume)?, Some(token), lost)
    }

    fn cut(&self, volumes: &BTreeSet<String>, name: &str) -> Result<()> {
        self.cluster.persist(|| {
            let taken: Vec<api::Snapshot> =
                self.cluster
                    .cut(&Vec::from_iter(volumes.clone()), name, api::Freeze::Never)?;
            for volume in volumes {
                self.changes.note(Change::RoundBegun, volume);
            }
            let is_ready: bool = taken
                .iter()
                .all(|snapshot| snapshot.state() == api::SnapshotState::Ready);
            is_ready
                .then_some(())
                .ok_or_else(|| Error::Unavailable(format!("snapshot '{name}' is not taken yet")))
        })
    }

    fn snapshots(&self, volume: &str) -> Result<BTreeMap<String, Snapshot>> {
        let describe = |own: &api::Snapshot| Snapshot {
            identity: self.cluster.identity(own.volume_id, own),
            size_bytes: own.size_bytes,
            unix_s: own.created_unix_s,
        };
        Ok(self
            .ready_snapshots(volume)?
            .iter()
            .map(|own| (own.name.clone(), describe(own)))
            .collect())
    }

    fn delete_snapshot(&self, volume: &str, name: &str) -> Result<()> {
        self.cluster.delete_snapshot(volume, name)
    }

    fn source(&self, volume: &str, base: Option<&str>, snapshot: &str) -> Result<Box<dyn Source + '_>> {
        let all: Vec<api::Snapshot> = self.ready_snapshots(volume)?;
        let find = |name: &str| {
            all.iter()
                .find(|own| own.name == name)
                .ok_or_else(|| Error::Conflict(format!("snapshot {volume}@{name} was deleted meanwhile")))
        };
        Ok(Box::new(Snapshots::new(
            &self.cluster,
            find(snapshot)?,
            base.map(find).transpose()?,
            &|_, _, _| {},
            None,
        )))
    }
}
