//! Decides which devices to claim, from the pool's spec and each node's status.

use std::borrow::Borrow;

use cairn_api::control::DirectoryDisk;

use super::bindings;
use super::selector::Selector;
use crate::crds::{ClaimedDevice, DeviceBinding, DeviceStatus, DiskStatus, StorageNode};

const LISTED_MAX: usize = 8;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Claim {
    pub(super) node: String,
    /// The address of the node's engine.
    pub(super) address: String,
    pub(super) path: String,
    /// Whether the pool's selector lists the device by name.
    pub(super) named: bool,
}

/// One pool's view of all devices: its disks, the devices to claim, and why the others are not claimed.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Plan {
    /// Disks that the pool has, without those that were replaced or removed.
    pub(super) disks: Vec<ClaimedDevice>,
    /// The pool's disks that have failed, hang or are missing.
    pub(super) failed: Vec<String>,
    /// The pool's disks that are about to fail.
    pub(super) failing: Vec<String>,
    /// The device that each name in the selector is bound to.
    pub(super) bindings: Vec<DeviceBinding>,
    /// Devices to claim now.
    pub(super) claims: Vec<Claim>,
    /// Devices that `claim: true` would claim.
    pub(super) candidates: Vec<String>,
    /// Empty devices that may belong to another driver, or to the host of a containerized node.
    pub(super) doubtful: Vec<String>,
    /// Named devices that cannot be claimed, with the reason.
    pub(super) blocked: Vec<String>,
    /// All other devices, each with the reason why it is not claimed.
    pub(super) others: Vec<String>,
    /// The pool's disks that are partitions of a system disk, and that the selector does not name.
    pub(super) on_system_disks: Vec<String>,
    /// For a pool in a directory, the disk file that engines are asked to create. `claims` then has directories.
    pub(super) directory: Option<DirectoryDisk>,
    /// The nodes whose engine does not mount the pool's directory yet.
    pub(super) waiting: Vec<String>,
}

impl Plan {
    /// A plan that lists only the pool's existing disks.
    pub(super) fn of_disks(pool: &str, nodes: &[StorageNode]) -> Self {
        let mut plan = Self::default();
        for node in nodes {
            let name: &str = node.metadata.name.as_deref().unwrap_or_default();
            let disks = node.status.iter().flat_map(|status| &status.disks);
            for disk in disks.filter(|disk| disk.pool == pool && !disk.removed) {
                plan.failed
                    .extend(disk.failed.then(|| format!("{} of {name}", disk.path)));
                plan.failing
                    .extend(disk.failing.then(|| format!("{} of {name}", disk.path)));
                plan.disks.push(ClaimedDevice {
                    node: name.to_owned(),
                    path: disk.path.clone(),
                    state: disk.state.clone(),
                });
            }
        }
        plan
    }

    /// Lists the existing devices and why none is claimed, for a selector that matches nothing.
    pub(super) fn why_nothing(&self) -> String {
        match self.others.is_empty() {
            true => "no node shows a device yet".to_owned(),
            false => listed(&self.others),
        }
    }
}

/// Joins the first few items for a message, and says how many are left out.
pub(super) fn listed(all: &[impl Borrow<str>]) -> String {
    match all.split_at_checked(LISTED_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{}; and {} more", first.join("; "), rest.len()),
        _ => all.join("; "),
    }
}

