//! Lists the volumes of a disk, and finds the one that a name or number means.
//!
//! A word matches every volume that any copy of the catalogue calls so, and the volume of that number. If it matches more than one,
//! it is refused: also if only one of them is on this disk, which may be a deleted volume whose name was used again.

use std::collections::BTreeSet;
use std::path::Path;

use cairn_api::history::Point;
use cairn_api::ids::{GroupId, ReplicaId, SnapshotId};
use cairn_api::reserved::Owner;
use cairn_api::state::{Content, Operation, State};
use cairn_api::units::{BLOCK_BYTES, ByteSize, Lba};
use cairn_catalogue::{SnapshotRecord, VolumeRecord};
use cairn_client::copies::holds_own_writes;
use cairn_client::{Failure, Kind};
use cairn_export::{History, Image, Piece, Region};
use serde::Serialize;

use super::catalogues::Catalogues;

const RISK_OF_VOLUME: &str = "this is one replica. It has every write that it acknowledged, but may lack the last writes that the \
     other replicas acknowledged without it, and may have some that were still in progress";
const RISK_OF_SNAPSHOT: &str =
    "this is one replica, which may lack the volume's last acknowledged writes; a snapshot that it has is complete";
const RISK_OF_PARTIAL: &str =
    "a copy took this snapshot while it applied a round, so it may be a mixture of two rounds";
const RISK_OF_UNNAMED: &str = "this is a standby, and no catalogue names its last snapshot, so it may be a mixture of two rounds: give \
     --catalogue to be sure";
const RISK_OF_FENCED: &str = "the catalogue says that this is a fenced primary, with its clients' writes. If that catalogue is older than \
     the disk, the volume may have become a standby since, and be a mixture of two rounds";
const NAME_A_CATALOGUE: &str =
    "give a number, or --catalogue with the data_dir of any engine or a disk with a member of the meta group";

/// A volume of which the disk has a replica.
#[derive(Serialize)]
pub(super) struct Volume {
    volume_id: GroupId,
    name: Option<String>,
    region: u8,
    size_bytes: u64,
    /// `None` if no catalogue was found.
    encrypted: Option<bool>,
    deleted: bool,
    snapshots: Vec<Snapshot>,
}

#[derive(Serialize)]
struct Snapshot {
    snapshot_id: SnapshotId,
    name: Option<String>,
    size_bytes: u64,
}

/// The volumes and snapshots on a disk.
#[derive(Serialize)]
pub(super) struct Contents<'a> {
    path: &'a Path,
    volumes: Vec<Volume>,
    #[serde(skip)]
    regions: &'a [Region<'a>],
    #[serde(skip)]
    catalogues: &'a Catalogues,
}

/// The volume or snapshot that is exported.
pub(super) struct Choice<'a> {
    pub(super) group: GroupId,
    pub(super) image: Image<'a>,
    pub(super) title: String,
    /// The warning that applies to every export of this kind.
    pub(super) risk: &'static str,
    pub(super) caveats: Vec<String>,
    /// The largest size that a catalogue gives the volume; none for a snapshot.
    pub(super) catalogued_bytes: Option<u64>,
}

/// Whether the user's `word` selects the volume or snapshot with this id and name.
fn means(word: &str, id: u64, name: Option<&str>) -> bool {
    match word.split_once(':') {
        Some(("id", number)) => number.parse() == Ok(id),
        Some(("name", text)) => name == Some(text),
        _ => name == Some(word) || word.parse() == Ok(id),
    }
}

fn title(kind: &str, id: u64, name: Option<&str>) -> String {
    name.map_or_else(
        || format!("{kind} id:{id}"),
        |name| format!("{kind} '{name}' (id:{id})"),
    )
}

