//! `cairn backup restore --claims`: restores a namespace's volumes, with the manifests of their PVCs and PersistentVolumes.
//!
//! Each PVC gets its volume's newest backup. Only a backup made by a schedule or by archiving (sleep) contains the PVC's
//! definition and names its group, so a manual backup takes both from such a backup of the same volume. Without one,
//! its label still names the PVC, but not its access modes or volume mode, so the restore is refused until that volume
//! is left out. A group is restored from one point in time, or not at all.
//!
//! The result is compared with all of the namespace's backups in the repository, whatever has narrowed the selection,
//! and each PVC that is not restored is reported. Leaving out a PVC's later volume never selects its earlier one: that
//! takes `--volume`, or a filter by name, time or cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_api::control::Volume;
use cairn_api::notes::CLAIM;
use cairn_api::spec::VolumeSpec;
use cairn_api::units::ByteSize;
use cairn_backup::restore::{is_whole, origin_of};
use cairn_backup::settings::of_backup;
use cairn_backup::{BackupId, Candidate, Cluster, Error, Filter, Manifest, Matches, Origin, Repository, time_text};
use serde_json::{Value, json};

use super::bindings::{self, Binding, Reader};
use super::job::{Job, after_changes, to_cli_error};
use super::lost;
use super::restore::{check_resumed, create, fill, settings, taken, unmet};
use crate::args::RestoreArgs;
use crate::commands::creation::was_attached;
use crate::error::{CliError, Kind};
use crate::output::remark;
use crate::views::ObjectListView;

/// The backup that is chosen for a PVC: the newest one of a volume that the PVC was bound to.
struct Found {
    id: BackupId,
    origin: Origin,
    data_bytes: u64,
    /// A sentence about the lost blocks that the backup lacks, if there are any.
    lack: Option<String>,
    labels: BTreeMap<String, String>,
    settings: VolumeSpec,
    /// The volumes that are backed up as one crash-consistent group with this PVC.
    together: BTreeSet<String>,
    /// For a manual backup: the volumes that were backed up with it, which may differ from `together`.
    manual: Option<BTreeSet<String>>,
    /// A newer backup of the volume, whose manifest is corrupt.
    corrupt: Option<BackupId>,
    /// The PVC and its PersistentVolume.
    objects: [Value; 2],
    /// Describes the settings of the original PVC and PersistentVolume that `objects` omit.
    left_out: Option<String>,
}

impl Found {
    fn new(id: &BackupId, manifest: &Manifest, objects: [Value; 2]) -> Self {
        Self {
            id: id.clone(),
            origin: Origin::of(&manifest.subject),
            data_bytes: manifest.data_bytes(),
            lack: manifest.lack(id),
            labels: manifest.subject.labels.clone(),
            settings: of_backup(&manifest.subject),
            together: manifest.subject.together.iter().cloned().collect(),
            manual: None,
            corrupt: None,
            objects,
            left_out: cairn_backup::claims::left_out(manifest),
        }
    }

    /// The same PVC with the content of a manual backup. `None` if another PVC had the volume then, perhaps another tenant's.
    fn with_manual(&self, id: &BackupId, manifest: &Manifest) -> Option<Self> {
        let own: String = format!("{}/{}", namespace_of(&self.objects), self.claim());
        if CLAIM.text(&manifest.subject.labels).is_some_and(|claim| claim != own) {
            return None;
        }
        let [mut claim, mut volume]: [Value; 2] = self.objects.clone();
        if id.size_bytes != self.id.size_bytes {
            let size: Value = json!(format!("{}Ki", id.size_bytes / 1024));
            claim["spec"]["resources"]["requests"]["storage"] = size.clone();
            volume["spec"]["capacity"]["storage"] = size;
        }
        let mut found: Self = Self::new(id, manifest, [claim, volume]);
        found.manual = Some(std::mem::replace(&mut found.together, self.together.clone()));
        found.left_out.clone_from(&self.left_out);
        Some(found)
    }

    fn claim(&self) -> &str {
        claim_of(&self.objects)
    }

