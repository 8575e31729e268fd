//! The parameters of VolumeSnapshotClasses and VolumeGroupSnapshotClasses, which are the same.

use std::collections::HashMap;
use std::num::NonZeroU32;

use cairn_api::control::Freeze;
use tonic::Status;

use super::parameters::own;

const FREEZE: &str = "freeze";
const TARGET: &str = "target";
const RATE: &str = "mibPerSecond";
pub(super) const ALLOW_LOST: &str = "allowLostBlocks";

/// A parsed snapshot class: either a snapshot within the cluster, or a backup.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SnapshotClass {
    Local(Freeze),
    Backup(BackupClass),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct BackupClass {
    pub(super) target: String,
    /// The namespace of the VolumeSnapshot or VolumeGroupSnapshot. Empty if the sidecar does not pass it.
    pub(super) namespace: String,
    /// The backup's read rate. Without one, the backup yields to client I/O.
    pub(super) bytes_per_s: Option<u64>,
    /// Whether a backup that lacks lost blocks becomes ready.
    pub(super) allows_lost_blocks: bool,
}

impl SnapshotClass {
    /// Parses a snapshot class's parameters, and refuses any that would have no effect.
    pub(super) fn read(given: &HashMap<String, String>) -> Result<Self, Status> {
        let target: Option<&String> = given.get(TARGET);
        let (mut freeze, mut bytes_per_s): (Freeze, Option<u64>) = (Freeze::Unspecified, None);
        for (name, value) in own(given) {
            let refuse = |rule: &str| {
                Err(Status::invalid_argument(format!(
                    "the snapshot class has {name}: '{value}': {rule}"
                )))
            };
            match (name, value) {
                (TARGET, _) | (FREEZE, "preferred") => {}
                (FREEZE, _) if target.is_some() => return refuse("a class with a 'target' supports only 'preferred'"),
                (FREEZE, "never") => freeze = Freeze::Never,
                (FREEZE, "required") => freeze = Freeze::Required,
                (FREEZE, _) => return refuse("use 'preferred', 'required' or 'never'"),
                (RATE, _) => match value.parse::<NonZeroU32>() {
                    Ok(mib) if target.is_some() => bytes_per_s = Some(u64::from(mib.get()) << 20),
                    _ => return refuse("it must be a positive integer, in a class with a 'target'"),
                },
                (ALLOW_LOST, "true" | "false") if target.is_some() => {}
                (ALLOW_LOST, _) => return refuse("it must be 'true' or 'false', in a class with a 'target'"),
                _ => {
                    return Err(Status::invalid_argument(format!(
                        "the snapshot class has a parameter '{name}': the valid ones are '{FREEZE}', '{TARGET}', '{RATE}', '{ALLOW_LOST}'"
                    )));
                }
            }
        }
        let named = |kind: &&str| given.get(&format!("csi.storage.k8s.io/{kind}/namespace")).cloned();
        let namespace: String = ["volumesnapshot", "volumegroupsnapshot"]
            .iter()
            .find_map(named)
            .unwrap_or_default();
        Ok(match target.cloned() {
            Some(target) => Self::Backup(BackupClass {
                target,
                namespace,
                bytes_per_s,
                allows_lost_blocks: given.get(ALLOW_LOST).is_some_and(|value| value == "true"),
            }),
            None => Self::Local(freeze),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(class: &str) -> Option<SnapshotClass> {
        let pairs = class.split(' ').filter_map(|pair| pair.split_once('='));
        SnapshotClass::read(&pairs.map(|(name, value)| (name.into(), value.into())).collect()).ok()
    }

    #[test]
    fn no_parameter_of_a_class_is_ignored() {
        assert_eq!(
            read("freeze=never csi.storage.k8s.io/volumegroupsnapshot/name=a"),
            Some(SnapshotClass::Local(Freeze::Never))
        );
        assert_eq!(
            read("target=vault freeze=preferred mibPerSecond=50 csi.storage.k8s.io/volumesnapshot/namespace=shop"),
            Some(SnapshotClass::Backup(BackupClass {
                target: "vault".to_owned(),
                namespace: "shop".to_owned(),
                bytes_per_s: Some(50 << 20),
                allows_lost_blocks: false,
            }))
        );
        for wrong in [
            "frieze=never",
            "freeze=yes",
            "mibPerSecond=50",
            "allowLostBlocks=true",
            "target=vault allowLostBlocks=yes",
            "target=vault freeze=required",
            "target=vault mibPerSecond=0",
            "target=vault mibPerSecond=50Mi",
        ] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }
}
