//! How fit a disk is to host leaders. Followers report this to their leaders.

use std::time::Duration;

use cairn_format::peer::Fitness;

use super::DiskContext;

impl DiskContext {
    /// Whether the leaders on this disk should transfer their leadership.
    pub(crate) fn sheds_leadership(&self) -> bool {
        self.directives.avoids_leading() || self.directives.is_draining() || self.latency.is_stalled(self.now)
    }

    pub(crate) fn fitness(&self) -> Fitness {
        let whole_micros = |time: Duration| Duration::new(time.as_secs(), time.subsec_micros() * 1000);
        Fitness {
            avoids: self.sheds_leadership(),
            is_stalled: self.latency.is_stalled(self.now),
            recent_wait: whole_micros(self.latency.recent_wait(self.now)),
            // Rounded up, since 0 stands for not measured.
            service_time: whole_micros(self.latency.worst_service_time() + Duration::from_nanos(999)),
        }
    }
}