impl Volume {
    fn new(region: u8, group: GroupId, history: &History, catalogues: &Catalogues) -> Self {
        let snapshot = |own: &cairn_export::Snapshot| {
            let record: Option<&SnapshotRecord> = catalogues
                .all
                .iter()
                .find_map(|copy| copy.snapshots.get(&(group, own.id)));
            Snapshot {
                snapshot_id: own.id,
                name: record
                    .map(|record| record.name.clone())
                    .or_else(|| Point::of(own.id).map(Point::name)),
                size_bytes: own.size_blocks * BLOCK_BYTES,
            }
        };
        let records = || catalogues.records(group);
        Self {
            volume_id: group,
            name: records().next().map(|record| record.name.clone()),
            region,
            size_bytes: history.size_blocks() * BLOCK_BYTES,
            encrypted: catalogues.is_encrypted(group),
            deleted: records().any(|record| record.hidden || record.deleting)
                || catalogues.all.iter().any(|copy| copy.is_forgotten(group)),
            snapshots: history.snapshots().iter().map(snapshot).collect(),
        }
    }

    fn title(&self) -> String {
        title("volume", self.volume_id.get(), self.name.as_deref())
    }
}

impl<'a> Contents<'a> {
    pub(super) fn new(path: &'a Path, regions: &'a [Region<'a>], catalogues: &'a Catalogues) -> Self {
        let of_region = |region: &'a Region<'a>| {
            let replicas = region
                .replicas
                .values()
                .filter(|replica| replica.group != GroupId::META);
            replicas.map(|replica| Volume::new(region.number(), replica.group, &replica.history(), catalogues))
        };
        Self {
            path,
            volumes: regions.iter().flat_map(of_region).collect(),
            regions,
            catalogues,
        }
    }

    /// The listing as human-readable text.
    pub(super) fn text(&self) -> String {
        let mut text = format!(
            "{} has{}",
            self.path.display(),
            if self.volumes.is_empty() { " no volume" } else { ":" }
        );
        for volume in &self.volumes {
            text += &format!("\n  {}, {}", volume.title(), ByteSize(volume.size_bytes));
            if self.regions.len() > 1 {
                text += &format!(", in region {}", volume.region);
            }
            text += if volume.encrypted == Some(true) {
                ", encrypted"
            } else {
                ""
            };
            text += if volume.deleted { ", deleted" } else { "" };
            for own in &volume.snapshots {
                let title: String = title("snapshot", own.snapshot_id.get(), own.name.as_deref());
                text += &format!("\n    {title}, {}", ByteSize(own.size_bytes));
            }
        }
        if self.regions.iter().any(|region| region.has_gaps) {
            text += "\nIts log is corrupt, so later writes may be missing.";
        }
        text
    }

    fn refuse(&self, kind: Kind, what: &str, remedy: &str) -> Failure {
        Failure::new(kind, format!("{what}. {}", self.text()), remedy)
    }

    pub(super) fn choose(&self, words: &str, region: Option<u8>) -> Result<Choice<'a>, Failure> {
        let (word, snapshot): (&str, Option<&str>) = words
            .split_once('@')
            .map_or((words, None), |(word, rest)| (word, Some(rest)));
        self.refuse_sleeper(word)?;
        let volume: &Volume = self.replica(self.group(word)?, region)?;
        let snapshot: Option<&Snapshot> = snapshot.map(|word| self.snapshot(volume, word)).transpose()?;
        let (group, region): (GroupId, &'a Region<'a>) = (volume.volume_id, &self.regions[usize::from(volume.region)]);
        let doubt: Option<&str> = match snapshot {
            Some(own) => (own.name.as_deref().map(Owner::of) == Some(Owner::PartialRound)).then_some(RISK_OF_PARTIAL),
            None => self.admit_present_content(region, volume)?,
        };
        let image: Option<Image<'a>> = region.image(group, snapshot.map(|own| own.snapshot_id));
        let sizes = self.catalogues.records(group).map(|record| record.size_bytes);
        let catalogued_bytes: Option<u64> = sizes.max().filter(|_| snapshot.is_none());
        let mut caveats: Vec<String> = Vec::from_iter(doubt.map(str::to_owned));
        caveats.extend(volume.deleted.then(|| "the volume was deleted".to_owned()));
        let copies = self.catalogues.all.iter();
        let newest = copies
            .filter_map(|copy| Some((copy.applied, copy.volumes.get(&group)?)))
            .max_by_key(|(applied, _)| *applied);
        let own: Option<ReplicaId> = region.replicas.get(&group).map(|replica| replica.id);
        if newest.is_some_and(|(_, record)| record.members_and_coming().all(|member| Some(member.replica) != own)) {
            caveats.push(
                "the catalogue does not list this replica. If it was replaced, it lacks all that was written since"
                    .to_owned(),
            );
        }
        if let Some(bytes) = catalogued_bytes.filter(|bytes| *bytes > volume.size_bytes) {
            caveats.push(format!(
                "the volume was expanded to {}, which this replica does not record",
                ByteSize(bytes)
            ));
        }
        let of_snapshot =
            |own: &Snapshot| format!("{} of ", title("snapshot", own.snapshot_id.get(), own.name.as_deref()));
        Ok(Choice {
            group,
            image: image.ok_or_else(|| self.refuse(Kind::NotFound, &format!("'{words}' is not on this disk"), ""))?,
            title: snapshot.map(of_snapshot).unwrap_or_default() + &volume.title(),
            risk: if snapshot.is_some() {
                RISK_OF_SNAPSHOT
            } else {
                RISK_OF_VOLUME
            },
            caveats,
            catalogued_bytes,
        })
    }

