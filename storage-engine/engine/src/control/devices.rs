//! Lists this machine's devices, and adds one as a disk while the engine runs.
//!
//! A disk is formatted, recorded in the data directory, claimed and started, and each step is durable before the next. A crash leaves
//! either an empty, unclaimed disk or a recorded one. Repeating the request, or the next start, continues from there.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, REGIONS_MAX};
use cairn_api::volume_device;
use cairn_catalogue::Catalogue;
use cairn_catalogue::names::{POOL_RULE, is_pool_name, pool_or_default};
use cairn_catalogue::observation::Observation;
use cairn_catalogue::planner::admission;
use cairn_client::{NODE_SILENT, regions, sysfs};
use cairn_reactor::backing::is_being_written;
use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use super::admission::rejected;
use super::directory::DirectoryDisk;
use crate::config::DiskConfig;
use crate::devices::{Device, Own, whose};
use crate::disks::mount_table::MountTable;
use crate::disks::{DiskError, DiskLabel, DiskState, DiskView, added};
use crate::peers::{convert, lookup, node, observe, route};
use crate::state::Engine;
use crate::state::channels::Client;

/// How long the reply waits for a new disk to serve. The disk stays added if that takes longer.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the reply waits for the catalogue to record a new disk, or a disk's new pool.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(20);

/// A client for the engine of `node`, or `None` if the request is for this engine.
pub(super) fn other_engine<T>(engine: &Engine, request: &Request<T>, node: &str) -> Result<Option<Client>, Status> {
    if node.is_empty() || node == engine.config.name {
        return Ok(None);
    }
    if route::was_forwarded(request) {
        return Err(Status::failed_precondition(format!(
            "engine '{}' answers at the address of node '{node}'",
            engine.config.name
        )));
    }
    let view: Arc<Catalogue> = engine.meta.view();
    engine
        .channels
        .client(&lookup::node(&view, node)?.control_address)
        .map(Some)
}

/// Rewrites a transport error to name the [other engine](other_engine). Callers would otherwise blame this engine, and
/// retry.
pub(super) fn name_silent(node: &str, status: Status) -> Status {
    if std::error::Error::source(&status).is_none() {
        return status;
    }
    let mut named: Status = Status::unavailable(format!("node '{node}' does not answer: {}", status.message()));
    named
        .metadata_mut()
        .insert(NODE_SILENT, MetadataValue::from_static("1"));
    named
}

/// The devices of this machine.
pub(super) async fn list(engine: &Engine) -> Result<api::ListDevicesReply, Status> {
    let devices = probe_devices(engine).await?;
    let view: Arc<Catalogue> = engine.meta.view();
    let kind = |socket: &PathBuf| sysfs::text(&volume_device::file(socket));
    Ok(api::ListDevicesReply {
        volume_device: engine.config.nbd.socket.as_ref().map(kind).unwrap_or_default(),
        in_container: MountTable::read().is_in_container(),
        devices: devices.into_iter().map(|device| message(&view, device)).collect(),
    })
}

fn identity_and_disks(engine: &Engine) -> Own {
    Own {
        identity: engine.identity.get(),
        disks: engine
            .disks
            .views()
            .iter()
            .filter_map(|view| Some((view.id().or(view.expected)?, view.config.pool.clone())))
            .collect(),
    }
}

async fn probe_devices(engine: &Engine) -> Result<Vec<Device>, Status> {
    let devices = engine
        .prober
        .look(engine.disks.backend(), &identity_and_disks(engine))
        .await;
    devices.map_err(|error| Status::internal(format!("the devices of this machine cannot be listed: {error}")))
}

/// Whether the disk was permanently removed from the cluster.
fn is_out(view: &Catalogue, disk: DiskId) -> bool {
    convert::regions_of(view, disk)
        .into_iter()
        .all(|region| view.is_out_for_good(region))
}

fn message(view: &Catalogue, mut device: Device) -> api::Device {
    let removed: bool = device.label.as_ref().is_some_and(|label| is_out(view, label.disk));
    if removed {
        device.problem = Some("was removed or replaced: `cairn disk format --force` makes it usable again".to_owned());
    }
    let text = |path: &PathBuf| path.display().to_string();
    api::Device {
        path: text(&device.path),
        name: device.name,
        model: device.model,
        serial: device.serial,
        size_bytes: device.size_bytes,
        rotational: device.rotational,
        usable: device.problem.is_none(),
        reason: device.problem.unwrap_or_default(),
        disk_id: device.label.map(|label| label.disk.to_string()).unwrap_or_default(),
        links: device.links.iter().map(text).collect(),
        doubt: Some(device.doubt.unwrap_or_default()),
        removed,
        system_partition: device.system_partition.unwrap_or_default(),
    }
}

