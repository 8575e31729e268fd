//! The Secrets of backup targets: the user's, with a target's credentials and recovery key, and the shared one that stores all opened
//! targets with their keys for the next backup pod and the CSI controller.
//!
//! A repository's key is never deleted from the shared Secret, because it may be the last way to the backups. When its target is deleted or
//! gets another location, the key is retired: it stays without the credentials, and opens the repository for a later target
//! whose recovery key does not. If the snapshots that volumes keep for that repository cannot be deleted then, a further entry says so,
//! and each poll tries again.
//!
//! An edit that points a target at an empty location may be a typing error, after which no restore would find the backups. It starts a
//! repository only if an annotation names that location, so the annotation confirms no later edit.
//!
//! Tools replace the user's Secret. So the shared one also has each target's recovery key, once that has opened the repository, and a
//! Secret without one gets it back.
//!
//! Targets share a Secret by default, and keep it when they move. So a key that was generated for one repository starts no other: whoever
//! has it for the first would read both. The user removes it to get a new one, so it is not put back while a repository may be started.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use cairn_backup::{Added, Bucket, Credentials, Error, Identity, KeyKeeper, Location, Provider, Target, Watchdog};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::pod::{Pod, blocking};
use crate::conditions::Finding;
use crate::crds::{BackupTarget, TargetIdentity};

const TARGETS: &str = "cairn-backup-targets";
const DEFAULT: &str = "cairn-backup";
const RECOVERY_KEY: &str = "recoveryKey";
/// The prefix of a marker entry in the shared Secret. Followed by a retired target's entry name, it records that the
/// snapshots which volumes keep for that repository are still to be deleted.
const SNAPSHOTS_LEFT: &str = "snapshots-of-";
/// The annotation of a target that confirms a new repository at the URL or directory that is its value.
const NEW_REPOSITORY: &str = "cairn.storage/new-repository";
/// How long a reconciliation waits for an unresponsive backup store.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(15);

struct UserSecret(Api<Secret>, Secret);

impl UserSecret {
    fn value(&self, key: &str) -> Option<Vec<u8>> {
        Some(self.1.data.as_ref()?.get(key)?.0.clone())
    }

    fn recovery_key(&self) -> Option<Vec<u8>> {
        self.value(RECOVERY_KEY).filter(|key| !key.is_empty())
    }

    /// Fails if the Secret has changed since it was read.
    async fn put_recovery_key(&self, key: &[u8]) -> kube::Result<Secret> {
        let key: ByteString = ByteString(key.to_vec());
        let patch = json!({"metadata": {"resourceVersion": self.1.resource_version()}, "data": {RECOVERY_KEY: key}});
        self.0
            .patch(&self.1.name_any(), &PatchParams::default(), &Patch::Merge(patch))
            .await
    }

    fn location(&self, desired: &BackupTarget) -> Result<Location> {
        let Some(url) = &desired.spec.url else {
            return Ok(Location::Dir(desired.spec.directory.clone().unwrap_or_default().into()));
        };
        let provider = Provider::of(url);
        let credentials: Option<Credentials> = match desired.spec.identity {
            Some(TargetIdentity::Workload) => Some(Identity::Workload.into()),
            Some(TargetIdentity::Instance) => Some(Identity::Instance.into()),
            None => Credentials::find(provider, |key| String::from_utf8(self.value(key)?).ok()),
        };
        let credentials: Credentials = credentials.with_context(|| {
            format!(
                "the Secret {} lacks credentials: give it {}, or give the target an identity",
                self.1.name_any(),
                provider.variables()
            )
        })?;
        let region: &str = desired.spec.region.as_deref().unwrap_or("us-east-1");
        Ok(Location::Bucket(
            Bucket::parse(provider, url, region, None)?,
            credentials,
        ))
    }
}

impl fmt::Display for UserSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{RECOVERY_KEY} in the Secret {}", self.1.name_any())
    }
}

impl KeyKeeper for UserSecret {
    fn read(&self) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.recovery_key())
    }

    fn write(&self, text: &str) -> Result<(), Error> {
        Handle::current()
            .block_on(self.put_recovery_key(text.as_bytes()))
            .map(|_| ())
            .map_err(|error| Error::Failed(format!("cannot write {self}: {error}")))
    }

    fn admit_reuse(&self) -> Result<(), Error> {
        Err(Error::Invalid(format!(
            "the location is empty, and {self} was generated for another repository: if you expected backups, correct the location. For a new repository, give the target its own Secret with secretName and the chart's value backups.secrets. Or, if no other target uses this Secret, save that key and remove it from the Secret"
        )))
    }
}

pub(super) fn name_of(desired: &BackupTarget) -> &str {
    desired.spec.secret_name.as_deref().unwrap_or(DEFAULT)
}

