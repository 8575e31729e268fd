//! The status and active volumes that an engine adds to its report of unreachable nodes (`state::reports`).

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_core::event::{Command, CommandReply};
use tokio::time::timeout;

use crate::peers::{node, survey};
use crate::state::Engine;

/// A blocked thread must not delay the failure detector.
const TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct OwnReport {
    serial: u64,
}

impl OwnReport {
    pub(super) async fn next(&mut self, engine: &Engine) -> api::ReportSilenceRequest {
        self.serial += 1;
        let stalled: BTreeMap<GroupId, Duration> = engine.metrics.stalled();
        let mut report = api::ReportSilenceRequest {
            serial: self.serial,
            has_stalled: !stalled.is_empty(),
            active_volume_ids: stalled.into_keys().map(GroupId::get).collect(),
            ..Default::default()
        };
        let asked = async {
            tokio::join!(
                node::info(engine),
                survey::ask_disks(&engine.disks, &Command::TakeActive)
            )
        };
        // Nothing is asked while a thread is blocked, or commands would pile up in its queue.
        if engine
            .disks
            .serving()
            .iter()
            .all(|(_, thread)| !thread.is_unresponsive())
            && let Ok((info, replies)) = timeout(TIMEOUT, asked).await
        {
            report.info = (replies.len() == engine.disks.serving().len()).then_some(info);
            for reply in replies.into_values() {
                if let CommandReply::Active(groups) = reply {
                    report.active_volume_ids.extend(groups.into_iter().map(GroupId::get));
                }
            }
        }
        report
    }
}
