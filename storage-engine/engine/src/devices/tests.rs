//! Devices of a made-up machine: folders in the place of `/sys`, and files in the place of devices.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::{ClusterId, NodeId};
use cairn_client::sysfs::Places;

use super::eligibility::Own;
use super::{Device, Prober};
use crate::disks::DiskBackend;
use crate::disks::real::Reactors;
use crate::identity::Identity;

const SIZE_BYTES: u64 = 64 << 20;
/// Enough to be claimed without being named.
const LARGE_BYTES: u64 = 1 << 30;

struct Machine {
    // On a disk: tmpfs has no direct I/O on all kernels.
    root: tempfile::TempDir,
}

impl Machine {
    fn new() -> Self {
        let root = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        for folder in ["sys/block", "dev/disk/by-id", "dev/mapper", "proc/self"] {
            fs::create_dir_all(root.path().join(folder)).unwrap();
        }
        Self { root }
    }

    fn at(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.at(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// A device of `size` bytes, with its node.
    fn device(&self, name: &str, number: &str, size: u64) -> File {
        let folder = format!("sys/block/{name}");
        self.write(&format!("{folder}/size"), &format!("{}\n", size / 512));
        self.write(&format!("{folder}/dev"), &format!("{number}\n"));
        let node = name.rsplit('/').next().unwrap();
        let file = File::create_new(self.at(&format!("dev/{node}"))).unwrap();
        file.set_len(size).unwrap();
        file
    }

    fn loop_device(&self, name: &str, backing: &str) -> File {
        self.write(&format!("sys/block/{name}/loop/backing_file"), backing);
        self.device(name, "7:1", SIZE_BYTES)
    }

    async fn look(&self, own: &Own) -> Vec<Device> {
        let prober = Prober::new(Places {
            sys: self.at("sys"),
            dev: self.at("dev"),
            proc: self.at("proc"),
        });
        prober
            .look(Arc::new(Reactors::new(false, Duration::ZERO)), own)
            .await
            .unwrap()
    }

    /// Why each device may not become a disk; empty for those that may.
    async fn problems(&self) -> Vec<(String, String)> {
        let found = self.look(&nobody()).await.into_iter();
        found
            .map(|device| (device.name, device.problem.unwrap_or_default()))
            .collect()
    }
}

/// Each device's finding contains the expected words, and is empty only if they are.
#[track_caller]
fn assert_findings(found: &[(String, String)], expected: &[(&str, &str)]) {
    assert_eq!(found.len(), expected.len(), "{found:?}");
    for ((name, finding), (device, part)) in found.iter().zip(expected) {
        assert_eq!(name, device);
        assert_eq!(finding.is_empty(), part.is_empty(), "{name}: '{finding}'");
        assert!(finding.contains(*part), "{name}: '{finding}'");
    }
}

fn nobody() -> Own {
    Own {
        identity: Identity {
            node: NodeId::from_bytes([1; 16]),
            cluster: Some(ClusterId::from_bytes([2; 16])),
            meta_made: false,
        },
        disks: Vec::new(),
    }
}

#[tokio::test]
async fn an_empty_device_is_usable_and_keeps_its_lasting_name() {
    let machine = Machine::new();
    machine.device("sda", "8:0", SIZE_BYTES);
    machine.write("sys/block/sda/queue/rotational", "1\n");
    machine.write("sys/block/sda/device/model", "Fast Disk  \n");
    for name in ["wwn-0x5", "ata-Fast_Disk_77"] {
        symlink("../../sda", machine.at(&format!("dev/disk/by-id/{name}"))).unwrap();
    }
    let found = machine.look(&nobody()).await;
    let device = &found[0];
    assert_eq!((device.problem.as_deref(), device.size_bytes), (None, SIZE_BYTES));
    assert_eq!(device.path, machine.at("dev/disk/by-id/ata-Fast_Disk_77"));
    assert_eq!(
        (device.model.as_str(), device.rotational, device.links.len()),
        ("Fast Disk", true, 2)
    );
}

#[tokio::test]
async fn a_device_has_the_names_that_lvm_mdadm_and_udev_rules_give_it_but_no_label() {
    let machine = Machine::new();
    machine.device("sda", "8:0", SIZE_BYTES);
    let names: [&str; 5] = [
        "data",
        "disk/azure/scsi1/lun0",
        "md/stripe",
        "storage/cairn",
        "zvol/tank/a/b",
    ];
    let others: [&str; 3] = ["disk/by-partlabel/data", "shm/data", "block/8:0"];
    for name in names.iter().chain(&others) {
        let link: PathBuf = machine.at(&format!("dev/{name}"));
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        symlink(machine.at("dev/sda"), link).unwrap();
    }
    symlink(".", machine.at("dev/cycle")).unwrap();
    let found: Vec<Device> = machine.look(&nobody()).await;
    assert_eq!(found[0].links, names.map(|name| machine.at(&format!("dev/{name}"))));
    assert_eq!(found[0].path, machine.at("dev/sda"));
}

#[tokio::test]
async fn the_place_of_a_container_s_directory_is_not_taken_for_the_device_s() {
    let machine = Machine::new();
    machine.device("sda", "8:0", SIZE_BYTES);
    let directory = "30 1 8:0 /var/lib/cairn/certificates /etc/cairn-tls rw - ext4 /dev/sda rw\n";
    let whole = format!("{directory}31 1 8:0 / /data rw - ext4 /dev/sda rw\n");
    for (table, expected) in [(directory, "is mounted"), (&whole, "is mounted at /data")] {
        machine.write("proc/self/mountinfo", table);
        assert_eq!(machine.look(&nobody()).await[0].problem.as_deref(), Some(expected));
    }
}

#[tokio::test]
async fn what_is_in_use_or_holds_something_is_named() {
    let machine = Machine::new();
    machine.device("sda", "8:0", SIZE_BYTES);
    machine.device("sda/sda1", "8:1", SIZE_BYTES);
    machine.write("sys/block/sda/sda1/partition", "1\n");
    machine
        .device("sdb", "8:16", SIZE_BYTES)
        .write_all_at(b"XFSB", 0)
        .unwrap();
    machine.device("sdc", "8:32", SIZE_BYTES);
    machine.device("sdd", "8:48", SIZE_BYTES);
    machine.write(
        "proc/self/mountinfo",
        "30 1 8:48 / /srv/my\\040data rw - ext4 /dev/sdd rw\n",
    );
    machine.write("sys/block/sdc/holders/dm-3", "");
    machine.device("dm-3", "253:3", SIZE_BYTES);
    machine.write("sys/block/dm-3/dm/name", "vg-root");
    machine.device("sde", "8:64", SIZE_BYTES);
    machine.write("sys/block/sde/ro", "1\n");
    machine.device("sdf", "8:80", 1 << 20);
    machine.device("sdg", "8:96", SIZE_BYTES);
    let node = machine.at("dev/sdg");
    machine.write(
        "proc/swaps",
        &format!("Filename Type\n{} partition 1 0 -2\n", node.display()),
    );
    let locked = machine.device("sdh", "8:112", SIZE_BYTES);
    locked.lock().unwrap();
    machine
        .device("sdi", "8:128", SIZE_BYTES)
        .write_all_at(&[7], 5000)
        .unwrap();
    machine.device("sdj", "8:144", SIZE_BYTES);
    fs::remove_file(machine.at("dev/sdj")).unwrap();
    let problems = machine.problems().await;
    let expected = [
        ("dm-3", ""),
        ("sda", "is partitioned: sda1"),
        ("sda1", ""),
        ("sdb", "holds an xfs file system"),
        ("sdc", "is held by dm-3 (vg-root)"),
        ("sdd", "is mounted at /srv/my data"),
        ("sde", "is read-only"),
        ("sdf", "is too small"),
        ("sdg", "is used as swap space"),
        ("sdh", "is in use by another program"),
        ("sdi", "holds unknown data"),
        ("sdj", "has no device node"),
    ];
    assert_findings(&problems, &expected);
}

#[tokio::test]
async fn memory_and_volumes_of_ours_are_no_devices() {
    let machine = Machine::new();
    for name in ["ram0", "zram0", "nbd3", "sr0", "fd0"] {
        machine.device(name, "1:0", SIZE_BYTES);
    }
    machine.device("sdz", "8:0", 0);
    machine.device("loop0", "7:0", SIZE_BYTES);
    machine.loop_device("loop1", "/var/lib/kubelet/plugins/csi.cairn.storage/mnt/data");
    machine.loop_device(
        "loop2",
        "/var/lib/kubelet/plugins/kubernetes.io/csi/volumeDevices/x/dev/y",
    );
    machine.loop_device("loop3", "/srv/cairn-tests/disk.img");
    machine.loop_device("loop4", "/volume/cairn-1766077654321");
    machine.loop_device("loop5", "/dev/loop4");
    // Encrypted by a pod, on top of a volume.
    machine.device("dm-0", "253:0", SIZE_BYTES);
    machine.write("sys/block/dm-0/slaves/nbd3", "");
    let names: Vec<String> = machine.problems().await.into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["loop3"]);
}

#[tokio::test]
async fn whose_a_cairn_disk_is_decides() {
    let machine = Machine::new();
    let backend = Reactors::new(false, Duration::ZERO);
    let mut disks = Vec::new();
    for (name, owner) in [
        ("sda", None),
        ("sdb", Some((2, 1))),
        ("sdc", Some((2, 9))),
        ("sdd", Some((9, 1))),
    ] {
        drop(machine.device(name, "8:0", SIZE_BYTES));
        let node: &Path = &machine.at(&format!("dev/{name}"));
        disks.push(backend.format(node, None).unwrap().disk);
        if let Some((cluster, owner)) = owner {
            let (cluster, owner) = (ClusterId::from_bytes([cluster; 16]), NodeId::from_bytes([owner; 16]));
            backend.inspect(node).unwrap();
            backend.claim(node, cluster, owner).unwrap();
        }
    }
    drop(backend);
    let found = machine.look(&nobody()).await;
    let problems: Vec<&str> = found
        .iter()
        .map(|device| device.problem.as_deref().unwrap_or(""))
        .collect();
    assert_eq!(&problems[..2], ["", ""], "unclaimed, and once this engine's");
    assert!(
        problems[2].contains("another node") && problems[3].contains("another cluster"),
        "{problems:?}"
    );
    let own = Own {
        disks: vec![(disks[1], "fast".to_owned())],
        ..nobody()
    };
    let found = machine.look(&own).await;
    assert_eq!(found[1].problem.as_deref(), Some("is a disk of this node in pool fast"));
}

#[tokio::test]
async fn blank_partitions_arrays_and_small_devices_are_claimed_only_by_name() {
    let machine = Machine::new();
    for name in ["bcache0", "loop0", "md0", "sda", "sda/sda1"] {
        machine.device(name, "8:0", LARGE_BYTES);
    }
    for name in ["sda/sda2", "sdb"] {
        machine.device(name, "8:0", SIZE_BYTES);
    }
    machine.write("sys/block/loop0/loop/backing_file", "/srv/images/guest.img");
    for file in ["md0/md/level", "sda/sda1/partition", "sda/sda2/partition"] {
        machine.write(&format!("sys/block/{file}"), "1\n");
    }
    Reactors::new(false, Duration::ZERO)
        .format(&machine.at("dev/sda2"), None)
        .unwrap();
    let found: Vec<Device> = machine.look(&nobody()).await;
    let usable: Vec<(&str, Option<&str>)> = found
        .iter()
        .filter(|device| device.problem.is_none())
        .map(|device| (device.name.as_str(), device.doubt.as_deref()))
        .collect();
    assert_eq!(
        usable,
        [
            ("bcache0", Some("belongs to another storage system")),
            ("loop0", Some("is a loop device")),
            ("md0", Some("is a RAID array")),
            ("sda1", Some("is a partition of sda")),
            ("sda2", None),
            ("sdb", Some("is smaller than 256 MiB")),
        ]
    );
}

#[tokio::test]
async fn a_blank_device_may_be_somebody_s_if_it_has_just_come_or_is_made_for_volumes() {
    let machine = Machine::new();
    for name in ["sda", "rbd0", "drbd1", "zd16", "dm-0", "nvme1n1"] {
        machine.device(name, "8:0", LARGE_BYTES);
    }
    machine.write("sys/block/dm-0/dm/uuid", "LVM-x\n");
    machine.write("sys/block/nvme1n1/device/nvme1/transport", "tcp\n");
    for (name, transport) in [("sdb", "session1"), ("sdc", "rport-3:0-1")] {
        let (link, place): (String, String) = (
            format!("sys/block/{name}"),
            format!("sys/devices/platform/host3/{transport}/{name}"),
        );
        machine.device(name, "8:16", SIZE_BYTES);
        machine.write(&format!("{place}/size"), "131072\n");
        fs::remove_dir_all(machine.at(&link)).unwrap();
        symlink(machine.at(&place), machine.at(&link)).unwrap();
    }
    for (name, path) in [("dm-1", "sda"), ("dm-2", "sdb"), ("dm-3", "sdc"), ("dm-4", "nvme1n1")] {
        machine.device(name, "8:0", LARGE_BYTES);
        machine.write(&format!("sys/block/{name}/dm/uuid"), "mpath-36\n");
        machine.write(&format!("sys/block/{name}/slaves/{path}"), "");
    }
    let doubts = async || {
        let found = machine.look(&nobody()).await.into_iter();
        let doubts = found.map(|device| (device.name, device.doubt.unwrap_or_default()));
        doubts.collect::<Vec<(String, String)>>()
    };
    let attached_just_now = doubts().await;
    machine.write("dev/null", "");
    let there_from_the_start = doubts().await;
    let expected = [
        ("dm-0", "logical volume"),
        ("dm-1", ""),
        ("dm-2", "iSCSI"),
        ("dm-3", "Fibre Channel"),
        ("dm-4", "network (NVMe, tcp)"),
        ("drbd1", "another storage system"),
        ("nvme1n1", "network (NVMe, tcp)"),
        ("rbd0", "another storage system"),
        ("sda", ""),
        ("sdb", "iSCSI"),
        ("sdc", "Fibre Channel"),
        ("zd16", "another storage system"),
    ];
    assert_findings(&there_from_the_start, &expected);
    for (name, doubt) in attached_just_now {
        assert!(!doubt.is_empty(), "{name} was not there a moment ago");
    }
}

#[tokio::test]
async fn what_a_loop_device_stands_on_is_in_use() {
    let attach = |path: &Path| {
        let made = Command::new("losetup")
            .args(["--find", "--show"])
            .arg(path)
            .output()
            .ok()?;
        let name = String::from_utf8(made.stdout).ok()?.trim().to_owned();
        made.status.success().then_some(name)
    };
    let detach = |name: &str| Command::new("losetup").args(["--detach", name]).status().unwrap();
    let machine = Machine::new();
    machine.write("file", "");
    let file = File::options().write(true).open(machine.at("file")).unwrap();
    file.set_len(SIZE_BYTES).unwrap();
    let Some(lower) = attach(&machine.at("file")) else {
        return cairn_skip::skip("it needs a loop device");
    };
    let upper = attach(Path::new(&lower));
    let upper = upper.inspect(|upper| {
        // A pod's device, as the kubelet holds it.
        machine.write(
            "sys/block/loop9/loop/backing_file",
            "/var/lib/kubelet/plugins/kubernetes.io/csi/volumeDevices/v/dev/u",
        );
        symlink(upper, machine.at("dev/loop9")).unwrap();
    });
    machine.device("sdb", &lower.replace("/dev/loop", "7:"), SIZE_BYTES);
    let problems = machine.problems().await;
    for name in upper.iter().chain([&lower]) {
        detach(name);
    }
    assert_eq!(problems, [("sdb".to_owned(), "is used through loop9".to_owned())]);
}

#[tokio::test]
async fn a_partition_knows_whether_the_machine_uses_another_of_its_disk() {
    let machine = Machine::new();
    for (disk, major) in [("sda", 8), ("sdb", 9)] {
        machine.device(disk, &format!("{major}:0"), LARGE_BYTES);
        for number in [1, 2] {
            machine.device(
                &format!("{disk}/{disk}{number}"),
                &format!("{major}:{number}"),
                SIZE_BYTES,
            );
            machine.write(
                &format!("sys/block/{disk}/{disk}{number}/partition"),
                &number.to_string(),
            );
        }
    }
    machine.write(
        "proc/self/mountinfo",
        "22 1 8:1 / /var/lib/cairn rw - ext4 /dev/sda1 rw\n",
    );
    let devices: Vec<Device> = machine.look(&nobody()).await;
    let beside = devices
        .iter()
        .filter_map(|own| Some((own.name.as_str(), own.system_partition.as_deref()?)));
    assert_eq!(Vec::from_iter(beside), [("sda2", "sda1")]);
}
