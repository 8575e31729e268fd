//! The memory limit of this process's control group, which is how container runtimes and systemd's `MemoryMax=` limit it.
//!
//! `/proc/self/cgroup` names the group, and `/proc/self/mountinfo` says which part of the hierarchy is mounted where. An ordinary
//! container sees its own group at the mount point. A service or a privileged pod sees the host's whole tree. Ancestors limit a group
//! too, so the lowest limit on the way up to the mount point applies.

use std::path::{Component, Path, PathBuf};

use cairn_client::sysfs::unescape;

/// Reads a file. One that cannot be read is empty.
pub(super) type Files<'a> = &'a dyn Fn(&Path) -> String;

/// The lowest limit that is visible. Without a limit, cgroup v1 reports more than any machine has.
pub(super) fn limit_bytes(proc: &Path, read: Files<'_>) -> Option<u64> {
    let groups: String = read(&proc.join("self/cgroup"));
    let mounts: String = read(&proc.join("self/mountinfo"));
    mounts.lines().filter_map(|mount| limit_in(mount, &groups, read)).min()
}

/// `mount` is `ID PARENT DEVICE ROOT MOUNT-POINT OPTIONS... - TYPE SOURCE OPTIONS`.
fn limit_in(mount: &str, groups: &str, read: Files<'_>) -> Option<u64> {
    let (place, filesystem): (&str, &str) = mount.split_once(" - ")?;
    let (controller, files): (&str, [&str; 2]) = match filesystem.split(' ').next()? {
        // Above `memory.high` a process is throttled, which would stall volumes.
        "cgroup2" => ("", ["memory.max", "memory.high"]),
        // The statistics include the limits of ancestors that are not mounted.
        "cgroup" if filesystem.split([' ', ',']).any(|option| option == "memory") => {
            ("memory", ["memory.limit_in_bytes", "memory.stat"])
        }
        _ => return None,
    };
    let (root, point): (PathBuf, PathBuf) = (unescape(place.split(' ').nth(3)?), unescape(place.split(' ').nth(4)?));
    let below: &Path = group_of(groups, controller)?.strip_prefix(root).ok()?;
    // The process is outside its cgroup namespace, so this mount's limits are not its own.
    if below.components().any(|part| part == Component::ParentDir) {
        return None;
    }
    below
        .ancestors()
        .flat_map(|group| files.map(|file| read(&point.join(group).join(file))))
        .filter_map(|text| parse_limit(&text))
        .min()
}

/// Each line of `groups` is `ID:CONTROLLERS:PATH`. That of cgroup v2 names no controller.
fn group_of<'a>(groups: &'a str, controller: &str) -> Option<&'a Path> {
    groups.lines().find_map(|line| {
        let (controllers, path): (&str, &str) = line.split_once(':')?.1.split_once(':')?;
        controllers
            .split(',')
            .any(|name| name == controller)
            .then(|| Path::new(path))
    })
}

fn parse_limit(text: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.trim_start_matches("hierarchical_memory_limit ").parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 24 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let all: Vec<(&str, &str)> = [
            files,
            &[("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)],
        ]
        .concat();
        limit_bytes(Path::new("/proc"), &|path| {
            let found: Option<&(&str, &str)> = all.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| format!("{text}\n")).unwrap_or_default()
        })
    }

    #[test]
    fn in_the_hosts_tree_the_lowest_limit_of_the_group_and_its_ancestors_applies() {
        let files: [(&str, &str); 5] = [
            ("/cg/pods/memory.max", "900"),
            ("/cg/pods/a/memory.max", "max"),
            ("/cg/pods/b:c/memory.max", "500"),
            ("/cg/pods/d/memory.max", "500"),
            ("/cg/pods/d/memory.high", "400"),
        ];
        assert_eq!(
            ["0::/pods/a", "0::/pods/b:c", "0::/pods/d/engine", "0::/other"].map(|group| limit(group, V2, &files)),
            [Some(900), Some(500), Some(400), None]
        );
    }

    #[test]
    fn a_container_finds_its_limit_at_the_mount_point() {
        let files: [(&str, &str); 1] = [("/cg/memory.max", "700")];
        assert_eq!(limit("0::/", V2, &files), Some(700));
        assert_eq!(limit("0::/../outside", V2, &files), None);
        assert_eq!(limit("", "", &files), None);
    }

    #[test]
    fn version_1_is_found_beside_version_2_with_the_limits_of_hidden_ancestors() {
        let groups = "5:cpu,cpuacct:/\n4:memory:/a\\x2db/engine\n0::/";
        let mounts = format!("{V2}\n40 36 0:36 /a\\134x2db /v\\0401 rw - cgroup cgroup rw,memory");
        let files: [(&str, &str); 2] = [
            ("/v 1/engine/memory.limit_in_bytes", "800"),
            (
                "/v 1/engine/memory.stat",
                "cache 1\nhierarchical_memory_limit 600\nrss 2",
            ),
        ];
        assert_eq!(limit(groups, &mounts, &files[..1]), Some(800));
        assert_eq!(limit(groups, &mounts, &files), Some(600));
    }
}
