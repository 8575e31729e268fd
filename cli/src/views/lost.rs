//! A volume's lost blocks, and the result of repairing them.

use cairn_api::control;
use cairn_api::units::ByteSize;
use serde::Serialize;

use super::table::Table;
use super::{View, count};

/// The most ranges that a table shows, and the most snapshots that a row names. JSON output has all.
pub(super) const ROWS_MAX: usize = 20;
const NAMED_MAX: usize = 3;
const UNREAD: &str = "Only a scrub finds corrupt blocks that nothing has read yet.";

/// Blocks that are corrupt, and that no replica could supply.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct LostView {
    /// The total for the volume and its snapshots.
    pub(crate) bytes: u64,
    /// The part of `bytes` that is in the volume's current content.
    pub(crate) volume_bytes: u64,
    /// Whether more blocks are lost than the disk can list.
    pub(crate) truncated: bool,
    /// Sorted by offset. In a list of volumes, only the first ranges are included.
    pub(crate) ranges: Vec<LostRangeView>,
}

/// Consecutive lost blocks.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct LostRangeView {
    pub(crate) offset_bytes: u64,
    /// A multiple of 4096.
    pub(crate) length_bytes: u64,
    /// Whether the range is lost in the volume's current content.
    pub(crate) in_volume: bool,
    /// The snapshots in which the range is lost, the oldest first.
    pub(crate) snapshots: Vec<String>,
}

impl LostView {
    pub(crate) fn new(lost: &control::LostBlocks) -> Self {
        let mut snapshots: Vec<(&u64, &String)> = lost.snapshots.iter().collect();
        snapshots.sort_unstable();
        let range = |range: &control::LostRange| LostRangeView {
            offset_bytes: range.offset_bytes,
            length_bytes: range.length_bytes,
            in_volume: range.in_volume,
            snapshots: snapshots
                .iter()
                .filter(|(index, _)| (range.oldest_index..=range.newest_index).contains(index))
                .map(|(_, name)| (*name).clone())
                .collect(),
        };
        Self {
            bytes: lost.bytes,
            volume_bytes: lost.volume_bytes,
            truncated: lost.truncated,
            ranges: lost.ranges.iter().map(range).collect(),
        }
    }

    /// How much is lost, and where, in a few words.
    pub(crate) fn summary(&self) -> String {
        let more: &str = if self.truncated { "more than " } else { "" };
        let place: String = match self.volume_bytes {
            bytes if bytes == self.bytes => String::new(),
            0 => ", only in snapshots".to_owned(),
            bytes => format!(
                ", of which {} only in snapshots",
                ByteSize(self.bytes.saturating_sub(bytes))
            ),
        };
        format!("{more}{}{place}", ByteSize(self.bytes))
    }

    /// A table of the first ranges. Offsets are exact, for the tools that find a file by its offset.
    pub(super) fn table(&self) -> String {
        let table: String = Table::of(self.ranges.iter().take(ROWS_MAX))
            .number("LOST AT BYTE", |range| range.offset_bytes)
            .number("LENGTH", |range| ByteSize(range.length_bytes))
            .words("IN", LostRangeView::places)
            .render();
        table + &omitted_ranges(self.ranges.len())
    }
}

/// The line that follows a table if `ranges` exceeds [`ROWS_MAX`].
pub(super) fn omitted_ranges(ranges: usize) -> String {
    match ranges.saturating_sub(ROWS_MAX) {
        0 => String::new(),
        more => format!("\nand {}: -o json lists all", count(more, "more range")),
    }
}

impl LostRangeView {
    /// Names the volume and the snapshots in which the range is lost.
    pub(crate) fn places(&self) -> String {
        let snapshots = self.snapshots.iter().take(NAMED_MAX).map(|name| format!("@{name}"));
        let mut places: Vec<String> = self.in_volume.then(|| "the volume".to_owned()).into_iter().collect();
        places.extend(snapshots);
        if self.snapshots.len() > NAMED_MAX {
            places.push(count(self.snapshots.len() - NAMED_MAX, "more snapshot"));
        }
        if places.is_empty() {
            return "recovery points or deleted snapshots".to_owned();
        }
        places.join(", ")
    }
}

/// The result of `cairn volume repair`.
#[derive(Serialize, Debug)]
pub(crate) struct RepairView {
    pub(crate) volume: String,
    /// The backup that was used, as `TARGET/VOLUME@NAME`.
    pub(crate) backup: String,
    /// The data that was intact in the backup, and that the volume's leader has accepted.
    pub(crate) repaired_bytes: u64,
    /// The blocks that are still lost.
    pub(crate) lost: Option<LostView>,
}

impl View for RepairView {
    fn table(&self) -> String {
        let (volume, backup): (&str, &str) = (&self.volume, &self.backup);
        let done: String = format!(
            "Repaired {} of volume '{volume}' from {backup}.",
            ByteSize(self.repaired_bytes)
        );
        match &self.lost {
            None if self.repaired_bytes == 0 => format!("Volume '{volume}' has no lost blocks. {UNREAD}"),
            None => format!("{done} Nothing is lost any more. {UNREAD}"),
            Some(lost) if lost.ranges.is_empty() => format!("{done} More are lost, which are not listed yet."),
            Some(lost) => format!("{done} Still lost: {}.\n\n{}", lost.summary(), lost.table()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_range_names_exactly_what_has_it() {
        let range = |block: u64, in_volume: bool, oldest_index: u64, newest_index: u64| control::LostRange {
            offset_bytes: block * 4096,
            length_bytes: 4096,
            in_volume,
            oldest_index,
            newest_index,
        };
        let view: LostView = LostView::new(&control::LostBlocks {
            ranges: vec![
                range(1, true, 0, 0),
                range(2, true, 9, 9),
                range(3, false, 5, 9),
                range(4, false, 7, 7),
            ],
            bytes: 16384,
            volume_bytes: 8192,
            truncated: false,
            snapshots: [(9, "a".to_owned()), (5, "b".to_owned())].into(),
        });
        assert_eq!(
            Vec::from_iter(view.ranges.iter().map(LostRangeView::places)),
            [
                "the volume",
                "the volume, @a",
                "@b, @a",
                "recovery points or deleted snapshots"
            ]
        );
        assert_eq!(view.summary(), "16 KiB, of which 8 KiB only in snapshots");
    }
}
