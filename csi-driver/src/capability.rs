//! CSI volume capabilities: the access modes, volume modes and filesystems that a PVC can request.

use std::collections::HashMap;

use tonic::Status;

use crate::protocol::csi::VolumeCapability;
use crate::protocol::csi::volume_capability::AccessType;
use crate::protocol::csi::volume_capability::access_mode::Mode;

/// The StorageClass parameter, and the key in the volume context, with extra options for `mkfs`.
pub(crate) const MKFS_OPTIONS: &str = "mkfsOptions";

/// The key and value in the publish context that restrict a node to reading.
pub(crate) const ACCESS: &str = "access";
pub(crate) const READ: &str = "read";

/// The key that marks a shared filesystem in a volume's context. Nodes are told only the first of a PersistentVolume's access modes.
pub(crate) const SHARED_FILESYSTEM: &str = "sharedFilesystem";

pub(crate) fn sharing_disabled() -> Status {
    Status::invalid_argument(
        "shared filesystems are disabled: install the chart with sharedFilesystems.enabled, or ask for ReadWriteOnce, \
         ReadWriteOncePod, ReadOnlyMany, or ReadWriteMany with volumeMode: Block",
    )
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Filesystem {
    Ext4,
    Xfs,
    Btrfs,
}

impl Filesystem {
    const ALL: [Self; 3] = [Self::Ext4, Self::Xfs, Self::Btrfs];

    /// The filesystem's type, as `mount -t` and `blkid` spell it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
            Self::Btrfs => "btrfs",
        }
    }

    pub(crate) const fn mkfs(self) -> &'static str {
        match self {
            Self::Ext4 => "mkfs.ext4",
            Self::Xfs => "mkfs.xfs",
            Self::Btrfs => "mkfs.btrfs",
        }
    }

    /// Parses a filesystem type. An empty name means ext4.
    pub(crate) fn named(name: &str) -> Option<Self> {
        if name.is_empty() {
            return Some(Self::Ext4);
        }
        Self::ALL.into_iter().find(|filesystem| filesystem.name() == name)
    }

    /// The size of the smallest device that `mkfs` accepts for this filesystem.
    const fn bytes_min(self) -> u64 {
        match self {
            Self::Ext4 => 1 << 20,
            Self::Xfs => 300 << 20,
            Self::Btrfs => 256 << 20,
        }
    }

    /// The letters of the `mkfs` options that users may pass. None of them names another file or changes the action.
    const fn mkfs_letters(self) -> &'static str {
        match self {
            Self::Ext4 => "bCEgGiIJmNOT",
            Self::Xfs => "bdilmns",
            Self::Btrfs => "LmnO",
        }
    }
}

/// The volume mode: whether a pod gets a raw block device or a mounted filesystem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Access {
    Block,
    Mount { filesystem: Filesystem, flags: Vec<String> },
}

impl Access {
    /// The minimum volume size for this volume mode.
    pub(crate) const fn bytes_min(&self) -> u64 {
        match self {
            Self::Block => 0,
            Self::Mount { filesystem, .. } => filesystem.bytes_min(),
        }
    }

    /// Splits and validates extra `mkfs` options. A raw block volume has none. They come from whoever may create a
    /// StorageClass or PersistentVolume, and `mkfs` runs as root, so none may lead it to another file. A forbidden
    /// option gives `INVALID_ARGUMENT`, which lists the allowed ones.
    pub(crate) fn mkfs_options<'a>(&self, text: &'a str) -> Result<Vec<&'a str>, Status> {
        let Self::Mount { filesystem, .. } = self else {
            return Ok(Vec::new());
        };
        let letters = filesystem.mkfs_letters();
        let is_option = |word: &str| word.chars().nth(1).is_some_and(|letter| letters.contains(letter));
        let is_plain = |word: &str| {
            let plain = |letter: char| letter.is_ascii_alphanumeric() || "-^=,_.:".contains(letter);
            word.chars().all(plain)
                && !["name=", "dev=", "device=", "file"]
                    .iter()
                    .any(|key| word.contains(key))
        };
        let words: Vec<&str> = text.split_whitespace().collect();
        let wrong = words
            .iter()
            .find(|word| !is_plain(word) || (word.starts_with('-') && !is_option(word)));
        if let Some(wrong) = wrong {
            let (name, there) = (filesystem.name(), letters.chars().map(|letter| format!("-{letter}")));
            return Err(Status::invalid_argument(format!(
                "{MKFS_OPTIONS}: '{wrong}' is not allowed for {name}: there are {}, and no value may name a file",
                there.collect::<Vec<_>>().join(" ")
            )));
        }
        Ok(words)
    }
}

/// How a node uses a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Reader,
    Writer,
    /// One of at most two nodes that attach a block volume. The later one takes over with its first write.
    Sharer,
}

/// A validated CSI volume capability: the volume mode and the access mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Use {
    pub(crate) access: Access,
    /// Whether access is read-only, which any number of nodes may have at once.
    pub(crate) is_read_only: bool,
    /// Whether one pod at most may have the volume: ReadWriteOncePod.
    pub(crate) is_exclusive: bool,
    /// Whether a second node may attach it: ReadWriteMany.
    pub(crate) is_shared: bool,
}

impl Use {
    pub(crate) const fn role(&self) -> Role {
        match (self.is_read_only, self.is_shared) {
            (true, _) => Role::Reader,
            (false, true) => Role::Sharer,
            (false, false) => Role::Writer,
        }
    }