    /// The PVC's newest backup from a different volume, unless it is older than this backup.
    fn successor<'a>(&self, known: &'a [Binding]) -> Option<&'a BackupId> {
        known
            .iter()
            .rfind(|other| other.claim == self.claim() && other.origin.volume() != self.origin.volume())
            .map(|other| &other.id)
            .filter(|id| id.created_unix_s >= self.id.created_unix_s)
    }

    fn describe(&self) -> String {
        format!(
            "PVC {}: {} of cluster {}, {} of data at {}",
            self.claim(),
            self.id,
            self.origin.cluster,
            ByteSize(self.data_bytes),
            time_text(self.id.created_unix_s)
        )
    }
}

fn claim_of(objects: &[Value; 2]) -> &str {
    objects[0]["metadata"]["name"].as_str().unwrap_or_default()
}

fn namespace_of(objects: &[Value; 2]) -> &str {
    objects[0]["metadata"]["namespace"].as_str().unwrap_or_default()
}

pub(super) fn restore(job: &Job<'_>, args: &RestoreArgs) -> Result<(), CliError> {
    let [target, namespace] = [&args.from, &args.namespace].map(|name| name.as_deref().unwrap_or_default());
    let (repository, cluster): (Repository, Cluster) = (job.open(target)?, job.cluster()?);
    let filter = Filter {
        name: args.name.clone(),
        ..args.choice.filter()
    };
    let listed: Matches = repository.matches(None, &Filter::default()).map_err(to_cli_error)?;
    let mut reader: Reader<'_> = Reader::new(&repository);
    let found: Vec<Found> = newest(&mut reader, &listed, namespace, &filter, args).map_err(to_cli_error)?;
    check_without(&listed, &args.without, &found)?;
    let claims: Vec<Found> = one_for_each(found, &args.volumes)?;
    // A corrupt manifest is reported first, because it would also fail the later checks of groups.
    claims.iter().try_for_each(check_newest)?;
    let known: Vec<Binding> = reader.bindings(&listed, namespace).map_err(to_cli_error)?;
    let mut admitted: Vec<Binding> = known.clone();
    admitted.retain(|binding| filter.admits(&binding.id, Some(&binding.origin)));
    check_superseded(&claims, &admitted, &args.volumes)?;
    check_groups(&claims, is_manual_apart, manual_refusal)?;
    check_groups(&claims, is_instant_apart, instant_refusal)?;
    warn_of_omissions(&claims, &known);
    if claims.is_empty() {
        return Err(CliError::new(
            Kind::NotFound,
            format!("no BackupSchedule has made such a backup of namespace '{namespace}' at target '{target}'"),
            format!("`cairn backup list {target}` shows what there is"),
        ));
    }
    if !args.keep_existing {
        claims.iter().try_for_each(|found| check_unused(&cluster, &found.id))?;
    }
    for volume in &args.without {
        remark(&format!("volume {volume} is left out, as --without asks"));
    }
    let lacks: Vec<String> = claims.iter().filter_map(|found| found.lack.clone()).collect();
    let mut created: Vec<String> = Vec::new();
    let volumes: BTreeMap<BackupId, Volume> =
        provide(&cluster, &repository, &claims, args, &mut created).map_err(|error| after_changes(error, &created))?;
    let mut items: Vec<Value> = Vec::new();
    for found in claims {
        let description: String = found.describe();
        let [mut claim, mut volume]: [Value; 2] = found.objects;
        let new: String = restored_name(&found.id);
        if !args.no_wait {
            fill(&cluster, &repository, &volumes[&found.id], args)?;
        }
        remark(&description);
        claim["spec"]["volumeName"] = json!(new);
        volume["metadata"]["name"] = json!(new);
        volume["spec"]["csi"]["volumeHandle"] = json!(new);
        items.extend([volume, claim]);
    }
    job.output.show(&ObjectListView::new(items))?;
    lost::refuse(lacks, lost::RESTORED)
}

