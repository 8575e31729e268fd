//! Restores a backup into a new volume, which is usable immediately.
//!
//! The backup is pinned, and the volume is created with that pin as its origin. Any worker with access to the target can then
//! fill the volume, and one that runs `attend` for the cluster does so automatically.

mod attend;
mod fill;
mod link;
mod test_restore;

use std::cell::Cell;
use std::collections::BTreeMap;

use cairn_api::control as api;
use cairn_api::features::is_unsupported;
use cairn_api::reason::Reason;
use cairn_backup_core::format::{BackupId, Id};
use cairn_backup_core::{Error, Pin, Repository, Result};
use cairn_backup_store::random;
use tonic::{Code, Status};

use crate::cluster::Cluster;
pub use attend::{TargetSource, attend};

/// The pin on the backup that a volume is or was restored from.
pub fn origin_of(volume: &api::Volume) -> Option<Pin> {
    Pin::parse(&volume.origin.as_ref()?.backup)
}

/// Whether a volume is independent of its origin: fully restored, flattened, or created empty.
pub fn is_whole(volume: &api::Volume) -> bool {
    volume.origin.as_ref().is_none_or(|origin| origin.whole)
}

/// Pins a backup for a new volume. With read-only credentials the restore proceeds unpinned, and a warning is returned.
pub fn pin(repository: &Repository, backup: &BackupId) -> Result<(Pin, Option<String>)> {
    let pin = Pin {
        backup: backup.clone(),
        id: Id(random()?),
    };
    match repository.pin(&pin, &repository.manifest(backup)?) {
        Ok(()) => Ok((pin, None)),
        Err(error @ (Error::Unavailable(_) | Error::NotFound(_))) => Err(error),
        Err(error) => Ok((
            pin,
            Some(format!(
                "do not delete backup {backup} until it is restored: it cannot be protected from deletion: {error}"
            )),
        )),
    }
}

/// Removes a restore's pin. Without permission to delete, the pin stays until it expires. The pin of a sleeping
/// (archived) volume's backup stays until that backup is deleted, because another cluster may need the backup.
pub fn release(repository: &Repository, pin: &Pin) {
    if *pin != Pin::of_sleep(&pin.backup)
        && let Err(error) = repository.release(pin)
    {
        tracing::info!(%pin, %error, "a hold stays until it expires");
    }
}

/// Whether this error proves that a creation has made no volume. Otherwise the volume may exist, and need its pin.
pub fn is_refusal(status: &Status) -> bool {
    Reason::of(status).is_some()
        || is_unsupported(status.code())
        || matches!(
            status.code(),
            Code::AlreadyExists | Code::FailedPrecondition | Code::InvalidArgument | Code::NotFound
        )
}

impl Cluster {
    /// Releases the pins that restores have kept for a lagging replica, once that has caught up.
    pub(crate) fn release_finished(&self, repository: &Repository) -> Result<()> {
        let mut pins: BTreeMap<Pin, u64> = repository.pins()?;
        pins.retain(|pin, _| *pin != Pin::of_sleep(&pin.backup));
        if pins.is_empty() {
            return Ok(());
        }
        self.each_volume(|volume| {
            let is_finished: bool = volume.origin.as_ref().is_some_and(|own| own.whole && !own.still_needed);
            if let Some(pin) = origin_of(volume).filter(|pin| is_finished && pins.contains_key(pin)) {
                release(repository, &pin);
            }
        })
    }

    /// Creates a volume from the pinned backup called `path`, unless it exists. A worker then has to [`Self::fill`] it.
    pub fn create_from(
        &self,
        repository: &Repository,
        pin: &Pin,
        path: String,
        like: api::CreateVolumeRequest,
    ) -> Result<api::Volume> {
        let request = api::CreateVolumeRequest {
            source_snapshot: path,
            source_backup: pin.to_string(),
            ..like
        };
        // Count the attempts without a clear refusal: any of them, even a cancelled one, may have made the volume.
        let unrefused: Cell<u32> = Cell::new(0);
        let made: Result<api::Volume> =
            self.call(&format!("cannot create volume '{}'", request.name), async |client| {
                unrefused.update(|count| count + 1);
                client
                    .create_volume(request.clone())
                    .await
                    .inspect_err(|status| unrefused.update(|count| count - u32::from(is_refusal(status))))
            });
        let may_be_used: bool = match &made {
            Ok(volume) => origin_of(volume).as_ref() == Some(pin),
            Err(_) => unrefused.get() > 0,
        };
        if !may_be_used {
            release(repository, pin);
        }
        made
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_has_surely_made_no_volume_but_overload_may_have() {
        assert!(is_refusal(&Reason::QuotaExceeded.refusal("no more")));
        assert!(!is_refusal(&Status::resource_exhausted("too many calls")));
    }
}
