//! When a running core must next be polled, if no event comes before.

use std::time::Duration;

use super::Running;
use crate::gateway::Gateway;
use crate::time::Timestamp;

impl Running {
    pub(super) fn next_deadline(&self) -> Timestamp {
        let now = self.context.now;
        let waiting = || {
            self.context
                .tallies
                .waiting_gateways()
                .iter()
                .filter_map(|number| self.gateways.get(number))
        };
        let gateways = waiting().filter_map(|gateway| gateway.next_deadline(now));
        // A QoS deadline that has passed did so since the last tick, so ask for the next tick at once.
        let soon = now.after(Duration::from_nanos(1));
        let held = waiting().filter_map(Gateway::release_at).map(|at| at.max(soon));
        let own = [
            self.scrub.next_deadline(),
            self.verifier.next_deadline(),
            self.checkpoints.next_deadline(),
            self.context.discarded.next_deadline(),
            self.merger.next_deadline(),
            self.flattener.next_deadline(),
            self.reverter.next_deadline(),
            Some(self.collector.resumes()),
            Some(self.collector.log_resumes()),
            self.context.discard_deadline(),
            self.context.catch_up.next_deadline(),
            self.context.throttle.next_deadline(),
            self.context.background_deadline(),
            Some(self.context.trims.resumes()),
            self.context.links.has_drained_for_waiters().then_some(soon),
        ];
        let own = own.into_iter().flatten().filter(|deadline| *deadline > now);
        gateways.chain(held).chain(own).fold(self.next_tick, Timestamp::min)
    }
}
