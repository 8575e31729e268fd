//! Finds the recovery points at which a workload's PVCs last left a revision.
//!
//! A rollout reaches PVCs one by one, and may stop halfway. The latest departure of any PVC marks the rollout that is undone. A PVC that
//! has been on the revision since before then stays as it is, whatever it went through earlier.

use cairn_api::control::{RevisionChange, Volume};
use cairn_api::notes::Rollout;

use crate::volume::rollout;

/// The history of the workload revisions that have used a volume.
pub(super) struct Trail {
    pub(super) changes: Vec<RevisionChange>,
    /// The revision of the volume's latest pod; empty if that is unknown.
    revision: String,
}

/// Why the recovery point at which a PVC left a revision is not known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Doubt {
    NeverLeft,
    /// A Job used the PVC shortly before this recovery point, and may have migrated its data.
    Job(u64),
    /// A pod of an unknown revision used the PVC after this recovery point.
    Gap(u64),
}

impl Trail {
    pub(super) fn of(volume: &Volume) -> Self {
        let known: Rollout = rollout::known(volume);
        let mut changes: Vec<RevisionChange> = volume.revision_changes.clone();
        changes.extend(rollout::unrecorded(volume, &known));
        Self {
            changes,
            revision: known.revision,
        }
    }

    /// The last change away from the revisions `target`, and all changes after it.
    fn since_leaving(&self, target: &[&str]) -> &[RevisionChange] {
        let leaves = |own: &RevisionChange| target.contains(&own.from.as_str()) && !target.contains(&own.to.as_str());
        &self.changes[self.changes.iter().rposition(leaves).unwrap_or(self.changes.len())..]
    }

    /// Whether one of these revisions has started at the recovery point `since` or later.
    pub(super) fn has_run(&self, revisions: &[&str], since: u64) -> bool {
        self.changes
            .iter()
            .any(|own| own.point >= since && revisions.contains(&own.to.as_str()))
    }

    /// Whether a volume that is on the revisions `target`, with no recorded departure, may have left them and come
    /// back. A departure goes missing if a pod is gone before it is recorded, or if the list has dropped it.
    fn may_have_returned(&self, target: &[&str], current: &str, latest: u64) -> bool {
        let Some(arrival) = self
            .changes
            .iter()
            .rposition(|own| !target.contains(&own.from.as_str()))
        else {
            return false;
        };
        let is_first_pod: bool = arrival == 0 && self.changes[0].from.is_empty();
        // If the template is back on the revision and no PVC has a departure, the time of the undone rollout is
        // unknown.
        let is_earlier: bool =
            self.changes[arrival].point < latest && (latest < u64::MAX || !target.contains(&current));
        !is_first_pod && !is_earlier
    }

    fn point(&self, target: &[&str], current: &str, latest: u64) -> Result<Option<u64>, Doubt> {
        let tail: &[RevisionChange] = self.since_leaving(target);
        let is_there: bool = target.contains(&self.revision.as_str());
        let Some(departure) = tail.first() else {
            let is_idle: bool =
                !["", current].contains(&self.revision.as_str()) && self.changes.iter().all(|own| own.point < latest);
            let stays: bool = if is_there {
                !self.may_have_returned(target, current, latest)
            } else {
                is_idle
            };
            return if stays { Ok(None) } else { Err(Doubt::NeverLeft) };
        };
        if is_there
            && tail
                .iter()
                .any(|own| target.contains(&own.to.as_str()) && own.point < latest)
        {
            return Ok(None);
        }
        let successors = tail[1..].iter().map(|own| &own.from).chain([&self.revision]);
        if tail
            .iter()
            .zip(successors)
            .any(|(own, next)| own.to.is_empty() || own.to != *next)
        {
            return Err(Doubt::Gap(departure.point));
        }
        if departure.after_job {
            return Err(Doubt::Job(departure.point));
        }
        Ok(Some(departure.point))
    }
}

/// For each volume's history, the recovery point at which it left the revisions `target`, or `None` if it needs no
/// revert.
pub(super) fn points(trails: &[Trail], target: &[&str], current: &str) -> Vec<Result<Option<u64>, Doubt>> {
    let departures = trails.iter().filter_map(|trail| trail.since_leaving(target).first());
    let latest: u64 = departures.map(|own| own.point).max().unwrap_or(u64::MAX);
    trails
        .iter()
        .map(|trail| trail.point(target, current, latest))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter is the revision that runs at the time of its position. `?` is an unknown one, and a capital follows a Job.
    fn trail(letters: &str) -> Trail {
        let (mut changes, mut revision): (Vec<RevisionChange>, String) = Default::default();
        for (point, letter) in (0..).zip(letters.chars()).filter(|(_, letter)| *letter != '.') {
            let to: String = letter.to_lowercase().filter(|letter| *letter != '?').collect();
            let from: String = std::mem::replace(&mut revision, to.clone());
            changes.push(RevisionChange {
                point,
                from,
                to,
                after_job: letter.is_uppercase(),
            });
        }
        Trail { changes, revision }
    }

    #[test]
    fn each_pvc_goes_back_to_the_same_rollout() {
        for (letters, current, expected) in [
            (["ab", "a.b"], "b", [Ok(Some(1)), Ok(Some(2))]),
            (["ab.a", "a.b.a"], "a", [Ok(Some(1)), Ok(Some(2))]),
            (["ab", "a"], "b", [Ok(Some(1)), Ok(None)]),
            (["ax.a.ba", "a.x.a"], "a", [Ok(Some(5)), Ok(None)]),
            (["xab", "x"], "b", [Ok(Some(2)), Ok(None)]),
            (["abc", "..b"], "c", [Ok(Some(1)), Err(Doubt::NeverLeft)]),
            (["axaB", "ax?b"], "b", [Err(Doubt::Job(3)), Err(Doubt::Gap(1))]),
            (["aba", "?ba"], "a", [Ok(Some(1)), Err(Doubt::NeverLeft)]),
            (["aba", "??a"], "a", [Ok(Some(1)), Err(Doubt::NeverLeft)]),
            (["?ba", "..a"], "a", [Err(Doubt::NeverLeft), Ok(None)]),
            (["?a.b", "?a"], "b", [Ok(Some(3)), Ok(None)]),
            (["xa", "xa"], "b", [Ok(None), Ok(None)]),
            (["a?b", ""], "b", [Err(Doubt::Gap(1)), Err(Doubt::NeverLeft)]),
        ] {
            assert_eq!(points(&letters.map(trail), &["a"], current), expected, "{letters:?}");
        }
    }
}
