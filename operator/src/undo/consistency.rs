//! Refuses to revert PVCs that belong together to different points in time: a database's data would not match its WAL.

use cairn_api::history::{Point, UNDO_PREFIX};
use cairn_client::{Engines, Kind};

use super::request::refusal;
use super::reverts::Group;
use crate::context::Error;
use crate::crds::ClaimRevert;
use crate::snapshots;

/// Identifies the point in time that the revert targets of two PVCs share if they are crash-consistent. Equal names or
/// times do not prove that.
#[derive(PartialEq, Eq, Debug)]
enum Instant {
    /// The recovery points that were taken before the start of the pod with this tag.
    PodStart(u64),
    /// The undo snapshots of one request, which has detached all its volumes first.
    BeforeRevert(String),
    /// The members of the group snapshot with this id.
    Group(u64),
}

impl Instant {
    /// The point in time of a revert's target, if it can be shared. `together_id` is its group snapshot's id, or 0.
    fn of(target: &str, together_id: u64) -> Option<Self> {
        match Point::named(target) {
            _ if together_id != 0 => Some(Self::Group(together_id)),
            Some(point) => (point.tag != 0).then_some(Self::PodStart(point.tag)),
            None => target
                .starts_with(UNDO_PREFIX)
                .then(|| Self::BeforeRevert(target.to_owned())),
        }
    }
}

/// The first two PVCs that belong together, but whose targets are not known to be crash-consistent.
fn torn<'a>(
    targets: &[(&'a ClaimRevert, Option<Instant>)],
    belong_together: impl Fn(&str, &str) -> bool,
) -> Option<[&'a ClaimRevert; 2]> {
    for (place, (one, instant)) in targets.iter().enumerate() {
        for (other, theirs) in &targets[place + 1..] {
            if belong_together(&one.claim, &other.claim) && (instant.is_none() || instant != theirs) {
                return Some([*one, *other]);
            }
        }
    }
    None
}

/// Refuses a result of [`Group::plan`] that is not crash-consistent. `belong_together` takes the names of two PVCs, and
/// `consent` tells the user how to accept a difference.
pub(crate) async fn require_one(
    group: &Group<'_>,
    reverts: &[ClaimRevert],
    belong_together: impl Fn(&str, &str) -> bool,
    consent: &str,
) -> Result<(), Error> {
    if reverts.len() < 2 {
        return Ok(());
    }
    let mut targets: Vec<(&ClaimRevert, Option<Instant>)> = Vec::new();
    for (member, planned) in group.members.iter().zip(reverts) {
        // The plan gives a backup's snapshot a second name, under which it is in no group, so the requested name is
        // used.
        let name: &str = if member.unix_s.is_some() {
            &planned.snapshot
        } else {
            &member.to
        };
        let engines: Engines = group.pass.engines().await?;
        let together_id: u64 = snapshots::find(&engines, &planned.volume, name)
            .await?
            .map_or(0, |own| own.together_id);
        targets.push((planned, Instant::of(&planned.snapshot, together_id)));
    }
    let Some([one, other]) = torn(&targets, belong_together) else {
        return Ok(());
    };
    let [one, other]: [String; 2] =
        [one, other].map(|own| format!("{} of PVC {} ({})", own.snapshot, own.claim, own.time));
    Err(refusal(
        Kind::Precondition,
        format!("{one} and {other} were not taken at one instant, so a database on both may not recover"),
        format!("choose a group snapshot. If the PVCs are independent, or nothing wrote to them then, {consent}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_group_snapshot_a_pods_start_or_an_earlier_request_is_one_instant() {
        for (data, wal, is_torn) in [
            (("point-600", 0), ("point-600", 0), true),
            (("point-600-a1", 0), ("point-601-a1", 0), false),
            (("point-600-a1", 0), ("point-600-b2", 0), true),
            (("point-600-a1", 0), ("point-660", 0), true),
            (("noon", 7), ("noon", 7), false),
            (("noon", 7), ("noon", 8), true),
            (("noon", 0), ("noon", 0), true),
            (("noon", 7), ("point-660", 0), true),
            (("before-revert-a", 0), ("before-revert-a", 0), false),
            (("before-revert-a", 0), ("before-revert-b", 0), true),
        ] {
            let revert = ClaimRevert::default();
            let targets = [data, wal].map(|(target, together_id)| (&revert, Instant::of(target, together_id)));
            assert_eq!(torn(&targets, |_, _| true).is_some(), is_torn, "{data:?}, {wal:?}");
            assert!(torn(&targets, |_, _| false).is_none());
            assert!(torn(&targets[..1], |_, _| true).is_none());
        }
    }
}