    /// Refuses a volume that is archived in a backup. The catalogue may have missed its recall, so a replica with any
    /// data is accepted.
    fn refuse_sleeper(&self, word: &str) -> Result<(), Failure> {
        let newest = self.catalogues.all.iter().max_by_key(|copy| copy.applied);
        let is_meant = |own: &&VolumeRecord| {
            own.policy.tier.is_asleep && !own.deleting && means(word, own.group.get(), Some(&own.name))
        };
        let Some(record) = newest
            .into_iter()
            .flat_map(|copy| copy.visible_volumes())
            .find(is_meant)
        else {
            return Ok(());
        };
        let has_data = |image: Image<'_>| {
            let mut stop = |_: Lba, piece: Piece| matches!(piece, Piece::Lost(_)).then_some(()).ok_or(());
            image.read(&mut stop).is_err()
        };
        if self
            .regions
            .iter()
            .filter_map(|region| region.image(record.group, None))
            .any(has_data)
        {
            return Ok(());
        }
        let backup: &str = record.origin.as_ref().map_or("", |origin| &origin.name);
        Err(self.refuse(
            Kind::Precondition,
            &format!(
                "volume '{}' sleeps in the backup {backup}, which has its data",
                record.name
            ),
            &format!("add that target in any cluster, and run `cairn backup restore {backup} NAME`"),
        ))
    }

    fn group(&self, word: &str) -> Result<GroupId, Failure> {
        let here = self
            .volumes
            .iter()
            .filter(|own| means(word, own.volume_id.get(), own.name.as_deref()));
        let records = self.catalogues.all.iter().flat_map(|copy| copy.visible_volumes());
        let named = records.filter(|record| !record.deleting && means(word, record.group.get(), Some(&record.name)));
        let groups: BTreeSet<GroupId> = here
            .map(|own| own.volume_id)
            .chain(named.map(|record| record.group))
            .collect();
        match Vec::from_iter(groups).as_slice() {
            [only] => Ok(*only),
            [] if self.volumes.iter().any(|own| own.name.is_none()) => Err(self.refuse(
                Kind::NotFound,
                &format!("no volume is known as '{word}', and no catalogue was found that names all of this disk's"),
                NAME_A_CATALOGUE,
            )),
            [] => Err(self.refuse(
                Kind::NotFound,
                &format!("there is no volume '{word}'"),
                "give one of these names or numbers",
            )),
            several => {
                let ids: String = Vec::from_iter(several.iter().map(|group| format!("id:{group}"))).join(" or ");
                Err(self.refuse(
                    Kind::Usage,
                    &format!("'{word}' may mean several volumes"),
                    &format!("write {ids}"),
                ))
            }
        }
    }

    fn replica(&self, group: GroupId, region: Option<u8>) -> Result<&Volume, Failure> {
        let is_meant = |own: &&Volume| own.volume_id == group && region.is_none_or(|region| region == own.region);
        match Vec::from_iter(self.volumes.iter().filter(is_meant)).as_slice() {
            [only] => Ok(only),
            [] => {
                let name: Option<&str> = self.catalogues.records(group).next().map(|record| record.name.as_str());
                let place: String =
                    region.map_or_else(|| "on this disk".to_owned(), |region| format!("in region {region}"));
                let has: &str = match self.regions.iter().any(|own| own.witnesses.contains(&group)) {
                    true => "only its witness, without its data,",
                    false => "no replica",
                };
                let what = format!("{} has {has} {place}", title("volume", group.get(), name));
                Err(self.refuse(Kind::NotFound, &what, &self.places_of(group)))
            }
            [first, ..] => Err(self.refuse(
                Kind::Usage,
                &format!("several regions have a replica of {}", first.title()),
                "choose one with --region",
            )),
        }
    }

    /// Advice that names the disks on which the catalogues have the volume's replicas.
    fn places_of(&self, group: GroupId) -> String {
        let mut places: BTreeSet<String> = BTreeSet::new();
        for copy in &self.catalogues.all {
            for replica in copy
                .volumes
                .get(&group)
                .into_iter()
                .flat_map(VolumeRecord::data_replicas)
            {
                let disk: String = copy
                    .disk(replica.disk)
                    .map_or_else(|| replica.disk.to_string(), |disk| disk.path.clone());
                places.insert(format!("{}:{disk}", copy.node_name(replica.node)));
            }
        }
        match places.is_empty() {
            true => "leave out --region".to_owned(),
            false => format!("export it from {}", Vec::from_iter(places).join(" or ")),
        }
    }

    /// Refuses content that is a mixture of two instants, and names a snapshot instead. Returns a caveat if it cannot tell.
    fn admit_present_content(&self, region: &'a Region<'a>, volume: &Volume) -> Result<Option<&'static str>, Failure> {
        let Some(history) = region.replicas.get(&volume.volume_id).map(|replica| replica.history()) else {
            return Ok(None);
        };
        let is_same = |own: &Snapshot| {
            let images = region
                .image(volume.volume_id, None)
                .zip(region.image(volume.volume_id, Some(own.snapshot_id)));
            images.is_some_and(|(now, then)| now.is_same_as(&then))
        };
        let newest = |owner: Owner| {
            volume
                .snapshots
                .iter()
                .rfind(|own| own.name.as_deref().map(Owner::of) == Some(owner))
        };
        let round: Option<&Snapshot> = newest(Owner::Round);
        // A volume that is being archived is fenced too, after its backup.
        let complete: [Option<&Snapshot>; 2] = [round.or_else(|| newest(Owner::Backup)), newest(Owner::Diverged)];
        let unnamed: Option<&Snapshot> = volume.snapshots.last().filter(|own| own.name.is_none());
        let (content, what, remedy): (Content, &str, String) = match history.revert_target() {
            Some(id) => (
                Content::Reverting,
                "a revert",
                format!("add @id:{id} for the content that it was to get"),
            ),
            None if !history.is_standby() || complete.into_iter().flatten().any(is_same) => Default::default(),
            None if self.is_fenced_primary(volume, round) => return Ok(Some(RISK_OF_FENCED)),
            None if unnamed.is_some_and(is_same) => return Ok(Some(RISK_OF_UNNAMED)),
            None => {
                let remedy: String = match (round, unnamed) {
                    (Some(last), _) => format!("add @id:{} for its last complete round", last.snapshot_id),
                    (None, Some(_)) => format!("export the snapshot of its last complete round: {NAME_A_CATALOGUE}"),
                    (None, None) => {
                        "it has no complete round: export the copy's primary, or restore a backup".to_owned()
                    }
                };
                (Content::ApplyingRound, "a round, as the standby of a copy", remedy)
            }
        };
        match (State {
            content,
            ..State::default()
        })
        .admit(Operation::DiskExport, "")
        {
            Ok(_) => Ok(None),
            Err(_) => Err(self.refuse(
                Kind::Precondition,
                &format!("{} was in the middle of {what}", volume.title()),
                &remedy,
            )),
        }
    }

    /// Whether the newest catalogue says that no sync round was written into the volume. It counts only if it knows the
    /// replica's snapshots, and the replica has the last round: a replica that lags behind a promotion has half a
    /// round.
    fn is_fenced_primary(&self, volume: &Volume, round: Option<&Snapshot>) -> bool {
        let group: GroupId = volume.volume_id;
        let Some(newest) = self.catalogues.all.iter().max_by_key(|copy| copy.applied) else {
            return false;
        };
        let is_known = |own: &Snapshot| {
            Point::of(own.snapshot_id).is_some()
                || newest
                    .cluster
                    .as_ref()
                    .is_some_and(|cluster| own.snapshot_id < cluster.next_snapshot)
        };
        let record: Option<&VolumeRecord> = newest.volumes.get(&group);
        // Without a round to compare, the replica may not have applied the volume's release from its copy.
        let is_comparable = |record: &&VolumeRecord| round.is_some() || record.policy.protection.rewrite.is_none();
        record
            .filter(is_comparable)
            .is_some_and(|record| holds_own_writes(&record.policy.labels))
            && newest.last_round(group).map(|last| last.id) == round.map(|own| own.snapshot_id)
            && volume.snapshots.iter().all(is_known)
    }

    fn snapshot<'v>(&self, volume: &'v Volume, word: &str) -> Result<&'v Snapshot, Failure> {
        let kept: Option<SnapshotId> = self
            .catalogues
            .all
            .iter()
            .find_map(|copy| Some(copy.keepable(volume.volume_id, word)?.id));
        let is_meant =
            |own: &&Snapshot| kept == Some(own.snapshot_id) || means(word, own.snapshot_id.get(), own.name.as_deref());
        let records = self
            .catalogues
            .all
            .iter()
            .flat_map(|copy| copy.snapshots_of(volume.volume_id));
        let named = records.filter(|record| !record.hidden && means(word, record.id.get(), Some(&record.name)));
        let here = volume.snapshots.iter().filter(is_meant).map(|own| own.snapshot_id);
        let ids: BTreeSet<SnapshotId> = here.chain(named.map(|record| record.id)).collect();
        match volume.snapshots.iter().find(is_meant) {
            Some(only) if ids.len() == 1 => Ok(only),
            Some(_) => {
                let ids: String = Vec::from_iter(ids.iter().map(|id| format!("@id:{id}"))).join(" or ");
                Err(self.refuse(
                    Kind::Usage,
                    &format!("'{word}' may mean several snapshots"),
                    &format!("write {ids}"),
                ))
            }
            None => {
                let is_any_unnamed: bool = volume.snapshots.iter().any(|own| own.name.is_none());
                let remedy: &str = if is_any_unnamed {
                    NAME_A_CATALOGUE
                } else {
                    "give one of these, or try another replica"
                };
                Err(self.refuse(
                    Kind::NotFound,
                    &format!("this replica of {} has no snapshot '{word}'", volume.title()),
                    remedy,
                ))
            }
        }
    }
}
