//! Stores a volume's replication marks as labels. Each version has its own key, so a late update cannot replace a newer
//! mark. The key also names the copy, since another copy's epochs start again at 1.

use cairn_api::control::Volume;
use cairn_api::notes::{COPY_MARKS, LabelMap, MARK_NO_ROUND, MARK_OWN, short};
use cairn_backup_core::replication::{Holding, Mark};

use crate::last_backup::Labels;

/// Whether the volume is a newly created standby that has not received a round yet.
pub(super) fn is_empty(volume: &Volume) -> bool {
    COPY_MARKS
        .members(&volume.labels)
        .any(|(_, mark)| mark == MARK_NO_ROUND)
}

fn prefix(copy: &str) -> String {
    short(blake3::hash(copy.as_bytes())) + "."
}

pub(super) fn newest<'a>(labels: impl LabelMap<'a>, copy: &str) -> Option<Mark> {
    let prefix: String = prefix(copy);
    let marks = COPY_MARKS.members(labels).filter_map(|(suffix, value)| {
        let (epoch, sequence): (&str, &str) = suffix.strip_prefix(&prefix)?.split_once('.')?;
        let holding: Holding = match value {
            MARK_OWN => Holding::Own,
            MARK_NO_ROUND => Holding::Standby(None),
            _ => Holding::Standby(Some(value.to_owned())),
        };
        Some(Mark {
            version: (epoch.parse().ok()?, sequence.parse().ok()?),
            holding,
        })
    });
    marks.max_by_key(|mark| mark.version)
}

/// The label update that adds a mark and removes older ones. `None` if the volume has the same or a newer version.
pub(super) fn adding<'a>(labels: impl LabelMap<'a>, copy: &str, mark: &Mark) -> Option<Labels> {
    let (epoch, sequence): (u64, u64) = mark.version;
    let value: &str = match &mark.holding {
        Holding::Own => MARK_OWN,
        Holding::Standby(name) => name.as_deref().unwrap_or(MARK_NO_ROUND),
    };
    let mut update: Labels = COPY_MARKS.clear(labels, |_, _| true);
    update.extend([COPY_MARKS.of(format!("{}{epoch}.{sequence}", prefix(copy))).set(value)]);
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
