//! The logical sector size of a volume's block device.
//!
//! Engines store blocks of 4096 bytes and accept requests of any alignment, so this size only concerns the kernel's device. A write of
//! part of a block is a read-modify-write in the engine's gateway, which locks the block against the other writes of the one client that
//! has the volume. Concurrent writes to different sectors of a block therefore all stay.
//!
//! Nodes take the size from the volume context, or else from the volume's settings. These also keep it for clones, snapshots and backups,
//! since CSI passes no context of a source. A copy of a volume with small sectors has them too, whatever its class says: its content may
//! be unusable otherwise. A raw copy keeps either size, since partition tables count in sectors.

use std::collections::HashMap;

use cairn_api::spec::VolumeSpec;
use serde::{Deserialize, Serialize};
use tonic::Status;

/// The StorageClass parameter, and the key in the volume context, that sets the sector size.
pub(crate) const SECTOR_SIZE: &str = "sectorSize";

/// A block device's logical sector size: 512 or 4096 bytes. The variants are ordered by size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub(crate) enum SectorSize {
    Small,
    #[default]
    Native,
}

impl SectorSize {
    pub(crate) const fn bytes(self) -> u32 {
        match self {
            Self::Small => 512,
            Self::Native => 4096,
        }
    }

    pub(crate) fn of_bytes(bytes: u32) -> Option<Self> {
        [Self::Small, Self::Native]
            .into_iter()
            .find(|size| size.bytes() == bytes)
    }

    pub(crate) fn of_spec(spec: &VolumeSpec) -> Self {
        spec.sector_size.and_then(Self::of_bytes).unwrap_or_default()
    }

    /// The sector size of a clone or restore whose class has this size. A raw one keeps its source's, and a filesystem
    /// gets the smaller of the two.
    pub(crate) fn for_copy_of(self, source: Option<Self>, is_raw: bool) -> Self {
        source.map_or(self, |source| if is_raw { source } else { self.min(source) })
    }

    /// The value for the volume context, which is empty for the default size.
    pub(crate) fn unless_default(self) -> String {
        match self {
            Self::Small => self.bytes().to_string(),
            Self::Native => String::new(),
        }
    }

    /// Reads the sector size from a volume context. An unsupported one, as in a hand-written PersistentVolume, gives
    /// `INVALID_ARGUMENT`.
    pub(crate) fn of_context(context: &HashMap<String, String>) -> Result<Option<Self>, Status> {
        let parse = |text: &String| {
            text.parse().ok().and_then(Self::of_bytes).ok_or_else(|| {
                Status::invalid_argument(format!(
                    "the PersistentVolume's attribute {SECTOR_SIZE} is '{text}': it has to be \"512\" or \"4096\""
                ))
            })
        };
        context.get(SECTOR_SIZE).map(parse).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::SectorSize::{Native, Small};

    #[test]
    fn a_copy_keeps_the_size_that_its_content_needs() {
        assert_eq!(Small.for_copy_of(Some(Native), true), Native);
        assert_eq!(Small.for_copy_of(Some(Native), false), Small);
        assert_eq!(Native.for_copy_of(Some(Small), false), Small);
        assert_eq!(Small.for_copy_of(None, true), Small);
    }
}
