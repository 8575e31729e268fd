//! Changing several settings of a volume at once, by the rules of the commands that change one each.

use cairn_api::ids::GroupId;
use cairn_api::notes::OWN_PREFIX;
use cairn_api::spec::VolumeSpec;

use super::policy::{LABELS_MAX, check_count, set_labels};
use super::{history, settings, terms};
use crate::catalogue::Catalogue;
use crate::change::{Decision, Refusal};
use crate::command::{Command, LimitChange, Update};
use crate::policy::VolumePolicy;
use crate::wire::Terms;

/// The most labels of Cairn's own on one volume. The limit is separate, so that a user's labels never block replication
/// or a backup.
const OWN_LABELS_MAX: usize = 32;

impl Update {
    /// The update that applies `spec` to a volume with the terms `present`. Settings that cannot change in place are
    /// left out.
    pub fn new(group: GroupId, present: &Terms, spec: &VolumeSpec) -> Self {
        let was: Terms = present.clone();
        let terms = Terms {
            tenant: spec.tenant.clone().unwrap_or(was.tenant),
            zones: spec.zones.clone().unwrap_or(was.zones),
            follows: spec.locality.unwrap_or(was.follows),
            cold_pool: spec.cold_pool.clone().unwrap_or(was.cold_pool),
            cold_after_s: spec.cold_after_s.unwrap_or(was.cold_after_s),
            sleep_target: spec.sleep_target.clone().unwrap_or(was.sleep_target),
            sleep_after_s: spec.sleep_after_s.unwrap_or(was.sleep_after_s),
        };
        Self {
            group,
            terms: (terms != *present).then(|| (present.clone(), terms)),
            limits: LimitChange {
                iops: spec.iops,
                bytes_per_s: spec.bandwidth,
                burst_ms: spec.burst_ms,
                is_explicit: false,
            },
            bin_s: spec.bin_s,
            points: spec.points,
            is_strict: spec.spread,
            labels: spec.stored_labels(),
        }
    }

    /// Applies all settings but tenant, placement, tiering and QoS limits, which a creation has already set.
    pub fn apply_to(&self, policy: &mut VolumePolicy) -> Result<(), Refusal> {
        history::check_retention(self.bin_s.flatten())?;
        policy.protection.bin_s = self.bin_s.unwrap_or(policy.protection.bin_s);
        policy.protection.points = self.points.or(policy.protection.points);
        policy.is_strict = self.is_strict.unwrap_or(policy.is_strict);
        let counts = |policy: &VolumePolicy| {
            let own: usize = policy.labels.keys().filter(|key| key.starts_with(OWN_PREFIX)).count();
            (policy.labels.len() - own, own)
        };
        let before: (usize, usize) = counts(policy);
        set_labels(policy, &self.labels)?;
        let after: (usize, usize) = counts(policy);
        check_count(before.0, after.0, LABELS_MAX)?;
        check_count(before.1, after.1, OWN_LABELS_MAX)
    }
}

impl From<Update> for Command {
    fn from(update: Update) -> Self {
        Self::Update(Box::new(update))
    }
}

pub(crate) fn decide(catalogue: &Catalogue, update: &Update) -> Decision {
    settings::edit(catalogue, update.group, |volume| {
        // Change the tenant before the limits, since that lifts the limits that came from the old tenant's defaults.
        if let Some((from, to)) = &update.terms {
            terms::check(to)?;
            terms::set_terms(catalogue, volume, from, to)?;
        }
        settings::set_limits(volume, &update.limits)?;
        update.apply_to(&mut volume.policy)
    })
}
