//! What the kernel says of its block devices, in `/sys/block`. Engines and `cairn preflight` judge devices by this one list.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cairn_api::units::ByteSize;

/// Devices that are never disks: RAM disks, optical and floppy drives, raw flash, and NBD and ublk devices, which are
/// Cairn's own volumes.
const NEVER: [&str; 7] = ["ram", "zram", "nbd", "sr", "fd", "mtdblock", "ublkb"];
/// Parts of a loop device's backing path which show that it maps a device that the kubelet gives to a pod.
const VOLUMES: [&str; 3] = ["csi.cairn.storage", "/kubernetes.io/", "/volumeDevices/"];
/// The prefix of a loop device's backing file if that is a Cairn volume. The driver mounts it in a private place.
const VOLUME_FILE: &str = "cairn-";
/// Devices of other storage systems, which are remote or created for each volume.
const MADE: [&str; 4] = ["rbd", "drbd", "zd", "bcache"];
/// A smaller device is more likely a boot area, a configuration drive or a firmware's scratch space than a disk for data.
const UNNAMED_BYTES_MIN: u64 = 256 << 20;
/// `/sys` counts in sectors of this size, whatever the device's own are.
const SECTOR_BYTES: u64 = 512;
/// The deepest stack of layered devices that is followed.
const STACK_MAX: usize = 8;

/// The mount points of the kernel's device information. Tests use other directories.
#[derive(Clone, Debug)]
pub struct Places {
    /// `/sys`
    pub sys: PathBuf,
    /// `/dev`
    pub dev: PathBuf,
    /// `/proc`
    pub proc: PathBuf,
}

impl Places {
    /// The node of the device that the kernel calls `name`. It writes a slash in a name as an exclamation mark.
    pub fn node(&self, name: &str) -> PathBuf {
        self.dev.join(name.replace('!', "/"))
    }
}

impl Default for Places {
    fn default() -> Self {
        Self {
            sys: "/sys".into(),
            dev: "/dev".into(),
            proc: "/proc".into(),
        }
    }
}

/// A block device as sysfs describes it.
#[derive(Clone, Default, Debug)]
pub struct KernelDevice {
    /// The kernel's name for the device, such as `sda`.
    pub name: String,
    /// Its folder below `/sys`.
    pub folder: PathBuf,
    /// The device number, as `major:minor`.
    pub number: String,
    /// Its size.
    pub size_bytes: u64,
    /// Whether the kernel refuses writes to it.
    pub read_only: bool,
    /// Whether it is a rotating disk.
    pub rotational: bool,
    /// Its model, or the file behind a loop device.
    pub model: String,
    /// Its serial number, if it has one.
    pub serial: String,
    /// The file behind a loop device.
    pub backing: Option<String>,
    /// Names of its partitions.
    pub partitions: Vec<String>,
    /// For a partition: the `major:minor` and the folder of each other partition of its disk.
    pub siblings: Vec<(String, PathBuf)>,
    /// The loop device that maps this device, which is how the kubelet gives devices to pods.
    pub loop_on_it: Option<String>,
    /// The kernel's `diskseq`, which distinguishes successive devices of the same name. It exists since Linux 5.15.
    pub sequence: String,
    /// Why the device is not a plain local disk, such as being a partition, a logical volume or attached over a
    /// network.
    pub made_for: Option<String>,
}

impl KernelDevice {
    /// Why it is claimed only if a user names it, however long it has been blank.
    pub fn why_only_by_name(&self) -> Option<String> {
        self.made_for.clone().or_else(|| {
            (self.size_bytes < UNNAMED_BYTES_MIN).then(|| format!("is smaller than {}", ByteSize(UNNAMED_BYTES_MIN)))
        })
    }
}

/// The trimmed text of a small file; empty if it cannot be read.
pub fn text(path: &Path) -> String {
    let text = fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&text)
        .trim_matches(|c: char| c.is_whitespace() || c == '\0')
        .to_owned()
}

/// A path of `mountinfo`, where the kernel writes spaces, tabs, newlines and backslashes in octal.
pub fn unescape(field: &str) -> PathBuf {
    let spaced: String = field
        .replace("\\040", " ")
        .replace("\\011", "\t")
        .replace("\\012", "\n");
    spaced.replace("\\134", "\\").into()
}

/// The names in a folder, in order; none if it cannot be read.
pub fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

/// All devices that could be disks, each followed by its partitions.
pub fn list(places: &Places) -> std::io::Result<Vec<KernelDevice>> {
    let block = places.sys.join("block");
    fs::read_dir(&block)?;
    let mut found = Vec::new();
    for name in names(&block) {
        let folder = block.join(&name);
        let is_never = NEVER.iter().any(|prefix| has_number(&name, prefix));
        if is_never || text(&folder.join("hidden")) == "1" || is_volume(places, &name, 0) {
            continue;
        }
        let mut whole = known(&name, &folder, None);
        if whole.size_bytes == 0 || (has_number(&name, "loop") && whole.backing.is_none()) {
            continue;
        }
        let partitions: Vec<KernelDevice> = names(&folder)
            .iter()
            .filter(|part| folder.join(part).join("partition").exists())
            .map(|part| known(part, &folder.join(part), Some(&whole)))
            .collect();
        whole.partitions = partitions.iter().map(|part| part.name.clone()).collect();
        found.push(whole);
        found.extend(partitions.iter().map(|part| {
            let others = partitions.iter().filter(|other| other.name != part.name);
            KernelDevice {
                siblings: others
                    .map(|other| (other.number.clone(), other.folder.clone()))
                    .collect(),
                ..part.clone()
            }
        }));
    }
    Ok(found)
}