/// The URL or directory of an edited target, unless an annotation confirms a new repository there. A recreated target
/// needs no confirmation.
fn unconfirmed_place(desired: &BackupTarget) -> Option<&String> {
    let place: &String = desired.spec.url.as_ref().or(desired.spec.directory.as_ref())?;
    let is_confirmed: bool = desired.annotations().get(NEW_REPOSITORY) == Some(place);
    (desired.metadata.generation != Some(1) && !is_confirmed).then_some(place)
}

/// The key in the shared Secret for the recovery key of the target that is stored under `file`.
fn recovery_entry(file: &str) -> String {
    format!("{}.recovery-key", file.strip_suffix(".json").unwrap_or(file))
}

/// The shared Secret, which stores every target that was opened before.
pub(super) struct SharedSecret(Api<Secret>, BTreeMap<String, ByteString>);

impl SharedSecret {
    /// Reads the shared Secret, and retires the targets whose `BackupTarget` was deleted.
    pub(super) async fn read(pod: &Pod, desired: &[BackupTarget]) -> Result<Self> {
        let api: Api<Secret> = Api::namespaced(pod.client.clone(), &pod.namespace);
        let kept = Self(api.clone(), api.get(TARGETS).await?.data.unwrap_or_default());
        for retired in kept.1.keys().filter_map(|entry| entry.strip_prefix(SNAPSHOTS_LEFT)) {
            if kept.drop_snapshots(pod, retired).await {
                kept.set(json!({format!("{SNAPSHOTS_LEFT}{retired}"): null})).await?;
            }
        }
        let is_gone = |name: &str| desired.iter().all(|target| target.name_any() != name);
        for file in kept
            .1
            .keys()
            .filter(|file| file.strip_suffix(".json").is_some_and(is_gone))
        {
            let has_snapshots: bool = !kept.drop_snapshots(pod, file).await;
            kept.retire(file, has_snapshots).await?;
        }
        pod.files
            .names()
            .iter()
            .filter(|name| is_gone(name))
            .try_for_each(|name| pod.files.remove(name))?;
        Ok(kept)
    }

    fn known(&self, file: &str) -> Option<Target> {
        serde_json::from_slice(&self.1.get(file)?.0).ok()
    }