    /// Whether a volume with this volume context is mounted over NFS.
    pub(crate) fn is_shared_filesystem(&self, context: &HashMap<String, String>) -> bool {
        self.access != Access::Block && (self.is_shared || context.contains_key(SHARED_FILESYSTEM))
    }

    /// Validates a CSI volume capability. A missing or unsupported one gives `INVALID_ARGUMENT`.
    pub(crate) fn read(capability: Option<&VolumeCapability>) -> Result<Self, Status> {
        let capability = capability.ok_or_else(|| Status::invalid_argument("the volume capability is missing"))?;
        let access = match &capability.access_type {
            Some(AccessType::Block(_)) => Access::Block,
            Some(AccessType::Mount(mount)) => Access::Mount {
                filesystem: Filesystem::named(&mount.fs_type).ok_or_else(|| {
                    let there = Filesystem::ALL.map(Filesystem::name).join(", ");
                    Status::invalid_argument(format!(
                        "unsupported filesystem '{}': supported are {there}",
                        mount.fs_type
                    ))
                })?,
                flags: mount.mount_flags.clone(),
            },
            None => {
                return Err(Status::invalid_argument(
                    "the volume capability requests neither a block device nor a filesystem",
                ));
            }
        };
        let mode = capability.access_mode.as_ref().map(|mode| mode.mode());
        let is_read_only = match mode {
            Some(Mode::SingleNodeWriter | Mode::SingleNodeSingleWriter | Mode::SingleNodeMultiWriter) => false,
            Some(Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly) => true,
            Some(Mode::MultiNodeSingleWriter) if access == Access::Block => {
                return Err(Status::invalid_argument(
                    "a block volume cannot have readers beside its writer: ask for ReadWriteMany",
                ));
            }
            Some(Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter) => false,
            Some(Mode::Unknown) | None => return Err(Status::invalid_argument("the access mode is missing")),
        };
        Ok(Self {
            access,
            is_read_only,
            is_shared: matches!(mode, Some(Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter)),
            is_exclusive: mode == Some(Mode::SingleNodeSingleWriter),
        })
    }

    /// Validates a list of CSI volume capabilities, which must not be empty.
    pub(crate) fn read_all(capabilities: &[VolumeCapability]) -> Result<Vec<Self>, Status> {
        if capabilities.is_empty() {
            return Err(Status::invalid_argument("the volume capabilities are missing"));
        }
        capabilities
            .iter()
            .map(|capability| Self::read(Some(capability)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::csi::volume_capability::{AccessMode, BlockVolume, MountVolume};

    fn capability(mode: Mode, fs_type: Option<&str>) -> VolumeCapability {
        let mount = |name: &str| MountVolume {
            fs_type: name.to_owned(),
            ..MountVolume::default()
        };
        VolumeCapability {
            access_type: Some(fs_type.map_or(AccessType::Block(BlockVolume {}), |name| AccessType::Mount(mount(name)))),
            access_mode: Some(AccessMode { mode: mode.into() }),
        }
    }

    #[test]
    fn options_of_mkfs_lead_to_no_other_file() {
        let access = |filesystem| Access::Mount {
            filesystem,
            flags: Vec::new(),
        };
        let ext4 = access(Filesystem::Ext4);
        assert_eq!(
            ext4.mkfs_options(" -i 8192  -O ^has_journal").unwrap(),
            ["-i", "8192", "-O", "^has_journal"]
        );
        assert_eq!(access(Filesystem::Xfs).mkfs_options("-m reflink=0").unwrap().len(), 2);
        for text in [
            "-d etc",
            "-E offset=1 /dev/sda",
            "-J device=sda",
            "-F",
            "--help",
            "-i $(id)",
        ] {
            assert!(ext4.mkfs_options(text).is_err(), "{text}");
        }
        assert!(access(Filesystem::Xfs).mkfs_options("-d name=sda").is_err());
        assert!(Access::Block.mkfs_options("-d etc").unwrap().is_empty());
    }

    #[test]
    fn what_there_is_can_be_had() {
        for (name, filesystem) in [
            ("", Filesystem::Ext4),
            ("ext4", Filesystem::Ext4),
            ("xfs", Filesystem::Xfs),
        ] {
            let read = Use::read(Some(&capability(Mode::SingleNodeWriter, Some(name)))).unwrap();
            let flags = Vec::new();
            assert_eq!(read.access, Access::Mount { filesystem, flags });
        }
        for mode in [Mode::SingleNodeReaderOnly, Mode::MultiNodeReaderOnly] {
            assert!(Use::read(Some(&capability(mode, None))).unwrap().is_read_only);
        }
    }

    #[test]
    fn what_there_is_not_is_refused_with_what_there_is() {
        let refused = |capability| Use::read(Some(&capability)).unwrap_err().message().to_owned();
        assert_eq!(
            refused(capability(Mode::SingleNodeWriter, Some("zfs"))),
            "unsupported filesystem 'zfs': supported are ext4, xfs, btrfs"
        );
        assert!(refused(capability(Mode::MultiNodeSingleWriter, None)).contains("ReadWriteMany"));
        assert!(refused(VolumeCapability::default()).contains("neither"));
        assert!(Use::read_all(&[]).is_err());
    }
}