/// Returns the restored volume of each backup, without filling any. Volumes from an earlier run are checked before any
/// new one is created. Each creation is appended to `created`, for the error message after a failure.
fn provide(
    cluster: &Cluster,
    repository: &Repository,
    claims: &[Found],
    args: &RestoreArgs,
    created: &mut Vec<String>,
) -> Result<BTreeMap<BackupId, Volume>, CliError> {
    let mut volumes: BTreeMap<BackupId, Volume> = BTreeMap::new();
    let mut absent: VecDeque<&BackupId> = VecDeque::new();
    for found in claims {
        match cluster.volume(&restored_name(&found.id)) {
            Err(Error::NotFound(_)) => {
                let (named, inherited): (VolumeSpec, VolumeSpec) =
                    settings(&found.id, &found.settings, &args.settings.0);
                if cluster.may_lack_pool(&named, &inherited) {
                    absent.push_front(&found.id);
                } else {
                    absent.push_back(&found.id);
                }
            }
            there => {
                volumes.insert(found.id.clone(), accept(there.map_err(to_cli_error)?, found, args)?);
            }
        }
    }
    let target: &str = args.from.as_deref().unwrap_or_default();
    for id in absent {
        let new: String = restored_name(id);
        let made: Volume = create(cluster, repository, (target, id), &new, args)?;
        check_origin(&made, id)?;
        created.push(format!("created volume '{new}' without its data"));
        volumes.insert(id.clone(), made);
    }
    for found in claims {
        cluster
            .keep_sector_size(&volumes[&found.id], &found.labels)
            .map_err(to_cli_error)?;
    }
    Ok(volumes)
}

fn check_origin(volume: &Volume, backup: &BackupId) -> Result<(), CliError> {
    origin_of(volume)
        .filter(|origin| origin.backup == *backup)
        .map(drop)
        .ok_or_else(|| taken(&volume.name))
}

/// Accepts a volume that an earlier run has created, unless it lacks a setting that this run requests.
fn accept(there: Volume, found: &Found, args: &RestoreArgs) -> Result<Volume, CliError> {
    check_origin(&there, &found.id)?;
    let lacking: VolumeSpec = unmet(&there, &args.settings.0);
    if !args.keep_existing && !lacking.is_empty() {
        return Err(CliError::new(
            Kind::Conflict,
            format!(
                "volume '{}' of PVC {} exists, and does not have {lacking}",
                there.name,
                found.claim()
            ),
            "delete it to restore it with these settings, or go on with it as it is with --keep-existing",
        ));
    }
    remark(&format!(
        "PVC {}: volume {} already exists, and keeps its data",
        found.claim(),
        there.name
    ));
    check_resumed(there, &args.settings.0)
}

/// Refuses a `--without` name that matches no volume. A PVC's name, for example, would silently exclude nothing.
fn check_without(all: &Matches, without: &[String], found: &[Found]) -> Result<(), CliError> {
    let ids = all.candidates.iter().map(|one| &one.id).chain(all.missing.keys());
    let members = found.iter().flat_map(|found| &found.together);
    let known: BTreeSet<&String> = ids.map(|id| &id.volume).chain(members).collect();
    match without.iter().find(|volume| !known.contains(volume)) {
        None => Ok(()),
        Some(unknown) => Err(CliError::new(
            Kind::NotFound,
            format!("no backup names a volume '{unknown}', so nothing is restored"),
            "--without takes the name of a volume, as `cairn backup list` shows it, and not that of a PVC",
        )),
    }
}

/// Refuses to restore a PVC from a volume that a later one has replaced, unless `preferred` names that volume.
fn check_superseded(chosen: &[Found], admitted: &[Binding], preferred: &[String]) -> Result<(), CliError> {
    for found in chosen.iter().filter(|found| !preferred.contains(&found.id.volume)) {
        if let Some(later) = found.successor(admitted) {
            let (id, volume): (&BackupId, &String) = (&found.id, &found.id.volume);
            return Err(CliError::new(
                Kind::Conflict,
                format!(
                    "PVC {} would get {id}, although {later} of another volume is its newest backup, so nothing is restored",
                    found.claim()
                ),
                format!("add --without {volume} to leave the PVC out, or --volume {volume} to restore it from {id}"),
            ));
        }
    }
    Ok(())
}

