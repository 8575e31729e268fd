//! What engines of earlier releases say in words, or not at all. Each item names the last release that needs it.

use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::control::{Disk, DiskCondition};
use crate::reason::{DOMAIN, Reason};

/// Whether a call was refused because an engine lacks it or its feature. Every release answers so for those of the next.
pub const fn is_unsupported(code: Code) -> bool {
    matches!(code, Code::Unimplemented)
}

/// The reason of a refusal without details. Until abdf5d7.
///
/// Its clients look for the same words, so this release's messages must still have them.
pub fn reason_by_wording(status: &Status) -> Option<Reason> {
    let says = |words: &str| status.message().contains(words);
    match status.code() {
        Code::ResourceExhausted if says("' has reached its quota for ") => Some(Reason::QuotaExceeded),
        Code::FailedPrecondition if says("the key service (") && says(") refuses: ") => Some(Reason::KeyRefused),
        Code::FailedPrecondition if says(" with --snapshots") => Some(Reason::HasSnapshots),
        Code::FailedPrecondition if says(" with --force") || says("; --force ") => Some(Reason::NeedsForce),
        _ => None,
    }
}

/// The condition of a disk that only has a `state`. Until abdf5d7.
fn condition_by_wording(state: &str) -> DiskCondition {
    match state.split_once(':').map_or(state, |(condition, _)| condition) {
        "unclaimed" => DiskCondition::Unclaimed,
        "recovering" => DiskCondition::Recovering,
        "ok" => DiskCondition::Ok,
        "ok, filling up" => DiskCondition::FillingUp,
        "ok, nearly full" => DiskCondition::NearlyFull,
        "ok, full" => DiskCondition::Full,
        "unresponsive" => DiskCondition::Unresponsive,
        "failed" => DiskCondition::Failed,
        _ => DiskCondition::Unspecified,
    }
}

impl Reason {
    /// The reason of a refusal, if it has one that this release knows.
    pub fn of(status: &Status) -> Option<Self> {
        match status.get_details_error_info().filter(|info| info.domain == DOMAIN) {
            Some(info) => Self::ALL.into_iter().find(|reason| reason.name() == info.reason),
            None => reason_by_wording(status),
        }
    }
}

impl Disk {
    /// Its condition, whichever release has reported it.
    pub fn condition(&self) -> DiskCondition {
        match self.reported_condition() {
            DiskCondition::Unspecified => condition_by_wording(&self.state),
            reported => reported,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_of_the_previous_release_get_their_reasons() {
        let quota: Status = Status::resource_exhausted(crate::quota::exceeded("shop", "volumes", 1, Some(1), 1));
        assert_eq!(Reason::of(&quota), Some(Reason::QuotaExceeded));
        for (message, reason) in [
            ("the key service (vault) refuses: no such key", Some(Reason::KeyRefused)),
            ("the key service (vault) cannot be used now: timeout", None),
            (
                "volume 'v' has 2 snapshots: delete them first, or the volume with --snapshots; with --keep-snapshots they stay",
                Some(Reason::HasSnapshots),
            ),
            (
                "volume 'v' is attached to node 'a': disconnect it, or delete the volume with --force",
                Some(Reason::NeedsForce),
            ),
            (
                "data would be lost with it: 'v'; --force removes the node all the same",
                Some(Reason::NeedsForce),
            ),
            ("volume 'a--force--snapshots' is being deleted", None),
        ] {
            assert_eq!(Reason::of(&Status::failed_precondition(message)), reason, "{message}");
        }
    }

    #[test]
    fn a_disks_words_count_only_without_a_reported_condition() {
        let mut disk: Disk = Disk {
            state: "failed: ok: no".to_owned(),
            ..Disk::default()
        };
        assert_eq!(disk.condition(), DiskCondition::Failed);
        disk.set_reported_condition(DiskCondition::NearlyFull);
        assert_eq!(disk.condition(), DiskCondition::NearlyFull);
    }
}
