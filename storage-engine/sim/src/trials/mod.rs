//! Short directed tests on clusters of their own, for what a scenario's cluster cannot show. A scenario may end with one.

mod pages;
mod placeholder;
mod salvage;
mod sizes;

use cairn_history::rng::Rng;
use serde::{Deserialize, Serialize};

use crate::capped;
use crate::run::Watch;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Trial {
    /// A power failure in a long write.
    Pages,
    /// A lost block is verified and reverted to.
    Placeholder,
    /// A volume is salvaged, and its old replicas return.
    Salvage,
    /// A group wanders through all sizes.
    Sizes,
    /// The figures of the trial at this place of [`capped::TRIALS`], which need a cluster without other faults.
    Efficiency(usize),
}

impl Trial {
    pub(crate) fn draw(rng: &mut Rng) -> Option<Self> {
        Some(match rng.below(100) {
            0..20 => Self::Pages,
            20..40 => Self::Salvage,
            40..70 => Self::Sizes,
            70..90 => Self::Efficiency(0),
            90..96 => Self::Efficiency(rng.pick(capped::TRIALS.len())),
            96..99 => Self::Placeholder,
            _ => return None,
        })
    }

    pub(crate) fn run(self, seed: u64, watch: Watch) {
        match self {
            Self::Pages => pages::check(seed, watch.mutant),
            Self::Placeholder => placeholder::check(seed, watch.mutant),
            Self::Salvage => salvage::check(seed, watch.mutant),
            Self::Sizes => sizes::check(seed, watch.mutant),
            Self::Efficiency(place) => capped::judge(seed, place, watch),
        }
    }
}
