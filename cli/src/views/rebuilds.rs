//! The cluster's limit on rebuilds, and the rebuilds that are running.

use std::cmp::Reverse;

use cairn_api::control;
use cairn_api::units::ByteSize;
use serde::Serialize;

use super::table::Table;
use super::{ClusterView, View, claim_of, or_nothing, span};

/// The most rebuilds that `cairn status` and `cairn cluster status` list.
const LISTED_MAX: usize = 10;

/// A replica that is being rebuilt or moved, or that catches up.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct RebuildView {
    pub(crate) volume: String,
    /// NAMESPACE/NAME of the volume's PVC.
    pub(crate) claim: Option<String>,
    /// The node that receives the replica.
    pub(crate) node: String,
    /// The current transfer rate.
    pub(crate) bytes_per_s: u64,
    /// An estimate of the data that is still to be sent.
    pub(crate) left_bytes: u64,
    /// The time left at the current rate; absent while nothing is sent.
    pub(crate) left_s: Option<u64>,
    /// Whether the volume's writes are throttled so that the rebuild can finish.
    pub(crate) writes_slowed: bool,
}

impl RebuildView {
    pub(super) fn all(volume: &control::Volume) -> Vec<Self> {
        let view = |rebuild: &control::Rebuild| Self {
            volume: volume.name.clone(),
            claim: claim_of(volume),
            node: rebuild.node.clone(),
            bytes_per_s: rebuild.bytes_per_s,
            left_bytes: rebuild.left_bytes,
            left_s: rebuild.left_s,
            writes_slowed: volume.writes_slowed,
        };
        volume.rebuilds.iter().map(view).collect()
    }
}

#[derive(Serialize, Debug)]
pub(crate) struct RebuildsView {
    /// Whether an administrator has paused rebuilds.
    pub(crate) paused: bool,
    /// The rate limit for each receiving disk or region.
    pub(crate) bytes_per_s_max: Option<u64>,
    /// Rebuilds that throttle writes come first, then the largest.
    pub(crate) running: Vec<RebuildView>,
}

impl RebuildsView {
    /// `settings` is `None` if no engine has reported the cluster's health.
    pub(crate) fn new(settings: Option<control::RebuildSettings>, cluster: &ClusterView) -> Self {
        let settings: control::RebuildSettings = settings.unwrap_or_default();
        let mut running: Vec<RebuildView> = cluster
            .volumes
            .iter()
            .flat_map(|volume| &volume.rebuilds)
            .cloned()
            .collect();
        running.sort_by_key(|rebuild| Reverse((rebuild.writes_slowed, rebuild.left_bytes)));
        Self {
            paused: settings.paused,
            bytes_per_s_max: Some(settings.bytes_per_s).filter(|rate| *rate > 0),
            running,
        }
    }

    /// The text that status output appends; empty without a limit or a rebuild. A pause is listed as a problem instead.
    pub(super) fn paragraph(&self) -> String {
        if self.bytes_per_s_max.is_none() && self.running.is_empty() {
            return String::new();
        }
        format!("\n\n{}", self.text(LISTED_MAX))
    }

    fn text(&self, rows_max: usize) -> String {
        let limit: String = self.bytes_per_s_max.map_or_else(
            || "not limited".to_owned(),
            |rate| format!("limited to {}/s per disk", ByteSize(rate)),
        );
        let pause: &str = if self.paused { "paused, and otherwise " } else { "" };
        let mut text: String = format!("Rebuilds are {pause}{limit}.");
        if !self.running.is_empty() {
            text.push('\n');
            text += &Table::of(self.running.iter().take(rows_max))
                .words("VOLUME", |rebuild| rebuild.claim.as_ref().unwrap_or(&rebuild.volume))
                .words("NODE", |rebuild| &rebuild.node)
                .words("RATE", |rebuild| format!("{}/s", ByteSize(rebuild.bytes_per_s)))
                .words("LEFT", |rebuild| ByteSize(rebuild.left_bytes))
                .words("TIME LEFT", |rebuild| or_nothing(rebuild.left_s.map(span)))
                .words("WRITES", |rebuild| {
                    or_nothing(rebuild.writes_slowed.then_some("slowed"))
                })
                .render();
        }
        if self.running.len() > rows_max {
            text += &format!("\n`cairn cluster rebuilds` lists all {}.", self.running.len());
        }
        text
    }
}

impl View for RebuildsView {
    fn table(&self) -> String {
        self.text(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_shows_rate_time_left_and_slowed_writers() {
        let mut status: control::ClusterStatus = control::ClusterStatus::default();
        assert_eq!(RebuildsView::new(None, &ClusterView::new(&status)).paragraph(), "");
        status.volumes.push(control::Volume {
            name: "data".to_owned(),
            writes_slowed: true,
            rebuilds: vec![control::Rebuild {
                replica_id: 9,
                node: "c".to_owned(),
                bytes_per_s: 10 << 20,
                left_bytes: 3 << 30,
                left_s: Some(308),
            }],
            ..Default::default()
        });
        let text: String = RebuildsView::new(None, &ClusterView::new(&status)).paragraph();
        assert!(
            Vec::from_iter(text.split_whitespace())
                .join(" ")
                .ends_with("data c 10 MiB/s 3 GiB 5m slowed"),
            "{text}"
        );
    }
}
