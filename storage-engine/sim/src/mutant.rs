//! Mutation testing: gives a cluster deliberate bugs. Without the feature `mutations`, nothing is ever mutated.

use bytes::Bytes;
#[cfg(feature = "mutations")]
use cairn_catalogue::mutation::Mutation as PlaneMutation;
use cairn_core::Core;
use cairn_core::config::CoreConfig;
#[cfg(feature = "mutations")]
use cairn_core::mutation::Mutation;
use cairn_format::error::FormatError;
use cairn_format::peer::{FrameHeader, PeerMessage, decode_body};
#[cfg(feature = "mutations")]
use strum::VariantArray;

use crate::disk::SimDisk;

/// The seeded faults of a cluster, as sets of bits. It has none by default.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Mutant {
    /// Every core has these.
    core: u128,
    control_plane: u128,
}

#[cfg(feature = "mutations")]
fn members<T: Copy>(all: &[T], bits: u128) -> impl Iterator<Item = T> {
    (0..all.len()).filter(move |at| bits >> at & 1 == 1).map(|at| all[at])
}

impl Mutant {
    /// Each fault alone, with its name.
    #[cfg(feature = "mutations")]
    pub fn all() -> impl Iterator<Item = (String, Self)> {
        let of = |core: u128, control_plane: u128| Self { core, control_plane };
        let of_cores = (Mutation::ALL.iter().zip(0..)).map(move |(one, at)| (one.name().to_owned(), of(1 << at, 0)));
        let others = PlaneMutation::VARIANTS.iter().zip(0..);
        of_cores.chain(others.map(move |(one, at)| (one.to_string(), of(0, 1 << at))))
    }

    /// With the faults of both.
    pub const fn and(self, other: Self) -> Self {
        Self {
            core: self.core | other.core,
            control_plane: self.control_plane | other.control_plane,
        }
    }

    /// Whether only the real planner can show it.
    pub const fn needs_planner(self) -> bool {
        self.core == 0
    }

    #[cfg(feature = "mutations")]
    fn has(self, mutation: Mutation) -> bool {
        self.core >> mutation as u32 & 1 == 1
    }

    /// Gives its faults to the control plane on this thread.
    pub(crate) fn enter(self) {
        #[cfg(feature = "mutations")]
        cairn_catalogue::mutation::SEEDED.set(members(PlaneMutation::VARIANTS, self.control_plane).collect());
    }

    pub(crate) fn core(self, config: CoreConfig) -> Core {
        #[cfg(feature = "mutations")]
        if self.core != 0 {
            return Core::with_mutations(config, members(Mutation::ALL, self.core));
        }
        Core::new(config)
    }

    /// Opens a disk as the cores' drivers do.
    pub(crate) fn open(self, disk: &mut SimDisk) {
        #[cfg(feature = "mutations")]
        if self.has(Mutation::OpensWithoutFlush) {
            return;
        }
        disk.flush();
    }

    /// Decodes a frame as the cores' drivers do.
    pub(crate) fn decode(
        self,
        header: &FrameHeader,
        body: &Bytes,
        payload: &Bytes,
    ) -> Result<Vec<PeerMessage>, FormatError> {
        #[cfg(feature = "mutations")]
        if self.has(Mutation::ReceivedPayloadUnchecked) {
            return cairn_format::peer::decode_body_trusting(header, body, payload);
        }
        decode_body(header, body, payload)
    }
}
