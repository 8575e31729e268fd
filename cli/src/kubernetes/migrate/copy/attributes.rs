//! Finds ACLs and extended attributes that the target cannot store.
//!
//! A live pass must tolerate rsync's exit code for a partial transfer, since files vanish. The same code reports an attribute that was
//! refused, so without this check the migration would fail only in its last pass, after the pods were evicted.
//!
//! A target may lack attributes altogether, limit their size for each file, or need a capability for some names. So each file's
//! attributes are tried on a scratch directory there, once for each combination of names and sizes.
//!
//! Apart from POSIX ACLs, `system.*` attributes belong to their filesystem, and neither ext4 nor XFS has any. rsync leaves them out.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, lgetxattr, llistxattr, removexattr, setxattr};
use rustix::io::Errno;
use tempfile::TempDir;

use super::{flags, is_nfs};

const ACLS: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];
/// The NFSv4 ACLs, each with the bytes of flags before its entries (RFC 8881, sections 6.2.1 and 6.4.3.2).
const NFS4_ACLS: [(&str, usize); 3] = [("system.nfs4_acl", 0), ("system.nfs4_dacl", 4), ("system.nfs4_sacl", 4)];
/// Linux's limit on an attribute's value, and on the list of a file's attribute names.
const BYTES_MAX: usize = 64 << 10;
/// The errors by which filesystems refuse an attribute. ext4 reports one that exceeds a block as `ENOSPC`.
const REFUSALS: [Errno; 7] = [
    Errno::NOTSUP,
    Errno::NOSPC,
    Errno::TOOBIG,
    Errno::RANGE,
    Errno::INVAL,
    Errno::PERM,
    Errno::ACCESS,
];

/// The kinds of metadata that the user has agreed to lose.
#[derive(Clone, Copy, Default)]
pub(super) struct MayDrop {
    pub(super) system_attributes: bool,
    pub(super) inode_flags: bool,
}

struct Attribute {
    name: OsString,
    value: Vec<u8>,
}

impl Attribute {
    /// Whether rsync's filters let this attribute through.
    fn is_copied(&self) -> bool {
        ACLS.iter().any(|acl| self.name == *acl) || !self.name.as_encoded_bytes().starts_with(b"system.")
    }

    /// Whether this is an NFSv4 ACL that only restates the file's mode. An NFS server shows one for every file without
    /// an explicit ACL.
    fn repeats_mode(&self) -> bool {
        let acl: Option<(&str, usize)> = NFS4_ACLS.into_iter().find(|(name, _)| self.name == *name);
        // The entries follow the flags and a 4-byte count.
        acl.is_some_and(|(_, flags_bytes)| has_only_mode_entries(self.value.get(flags_bytes + 4..).unwrap_or_default()))
    }
}

/// Whether each `nfsace4` allows or denies something to the owner, the group or everyone, and is not inherited by new files.
fn has_only_mode_entries(mut entries: &[u8]) -> bool {
    const DENY: u32 = 1;
    const INHERITANCE: u32 = 0xf;
    while let Some((head, rest)) = entries.split_first_chunk::<16>() {
        let [kind, flags, _mask, length]: [u32; 4] =
            std::array::from_fn(|index| u32::from_be_bytes(head.as_chunks::<4>().0[index]));
        let is_of_mode: bool = matches!(rest.get(..length as usize), Some(b"OWNER@" | b"GROUP@" | b"EVERYONE@"));
        if kind > DENY || flags & INHERITANCE != 0 || !is_of_mode {
            return false;
        }
        entries = rest.get(length.next_multiple_of(4) as usize..).unwrap_or_default();
    }
    entries.is_empty()
}

/// Whether this process can see `trusted.*` attributes. Linux checks the capability before it looks for the name, so nothing changes.
pub(super) fn sees_trusted(target: &Path) -> bool {
    removexattr(target, "trusted.cairn.absent") != Err(Errno::PERM)
}

/// Fails with [`ErrorKind::Unsupported`], and names the first file that would lose something. The source may be in use.
pub(super) fn check(source: &Path, target: &Path, may_drop: MayDrop) -> io::Result<()> {
    // NFS has no inode flags, and opening each file would cost a round trip.
    let checks_flags: bool = !may_drop.inode_flags && !is_nfs(source);
    let mut tried: HashSet<Vec<(OsString, usize)>> = HashSet::from([Vec::new()]);
    let mut buffer: Vec<u8> = vec![0; BYTES_MAX];
    let mut paths: Vec<PathBuf> = vec![source.to_owned()];
    while let Some(path) = paths.pop() {
        let file: &Path = path.strip_prefix(source).unwrap_or(&path);
        let attributes: Vec<Attribute> = to_copy(file, read(&path, &mut buffer), may_drop.system_attributes)?;
        if tried.insert(
            attributes
                .iter()
                .map(|own| (own.name.clone(), own.value.len()))
                .collect(),
        ) {
            try_on(target, file, &attributes)?;
        }
        let Ok(found) = path.symlink_metadata() else { continue };
        if checks_flags && (found.is_file() || found.is_dir()) {
            flags::check(&path, file)?;
        }
        if found.is_dir() {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            paths.extend(entries.map(|entry| entry.path()));
        }
    }
    Ok(())
}

