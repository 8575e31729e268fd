//! A volume's membership in a copy, as workers write it in labels and engines read it.

use std::collections::BTreeMap;

use cairn_api::labels::{COPY, COPY_CONFIGURED, COPY_LEASE, COPY_LEASE_OVER, COPY_LEFT, COPY_SALVAGED, COPY_UNMET};
use cairn_api::reserved::Owner;

use crate::reports::COPY_REPORT;

/// The start of the labels that mark what a member holds.
pub const MARK_PREFIX: &str = "cairn.storage/copy.";
/// The value of a mark for what the volume's own clients have written.
pub const MARK_OWN: &str = "own";
/// How many snapshots a member may have beside those of rounds. The rest of a volume's 1,000 is reserved for rounds and failovers.
pub const SNAPSHOTS_MAX: usize = 990;

/// Refuses a member that has, or is to get, so many snapshots that a failover could run out of them half way.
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
    let is_doubt = |(key, value): (&String, &String)| {
        key == COPY_LEFT || key.starts_with(COPY_SALVAGED) || (key.starts_with(MARK_PREFIX) && value != MARK_OWN)
    };
    labels.contains_key(COPY) && !labels.iter().any(is_doubt)
}

/// The update of labels that takes a volume out of a copy. Its marks stay, since a release needs them.
pub fn leaving(copy: &str) -> BTreeMap<String, String> {
    let removed = [
        COPY,
        COPY_LEASE,
        COPY_LEASE_OVER,
        COPY_REPORT,
        COPY_CONFIGURED,
        COPY_UNMET,
    ]
    .map(|key| (key, ""));
    let all = removed.into_iter().chain([(COPY_LEFT, copy)]);
    all.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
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
        let own: BTreeMap<String, String> = [(COPY, "shop@1"), ("cairn.storage/copy.1.2.0", MARK_OWN)]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        assert!(holds_own_writes(&own) && !holds_own_writes(&BTreeMap::new()));
        for key in ["cairn.storage/copy.1.1.7", "cairn.storage/copy-salvaged.1", COPY_LEFT] {
            let mut doubtful: BTreeMap<String, String> = own.clone();
            doubtful.insert(key.to_owned(), "no-round".to_owned());
            assert!(!holds_own_writes(&doubtful), "{key}");
        }
    }
}