/// Makes a device, or a file, a disk of this engine.
pub(super) async fn add(engine: &Arc<Engine>, request: &api::AddDiskRequest) -> Result<api::Disk, Status> {
    crate::text::require_plain("path", &request.path)?;
    let pool = pool_or_default(request.pool.clone());
    if !is_pool_name(&pool) {
        return Err(Status::invalid_argument(format!("pool is '{pool}': {POOL_RULE}")));
    }
    let count: u8 = u8::try_from(request.regions)
        .ok()
        .filter(|count| *count <= REGIONS_MAX)
        .ok_or_else(|| {
            Status::invalid_argument(format!(
                "regions is {}: a disk has at most {REGIONS_MAX}",
                request.regions
            ))
        })?;
    let directory: Option<DirectoryDisk> = DirectoryDisk::of(request)?;
    let _one_at_a_time = engine.locks.adding().await;
    let target: Target = match &directory {
        Some(directory) => tokio::task::block_in_place(|| Target::in_directory(engine, directory, request.unnamed))?,
        None => Target::find(engine, Path::new(&request.path), request.unnamed).await?,
    };
    if let Some(label) = &target.label {
        check_in_service(engine, label.disk, &target.path, directory.is_some())?;
    }
    if request.change_pool {
        return change_pool(engine, target.own, &request.path, pool).await;
    }
    let disk: DiskId = format_and_start(engine, target, pool.clone(), count).await?;
    let added: api::Disk = wait(engine, disk).await;
    engine.signals.wake();
    if let Some(DiskState::Failed(reason)) = engine.disks.regions_of(disk).pop().map(|view| view.state) {
        return Err(Status::failed_precondition(format!(
            "'{}' has failed: {reason}",
            request.path
        )));
    }
    until_registered(engine, disk, &pool).await;
    let Some(directory) = directory else { return Ok(added) };
    directory.resize(engine, disk, added.size_bytes).await?;
    Ok(wait(engine, disk).await)
}

/// Formats, records and starts the disk, skipping the steps that are done already.
async fn format_and_start(engine: &Arc<Engine>, target: Target, pool: String, count: u8) -> Result<DiskId, Status> {
    if let Some(view) = &target.own {
        if view.config.pool != pool {
            return Err(Status::already_exists(format!(
                "'{0}' is a disk of engine '{1}' already, in pool '{2}': add it with that pool. `cairn disk move {1}:{0} --pool {pool}` changes the pool",
                target.path.display(),
                engine.config.name,
                view.config.pool
            )));
        }
        if let (Some(disk), false) = (view.id(), matches!(view.state, DiskState::Failed(_))) {
            return Ok(disk);
        }
    }
    let refuse = |error: DiskError| Status::failed_precondition(error.to_string());
    let label = match target.label {
        Some(label) => label,
        None => {
            let (backend, path) = (engine.disks.backend(), target.path.clone());
            let formatted =
                tokio::task::spawn_blocking(move || backend.format(&path, (count > 0).then_some(count))).await;
            formatted
                .map_err(|error| Status::internal(error.to_string()))?
                .map_err(refuse)?
        }
    };
    let config: DiskConfig = engine.config.disk_defaults.disk(target.path.clone(), pool.clone());
    let added = added::Added {
        id: label.disk,
        path: target.path.clone(),
        pool,
    };
    // Opening, claiming and starting write to disks and wait for threads: other requests go on meanwhile.
    tokio::task::block_in_place(|| {
        added::remember(&engine.config.data_dir, added)
            .map_err(|error| Status::internal(format!("the disk cannot be remembered: {error}")))?;
        engine.disks.add(&config).map_err(refuse)?;
        engine.start_disks().map_err(refuse)
    })?;
    tracing::info!(disk = %label.disk, path = %target.path.display(), "added a disk");
    Ok(label.disk)
}

/// Refuses a disk that was permanently removed or replaced.
fn check_in_service(engine: &Engine, disk: DiskId, path: &Path, is_in_directory: bool) -> Result<(), Status> {
    let path = path.display();
    let view: Arc<Catalogue> = engine.meta.view();
    let name: &str = &engine.config.name;
    let (fate, first): (&str, String) = match view.replacements.get(&disk).filter(|_| is_out(&view, disk)) {
        None => return Ok(()),
        Some(known) if known.is_taken_out() => ("removed", String::new()),
        Some(_) => ("replaced", format!("`cairn disk remove {name}:{path}`, then ")),
    };
    let wipe: &str = if is_in_directory {
        "rm"
    } else {
        "cairn disk format --force"
    };
    Err(Status::failed_precondition(format!(
        "'{path}' was {fate}. To use it again, run {first}`{wipe} {path}` on node {name}, and add it"
    )))
}

