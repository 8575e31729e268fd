//! The progress of scrubbing.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::control;
use cairn_api::units::{BLOCK_BYTES, ByteSize};
use indicatif::HumanDuration;
use serde::Serialize;

use super::table::Table;
use super::{View, or_nothing};

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ScrubView {
    pub(crate) disk_id: String,
    pub(crate) node: String,
    pub(crate) path: String,
    /// The rate of the running pass, or of the next one; 0 if no pass starts automatically.
    pub(crate) bytes_per_s: u64,
    /// An estimate of the total that the running pass will read.
    pub(crate) expected_bytes: u64,
    pub(crate) running: Option<ScrubPassView>,
    /// The last complete pass since the engine started.
    pub(crate) last: Option<ScrubPassView>,
    pub(crate) last_ended_s_ago: Option<u64>,
    /// When the next automatic pass starts.
    pub(crate) next_in_s: Option<u64>,
    /// The volumes whose replicas on this disk still have lost blocks after the last pass.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost_volumes: Vec<String>,
    /// The volumes on this disk whose replicas differ, each with the nodes that are set aside.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) differing_volumes: BTreeMap<String, Vec<String>>,
    /// The volumes on this disk of which the last pass could not compare all replicas.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) uncompared_volumes: Vec<String>,
}

/// One scrub pass: how much was read, and the corruption that was found on the disk meanwhile.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ScrubPassView {
    pub(crate) bytes: u64,
    /// Blocks that did not match their checksum or could not be read.
    pub(crate) damaged: u64,
    /// Blocks that were fetched from another replica and written back.
    pub(crate) repaired: u64,
    /// Corrupt blocks that no other replica could supply.
    pub(crate) unrepairable: u64,
    /// The pass's duration, or its duration so far.
    pub(crate) took_ms: u64,
}

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ScrubListView {
    pub(crate) disks: Vec<ScrubView>,
}

impl ScrubView {
    pub(crate) fn new(scrub: &control::Scrub) -> Self {
        Self {
            disk_id: scrub.disk_id.clone(),
            node: scrub.node.clone(),
            path: scrub.path.clone(),
            bytes_per_s: scrub.bytes_per_s,
            expected_bytes: scrub.blocks_expected * BLOCK_BYTES,
            running: scrub.running.as_ref().map(ScrubPassView::new),
            last: scrub.last.as_ref().map(ScrubPassView::new),
            last_ended_s_ago: scrub.last.as_ref().map(|_| scrub.last_ended_s_ago),
            next_in_s: scrub.next_in_s,
            lost_volumes: scrub.lost_volumes.clone(),
            uncompared_volumes: scrub.uncompared_volumes.clone(),
            differing_volumes: (scrub.differing_volumes.iter())
                .map(|own| (own.name.clone(), own.set_aside_nodes.clone()))
                .collect(),
        }
    }

    /// The running pass's progress, or when the next one starts.
    pub(crate) fn state(&self) -> String {
        match (&self.running, self.next_in_s) {
            (Some(pass), _) => {
                let percent = (pass.bytes * 100).checked_div(self.expected_bytes).unwrap_or(100);
                format!("{percent} % of {}", ByteSize(self.expected_bytes))
            }
            (None, Some(next)) => format!("next in {}", HumanDuration(Duration::from_secs(next))),
            (None, None) => "on demand".to_owned(),
        }
    }

    /// The running pass, or else the last one.
    fn pass(&self) -> Option<&ScrubPassView> {
        self.running.as_ref().or(self.last.as_ref())
    }
}

impl ScrubPassView {
    fn new(pass: &control::ScrubPass) -> Self {
        Self {
            bytes: pass.blocks * BLOCK_BYTES,
            damaged: pass.damaged,
            repaired: pass.repaired,
            unrepairable: pass.unrepairable,
            took_ms: pass.took_ms,
        }
    }
}

impl View for ScrubListView {
    fn table(&self) -> String {
        let rate = |bytes_per_s: u64| (bytes_per_s > 0).then(|| format!("{}/s", ByteSize(bytes_per_s)));
        let ago = |seconds: u64| format!("{} ago", HumanDuration(Duration::from_secs(seconds)));
        Table::of(&self.disks)
            .words("NODE", |disk| &disk.node)
            .words("PATH", |disk| &disk.path)
            .words("STATE", ScrubView::state)
            .number("RATE", |disk| or_nothing(rate(disk.bytes_per_s)))
            .words("LAST", |disk| or_nothing(disk.last_ended_s_ago.map(ago)))
            .number("READ", |disk| or_nothing(disk.pass().map(|pass| ByteSize(pass.bytes))))
            .number("CORRUPT", |disk| or_nothing(disk.pass().map(|pass| pass.damaged)))
            .number("REPAIRED", |disk| or_nothing(disk.pass().map(|pass| pass.repaired)))
            .number("LOST", |disk| or_nothing(disk.pass().map(|pass| pass.unrepairable)))
            .render()
    }
}
