//! What changed between two snapshots.

use cairn_api::control;
use cairn_api::units::ByteSize;
use serde::Serialize;

use super::View;
use super::table::Table;

/// A contiguous range of bytes that has changed.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ChangedExtentView {
    pub(crate) offset: u64,
    pub(crate) length: u64,
    /// `data` if the range has to be read, or `zero`.
    pub(crate) kind: &'static str,
}

/// The changes between two snapshots, or the allocated blocks of one.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct SnapshotDiffView {
    pub(crate) volume: String,
    /// The earlier snapshot; absent if all allocated blocks of `to` are listed.
    pub(crate) from: Option<String>,
    /// The later snapshot.
    pub(crate) to: String,
    pub(crate) size_bytes: u64,
    /// Sorted by offset.
    pub(crate) extents: Vec<ChangedExtentView>,
}

impl SnapshotDiffView {
    /// Joins the streamed parts of the reply.
    pub(crate) fn new(volume: &str, from: Option<&str>, to: &str, parts: &[control::DiffSnapshotsReply]) -> Self {
        let mut extents: Vec<ChangedExtentView> = Vec::new();
        for extent in parts.iter().flat_map(|part| &part.extents) {
            let kind = if extent.zero { "zero" } else { "data" };
            match extents.last_mut() {
                // An extent may be split between two parts, so adjacent ones are merged.
                Some(last) if last.offset + last.length == extent.offset && last.kind == kind => {
                    last.length += extent.length;
                }
                _ => extents.push(ChangedExtentView {
                    offset: extent.offset,
                    length: extent.length,
                    kind,
                }),
            }
        }
        Self {
            volume: volume.to_owned(),
            from: from.map(str::to_owned),
            to: to.to_owned(),
            size_bytes: parts.first().map_or(0, |part| part.size_bytes),
            extents,
        }
    }
}

impl View for SnapshotDiffView {
    fn table(&self) -> String {
        if self.extents.is_empty() {
            return match &self.from {
                Some(from) => format!(
                    "Nothing changed from snapshot {from} to {} of volume {}.",
                    self.to, self.volume
                ),
                None => format!("Snapshot {} of volume {} holds nothing.", self.to, self.volume),
            };
        }
        Table::of(&self.extents)
            .number("OFFSET", |extent| extent.offset)
            .number("LENGTH", |extent| ByteSize(extent.length))
            .words("KIND", |extent| extent.kind)
            .render()
    }
}