/// Assigns a disk to another pool. The planner then moves the disk's replicas back to their volumes' pools.
async fn change_pool(
    engine: &Arc<Engine>,
    own: Option<DiskView>,
    path: &str,
    pool: String,
) -> Result<api::Disk, Status> {
    let name: &str = &engine.config.name;
    let Some((disk, view)) = own
        .filter(|view| !view.is_gateway())
        .and_then(|view| Some((view.id()?, view)))
    else {
        return Err(Status::not_found(format!(
            "'{path}' is not a disk of engine '{name}': `cairn disk add` makes it one"
        )));
    };
    if view.config.pool == pool {
        return Ok(wait(engine, disk).await);
    }
    if engine
        .config
        .disks
        .iter()
        .any(|configured| configured.path == view.config.path)
    {
        return Err(Status::failed_precondition(format!(
            "'{path}' is named in the configuration of engine '{name}': write pool = \"{pool}\" in its [[disk]] section, and restart the engine"
        )));
    }
    if engine.cluster().is_some() {
        let catalogue: Arc<Catalogue> = route::current_catalogue_or_no_quorum(engine).await?;
        let seen: Observation = observe::everything(engine, &catalogue).await;
        admission::pool_change(&catalogue, &seen, disk, &pool).map_err(rejected)?;
    }
    let added = added::Added {
        id: disk,
        path: view.config.path,
        pool: pool.clone(),
    };
    tokio::task::block_in_place(|| added::remember(&engine.config.data_dir, added))
        .map_err(|error| Status::internal(format!("the pool cannot be remembered: {error}")))?;
    engine.disks.update(disk, |region| region.config.pool.clone_from(&pool));
    tracing::info!(%disk, pool, "a disk is in another pool");
    engine.signals.wake();
    until_registered(engine, disk, &pool).await;
    Ok(wait(engine, disk).await)
}

/// Waits briefly until the catalogue has the disk in this pool, so that the user's next command can use it.
async fn until_registered(engine: &Engine, disk: DiskId, pool: &str) {
    let is_known = |view: &Arc<Catalogue>| view.disk(disk).is_some_and(|known| known.pool == pool);
    if engine.cluster().is_some() {
        let _ = tokio::time::timeout(REGISTER_TIMEOUT, engine.meta.watch_view().wait_for(is_known)).await;
    }
}

/// The device or file that is to become a disk.
struct Target {
    /// The path under which the engine records it.
    path: PathBuf,
    /// Its superblock, if it is a Cairn disk.
    label: Option<DiskLabel>,
    /// Its state, if it is already a disk of this engine.
    own: Option<DiskView>,
}

impl Target {
    /// Finds a file, or a device by any of its names. Refuses one that is in use or contains data. If it was selected
    /// automatically (`unnamed`), also refuses one that may belong to something else.
    async fn find(engine: &Engine, path: &Path, unnamed: bool) -> Result<Self, Status> {
        let refuse = |reason: &str| Status::failed_precondition(format!("'{}' {reason}", path.display()));
        let place = path.canonicalize().ok().filter(|_| path.is_absolute()).ok_or_else(|| {
            Status::not_found(format!(
                "engine '{}' finds no device '{}': give the absolute path, as `cairn disk devices` shows it",
                engine.config.name,
                path.display()
            ))
        })?;
        let is_it = |known: &Path| known.canonicalize().is_ok_and(|known| known == place);
        let devices = probe_devices(engine).await.unwrap_or_default();
        let device = devices.into_iter().find(|device| is_it(&device.path));
        let found = match device {
            Some(device) => Self {
                own: own(engine, device.label.as_ref()),
                path: device.path,
                label: device.label,
            }
            .unless(device.problem.or(device.doubt.filter(|_| unnamed)).as_deref(), refuse)?,
            None if place.is_file() => Self::of_file(engine, &place)?,
            None if place.is_dir() => return Err(refuse("is a directory: a disk in it needs a size")),
            None => return Err(refuse("is not a device that can be used as a disk")),
        };
        Ok(found)
    }

