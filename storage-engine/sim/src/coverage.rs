//! Which features have met each other, and which faults. A feature counts where it took effect, not where it was merely drawn.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use strum::VariantArray;

use crate::scenario::Kind;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, VariantArray)]
pub enum Feature {
    Witness,
    /// The disks were overwritten at random before the faults.
    Aged,
    /// A disk was 90 % full.
    Full,
    /// Links and disks were capped.
    Capped,
    /// A block was corrupted on every disk.
    Lost,
    Revert,
    Restore,
    /// The volume is a clone, or has one.
    Clone,
    /// The volume is encrypted.
    Cipher,
    /// A volume that rests has hibernated.
    Idle,
    Planner,
    /// The volume had to serve while another was blocked.
    Blocked,
}

/// For each feature, the runs in which it met something.
pub type Meetings = BTreeMap<Feature, u64>;

#[derive(Clone, Debug, Default, Serialize)]
pub struct Coverage {
    /// Two features meet if one volume has both.
    pub features: BTreeMap<Feature, Meetings>,
    /// A feature meets the faults of its run.
    pub faults: BTreeMap<Kind, Meetings>,
}

impl Coverage {
    /// Counts a run, given the features of each of its volumes and the faults that took effect.
    pub fn add(&mut self, volumes: &[BTreeSet<Feature>], faults: &BTreeMap<Kind, u64>) {
        for feature in Feature::VARIANTS {
            let having = volumes.iter().filter(|own| own.contains(feature));
            let met: BTreeSet<Feature> = having.flatten().copied().collect();
            for kind in Kind::VARIANTS {
                let has_met: bool = !met.is_empty() && faults.contains_key(kind);
                *self.faults.entry(*kind).or_default().entry(*feature).or_default() += u64::from(has_met);
            }
            for other in Feature::VARIANTS {
                *self.features.entry(*other).or_default().entry(*feature).or_default() +=
                    u64::from(met.contains(other));
            }
        }
    }

    /// The pairs of features that have never met.
    pub fn missing(&self) -> Vec<(Feature, Feature)> {
        let pairs = self
            .features
            .iter()
            .flat_map(|(one, row)| row.iter().map(|(other, runs)| (*one, *other, *runs)));
        pairs
            .filter(|(one, other, runs)| one < other && *runs == 0)
            .map(|(one, other, _)| (one, other))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_of_different_volumes_have_not_met() {
        let mut coverage = Coverage::default();
        let volumes = [
            [Feature::Witness, Feature::Full].into(),
            [Feature::Full, Feature::Revert].into(),
        ];
        coverage.add(&volumes, &[(Kind::Crash, 3)].into());
        let missing = coverage.missing();
        assert!(missing.len() == 64 && missing.contains(&(Feature::Witness, Feature::Revert)));
        assert_eq!(coverage.faults[&Kind::Crash].values().sum::<u64>(), 3);
    }
}
