//! Orphans: volumes that no PVC uses any more, according to the labels that the operator sets.

use cairn_api::notes::{CLAIM, Decode as _, ORPHANED};
use cairn_api::units::ByteSize;
use serde::Serialize;

use super::table::Table;
use super::{View, VolumeView, or_nothing, size, span};

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct OrphanListView {
    /// Sorted by age, the oldest first.
    pub(crate) volumes: Vec<OrphanView>,
}

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct OrphanView {
    #[serde(flatten)]
    pub(crate) volume: VolumeView,
    /// How long the volume has been without a PVC.
    pub(crate) orphaned_s: u64,
}

impl OrphanListView {
    /// The orphans among these volumes.
    pub(crate) fn new(volumes: Vec<VolumeView>, now_unix_s: u64) -> Self {
        let orphan = |volume: VolumeView| {
            let orphaned_s: u64 = now_unix_s.saturating_sub(u64::decode(ORPHANED.text(&volume.labels)?)?);
            Some(OrphanView { volume, orphaned_s })
        };
        let mut volumes: Vec<OrphanView> = volumes.into_iter().filter_map(orphan).collect();
        volumes.sort_by_key(|orphan| std::cmp::Reverse(orphan.orphaned_s));
        Self { volumes }
    }
}

impl View for OrphanListView {
    fn table(&self) -> String {
        if self.volumes.is_empty() {
            return "No volume is orphaned.".to_owned();
        }
        let stored = |volume: &VolumeView| Some(volume.allocated_bytes? + volume.snapshot_bytes.unwrap_or(0));
        Table::of(&self.volumes)
            .words("NAME", |orphan| &orphan.volume.name)
            .number("SIZE", |orphan| ByteSize(orphan.volume.size_bytes))
            .number("STORED", |orphan| size(stored(&orphan.volume)))
            .number("ORPHANED FOR", |orphan| span(orphan.orphaned_s))
            .words("LAST PVC", |orphan| or_nothing(CLAIM.text(&orphan.volume.labels)))
            .render()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::NodeNames;
    use cairn_api::control;

    #[test]
    fn only_orphans_are_listed_and_the_oldest_first() {
        let volumes = [
            ("wanted", CLAIM.set("db/data")),
            ("young", ORPHANED.set(&990)),
            ("old", ORPHANED.set(&100)),
            ("ahead", ORPHANED.set(&2000)),
        ]
        .map(|(name, label)| {
            let volume = control::Volume {
                name: name.to_owned(),
                labels: [label].into(),
                ..control::Volume::default()
            };
            VolumeView::new(&volume, &NodeNames::new())
        });
        let list = OrphanListView::new(volumes.into(), 1000);
        let found: Vec<(&str, u64)> = list
            .volumes
            .iter()
            .map(|own| (own.volume.name.as_str(), own.orphaned_s))
            .collect();
        assert_eq!(found, [("old", 900), ("young", 10), ("ahead", 0)]);
    }
}
