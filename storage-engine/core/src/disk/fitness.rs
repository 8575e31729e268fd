//! How fit a disk is to lead, as its followers tell their leaders. It travels in fields of a heartbeat response that Raft ignores.

use std::time::Duration;

use cairn_api::ids::{LogIndex, Term};
use cairn_format::peer::RaftMessage;

use super::DiskContext;

/// What a disk reports about itself.
#[derive(Clone, Copy, Default)]
pub(crate) struct Fitness {
    pub(crate) avoids: bool,
    pub(crate) is_stalled: bool,
    pub(crate) recent_wait: Duration,
    pub(crate) service_time: Duration,
}

impl Fitness {
    pub(crate) fn read(answer: &RaftMessage) -> Self {
        Self {
            avoids: answer.reject,
            is_stalled: answer.log_term.get() != 0,
            recent_wait: Duration::from_micros(answer.index.get()),
            service_time: Duration::from_micros(answer.reject_hint.get()),
        }
    }

    /// Says that one replica avoids leading, although its disk may not.
    pub(crate) const fn write_avoidance(answer: &mut RaftMessage) {
        answer.reject = true;
    }
}

impl DiskContext {
    /// Whether the groups that are led here should get other leaders.
    pub(crate) fn sheds_leadership(&self) -> bool {
        self.directives.avoids_leading() || self.directives.is_draining() || self.latency.is_stalled(self.now)
    }

    pub(crate) fn write_fitness(&self, answer: &mut RaftMessage) {
        let micros = |time: Duration| LogIndex(u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
        answer.reject = self.sheds_leadership();
        answer.log_term = Term(self.latency.is_stalled(self.now).into());
        answer.index = micros(self.latency.recent_wait(self.now));
        // Rounded up, since 0 stands for not measured.
        answer.reject_hint = micros(self.latency.worst_service_time() + Duration::from_nanos(999));
    }
}