/// Whether `name` is `prefix` and a number.
fn has_number(name: &str, prefix: &str) -> bool {
    let rest = name.strip_prefix(prefix);
    rest.is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Whether the device is a volume, or is layered on one.
fn is_volume(places: &Places, name: &str, depth: usize) -> bool {
    let folder = places.sys.join("block").join(name);
    let backing = text(&folder.join("loop/backing_file"));
    // However empty such a device is, it is in use.
    let is_volume_file = VOLUMES.iter().any(|part| backing.contains(part))
        || backing.starts_with("/dev/")
        || backing
            .rsplit('/')
            .next()
            .is_some_and(|file| file.starts_with(VOLUME_FILE));
    if has_number(name, "nbd") || has_number(name, "ublkb") || is_volume_file {
        return true;
    }
    let below = names(&folder.join("slaves"));
    depth < STACK_MAX && below.iter().any(|lower| is_volume(places, lower, depth + 1))
}

/// Maps the number of each device that backs a loop device to that loop device's name. `below` returns that number for
/// a loop device's node.
pub fn below_loops(places: &Places, below: impl Fn(&Path) -> Option<String>) -> BTreeMap<String, String> {
    let block = places.sys.join("block");
    let loops = names(&block).into_iter().filter(|name| has_number(name, "loop"));
    loops
        .filter(|name| block.join(name).join("loop/backing_file").exists())
        .filter_map(|name| Some((below(&places.node(&name))?, name)))
        .collect()
}

/// Why a device is not a plain local disk, judged by its name, its kind and its transport.
fn made_for(name: &str, folder: &Path, depth: usize) -> Option<String> {
    if MADE.iter().any(|prefix| has_number(name, prefix)) {
        return Some("belongs to another storage system".to_owned());
    }
    if has_number(name, "loop") {
        return Some("is a loop device".to_owned());
    }
    if folder.join("md").exists() {
        return Some("is a RAID array".to_owned());
    }
    // A multipath device is as local as its paths.
    if depth < STACK_MAX && text(&folder.join("dm/uuid")).starts_with("mpath-") {
        let paths: Vec<String> = names(&folder.join("slaves"));
        return paths
            .iter()
            .find_map(|path| made_for(path, &folder.with_file_name(path), depth + 1));
    }
    if folder.join("dm").exists() {
        return Some("is a logical volume".to_owned());
    }
    let place = folder.canonicalize().unwrap_or_default();
    let mut parts = place.components().map(|part| part.as_os_str().to_string_lossy());
    if parts.clone().any(|part| part.starts_with("rport-")) {
        return Some("is attached over Fibre Channel".to_owned());
    }
    if parts.any(|part| has_number(&part, "session")) {
        return Some("is attached over iSCSI".to_owned());
    }
    let controllers = names(&folder.join("device")).into_iter();
    let mut transports = controllers
        .filter(|name| has_number(name, "nvme"))
        .map(|name| text(&folder.join("device").join(name).join("transport")))
        .chain([text(&folder.join("device/transport"))]);
    let network = transports.find(|transport| ["tcp", "rdma", "fc"].contains(&transport.as_str()));
    network.map(|transport| format!("is attached over a network (NVMe, {transport})"))
}

fn known(name: &str, folder: &Path, whole: Option<&KernelDevice>) -> KernelDevice {
    let of = |file: &str| text(&folder.join(file));
    let first = |files: &[&str]| files.iter().map(|file| of(file)).find(|text| !text.is_empty());
    let sectors: u64 = of("size").parse().unwrap_or(0);
    let backing = Some(of("loop/backing_file")).filter(|file| !file.is_empty());
    let model = first(&["device/model", "dm/name"]).or_else(|| backing.clone());
    KernelDevice {
        name: name.to_owned(),
        folder: folder.to_owned(),
        number: of("dev"),
        size_bytes: sectors.saturating_mul(SECTOR_BYTES),
        read_only: of("ro") == "1" || whole.is_some_and(|whole| whole.read_only),
        rotational: whole.map_or_else(|| of("queue/rotational") == "1", |whole| whole.rotational),
        model: whole.map_or_else(|| model.unwrap_or_default(), |whole| whole.model.clone()),
        serial: whole.map_or_else(
            || first(&["device/serial", "serial"]).unwrap_or_default(),
            |whole| whole.serial.clone(),
        ),
        backing,
        sequence: whole.map_or_else(|| of("diskseq"), |whole| whole.sequence.clone()),
        // A blank partition is not free: systems with A/B updates keep one for their next version.
        made_for: whole.map_or_else(
            || made_for(name, folder, 0),
            |whole| Some(format!("is a partition of {}", whole.name)),
        ),
        ..KernelDevice::default()
    }
}