/// Names each PVC that has backups and is not restored, or not from its latest volume, or not with all of its settings.
fn warn_of_omissions(chosen: &[Found], known: &[Binding]) {
    let mut seen: BTreeSet<&str> = chosen.iter().map(Found::claim).collect();
    for Binding { claim, id, origin } in known.iter().rev() {
        if seen.insert(claim.as_str()) {
            remark(&format!(
                "warning: PVC {claim} is not restored: its newest backup is {id} of cluster {}, at {}",
                origin.cluster,
                time_text(id.created_unix_s)
            ));
        }
    }
    for found in chosen {
        if let Some(what) = &found.left_out {
            remark(&format!("warning: PVC {} does not get back {what}", found.claim()));
        }
        if let Some(later) = found.successor(known) {
            remark(&format!(
                "warning: PVC {} gets {}, although {later} of another volume is its newest backup",
                found.claim(),
                found.id
            ));
        }
    }
}

/// Keeps one backup for each PVC, and fails if several volumes or clusters match. `preferred` are the volumes named
/// with `--volume`.
fn one_for_each(mut all: Vec<Found>, preferred: &[String]) -> Result<Vec<Found>, CliError> {
    if let Some(unknown) = preferred
        .iter()
        .find(|name| all.iter().all(|found| found.id.volume != **name))
    {
        return Err(CliError::new(
            Kind::NotFound,
            format!("volume '{unknown}' has no such backup of a PVC in this namespace"),
            "leave --volume out to see which volumes match",
        ));
    }
    let is_preferred = |found: &Found| preferred.contains(&found.id.volume);
    let decided: BTreeSet<String> = all
        .iter()
        .filter(|found| is_preferred(found))
        .map(|found| found.claim().to_owned())
        .collect();
    all.retain(|found| is_preferred(found) || !decided.contains(found.claim()));
    all.sort_by(|one, other| (one.claim(), one.id.created_unix_s).cmp(&(other.claim(), other.id.created_unix_s)));
    let has_rival = |found: &&Found| {
        all.iter().any(|other| {
            other.origin.cluster != found.origin.cluster || other.claim() == found.claim() && other.id != found.id
        })
    };
    let rivals: Vec<String> = all.iter().filter(has_rival).map(Found::describe).collect();
    if rivals.is_empty() {
        return Ok(all);
    }
    rivals.iter().for_each(|rival| remark(rival));
    Err(CliError::new(
        Kind::Conflict,
        "backups of several clusters or volumes match these PVCs, so nothing is restored",
        "choose with --cluster ID, --before TIME or --volume VOLUME",
    ))
}

fn restored_name(backup: &BackupId) -> String {
    format!("restored-{}", backup.session)
}

/// Refuses a volume from an earlier run that has been attached since, because it may differ from the backup. An
/// unfinished restore is resumed even then, because its clients wait for the data.
fn check_unused(cluster: &Cluster, backup: &BackupId) -> Result<(), CliError> {
    match cluster.volume(&restored_name(backup)) {
        Ok(there) if is_whole(&there) && was_attached(&there) => Err(CliError::new(
            Kind::Conflict,
            format!(
                "volume '{}' exists, and may have been written since its restore",
                there.name
            ),
            "go on with it as it is with --keep-existing, or delete it for the backup's content",
        )),
        Ok(_) | Err(Error::NotFound(_)) => Ok(()),
        Err(error) => Err(to_cli_error(error)),
    }
}

/// Refuses a backup that may not be its volume's newest.
fn check_newest(found: &Found) -> Result<(), CliError> {
    if let Some(corrupt) = &found.corrupt {
        return Err(CliError::new(
            Kind::Conflict,
            format!(
                "backup {corrupt} may be the newest of PVC {}, but its manifest is corrupt, so nothing is restored",
                found.claim()
            ),
            format!(
                "recover the manifest, delete that backup, or choose an earlier one with --before TIME or --name {}",
                found.id.name
            ),
        ));
    }
    Ok(())
}

/// Refuses the first pair of backups that would restore a group from two instants.
fn check_groups(
    all: &[Found],
    is_apart: fn(&Found, &Found) -> bool,
    refusal: fn(&Found, &Found) -> CliError,
) -> Result<(), CliError> {
    for found in all {
        if let Some(other) = all.iter().find(|other| is_apart(found, other)) {
            return Err(refusal(found, other));
        }
    }
    Ok(())
}

