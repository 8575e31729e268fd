//! Reads a volume's state from the control API's message, as engines of this and the previous release send it.

use super::{Access, Content, Life, Role, State};
use crate::control::{RevertRecord, RevertStage, Volume, VolumeState};
use crate::holder::AttachedTo;
use crate::notes::copy_of;
use crate::reserved::LOST_KEY;

impl Volume {
    /// What the volume is attached to.
    pub fn attachment(&self) -> AttachedTo<'_> {
        AttachedTo::of(&self.attached_to)
    }

    /// The revert that has reserved the volume, if any.
    pub fn reservation(&self) -> Option<&RevertRecord> {
        self.reverts.iter().find(|own| own.stage() == RevertStage::Reserved)
    }

    /// Whether a salvage has lost the key with which it may be encrypted, so that no client can use it.
    pub fn is_key_lost(&self) -> bool {
        self.encryption.as_ref().is_some_and(|key| key.key_name == LOST_KEY)
    }
}

/// A volume without a leader appears to be neither attached nor fenced. Only an engine can tell [`Life::Retained`], and how far
/// a round is.
impl From<&Volume> for State {
    fn from(volume: &Volume) -> Self {
        let life: Life = match volume.state() {
            VolumeState::Creating => Life::Creating,
            VolumeState::Ready | VolumeState::Unspecified => Life::Live,
            VolumeState::Deleting => Life::Deleting,
        };
        let content: Content = match volume.origin.as_ref().filter(|origin| !origin.whole) {
            _ if volume.is_key_lost() => Content::KeyLost,
            _ if volume.asleep => Content::Asleep,
            Some(origin) if origin.backup.is_empty() => Content::Flattening,
            Some(_) if volume.first_volume_id != 0 => Content::Waking,
            Some(_) => Content::Restoring,
            None if volume.attachment() == AttachedTo::Revert => Content::Reverting,
            None => Content::Complete,
        };
        let access: Access = match volume.attachment() {
            AttachedTo::Fence => Access::Fenced,
            _ if !volume.iscsi_target.is_empty() => Access::Exported,
            _ if !volume.shared_with.is_empty() => Access::Shared,
            AttachedTo::Nobody | AttachedTo::Revert if volume.reservation().is_some() => Access::Reserved,
            AttachedTo::Nobody | AttachedTo::Revert => Access::Free,
            AttachedTo::User(_) => Access::Exclusive,
        };
        let is_member: bool = copy_of(&volume.labels).is_some();
        let role: Role = match (is_member, access == Access::Fenced) {
            (false, _) => Role::None,
            (true, false) => Role::Primary,
            (true, true) => Role::Standby,
        };
        Self {
            life,
            content,
            role,
            access,
        }
    }
}