/// Plans which devices to claim. None is claimed unless the spec sets `claim`, or names the device.
pub(super) fn plan(
    pool: &str,
    claim: bool,
    selector: &Selector,
    nodes: &[StorageNode],
    bound: &[DeviceBinding],
) -> Plan {
    let mut plan: Plan = Plan::of_disks(pool, nodes);
    plan.bindings = bindings::update(pool, selector, nodes, bound);
    // Selected nodes come first, because a message lists only a few devices, and theirs are the most informative.
    let mut nodes: Vec<&StorageNode> = nodes.iter().collect();
    nodes.sort_by_key(|node| !selector.selects_node(node.metadata.name.as_deref().unwrap_or_default()));
    for node in nodes {
        let Some(status) = &node.status else { continue };
        let name = node.metadata.name.clone().unwrap_or_default();
        for device in &status.devices {
            let is_it = |disk: &DiskStatus| disk.pool == pool && bindings::is_on(disk, device);
            if status.disks.iter().any(is_it) {
                if !device.system_partition.is_empty() && !selector.names(device) {
                    plan.on_system_disks
                        .push(format!("{} of {name}, beside {}", device.path, device.system_partition));
                }
                continue;
            }
            let words = |why: &str| format!("{} of {name} ({}): {why}", device.path, device.size);
            match judge(claim, selector, &name, device) {
                Judgement::Claim { .. }
                    if let Some(why) = bindings::objection(&plan.bindings, selector, &name, device) =>
                {
                    plan.blocked.push(words(&why));
                }
                Judgement::Claim { named } => plan.claims.push(Claim {
                    node: name.clone(),
                    address: status.address.clone(),
                    path: device.path.clone(),
                    named,
                }),
                Judgement::Doubtful(why) => plan.doubtful.push(words(why)),
                Judgement::Candidate => plan
                    .candidates
                    .push(format!("{} of {name} ({})", device.path, device.size)),
                Judgement::Blocked(why) => plan.blocked.push(words(why)),
                Judgement::Other(why) => plan.others.push(words(why)),
            }
        }
    }
    plan
}