/// Whether a manual backup was made without another of its PVC's group. Equal names do not prove that they were made together.
fn is_manual_apart(found: &Found, other: &Found) -> bool {
    let Some(with_it) = &found.manual else { return false };
    (found.together.contains(&other.id.volume) || other.together.contains(&found.id.volume))
        && other.id != found.id
        && !(with_it.contains(&other.id.volume) && other.id.name == found.id.name)
}

fn manual_refusal(found: &Found, other: &Found) -> CliError {
    CliError::new(
        Kind::Conflict,
        format!(
            "PVCs {} and {} are a group, but the manual backup {} and {} are of different instants, so nothing is restored",
            found.claim(),
            other.claim(),
            found.id,
            other.id
        ),
        format!(
            "pass --scheduled to skip manual backups, choose an instant with --name or --before, or leave a volume out with --without {}",
            other.id.volume
        ),
    )
}

/// Whether another volume of a backup's group would be restored from a different instant.
fn is_instant_apart(found: &Found, other: &Found) -> bool {
    found.together.contains(&other.id.volume) && other.id.name != found.id.name
}

fn instant_refusal(found: &Found, other: &Found) -> CliError {
    CliError::new(
        Kind::Conflict,
        format!(
            "PVCs {} and {} were backed up as a group, but {} and {} are of different instants, so nothing is restored",
            found.claim(),
            other.claim(),
            found.id,
            other.id
        ),
        format!(
            "if PVC {} has left the group, pass --without {} to restore the others as of {}; --name {} takes the whole group back to {}, and restores other PVCs only from backups of that name",
            found.claim(),
            found.id.volume,
            time_text(other.id.created_unix_s),
            found.id.name,
            time_text(found.id.created_unix_s)
        ),
    )
}

/// Refuses the restore if all manifests of a volume are missing. Only a manifest names the PVC, so the volume may
/// belong to any of them.
fn check_missing(all: &Matches) -> Result<(), Error> {
    let volumes: BTreeSet<(&str, u64)> = all
        .candidates
        .iter()
        .filter_map(|one| Some(one.origin.as_ref()?.volume()))
        .collect();
    for (id, origin) in &all.missing {
        if !volumes.contains(&origin.volume()) {
            return Err(Error::Conflict(format!(
                "backup {id} may be of one of these PVCs, but its manifest is missing, so nothing is restored: recover the manifest, or pass --without {}",
                id.volume
            )));
        }
        remark(&format!("warning: {id} is left out: its manifest is missing"));
    }
    Ok(())
}

/// Refuses the restore if all manifests of a volume are corrupt, since the volume may belong to any PVC.
fn check_corrupt(corrupt: &[&BackupId], readable: &BTreeSet<&str>) -> Result<(), Error> {
    for id in corrupt {
        if !readable.contains(id.volume.as_str()) {
            return Err(Error::Conflict(format!(
                "backup {id} may be of one of these PVCs, but its manifest is corrupt, so nothing is restored: recover the manifest, or pass --without {}",
                id.volume
            )));
        }
        remark(&format!("warning: {id} is left out: its manifest is corrupt"));
    }
    Ok(())
}

/// Refuses to leave out a PVC all of whose backups lack a member of their group. `partial` has the PVC, the backup and that member.
fn check_partial(partial: &[(String, &BackupId, String)], found: &[Found]) -> Result<(), Error> {
    for (claim, id, absent) in partial {
        if found.iter().all(|found| found.claim() != claim) {
            // If the absent volume has other backups, then this PVC is the one that has left the group.
            let gone: &str = if found.iter().any(|found| found.id.volume == *absent) {
                &id.volume
            } else {
                absent
            };
            return Err(Error::Conflict(format!(
                "backup {id} of PVC {claim} lacks volume {absent} of its group, so nothing is restored: pass --without {gone} to restore the rest of the group"
            )));
        }
        remark(&format!(
            "warning: {id} is left out: not all volumes of its group have it"
        ));
    }
    Ok(())
}