    /// Deletes the snapshots that volumes keep for a target, unless another one has the same repository. Returns false if that failed.
    async fn drop_snapshots(&self, pod: &Pod, file: &str) -> bool {
        let is_shared = |target: &Target| {
            self.1
                .keys()
                .filter(|other| other.ends_with(".json") && other.as_str() != file)
                .any(|other| self.known(other).is_some_and(|other| other.id() == target.id()))
        };
        let Some(target) = self.known(file).filter(|target| !is_shared(target)) else {
            return true;
        };
        let dropped: Result<usize> = match pod.cluster().await {
            Ok(cluster) => blocking(move |_| cluster.forget_target(&target)).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &dropped {
            tracing::warn!(%error, "cannot delete the snapshots of a target's former repository yet");
        }
        dropped.is_ok()
    }

    /// Changes these entries of the shared Secret atomically. `null` removes an entry.
    async fn set(&self, entries: Value) -> Result<()> {
        let patch: Patch<Value> = Patch::Merge(json!({"data": entries}));
        self.0.patch(TARGETS, &PatchParams::default(), &patch).await?;
        Ok(())
    }

    /// Removes a target's entry from the shared Secret, but keeps the key of its repository.
    async fn retire(&self, file: &str, has_snapshots: bool) -> Result<()> {
        let Some(target) = self.known(file) else {
            return self.set(json!({file: null, recovery_entry(file): null})).await;
        };
        let bytes = ByteString(serde_json::to_vec(&target.retired())?);
        let mut entries = json!({file: null, recovery_entry(file): null, target.retired_name(): bytes});
        if has_snapshots {
            entries[format!("{SNAPSHOTS_LEFT}{}", target.retired_name())] = json!("");
        }
        self.set(entries).await
    }

    pub(super) async fn keep_recovery_key(&self, desired: &BackupTarget, key: &[u8]) -> Result<()> {
        let entry: String = recovery_entry(&format!("{}.json", desired.name_any()));
        self.set(json!({entry: ByteString(key.to_vec())})).await
    }

    /// Restores the recovery key in a user's Secret that was replaced by one without it.
    async fn complete(&self, mut given: UserSecret, file: &str) -> UserSecret {
        if let Some(key) = self
            .1
            .get(&recovery_entry(file))
            .filter(|_| given.recovery_key().is_none())
        {
            match given.put_recovery_key(&key.0).await {
                Ok(secret) => given.1 = secret,
                Err(error) => {
                    // The user's Secret may be immutable. The key is still safe in the shared Secret.
                    tracing::warn!(%error, "cannot put back {given}");
                    given
                        .1
                        .data
                        .get_or_insert_default()
                        .insert(RECOVERY_KEY.to_owned(), key.clone());
                }
            }
        }
        given
    }

    /// Opens or creates the repository at a location that is new to its target.
    async fn add(&self, desired: &BackupTarget, location: Location, given: UserSecret) -> Result<Added> {
        if let Location::Dir(path) = &location {
            let watchdog = Watchdog::new(path, STORE_TIMEOUT);
            let made: std::io::Result<()> =
                blocking(move |_| watchdog.run(|path| std::fs::create_dir_all(path))).await?;
            made.with_context(|| format!("cannot make {location}: the chart's value backups.volume must be a volume that user 65532 can write"))?;
        }
        let name: String = desired.name_any();
        if let Some((old, place)) = self.known(&format!("{name}.json")).zip(unconfirmed_place(desired)) {
            let new: Location = location.clone();
            if blocking(move |runtime| new.is_empty(runtime, STORE_TIMEOUT)).await? {
                bail!(
                    "{location} is empty, and the target's repository is at {}: correct the spec, copy the repository there, or start a new one with `kubectl annotate --overwrite backuptarget {name} {NEW_REPOSITORY}={place}`",
                    old.location
                );
            }
        }
        // A renamed target is retired in this same reconciliation, so it is still listed under its old name here.
        let former: Vec<Target> = self.1.keys().filter_map(|file| self.known(file)).collect();
        blocking(move |runtime| Target::add(&location, &given, None, former, runtime, STORE_TIMEOUT)).await
    }

    /// Opens a target, and returns it with the recovery key in its Secret. A target that is known at this location only
    /// gets the current credentials, so a location that has become empty never turns into a new repository.
    pub(super) async fn open(&self, pod: &Pod, desired: &BackupTarget) -> Result<(Target, Option<Vec<u8>>)> {
        let (name, secret): (String, &str) = (desired.name_any(), name_of(desired));
        let given: UserSecret = match self.0.get(secret).await {
            Err(kube::Error::Api(status)) if status.code == 404 => bail!(
                "there is no Secret {secret}: create it in namespace {}, empty if the target is a directory or has an identity",
                pod.namespace
            ),
            Err(kube::Error::Api(status)) if status.code == 403 => {
                bail!("the Secret {secret} may not be read: add it to the chart's value backups.secrets")
            }
            read => UserSecret(self.0.clone(), read?),
        };
        let (location, file): (Location, String) = (given.location(desired)?, format!("{name}.json"));
        let known: Option<Target> = self
            .known(&file)
            .filter(|known| known.location.to_string() == location.to_string());
        let may_start_repository: bool = known.is_none() && unconfirmed_place(desired).is_none();
        let given: UserSecret = if may_start_repository {
            given
        } else {
            self.complete(given, &file).await
        };
        let mut recovery: Option<Vec<u8>> = given.recovery_key();
        let mut target: Target = match known {
            Some(mut known) => {
                known.location = location;
                known
            }
            None => {
                let added: Added = self.add(desired, location, given).await?;
                for warning in added.warnings {
                    pod.judge(desired, &[], &[Finding::bad("Add", "TargetAddedWithWarning", warning)])
                        .await;
                }
                // The same repository at a new address keeps its snapshots, so that backups stay incremental.
                let is_another: bool = self.known(&file).is_some_and(|old| old.id() != added.target.id());
                let has_snapshots: bool = is_another && !self.drop_snapshots(pod, &file).await;
                self.retire(&file, has_snapshots).await?;
                // Creating the repository may have just written the recovery key to the Secret.
                recovery = UserSecret(self.0.clone(), self.0.get(secret).await?)
                    .recovery_key()
                    .or(recovery);
                added.target
            }
        };
        target.allows_local_sleep = desired.spec.allow_local_sleep == Some(true);
        let bytes = ByteString(serde_json::to_vec(&target)?);
        if self.1.get(&file) != Some(&bytes) {
            self.set(json!({file: bytes, target.retired_name(): null})).await?;
        }
        pod.files.save(&name, &target)?;
        Ok((target, recovery))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_is_confirmed_only_by_an_annotation_with_its_url() {
        let is_confirmed = |generation: i64, annotation: &str| {
            let metadata = json!({"generation": generation, "annotations": {NEW_REPOSITORY: annotation}});
            let desired = json!({"metadata": metadata, "spec": {"url": "s3://new"}});
            unconfirmed_place(&serde_json::from_value(desired).unwrap()).is_none()
        };
        assert!(is_confirmed(1, "") && is_confirmed(2, "s3://new"));
        assert!(!is_confirmed(2, "") && !is_confirmed(3, "s3://old"));
    }
}
