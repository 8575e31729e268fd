//! Reports the volumes whose clients get no answers, whatever the cause.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::GroupId;

use crate::disk::DiskContext;
use crate::event::Report;
use crate::gateway::Gateway;
use crate::time::Timestamp;

/// A request counts as stalled after this long, which exceeds any failover and the wait for a former holder.
const STALLED_AFTER: Duration = Duration::from_secs(10);
const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// The timer for reporting volumes with stalled client requests.
#[derive(Default)]
pub(super) struct Stalls {
    next: Timestamp,
    was_any: bool,
}

impl Stalls {
    pub(super) fn tick(&mut self, context: &mut DiskContext, gateways: &BTreeMap<GroupId, Gateway>) {
        if context.now < self.next {
            return;
        }
        self.next = context.now.after(REPORT_PAUSE);
        let waits = gateways
            .iter()
            .map(|(group, gateway)| (*group, gateway.longest_wait(context.now)));
        let stalled: Vec<(GroupId, Duration)> = waits.filter(|(_, wait)| *wait >= STALLED_AFTER).collect();
        if std::mem::replace(&mut self.was_any, !stalled.is_empty()) || self.was_any {
            context.report(Report::Stalled(stalled));
        }
    }
}