/// Refuses to leave out PVCs that only manual backups name, unless a `preferred` volume is restored for them. `undescribed` has each
/// PVC with the newest of those backups.
fn check_undescribed(
    mut undescribed: Vec<(String, &BackupId)>,
    found: &[Found],
    preferred: &[String],
) -> Result<(), Error> {
    undescribed.retain(|(claim, _)| {
        !found
            .iter()
            .any(|found| found.claim() == claim && preferred.contains(&found.id.volume))
    });
    if undescribed.is_empty() {
        return Ok(());
    }
    let backups: Vec<String> = undescribed
        .iter()
        .map(|(claim, id)| format!("{id} of PVC {claim}"))
        .collect();
    Err(Error::Conflict(format!(
        "a manual backup cannot recreate its PVC, and no scheduled backup of the same volume does so for {}, so nothing is restored: {}",
        backups.join(", "),
        undescribed_remedies(&undescribed, found).join("; ")
    )))
}

/// The remedies for PVCs that have only manual backups. Excluding a PVC means excluding all of its volumes, and so also
/// any other PVC that would be restored from one of them.
fn undescribed_remedies(undescribed: &[(String, &BackupId)], found: &[Found]) -> Vec<String> {
    let mut claims: BTreeSet<&str> = undescribed.iter().map(|(claim, _)| claim.as_str()).collect();
    let rivals: Vec<&Found> = found.iter().filter(|found| claims.contains(found.claim())).collect();
    let ids = undescribed
        .iter()
        .map(|(_, id)| *id)
        .chain(rivals.iter().map(|rival| &rival.id));
    let volumes: BTreeSet<&str> = ids.map(|id| id.volume.as_str()).collect();
    let (omitted, rest): (Vec<&Found>, Vec<&Found>) = found
        .iter()
        .partition(|found| volumes.contains(found.id.volume.as_str()));
    claims.extend(omitted.into_iter().map(Found::claim));
    let mut remedies: Vec<String> =
        vec!["import each as a VolumeSnapshot (\"Restore one PVC from a backup\" in the manual)".to_owned()];
    if !rest.is_empty() {
        remedies.push(format!(
            "add --without {} to restore every PVC but {}",
            Vec::from_iter(volumes).join(" --without "),
            Vec::from_iter(claims).join(", ")
        ));
    }
    remedies.extend(rivals.into_iter().map(|rival| {
        format!(
            "or add --volume {} to restore PVC {} from {} of {} instead",
            rival.id.volume,
            rival.claim(),
            rival.id,
            time_text(rival.id.created_unix_s)
        )
    }));
    remedies
}

