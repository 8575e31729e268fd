//! Shares a pass over the schedules between namespaces. Jobs begin only between passes, so no namespace may prolong a
//! pass.

use std::collections::BTreeMap;
use std::time::Duration;

use kube::ResourceExt as _;
use tokio::time::Instant;

use crate::crds::BackupSchedule;

/// When each schedule was last reconciled, by its uid.
#[derive(Default)]
pub(super) struct Fairness(BTreeMap<Option<String>, Instant>);

impl Fairness {
    /// Reconciles each namespace's schedules until they have taken longer than `share`. The rest come first in the next
    /// pass. The callback also gets the time of the schedule's last reconciliation.
    pub(super) async fn pass(
        &mut self,
        schedules: &[BackupSchedule],
        share: Duration,
        mut reconcile: impl AsyncFnMut(&BackupSchedule, Option<Instant>),
    ) {
        let mut order: Vec<(Option<Instant>, &BackupSchedule)> = schedules
            .iter()
            .map(|own| (self.0.get(&own.uid()).copied(), own))
            .collect();
        order.sort_by_key(|(last_pass, _)| *last_pass);
        self.0.clear();
        let mut spent: BTreeMap<Option<String>, Duration> = BTreeMap::new();
        for (mut last_pass, schedule) in order {
            let spent: &mut Duration = spent.entry(schedule.namespace()).or_default();
            if *spent <= share {
                let begun = Instant::now();
                reconcile(schedule, last_pass.replace(begun)).await;
                *spent += begun.elapsed();
            }
            self.0.extend(last_pass.map(|time| (schedule.uid(), time)));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::fakes;

    #[tokio::test]
    async fn a_namespace_that_has_used_its_share_goes_on_in_the_next_pass() {
        let all: [BackupSchedule; 3] = [("ci", "a"), ("ci", "b"), ("shop", "x")].map(|(namespace, name)| {
            from_value(fakes::resource(
                "BackupSchedule",
                namespace,
                name,
                &json!({"schedule": "", "target": ""}),
            ))
            .unwrap()
        });
        let mut fairness = Fairness::default();
        for wanted in ["ax", "bx", "ax"] {
            let mut seen = String::new();
            fairness
                .pass(&all, Duration::ZERO, async |schedule, _| {
                    seen += &schedule.name_any();
                    tokio::time::sleep(Duration::from_millis(1)).await;
                })
                .await;
            assert_eq!(seen, wanted);
        }
    }
}
