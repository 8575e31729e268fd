//! Finds admitted work that makes no progress: a replica that joins or leaves, and the flattening of a clone.
//!
//! Such a volume is often healthy, so nothing else would name it. Progress is measured and not inferred from causes, so work is also
//! reported if it stops for a reason that is unknown here. The cause only decides how soon: without one, the work may be waiting for its
//! turn on a disk, or for a comparison of replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_api::units::ByteSize;
use cairn_core::event::Member;

use super::space;
use crate::catalogue::Catalogue;
use crate::group::Group;
use crate::indices::VolumeKey;
use crate::member_changes::MoveStep;
use crate::observation::{Observation, ReplicaReport};

/// How long work stands still before it is reported, if its cause is known. An engine restarts in less time.
const WITH_CAUSE: Duration = Duration::from_secs(20);
/// The same without a known cause, if no other work has advanced on its disks either.
const WITHOUT_CAUSE: Duration = Duration::from_secs(60);
/// The same for work that may be waiting for its turn, for the limit on rebuilds, or for a comparison.
const LONGEST: Duration = Duration::from_secs(600);
/// That is extended by a second for so much of the volume, since a comparison or a resumed transfer walks its whole map.
const WALKED_BYTES_PER_S: u64 = 1 << 30;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Key {
    Join(ReplicaId),
    Leave(ReplicaId),
    Flatten,
}

/// A move's step, and then a counter that rises with the copied data.
type Progress = (Option<MoveStep>, u128);

/// One piece of work, as one poll shows it.
struct Work {
    key: Key,
    /// The replica that joins or leaves.
    member: Option<Member>,
    progress: Progress,
}

/// The work that was in progress at the last poll.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// The highest progress of each, and when it was reached. A transfer that starts over does not advance.
    all: BTreeMap<(GroupId, Key), (Progress, Duration)>,
    /// The progress of each at the last poll. A transfer that has resumed counts from 0 again, and is not idle meanwhile.
    polled: BTreeMap<(GroupId, Key), Progress>,
    /// When work from or to each disk last advanced.
    advanced: BTreeMap<DiskId, Duration>,
}

fn work_of(seen: &Observation, group: &Group<'_>) -> Vec<Work> {
    let joining = group.changes.moves.iter().map(|own| {
        // A replica that has caught up follows the clients' writes, which brings its move no nearer to the end.
        let report: Option<&ReplicaReport> = seen.replicas.get(&own.joining.replica);
        let copied: u128 = report
            .filter(|_| own.step < MoveStep::Switch)
            .map_or(0, |it| it.progress);
        Work {
            key: Key::Join(own.joining.replica),
            member: Some(own.joining),
            progress: (Some(own.step), copied),
        }
    });
    let leaving = group.changes.departing.iter().map(|member| Work {
        key: Key::Leave(member.replica),
        member: Some(*member),
        progress: (Some(MoveStep::Switch), 0),
    });
    let flattening = group.volume.and_then(|volume| volume.reads_from()).map(|_| Work {
        key: Key::Flatten,
        member: None,
        progress: (None, seen.leader(group).map_or(0, |(_, own)| own.filled_bytes.into())),
    });
    joining.chain(leaving).chain(flattening).collect()
}

impl Stalls {
    pub(super) fn is_watching(&self) -> bool {
        !self.all.is_empty()
    }

    /// Whether a clone was created since the last poll.
    pub(super) fn misses_clone(&self, catalogue: &Catalogue) -> bool {
        catalogue.groups_with(VolumeKey::Dependent).any(|group| {
            group.volume.is_some_and(|volume| volume.reads_from().is_some())
                && !self.all.contains_key(&(group.id, Key::Flatten))
        })
    }