enum Judgement<'a> {
    Claim { named: bool },
    Candidate,
    Doubtful(&'a str),
    Blocked(&'a str),
    Other(&'a str),
}

fn judge<'a>(claim: bool, selector: &Selector, node: &str, device: &'a DeviceStatus) -> Judgement<'a> {
    if let Some(objection) = selector.objection(node, device) {
        return Judgement::Other(objection);
    }
    match (device.usable, selector.names(device), claim) {
        (true, true, _) => Judgement::Claim { named: true },
        (true, false, _) if !device.claimable => Judgement::Doubtful(&device.reason),
        (true, false, true) => Judgement::Claim { named: false },
        (true, false, false) => Judgement::Candidate,
        (false, true, _) if !device.removed => Judgement::Blocked(&device.reason),
        (false, ..) => Judgement::Other(&device.reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crds::{DeviceSelector, StorageNodeSpec, StorageNodeStatus};

    fn node(name: &str, devices: &[(&str, bool)], disks: &[(&str, &str)]) -> StorageNode {
        let mut node = StorageNode::new(name, StorageNodeSpec::default());
        node.status = Some(StorageNodeStatus {
            address: format!("{name}:7400"),
            devices: devices
                .iter()
                .map(|(path, usable)| DeviceStatus {
                    path: (*path).to_owned(),
                    usable: *usable,
                    claimable: *usable,
                    reason: if *usable { "" } else { "holds an ext4 filesystem" }.to_owned(),
                    size: "1 GiB".to_owned(),
                    disk_id: if *usable { "" } else { path }.to_owned(),
                    ..DeviceStatus::default()
                })
                .collect(),
            disks: disks
                .iter()
                .map(|(path, pool)| DiskStatus {
                    id: (*path).to_owned(),
                    path: (*path).to_owned(),
                    pool: (*pool).to_owned(),
                    state: "ok".to_owned(),
                    ..DiskStatus::default()
                })
                .collect(),
            ..StorageNodeStatus::default()
        });
        node
    }

    fn naming(names: &[&str]) -> Selector {
        let spec = DeviceSelector {
            devices: names.iter().map(|name| (*name).to_owned()).collect(),
            ..DeviceSelector::default()
        };
        Selector::new(&spec, &[])
    }

    fn plan_of(claim: bool, names: &[&str]) -> Plan {
        let nodes = [
            node("a", &[("/dev/x", true), ("/dev/y", false)], &[]),
            node("b", &[("/dev/z", false)], &[("/dev/z", "default")]),
        ];
        plan("default", claim, &naming(names), &nodes, &[])
    }

    #[test]
    fn nothing_is_claimed_that_was_not_asked_for() {
        let plan = plan_of(false, &[]);
        assert!(plan.claims.is_empty());
        assert_eq!(plan.candidates, ["/dev/x of a (1 GiB)"]);
        assert_eq!(plan.disks.len(), 1);
    }

    #[test]
    fn claim_takes_what_is_empty_and_a_name_takes_what_it_names() {
        for plan in [plan_of(true, &[]), plan_of(false, &["/dev/x"])] {
            assert_eq!(plan.claims.len(), 1);
            assert_eq!(
                (plan.claims[0].path.as_str(), plan.claims[0].address.as_str()),
                ("/dev/x", "a:7400")
            );
        }
    }

    #[test]
    fn what_may_be_somebody_s_is_taken_only_by_name() {
        let mut nodes = [node("a", &[("/dev/x", true)], &[])];
        let device = &mut nodes[0].status.as_mut().unwrap().devices[0];
        (device.claimable, device.reason) = (false, "is volume v".to_owned());
        let plan_of = |names: &[&str]| plan("default", true, &naming(names), &nodes, &[]);
        let all = plan_of(&[]);
        assert_eq!(
            (all.claims.len(), all.doubtful),
            (0, vec!["/dev/x of a (1 GiB): is volume v".to_owned()])
        );
        assert!(plan_of(&["/dev/x"]).claims[0].named);
        let preview: Plan = plan("default", false, &naming(&[]), &nodes, &[]);
        assert_eq!((preview.candidates.len(), preview.doubtful.len()), (0, 1));
    }

    #[test]
    fn a_claimed_partition_of_a_system_disk_stays_and_is_reported_unless_it_is_named() {
        let mut nodes = [node("a", &[("/dev/sda4", false)], &[("/dev/sda4", "default")])];
        nodes[0].status.as_mut().unwrap().devices[0].system_partition = "sda9".to_owned();
        for (devices, reported) in [(&[][..], 1), (&["/dev/sda4"][..], 0)] {
            let plan: Plan = plan("default", true, &naming(devices), &nodes, &[]);
            assert_eq!((plan.disks.len(), plan.on_system_disks.len()), (1, reported));
        }
    }

    #[test]
    fn a_replaced_disk_is_neither_counted_nor_reported_as_failing() {
        let disks: [(&str, &str); 4] = [("w", "p"), ("x", "p"), ("y", "p"), ("z", "other")];
        let mut nodes: [StorageNode; 1] = [node("a", &[], &disks)];
        let disks: &mut [DiskStatus] = &mut nodes[0].status.as_mut().unwrap().disks;
        disks[1..].iter_mut().for_each(|disk| disk.failing = true);
        disks[2].removed = true;
        let plan: Plan = Plan::of_disks("p", &nodes);
        assert_eq!((plan.disks.len(), plan.failing), (2, vec!["x of a".to_owned()]));
    }

    #[test]
    fn nobody_is_told_to_wipe_a_missing_disk_that_is_back() {
        let mut nodes: [StorageNode; 1] = [node("a", &[("/dev/y", false)], &[("/dev/y", "default")])];
        let disk: &mut DiskStatus = &mut nodes[0].status.as_mut().unwrap().disks[0];
        (disk.missing_id, disk.failed) = (std::mem::take(&mut disk.id), true);
        let plan: Plan = plan("default", false, &naming(&["/dev/y"]), &nodes, &[]);
        assert_eq!((plan.blocked.len(), plan.failed.len()), (0, 1));
    }

    #[test]
    fn a_disk_that_was_taken_out_is_no_problem_although_it_is_named() {
        let mut nodes = [node("a", &[("/dev/y", false)], &[])];
        nodes[0].status.as_mut().unwrap().devices[0].removed = true;
        let plan: Plan = plan("default", true, &naming(&["/dev/y"]), &nodes, &[]);
        assert_eq!((plan.claims.len(), plan.blocked.len(), plan.others.len()), (0, 0, 1));
    }

    #[test]
    fn devices_of_selected_nodes_are_explained_first() {
        let many: [(&str, bool); LISTED_MAX] = [("/dev/x", true); LISTED_MAX];
        let nodes: [StorageNode; 2] = [node("a", &many, &[]), node("b", &[("/dev/y", false)], &[])];
        let spec = DeviceSelector {
            nodes: vec!["b".to_owned()],
            ..DeviceSelector::default()
        };
        let why: String = plan("default", true, &Selector::new(&spec, &[]), &nodes, &[]).why_nothing();
        assert!(
            why.starts_with("/dev/y of b (1 GiB): holds an ext4 filesystem"),
            "{why}"
        );
    }

    #[test]
    fn a_device_that_holds_something_is_never_claimed_and_says_so_if_it_was_named() {
        let plan = plan_of(true, &["/dev/y"]);
        assert!(plan.claims.is_empty());
        assert_eq!(plan.blocked, ["/dev/y of a (1 GiB): holds an ext4 filesystem"]);
        assert_eq!(plan.why_nothing(), "/dev/x of a (1 GiB): it is not named");
    }

    /// Each device is its kernel name, its stable id if it has one, and whether it is a disk of the pool.
    fn machine(id: &str, devices: &[(&str, &str, bool)]) -> [StorageNode; 1] {
        let path = |name: &str, id: &str| match id {
            "" => format!("/dev/{name}"),
            id => format!("/dev/disk/by-id/{id}"),
        };
        let paths: Vec<(String, bool)> = devices.iter().map(|own| (path(own.0, own.1), !own.2)).collect();
        let paths: Vec<(&str, bool)> = paths.iter().map(|(path, usable)| (path.as_str(), *usable)).collect();
        let disks: Vec<(&str, &str)> = paths.iter().filter(|own| !own.1).map(|own| (own.0, "p")).collect();
        let mut node: StorageNode = node("a", &paths, &disks);
        let status: &mut StorageNodeStatus = node.status.as_mut().unwrap();
        status.node_id = id.to_owned();
        for (device, (name, ..)) in status.devices.iter_mut().zip(devices) {
            device.name = (*name).to_owned();
        }
        [node]
    }

    fn plan_for(names: &[&str], nodes: &[StorageNode], bound: &[DeviceBinding]) -> Plan {
        let spec = DeviceSelector {
            devices: names.iter().map(|name| format!("/dev/{name}")).collect(),
            ..DeviceSelector::default()
        };
        plan("p", false, &Selector::new(&spec, &[]), nodes, bound)
    }

    #[test]
    fn a_name_that_replaces_another_is_bound_to_its_own_device() {
        let with_new = |is_claimed: bool| machine("1", &[("sda", "old", true), ("sdb", "new", is_claimed)]);
        let mut bound: Vec<DeviceBinding> = plan_for(&["sda"], &with_new(false), &[]).bindings;
        // The node reports its new disk some polls after the claim.
        for _ in 0..2 {
            let waiting: Plan = plan_for(&["sdb"], &with_new(false), &bound);
            assert_eq!((waiting.claims.len(), waiting.blocked.len()), (1, 0));
            bound = waiting.bindings;
        }
        let bound: Vec<DeviceBinding> = plan_for(&["sdb"], &with_new(true), &bound).bindings;
        assert_eq!(
            Vec::from_iter(bound.iter().map(|own| own.device.as_str())),
            ["/dev/disk/by-id/new"]
        );
        assert_eq!(plan_for(&[], &with_new(true), &bound).bindings.len(), 0);
    }

    #[test]
    fn a_listed_name_claims_no_second_device() {
        let counts = |names: &[&str], nodes: &[StorageNode], bound: &[DeviceBinding]| {
            let plan = plan_for(names, nodes, bound);
            (plan.claims.len(), plan.blocked.len())
        };
        let sdb = |node: &str, id: &str, is_claimed: bool| machine(node, &[("sdb", id, is_claimed)]);
        for [old, new] in [["old", "new"], ["", ""]] {
            assert_eq!(counts(&["sdb"], &sdb("1", old, false), &[]), (1, 0));
            let bound: &[DeviceBinding] = &plan_for(&["sdb"], &sdb("1", old, true), &[]).bindings;
            let swapped = machine("1", &[("sdb", new, false), ("sdc", old, true)]);
            let replaced = |id: &str| sdb(id, new, false);
            assert_eq!(counts(&["sdb"], &swapped, bound), (0, 1));
            assert_eq!(counts(&["sdb"], &swapped, &[]), (0, 1), "the pool was recreated");
            assert_eq!(counts(&["sdb"], &replaced("1"), bound), (0, 1));
            assert_eq!(counts(&["sdb"], &replaced("2"), bound), (1, 0), "another machine");
            let extended = machine("1", &[("sdb", old, true), ("sdc", new, false)]);
            assert_eq!(counts(&["sdc"], &extended, bound), (1, 0), "another name");
        }
        let bound: &[DeviceBinding] = &plan_for(&["sdb"], &sdb("1", "old", true), &[]).bindings;
        assert_eq!(counts(&["sdb"], &sdb("1", "old", false), bound), (1, 0), "wiped");
        let other = sdb("1", "new", false);
        assert_eq!(counts(&["sdb", "disk/by-id/new"], &other, bound), (1, 0));
    }
}
