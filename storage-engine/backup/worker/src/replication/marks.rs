//! Marks as labels. Each version has its own key, so a late update cannot replace a newer mark. The key also names the copy, since
//! another copy's epochs start again at 1.

use std::collections::BTreeMap;

use cairn_api::control::Volume;
use cairn_api::labels::{COPY, COPY_LEFT};
use cairn_backup_core::replication::{Holding, Mark};
use cairn_client::copies::{MARK_OWN, MARK_PREFIX};

const NO_ROUND: &str = "no-round";

pub(super) type Labels = BTreeMap<String, String>;

/// The copy that a volume is in, or was in last.
pub(super) fn copy_of(labels: &Labels) -> Option<&String> {
    labels.get(COPY_LEFT).or_else(|| labels.get(COPY))
}

/// Whether a worker has created the volume, and it has no round yet.
pub(super) fn is_empty(volume: &Volume) -> bool {
    let mut labels = volume.labels.iter();
    labels.any(|(key, value)| key.starts_with(MARK_PREFIX) && value == NO_ROUND)
}

fn prefix(copy: &str) -> String {
    format!("{MARK_PREFIX}{:.8}.", blake3::hash(copy.as_bytes()).to_hex().as_str())
}

pub(super) fn newest(labels: &Labels, copy: &str) -> Option<Mark> {
    let prefix: String = prefix(copy);
    let marks = labels.iter().filter_map(|(key, value)| {
        let (epoch, sequence): (&str, &str) = key.strip_prefix(&prefix)?.split_once('.')?;
        let holding: Holding = match value.as_str() {
            MARK_OWN => Holding::Own,
            NO_ROUND => Holding::Standby(None),
            _ => Holding::Standby(Some(value.clone())),
        };
        Some(Mark {
            version: (epoch.parse().ok()?, sequence.parse().ok()?),
            holding,
        })
    });
    marks.max_by_key(|mark| mark.version)
}

/// The update that removes the marks among these labels.
pub(super) fn clearing(labels: &Labels) -> Labels {
    labels
        .keys()
        .filter(|key| key.starts_with(MARK_PREFIX))
        .map(|key| (key.clone(), String::new()))
        .collect()
}

/// The update that adds a mark and removes older ones, unless it is not the newest.
pub(super) fn adding(labels: &Labels, copy: &str, mark: &Mark) -> Option<Labels> {
    let (epoch, sequence): (u64, u64) = mark.version;
    let value: &str = match &mark.holding {
        Holding::Own => MARK_OWN,
        Holding::Standby(name) => name.as_deref().unwrap_or(NO_ROUND),
    };
    let mut update: Labels = clearing(labels);
    update.insert(format!("{}{epoch}.{sequence}", prefix(copy)), value.to_owned());
    newest(labels, copy)
        .is_none_or(|known| known.version < mark.version)
        .then_some(update)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_that_land_late_leave_the_newest_mark() {
        let mark = |epoch: u64| Mark {
            version: (epoch, 3),
            holding: Holding::Standby(Some(format!("round-{epoch}"))),
        };
        let before: Labels = adding(&Labels::new(), "shop", &mark(1)).unwrap();
        let mut labels: Labels = before.clone();
        for (copy, epoch) in [("shop", 10), ("shop", 9), ("earlier", 99)] {
            labels.extend(adding(&before, copy, &mark(epoch)).unwrap());
            labels.retain(|_, value| !value.is_empty());
            assert_eq!(newest(&labels, "shop"), Some(mark(10)));
        }
        assert_eq!(adding(&labels, "shop", &mark(9)), None);
    }
}