    /// Finds or creates the disk file in a directory. The path is not canonicalised: a link in it may lead elsewhere
    /// once a filesystem is mounted.
    fn in_directory(engine: &Engine, directory: &DirectoryDisk, unnamed: bool) -> Result<Self, Status> {
        let known: Vec<DiskView> = engine.disks.views();
        directory.provide(&known, &engine.config.data_dir)?;
        let target: Self = Self::of_file(engine, &directory.file())?;
        match &target.label {
            // Only a person can tell that a copy is complete.
            Some(label) if unnamed && known.iter().any(|slot| slot.expected == Some(label.disk)) => {
                Err(Status::failed_precondition(format!(
                    "'{}' is back. After a mount, it is opened within seconds. If it was copied there, run `cairn disk add {}:{} \
                 --size SIZE --pool POOL` once the copy is complete",
                    target.path.display(),
                    engine.config.name,
                    target.path.parent().unwrap_or(&target.path).display()
                )))
            }
            Some(_) => Ok(target),
            None => Err(Status::failed_precondition(format!(
                "'{}' is not a Cairn disk: move it away",
                target.path.display()
            ))),
        }
    }

    fn of_file(engine: &Engine, path: &Path) -> Result<Self, Status> {
        let label = engine.disks.backend().peek(path);
        let label: Option<DiskLabel> = label.map_err(|error| Status::failed_precondition(error.to_string()))?;
        let problem: Option<String> = label
            .as_ref()
            .and_then(|label| whose(&identity_and_disks(engine), label));
        let refuse = |reason: &str| Status::failed_precondition(format!("'{}' {reason}", path.display()));
        let own: Option<DiskView> = own(engine, label.as_ref());
        let is_new: bool = own.as_ref().map_or(problem.is_none(), |view| view.id().is_none());
        let inode = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
        match own.as_ref().filter(|view| view.thread.is_some()) {
            Some(view) if inode(&view.config.path) != inode(path) => {
                return Err(refuse(&format!(
                    "is a copy of, or was moved from, '{}', which is in use. To change a disk's place, add a new disk, and remove the old one",
                    view.config.path.display()
                )));
            }
            None if is_new && is_being_written(path) => {
                return Err(refuse("is open for writing in another program"));
            }
            _ => {}
        }
        Self {
            own,
            path: path.to_owned(),
            label,
        }
        .unless(problem.as_deref(), refuse)
    }

    /// Refuses the target if it has a problem, unless it is already a disk of this engine.
    fn unless(self, problem: Option<&str>, refuse: impl FnOnce(&str) -> Status) -> Result<Self, Status> {
        match problem {
            Some(problem) if self.own.is_none() => Err(refuse(problem)),
            _ => Ok(self),
        }
    }
}

/// This engine's disk with that label. A missing disk counts, so that it returns to its former pool.
fn own(engine: &Engine, label: Option<&DiskLabel>) -> Option<DiskView> {
    let disk = label?.disk;
    let mut views = engine.disks.views().into_iter();
    views.find(|view| view.id().or(view.expected) == Some(disk))
}

/// Waits up to [`START_TIMEOUT`] until the disk serves, and returns its status. It cannot serve before the engine is in
/// a cluster.
async fn wait(engine: &Engine, disk: DiskId) -> api::Disk {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let views: Vec<DiskView> = engine.disks.regions_of(disk);
        let is_coming = views
            .iter()
            .any(|view| matches!(view.state, DiskState::Claimed | DiskState::Recovering));
        if !is_coming || Instant::now() >= deadline {
            let each: Vec<api::Disk> = views.iter().map(|view| node::disk(engine, view, 0)).collect();
            return regions::disks(&each).pop().unwrap_or_default();
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::{disk, record, run, sample};
    use cairn_catalogue::{Command, PlacementCommand};

    use super::*;
    use crate::fakes::disk_label;

    #[test]
    fn a_disk_that_was_taken_out_is_not_offered_again() {
        let mut view: Catalogue = sample(3);
        let shown = |view: &Catalogue| {
            let label = Some(DiskLabel {
                disk: disk(4),
                ..disk_label(0, 0)
            });
            let device = Device {
                label,
                ..Device::default()
            };
            message(view, device)
        };
        run(&mut view, &Command::RegisterNode(record(4))).unwrap();
        run(&mut view, &PlacementCommand::EmptyDisk(disk(4)).into()).unwrap();
        assert!(shown(&view).usable && !shown(&view).removed);
        run(&mut view, &PlacementCommand::RemoveDisk(disk(4)).into()).unwrap();
        assert!(!shown(&view).usable && shown(&view).removed);
    }
}
