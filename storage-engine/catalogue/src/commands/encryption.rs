//! The wrapped data keys of encrypted volumes: setting one at creation, rewrapping it, and erasing it. See
//! `docs/internals/encryption.md`.

use cairn_api::ids::GroupId;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, invalid, known_volume};
use crate::command::PlannedEncryption;
use crate::limits::WRAPPED_BYTES_MAX;
use crate::records::{VolumeRecord, WrappedKey};

/// The encryption that an existing volume must have to satisfy a repeated creation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WantedEncryption<'a> {
    /// Not encrypted.
    Plain,
    /// Encrypted, under the master key with this name if one is given.
    Encrypted(Option<&'a str>),
}

/// Refuses an existing volume whose encryption differs from the requested one.
pub fn check_wanted(volume: &VolumeRecord, wanted: WantedEncryption<'_>) -> Result<(), Refusal> {
    let difference = match (&volume.encryption, wanted) {
        (None, WantedEncryption::Plain) => return Ok(()),
        (Some(key), WantedEncryption::Encrypted(name)) => match name.filter(|name| *name != key.key_name) {
            None => return Ok(()),
            Some(name) => format!("its master key is '{}', not '{name}'", key.key_name),
        },
        (None, WantedEncryption::Encrypted(_)) => "it is not encrypted".to_owned(),
        (Some(_), WantedEncryption::Plain) => "it is encrypted".to_owned(),
    };
    Err(Refusal::Exists(format!(
        "volume '{}' exists and differs: {difference}",
        volume.name
    )))
}

/// The earliest known volume that had this volume's data key; it may since have been purged. A restore gets a new key.
pub fn first_owner(catalogue: &Catalogue, mut group: GroupId) -> GroupId {
    while let Some(origin) = catalogue.volumes.get(&group).and_then(|own| own.origin.as_ref())
        && !origin.base().is_backup()
    {
        group = origin.key_owner.unwrap_or(origin.group);
    }
    group
}

/// Checks that the wrapped key is valid, and was wrapped for `number`, the id that the new volume gets.
pub(crate) fn check_planned(planned: Option<&PlannedEncryption>, number: GroupId) -> Result<(), Refusal> {
    let Some(planned) = planned else { return Ok(()) };
    check_key(&planned.key)?;
    if planned.volume != number {
        return Err(Refusal::Precondition(format!(
            "the data key was wrapped for volume number {}, and the next one is {number}: another volume was created at \
             the same time, ask again",
            planned.volume
        )));
    }
    Ok(())
}

fn check_key(key: &WrappedKey) -> Result<(), Refusal> {
    let length = key.bytes.len();
    if !(1..=WRAPPED_BYTES_MAX).contains(&length) {
        let rule = format!("a wrapped key has 1 to {WRAPPED_BYTES_MAX}");
        return Err(invalid("bytes of the wrapped key", length, rule));
    }
    Ok(())
}

/// Decides on [`crate::Command::RewrapVolume`], which is idempotent. A caller that read an older wrapping is refused,
/// or two concurrent rewraps could restore a wrapping that was already replaced.
pub(crate) fn rewrap(catalogue: &Catalogue, group: GroupId, replaces: &[u8], key: &WrappedKey) -> Decision {
    let volume: &VolumeRecord = known_volume(catalogue, group)?;
    let refuse = |reason: &str| Err(Refusal::Precondition(format!("volume '{}' {reason}", volume.name)));
    let Some(present) = &volume.encryption else {
        return refuse("is not encrypted");
    };
    if volume.deleting || present.is_erased() {
        return refuse("is being deleted: its key is erased");
    }
    check_key(key)?;
    if present == key {
        return Ok((Outcome::Done, Vec::new()));
    }
    if present.bytes != replaces {
        return refuse("was rewrapped meanwhile: ask again");
    }
    let mut volume = volume.clone();
    volume.encryption = Some(key.clone());
    Ok((Outcome::Done, vec![Change::Volume(volume)]))
}

/// Erases the key of a volume that is being deleted: from here on nobody can open it again.
pub(crate) fn erase(volume: &mut VolumeRecord) {
    if let Some(key) = &mut volume.encryption {
        key.bytes.clear();
    }
}
