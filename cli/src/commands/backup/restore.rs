//! `cairn backup restore`.

use cairn_api::control::{CreateVolumeRequest, Volume};
use cairn_api::ids::RequestId;
use cairn_api::reason::Reason;
use cairn_api::spec::{Mutability, SETTINGS, VolumeSpec};
use cairn_backup::restore::{is_whole, origin_of, pin};
use cairn_backup::settings::of_backup;
use cairn_backup::{BackupId, BackupPath, Cluster, Error, Manifest, Origin, Pin, Repository, check_name};

use super::job::{Job, to_cli_error};
use super::lost;
use crate::args::RestoreArgs;
use crate::commands::creation::was_attached;
use crate::error::{CliError, Kind};
use crate::output::remark;
use crate::progress::ByteBar;
use crate::views::{LackingView, RestoredView};

const OTHER_KIND: &str = "--replicas, --pool, --zones ('' for any), --spread, --tenant, --encrypted and --key-name make another kind of volume than was backed up";

const OTHER_KEY: &str =
    "add the volume's master key to this cluster, or choose another with --key-name ('' for the default key)";

pub(super) fn restore(job: &Job<'_>, path: &BackupPath, new: &str, args: &RestoreArgs) -> Result<(), CliError> {
    check_name("volume", new).map_err(to_cli_error)?;
    let (repository, cluster): (Repository, Cluster) = (job.open(&path.target)?, job.cluster()?);
    let volume: Volume = match cluster.volume(new) {
        Err(Error::NotFound(_)) => {
            let id: BackupId = path.choose(&repository, &args.choice.filter()).map_err(to_cli_error)?;
            create(&cluster, &repository, (&path.target, &id), new, args)?
        }
        Ok(there) if !args.keep_existing && is_whole(&there) => return Err(taken(new)),
        there => check_resumed(there.map_err(to_cli_error)?, &args.settings.0)?,
    };
    // A resumed restore keeps its backup, even if that is no longer the newest one or has been deleted since.
    let is_meant = |Pin { backup, .. }: &Pin| {
        path.volume.as_ref() == Some(&backup.volume) && path.name.as_ref().is_none_or(|name| *name == backup.name)
    };
    let origin: Pin = origin_of(&volume).filter(is_meant).ok_or_else(|| taken(new))?;
    let manifest: Manifest = repository.pinned(&origin).map_err(to_cli_error)?;
    if !args
        .choice
        .filter()
        .admits(&origin.backup, Some(&Origin::of(&manifest.subject)))
    {
        return Err(taken(new));
    }
    cluster
        .keep_sector_size(&volume, &manifest.subject.labels)
        .map_err(to_cli_error)?;
    if manifest.subject.cluster != cluster.id() {
        remark(&format!(
            "{} is a backup of another cluster, {}.",
            origin.backup, manifest.subject.cluster
        ));
    }
    let lack: Option<String> = manifest.lack(&origin.backup);
    if !args.no_wait && !is_whole(&volume) {
        lack.iter().for_each(|lack| remark(&format!("warning: {lack}")));
        remark(&format!(
            "Volume '{new}' can be used now. Let this run until it is fully restored."
        ));
        fill(&cluster, &repository, &volume, args)?;
    }
    job.output.show(&RestoredView {
        backup: format!("{}/{}", path.target, origin.backup),
        volume: new.to_owned(),
        size_bytes: origin.backup.size_bytes,
        data_bytes: manifest.data_bytes(),
        cluster: manifest.subject.cluster,
        whole: !args.no_wait || is_whole(&volume),
        was_attached: was_attached(&volume),
        lost: LackingView::all(&manifest.lost),
    })?;
    lost::refuse(lack, lost::RESTORED)
}

/// The requested settings that `volume` does not have.
pub(super) fn unmet(volume: &Volume, named: &VolumeSpec) -> VolumeSpec {
    let mut lacking: VolumeSpec = named.changes_from(&VolumeSpec::from(volume));
    // An empty key name or a limit of `none` leaves the choice to the cluster or the tenant, so any value meets it.
    lacking.key_name.take_if(|name| name.is_empty());
    lacking.iops.take_if(|limit| limit.is_none());
    lacking.bandwidth.take_if(|limit| limit.is_none());
    lacking
}

/// Checks the volume of a resumed restore, which changes no setting. A difference in an immutable setting is an error.
/// One in a mutable setting is only a warning, since a user may have changed it since.
pub(super) fn check_resumed(volume: Volume, named: &VolumeSpec) -> Result<Volume, CliError> {
    let lacking: VolumeSpec = unmet(&volume, named);
    if SETTINGS
        .iter()
        .all(|own| own.mutability != Mutability::Fixed || (own.get)(&lacking).is_none())
    {
        if !lacking.is_empty() {
            remark(&format!(
                "warning: volume '{}' keeps its settings, and does not get {lacking}",
                volume.name
            ));
        }
        return Ok(volume);
    }
    Err(CliError::new(
        Kind::Conflict,
        format!("volume '{}' exists, and does not have {lacking}", volume.name),
        "resume its restore without those flags, or choose another name",
    ))
}