/// The newest of a volume's `manual` backups that is of a PVC in `namespace` and newer than the `chosen` one, with that PVC.
fn passed_over<'a>(
    manual: &[(&'a BackupId, Manifest)],
    chosen: Option<&Found>,
    namespace: &str,
) -> Option<(String, &'a BackupId)> {
    manual
        .iter()
        .take_while(|(id, _)| chosen.is_none_or(|chosen| chosen.id != **id))
        .find_map(|(id, manifest)| {
            let (own, claim): (String, String) = bindings::owner(manifest)?;
            (own == namespace).then_some((claim, *id))
        })
}

/// The newest backup of `volume` that contains its PVC's definition. The name and time in `own` are ignored.
fn description(reader: &mut Reader<'_>, listed: &Matches, volume: &str, own: &Filter) -> Result<Option<Found>, Error> {
    let any = Filter {
        name: None,
        before_unix_s: None,
        ..own.clone()
    };
    for Candidate { id, origin } in listed.candidates.iter().rev() {
        if id.volume == volume
            && any.admits(id, origin.as_ref())
            && let Some(manifest) = reader.manifest(id)?
            && let Some(objects) = cairn_backup::claims::stored(&manifest)
        {
            return Ok(Some(Found::new(id, &manifest, objects)));
        }
    }
    Ok(None)
}

/// Chooses the newest of a volume's `manual` backups that belongs to its PVC, or else the `described` backup. If the
/// filter has excluded every backup with the PVC's definition, one is searched for outside the filter.
fn prefer_manual(
    reader: &mut Reader<'_>,
    listed: &Matches,
    own: &Filter,
    manual: &[(&BackupId, Manifest)],
    described: Option<Found>,
) -> Result<Option<Found>, Error> {
    let first = |found: &Found| manual.iter().find_map(|(id, manifest)| found.with_manual(id, manifest));
    match (described, manual.first()) {
        (Some(described), _) => Ok(first(&described).or(Some(described))),
        (None, Some((id, _))) if own.name.is_some() || own.before_unix_s.is_some() => {
            Ok(description(reader, listed, &id.volume, own)?.as_ref().and_then(first))
        }
        (None, _) => Ok(None),
    }
}

/// The backups that `filter` admits, except those of the volumes in `without`.
fn narrowed(listed: &Matches, filter: &Filter, without: &[String]) -> Matches {
    let is_meant = |id: &BackupId, origin: Option<&Origin>| filter.admits(id, origin) && !without.contains(&id.volume);
    let mut all: Matches = listed.clone();
    all.candidates.retain(|one| is_meant(&one.id, one.origin.as_ref()));
    all.missing.retain(|id, origin| is_meant(id, Some(&*origin)));
    all
}

/// Finds the newest backup of each volume in the namespace, except those named with `--without`. A group backup counts
/// only if all of its volumes have it.
fn newest(
    reader: &mut Reader<'_>,
    listed: &Matches,
    namespace: &str,
    filter: &Filter,
    args: &RestoreArgs,
) -> Result<Vec<Found>, Error> {
    let without: &[String] = &args.without;
    let all: Matches = narrowed(listed, filter, without);
    check_missing(&all)?;
    let mut volumes: BTreeMap<(&str, (&str, u64)), Vec<&BackupId>> = BTreeMap::new();
    let mut names: BTreeSet<[&str; 3]> = BTreeSet::new();
    let (mut corrupt, mut readable): (Vec<&BackupId>, BTreeSet<&str>) = Default::default();
    for Candidate { id, origin } in &all.candidates {
        let Some(origin) = origin else {
            corrupt.push(id);
            continue;
        };
        volumes.entry((&id.volume, origin.volume())).or_default().push(id);
        names.insert([&origin.cluster, &id.volume, &id.name]);
    }
    let mut found: Vec<Found> = Vec::new();
    let mut partial: Vec<(String, &BackupId, String)> = Vec::new();
    let mut undescribed: Vec<(String, &BackupId)> = Vec::new();
    for ((_, (cluster, volume_id)), backups) in volumes {
        let (mut manual, mut described): (Vec<(&BackupId, Manifest)>, Option<Found>) = Default::default();
        for id in backups.into_iter().rev() {
            let Some(manifest) = reader.manifest(id)? else {
                corrupt.push(id);
                continue;
            };
            readable.insert(&id.volume);
            let Some(objects) = cairn_backup::claims::stored(&manifest) else {
                manual.extend((!args.scheduled).then_some((id, manifest)));
                continue;
            };
            let lacks_it =
                |volume: &&String| !without.contains(volume) && !names.contains(&[cluster, volume, &id.name]);
            match manifest.subject.together.iter().find(lacks_it) {
                Some(absent) if namespace_of(&objects) == namespace => {
                    partial.push((claim_of(&objects).to_owned(), id, absent.clone()));
                }
                _ => {
                    described = Some(Found::new(id, &manifest, objects));
                    break;
                }
            }
        }
        let own = Filter {
            cluster: Some(cluster.to_owned()),
            volume_id: Some(volume_id),
            ..filter.clone()
        };
        let chosen: Option<Found> = prefer_manual(reader, listed, &own, &manual, described)?;
        undescribed.extend(passed_over(&manual, chosen.as_ref(), namespace));
        let Some(mut chosen) = chosen.filter(|chosen| namespace_of(&chosen.objects) == namespace) else {
            continue;
        };
        let id: &BackupId = &chosen.id;
        // Fails if the name matches other backups too, or if the manifest of a newer backup is missing.
        reader.repository.choose_among(&all, &id.volume, &own)?;
        let is_newer = |other: &&&BackupId| other.volume == id.volume && other.created_unix_s >= id.created_unix_s;
        chosen.corrupt = corrupt.iter().find(is_newer).map(|id| (*id).clone());
        found.push(chosen);
    }
    check_corrupt(&corrupt, &readable)?;
    check_partial(&partial, &found)?;
    check_undescribed(undescribed, &found, &args.volumes).map(|()| found)
}