    /// Notes the progress of all work. Returns what has stalled in each group, what it waits for, and the way out.
    pub(super) fn find(
        &mut self,
        catalogue: &Catalogue,
        seen: &Observation,
        now: Duration,
    ) -> BTreeMap<GroupId, String> {
        let before: BTreeMap<(GroupId, Key), (Progress, Duration)> = std::mem::take(&mut self.all);
        let polled: BTreeMap<(GroupId, Key), Progress> = std::mem::take(&mut self.polled);
        self.advanced.retain(|_, at| now < *at + WITHOUT_CAUSE);
        let mut standing: Vec<(Group<'_>, Work, Duration)> = Vec::new();
        for group in catalogue.groups() {
            for work in work_of(seen, &group) {
                if polled
                    .get(&(group.id, work.key))
                    .is_some_and(|last| *last < work.progress)
                {
                    self.advanced
                        .extend(disks_of(seen, &group, &work).map(|disk| (disk, now)));
                }
                self.polled.insert((group.id, work.key), work.progress);
                let state: (Progress, Duration) = match before.get(&(group.id, work.key)).copied() {
                    Some(known) if known.0 < work.progress => (work.progress, now),
                    Some(known) if is_told_otherwise(catalogue, seen, &group, &work) => (known.0, now),
                    known => known.unwrap_or((work.progress, now)),
                };
                self.all.insert((group.id, work.key), state);
                let still: Duration = now.saturating_sub(state.1);
                if still >= WITH_CAUSE {
                    standing.push((group.clone(), work, still));
                }
            }
        }
        let told = |(group, work, still): (Group<'_>, Work, Duration)| {
            let may_queue: bool = work.progress.0 >= Some(MoveStep::Switch)
                || matches!(work.key, Key::Join(_)) && catalogue.rebuilds().bytes_per_s.is_some()
                || disks_of(seen, &group, &work).any(|disk| self.advanced.contains_key(&disk));
            let walk = Duration::from_secs(group.volume.map_or(0, |volume| volume.size_bytes) / WALKED_BYTES_PER_S);
            let is_overdue: bool = still >= if may_queue { LONGEST + walk } else { WITHOUT_CAUSE };
            let why: String = cause(catalogue, seen, &group, &work)
                .or_else(|| unexplained(catalogue, seen, &group).filter(|_| is_overdue))?;
            Some((
                group.id,
                format!("{} makes no progress, {why}", title(catalogue, &group, &work)),
            ))
        };
        standing.into_iter().rev().filter_map(told).collect()
    }
}

/// The disks that the work reads from and writes to.
fn disks_of(seen: &Observation, group: &Group<'_>, work: &Work) -> impl Iterator<Item = DiskId> + use<> {
    let leader: Option<Member> = seen.leader(group).map(|(leader, _)| leader);
    [leader, work.member].into_iter().flatten().map(|member| member.disk)
}

/// Whether the work is not expected to advance, for a reason that is a problem of its own or needs no action.
fn is_told_otherwise(catalogue: &Catalogue, seen: &Observation, group: &Group<'_>, work: &Work) -> bool {
    seen.leader(group).is_none()
        || !group.changes.set_aside.is_empty()
        || catalogue.is_only_binned(group.id)
        || matches!(work.key, Key::Join(_)) && catalogue.rebuilds().is_paused
}

fn title(catalogue: &Catalogue, group: &Group<'_>, work: &Work) -> String {
    let name: String = catalogue.group_name(group.id);
    let node: String = work.member.map(|own| catalogue.node_name(own.node)).unwrap_or_default();
    match work.key {
        Key::Join(_) => format!("the new replica of {name} on {node}"),
        Key::Leave(_) => format!("the removal of the replica of {name} on {node}"),
        Key::Flatten => format!("the flattening of {name}"),
    }
}

/// What the work waits for and the way out, if a poll shows that.
fn cause(catalogue: &Catalogue, seen: &Observation, group: &Group<'_>, work: &Work) -> Option<String> {
    let (written, bytes, source): (Vec<Member>, u64, Option<Group<'_>>) = match work.key {
        Key::Flatten => (
            group.members.iter().copied().filter(|own| !own.is_witness()).collect(),
            space::unfilled_bytes(catalogue, seen, group),
            group.volume.and_then(|volume| catalogue.group(volume.reads_from()?)),
        ),
        Key::Join(_) if work.progress.0 < Some(MoveStep::Switch) => {
            (Vec::from_iter(work.member), 0, Some(group.clone()))
        }
        Key::Join(_) | Key::Leave(_) => return missing_member(catalogue, seen, group, work),
    };
    let is_short = |member: &&Member| {
        let reserve: u64 = seen.capacities.get(&member.disk).map_or(0, |capacity| capacity / 10);
        seen.free_bytes(member.disk)
            .is_some_and(|free| free < bytes.max(reserve))
            || seen.replicas.get(&member.replica).is_some_and(|own| own.lacks_room)
    };
    if let Some(member) = written.iter().find(is_short) {
        return Some(format!(
            "since its disk on {} has only {} free: delete or trim data there, or enlarge that disk",
            catalogue.node_name(member.node),
            ByteSize(seen.free_bytes(member.disk).unwrap_or(0))
        ));
    }
    if let Some(source) = source.filter(|source| seen.leader(source).is_some_and(|(_, own)| own.has_lost_blocks)) {
        let name: String = catalogue.group_name(source.id);
        return Some(format!("and {name} has lost blocks: see `cairn runbook BlocksLost`"));
    }
    missing_member(catalogue, seen, group, work)
}

/// Names a replica that the work needs, and that is offline or behind.
fn missing_member(catalogue: &Catalogue, seen: &Observation, group: &Group<'_>, work: &Work) -> Option<String> {
    let has_witness: bool = group.members.iter().any(Member::is_witness);
    let newcomer: Option<Member> = work
        .member
        .filter(|own| matches!(work.key, Key::Join(_)) && !seen.serves(own.disk));
    let is_needed = |own: &Member| match work.key {
        Key::Flatten => has_witness && !own.is_witness(),
        Key::Join(_) | Key::Leave(_) => {
            work.progress.0 >= Some(MoveStep::Switch) && !group.changes.is_leaving(own.replica)
        }
    };
    let mut needed = newcomer
        .into_iter()
        .chain(group.members.iter().copied().filter(is_needed));
    let (member, trouble): (Member, &str) = needed.find_map(|own| Some((own, seen.trouble(group, &own)?)))?;
    let node: String = catalogue.node_name(member.node);
    let effect: &str = match work.key {
        Key::Flatten => ", and the witness's space is left to writes",
        Key::Join(_) | Key::Leave(_) => "",
    };
    let remedy: String = match seen.serves(member.disk) {
        true => "it goes on when that replica is up to date".to_owned(),
        false if catalogue.is_written_off(member.disk) => "it goes on when that replica is rebuilt".to_owned(),
        false => format!("bring that node back, or run `cairn cluster remove {node}`"),
    };
    Some(format!("since the replica on {node} {trouble}{effect}: {remedy}"))
}

/// The advice for work whose cause no poll shows.
fn unexplained(catalogue: &Catalogue, seen: &Observation, group: &Group<'_>) -> Option<String> {
    let node: String = catalogue.node_name(seen.leader(group)?.0.node);
    Some(format!(
        "although its disks have space: check the log of the leader's engine on {node}, and its links to the other replicas"
    ))
}
