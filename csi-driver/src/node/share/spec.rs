//! What a client tells a file server about a volume, and which mount options go to which of the two.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::capability::{Access, Filesystem, MKFS_OPTIONS};
use crate::node::options;
use crate::sector::SectorSize;

/// NFS options that change only caching and speed.
const TUNING: [&str; 14] = [
    "ac",
    "noac",
    "actimeo",
    "acregmin",
    "acregmax",
    "acdirmin",
    "acdirmax",
    "lookupcache",
    "cto",
    "nocto",
    "nordirplus",
    "rsize",
    "wsize",
    "nconnect",
];
/// NFS options that users cannot set because failover depends on them. [`IMPLIED`] has the values that are accepted.
const FIXED: [&str; 13] = [
    "soft",
    "softerr",
    "softreval",
    "vers",
    "nfsvers",
    "minorversion",
    "proto",
    "port",
    "sec",
    "timeo",
    "retrans",
    "nolock",
    "local_lock",
];
const IMPLIED: [&str; 6] = ["hard", "vers=4.1", "nfsvers=4.1", "proto=tcp", "sec=sys", "noresvport"];

/// How the file server stages the volume.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Spec {
    pub(super) volume: String,
    pub(super) filesystem: String,
    pub(super) flags: Vec<String>,
    pub(super) mkfs_options: String,
    sector_size: SectorSize,
}

impl Spec {
    /// Splits a volume's mount options: returns the file server's spec, and the options of the client's NFS mount.
    pub(super) fn new(
        volume: &str,
        access: &Access,
        context: &HashMap<String, String>,
    ) -> Result<(Self, Vec<String>), Status> {
        let Access::Mount { filesystem, flags } = access else {
            return Err(Status::invalid_argument(
                "a shared filesystem needs volumeMode: Filesystem",
            ));
        };
        let (mut client, mut server): (Vec<String>, Vec<String>) = Default::default();
        for option in options::split(&flags.join(","))
            .into_iter()
            .filter(|option| !IMPLIED.contains(option))
        {
            let key: &str = option.split_once('=').map_or(option, |(key, _)| key);
            if FIXED.contains(&key) {
                return Err(Status::invalid_argument(format!(
                    "the mount option '{option}' cannot be set: a shared filesystem is a hard mount of NFS 4.1. Remove it from \
                     `mountOptions` of the StorageClass and the PersistentVolume"
                )));
            }
            // Only a server updates access times.
            let is_client: bool = TUNING.contains(&key) || (options::is_generic(option) && !key.ends_with("time"));
            if is_client { &mut client } else { &mut server }.push(option.to_owned());
        }
        let spec = Self {
            volume: volume.to_owned(),
            filesystem: filesystem.name().to_owned(),
            flags: server,
            mkfs_options: context.get(MKFS_OPTIONS).cloned().unwrap_or_default(),
            sector_size: SectorSize::of_context(context)?.unwrap_or_default(),
        };
        Ok((spec, client))
    }

    /// The sector size for staging, or `None` to use the volume's own. Nodes of every release send the default in place
    /// of a missing size, and a filesystem that was made for the default also mounts on smaller sectors.
    pub(super) fn sector_size(&self) -> Option<SectorSize> {
        (self.sector_size != SectorSize::default()).then_some(self.sector_size)
    }

    /// How the file server mounts the volume. It adds `dirsync`, because NFS clients assume that an acknowledged change
    /// of a directory is durable.
    pub(super) fn access(&self) -> Result<Access, Status> {
        let unknown = || Status::invalid_argument(format!("unsupported filesystem '{}'", self.filesystem));
        Ok(Access::Mount {
            filesystem: Filesystem::named(&self.filesystem).ok_or_else(unknown)?,
            flags: [&self.flags[..], &["dirsync".to_owned(), "nodev".to_owned()]].concat(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(flags: &str) -> Result<(Spec, Vec<String>), Status> {
        let access: Access = Access::Mount {
            filesystem: Filesystem::Ext4,
            flags: vec![flags.to_owned()],
        };
        Spec::new("v", &access, &HashMap::new())
    }

    #[test]
    fn a_context_without_a_sector_size_leaves_it_to_the_volume() {
        let (mut spec, _) = with("noatime").unwrap();
        assert_eq!(spec.sector_size(), None);
        spec.sector_size = SectorSize::Small;
        assert_eq!(spec.sector_size(), Some(SectorSize::Small));
    }

    #[test]
    fn each_option_goes_where_it_has_an_effect() {
        let (spec, client) = with("discard,noatime,ro,hard,actimeo=1,context=\"a:s0:c1,c2\"").unwrap();
        assert_eq!(spec.flags, ["discard", "noatime"]);
        assert_eq!(client, ["ro", "actimeo=1", "context=\"a:s0:c1,c2\""]);
        for option in ["soft", "vers=4.2", "nolock"] {
            assert!(with(option).unwrap_err().message().contains(option));
        }
    }
}
