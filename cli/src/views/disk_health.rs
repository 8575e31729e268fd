//! The health of a disk that is in service.

use cairn_api::control;
use cairn_client::disks::describe_symptom;
use serde::Serialize;

#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct DiskHealthView {
    /// Whether the disk is considered failing, so that it gets no new replicas and is evacuated.
    pub(crate) failing: bool,
    /// Why the disk is failing: `unlinked`, `unstartable`, `bad-blocks`, `spare-low`, `unreliable`, `read-only` or
    /// `power-loss-protection`.
    pub(crate) symptoms: Vec<String>,
    /// Blocks that were found corrupt or unreadable in the last week.
    pub(crate) bad_blocks: u64,
    /// The drive's own health log, if it is an NVMe drive.
    pub(crate) nvme: Option<NvmeView>,
    /// The symptoms in words, for the table.
    #[serde(skip)]
    reasons: String,
}

/// The health log of an NVMe drive.
#[derive(Serialize, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct NvmeView {
    /// The bit field "Critical Warning" of the SMART log.
    pub(crate) critical_warning: u32,
    /// The spare capacity that is left.
    pub(crate) spare_percent: u32,
    /// The rated endurance that is used; it may exceed 100.
    pub(crate) wear_percent: u32,
    /// Unrecovered media errors over the drive's lifetime.
    pub(crate) media_errors: u64,
}

impl DiskHealthView {
    pub(crate) fn new(health: &control::DiskHealth) -> Self {
        let (names, reasons): (Vec<&str>, Vec<&str>) = health.symptoms.iter().copied().map(describe_symptom).unzip();
        Self {
            failing: !names.is_empty(),
            symptoms: names.into_iter().map(str::to_owned).collect(),
            bad_blocks: health.bad_blocks,
            nvme: health.nvme.map(|log| NvmeView {
                critical_warning: log.critical_warning,
                spare_percent: log.spare_percent,
                wear_percent: log.wear_percent,
                media_errors: log.media_errors,
            }),
            reasons: reasons.join(", and "),
        }
    }

    /// The text that follows the disk's state in a table; empty if there is nothing to report.
    pub(crate) fn words(&self) -> String {
        let mut parts: Vec<String> = Vec::new();
        parts.extend(self.failing.then(|| format!(", but failing: {}", self.reasons)));
        parts.extend((self.bad_blocks > 0).then(|| format!("; bad blocks in the last week: {}", self.bad_blocks)));
        if let Some(log) = self.nvme {
            parts.push(format!("; wear {}%, spare {}%", log.wear_percent, log.spare_percent));
            parts.extend(
                (log.critical_warning != 0).then(|| format!(", critical warning {:#04x}", log.critical_warning)),
            );
            parts.extend((log.media_errors > 0).then(|| format!(", media errors: {}", log.media_errors)));
        }
        parts.concat()
    }
}