/// Reads a file's attributes, except the SELinux label, which is set again for each pod, and XFS's aliases of ACLs.
/// Errors are ignored: the file has vanished, or the copy will fail on it.
fn read(path: &Path, buffer: &mut [u8]) -> Vec<Attribute> {
    let length: usize = llistxattr(path, &mut *buffer).unwrap_or(0);
    let names = buffer[..length].split(|byte| *byte == 0);
    let names =
        names.filter(|name| !name.is_empty() && *name != b"security.selinux" && !name.starts_with(b"trusted.SGI_ACL_"));
    let names: Vec<OsString> = names.map(|name| OsString::from_vec(name.to_vec())).collect();
    let with_value = |name: OsString| {
        let length: usize = lgetxattr(path, &name, &mut *buffer).ok()?;
        let value: Vec<u8> = buffer[..length].to_vec();
        Some(Attribute { name, value })
    };
    names.into_iter().filter_map(with_value).collect()
}

/// Keeps the attributes that rsync copies. Fails if dropping the others would lose information.
fn to_copy(file: &Path, all: Vec<Attribute>, may_drop_system: bool) -> io::Result<Vec<Attribute>> {
    let (copied, dropped): (Vec<Attribute>, Vec<Attribute>) = all.into_iter().partition(Attribute::is_copied);
    match dropped.iter().find(|own| !may_drop_system && !own.repeats_mode()) {
        Some(lost) => Err(refusal(file, lost, Errno::NOTSUP)),
        None => Ok(copied),
    }
}

/// Tries to set `attributes` on a scratch directory in `target`. If this process is killed meanwhile, the next pass
/// deletes that directory.
fn try_on(target: &Path, file: &Path, attributes: &[Attribute]) -> io::Result<()> {
    let scratch: TempDir = tempfile::tempdir_in(target)?;
    for inherited in ACLS {
        // Inherited ACLs would use up attribute space. Most targets have none, so errors are ignored.
        let _ = removexattr(scratch.path(), inherited);
    }
    // Cairn's shared filesystem stores no attributes, whatever the NFS client reports.
    let is_shared: bool = is_nfs(target);
    for attribute in attributes {
        let stored: Result<(), Errno> = match is_shared {
            true => Err(Errno::NOTSUP),
            false => setxattr(scratch.path(), &attribute.name, &attribute.value, XattrFlags::empty()),
        };
        stored.map_err(|error| refusal(file, attribute, error))?;
    }
    Ok(())
}

fn refusal(file: &Path, Attribute { name, value }: &Attribute, error: Errno) -> io::Error {
    // Any other error is a failure of the volume, and removing the attribute would not help.
    if !REFUSALS.contains(&error) {
        return error.into();
    }
    let what: String = if ACLS.iter().any(|acl| name == acl) {
        "an ACL".to_owned()
    } else {
        format!("the extended attribute {name:?}")
    };
    let (path, bytes): (PathBuf, usize) = (Path::new(".").join(file), value.len());
    io::Error::new(
        ErrorKind::Unsupported,
        format!("{path:?} has {what} of {bytes} bytes, which the new volume cannot store: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nfs4_acl(entries: &[(u32, &str)]) -> Vec<u8> {
        let mut value = u32::try_from(entries.len()).unwrap().to_be_bytes().to_vec();
        for (flags, who) in entries {
            let head = [0, *flags, 7, u32::try_from(who.len()).unwrap()];
            value.extend(head.map(u32::to_be_bytes).concat());
            value.extend(who.bytes());
            value.resize(value.len().next_multiple_of(4), 0);
        }
        value
    }

    #[test]
    fn a_system_attribute_is_dropped_only_on_request_or_if_it_repeats_the_mode() {
        let mode = nfs4_acl(&[(0, "OWNER@"), (0x40, "GROUP@"), (0, "EVERYONE@")]);
        for (name, value, expected) in [
            ("trusted.overlay.opaque", vec![1], Some(1)),
            ("system.posix_acl_access", vec![1], Some(1)),
            ("system.nfs4_acl", mode.clone(), Some(0)),
            ("system.nfs4_acl", Vec::new(), Some(0)),
            ("system.nfs4_dacl", [&[0; 4][..], &mode[..]].concat(), Some(0)),
            ("system.nfs4_acl", nfs4_acl(&[(0, "OWNER@"), (0, "1000")]), None),
            ("system.nfs4_acl", nfs4_acl(&[(3, "GROUP@")]), None),
            ("system.nfs4_acl", mode[..30].to_vec(), None),
            ("system.richacl", mode.clone(), None),
        ] {
            let count = |may_drop: bool| {
                let (name, value) = (name.into(), value.clone());
                to_copy(Path::new("dir/file"), vec![Attribute { name, value }], may_drop).map(|copied| copied.len())
            };
            assert_eq!(count(true).unwrap(), expected.unwrap_or(0), "{name}");
            assert_eq!(count(false).ok(), expected, "{name}: {value:?}");
            if let Err(error) = count(false) {
                assert_eq!(error.kind(), ErrorKind::Unsupported);
                assert!(error.to_string().contains("./dir/file") && error.to_string().contains(name));
            }
        }
    }

    #[test]
    fn a_failing_volume_is_not_blamed_on_the_attribute() {
        let attribute: Attribute = Attribute {
            name: "user.note".into(),
            value: vec![1],
        };
        let is_blamed = |error: Errno| refusal(Path::new("file"), &attribute, error).kind() == ErrorKind::Unsupported;
        assert_eq!(
            [Errno::NOSPC, Errno::IO, Errno::ROFS].map(is_blamed),
            [true, false, false]
        );
    }
}