pub(super) fn taken(name: &str) -> CliError {
    CliError::new(
        Kind::Conflict,
        format!("volume '{name}' exists, and a backup is restored into a new one"),
        "choose another name",
    )
}

pub(super) fn create(
    cluster: &Cluster,
    repository: &Repository,
    (target, id): (&str, &BackupId),
    new: &str,
    args: &RestoreArgs,
) -> Result<Volume, CliError> {
    let manifest = repository.manifest(id).map_err(to_cli_error)?;
    // With `--no-wait`, nobody would see the restore fail later, so check now.
    if args.no_wait {
        repository.check_restorable(id, &manifest).map_err(to_cli_error)?;
    }
    let (named, inherited): (VolumeSpec, VolumeSpec) = settings(id, &of_backup(&manifest.subject), &args.settings.0);
    let mut offered: VolumeSpec = inherited.clone();
    // A sleep target's name from another cluster may mean a different repository here, so it is not inherited.
    if manifest.subject.cluster != cluster.id() && offered.sleep_target.as_deref() != Some(target) {
        (offered.sleep_target, offered.sleep_after_s) = (None, None);
    }
    let (pin, warning): (Pin, Option<String>) = pin(repository, id).map_err(to_cli_error)?;
    warning.inspect(|warning| remark(&format!("warning: {warning}")));
    let wanted: CreateVolumeRequest = CreateVolumeRequest {
        restore_bytes: manifest.data_bytes(),
        request_id: RequestId::random().to_string(),
        ..named.creation(new, &offered)
    };
    let made: Volume = cluster
        .create_from(repository, &pin, format!("{target}/{id}"), wanted)
        .map_err(|error| match error {
            Error::Refused(Reason::KeyRefused, _) => to_cli_error(error).with_remedy(OTHER_KEY),
            error => to_cli_error(error).with_remedy(OTHER_KIND),
        })?;
    let lacking: VolumeSpec = inherited.changes_from(&VolumeSpec::from(&made));
    if !lacking.is_empty() {
        remark(&format!(
            "warning: this cluster cannot give volume '{new}' these settings of the original: {lacking}"
        ));
    }
    Ok(made)
}

/// The settings that a restored volume must have, and those that it gets if the cluster allows them.
pub(super) fn settings(id: &BackupId, original: &VolumeSpec, flags: &VolumeSpec) -> (VolumeSpec, VolumeSpec) {
    let (always, placement): (VolumeSpec, VolumeSpec) = original.by_inheritance();
    // Redundancy and the master key are required settings: only the user's flags may weaken or change them.
    let is_placed_alike: bool = flags.replicas.is_none() && flags.zones.is_none();
    let kept: VolumeSpec = VolumeSpec {
        size_bytes: Some(id.size_bytes),
        replicas: placement.replicas,
        zones: placement.zones.clone(),
        spread: placement.spread.filter(|is_strict| *is_strict && is_placed_alike),
        key_name: placement.key_name.clone().filter(|_| flags.encrypted != Some(false)),
        encrypted: always.encrypted.map(|was| was || flags.key_name.is_some()),
        ..always
    };
    let named: VolumeSpec = flags.clone().with_fixed_limits().or(&kept);
    let mut inherited: VolumeSpec = placement.only(|setting| (setting.get)(&named).is_none());
    inherited.key_name = None;
    (named, inherited)
}

pub(super) fn fill(
    cluster: &Cluster,
    repository: &Repository,
    volume: &Volume,
    args: &RestoreArgs,
) -> Result<(), CliError> {
    let bar = ByteBar::start(volume.size_bytes, format!("restoring {}", volume.name));
    let fill = if args.salvage {
        Cluster::fill_or_serve
    } else {
        Cluster::fill
    };
    fill(cluster, repository, volume, &|what, done, all| bar.say(what, done, all)).map_err(|error| {
        let how: &str = match error {
            Error::NotFound(_) => return to_cli_error(error),
            Error::Damaged { .. } => "with --keep-existing and --salvage to read what is intact",
            _ => "with --keep-existing to resume",
        };
        let what: String = format!(
            "{error} (volume '{}' is not fully restored, and its reads wait: retry {how}, or delete it)",
            volume.name
        );
        CliError {
            what,
            ..to_cli_error(error)
        }
    })
}
