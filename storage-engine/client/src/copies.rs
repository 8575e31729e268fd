//! A volume's membership in a copy, as workers write it in labels and engines read it.

use std::collections::BTreeMap;

use cairn_api::notes::{COPY_MARKS, COPY_SALVAGED, MARK_OWN, copy_of};
use cairn_api::reserved::Owner;

/// How many snapshots a member may have beside those of rounds. The rest of a volume's 1,000 is reserved for rounds and failovers.
pub const SNAPSHOTS_MAX: usize = 990;

/// Refuses a member of a copy whose snapshots, with `more` new ones, would leave too few slots for a failover.
pub fn check_snapshots<'a>(volume: &str, names: impl Iterator<Item = &'a str>, more: usize) -> Result<(), String> {
    let is_round = |name: &&str| matches!(Owner::of(name), Owner::Round | Owner::PartialRound);
    match names.filter(|name| !is_round(name)).count() {
        count if count + more <= SNAPSHOTS_MAX => Ok(()),
        count => Err(format!(
            "volume '{volume}' has {count} snapshots, and a member of a copy may have {SNAPSHOTS_MAX}, since a failover needs the others: delete some first"
        )),
    }
}

/// Whether a volume is a member into which no round was written since its clients last had it. A worker marks a volume before it writes.
pub fn holds_own_writes(labels: &BTreeMap<String, String>) -> bool {
    copy_of(labels).is_some()
        && COPY_SALVAGED.members(labels).next().is_none()
        && COPY_MARKS.members(labels).all(|(_, mark)| mark == MARK_OWN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_do_not_count_for_a_members_snapshots() {
        let names = |count: usize| std::iter::repeat_n("nightly", count).chain(["copy-1-2-0123456789abcdef"]);
        assert_eq!(check_snapshots("db", names(989), 1), Ok(()));
        assert_eq!(check_snapshots("db", names(990), 0), Ok(()));
        assert!(check_snapshots("db", names(990), 1).is_err_and(|why| why.contains("has 990 snapshots")));
    }

    #[test]
    fn any_sign_of_a_round_outweighs_a_mark_of_own_writes() {
        let own: BTreeMap<String, String> = [("cairn.storage/copy", "shop@1"), ("cairn.storage/copy.1.2.0", MARK_OWN)]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        assert!(holds_own_writes(&own) && !holds_own_writes(&BTreeMap::new()));
        for key in [
            "cairn.storage/copy.1.1.7",
            "cairn.storage/copy-salvaged.1",
            "cairn.storage/copy-left",
        ] {
            let mut doubtful: BTreeMap<String, String> = own.clone();
            doubtful.insert(key.to_owned(), "no-round".to_owned());
            assert!(!holds_own_writes(&doubtful), "{key}");
        }
    }
}
