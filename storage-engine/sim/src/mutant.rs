//! Mutation testing: gives a cluster one deliberate bug. Without the feature `mutations`, nothing is ever mutated.

use bytes::Bytes;
use cairn_core::Core;
use cairn_core::config::CoreConfig;
#[cfg(feature = "mutations")]
use cairn_core::mutation::Mutation;
use cairn_format::error::FormatError;
use cairn_format::peer::{FrameHeader, PeerMessage, decode_body};
#[cfg(feature = "mutations")]
use strum::VariantArray;

use crate::disk::SimDisk;

/// The seeded fault of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Mutant {
    #[default]
    Sound,
    /// Every core has it.
    #[cfg(feature = "mutations")]
    Core(Mutation),
    #[cfg(feature = "mutations")]
    ControlPlane(cairn_catalogue::mutation::Mutation),
}

impl Mutant {
    #[cfg(feature = "mutations")]
    pub fn all() -> impl Iterator<Item = Self> {
        let others = cairn_catalogue::mutation::Mutation::VARIANTS.iter().copied();
        Mutation::ALL
            .iter()
            .copied()
            .map(Self::Core)
            .chain(others.map(Self::ControlPlane))
    }

    /// For command lines and reports.
    #[cfg(feature = "mutations")]
    pub fn name(self) -> String {
        match self {
            Self::Sound => "sound".to_owned(),
            Self::Core(mutation) => mutation.name().to_owned(),
            Self::ControlPlane(mutation) => mutation.to_string(),
        }
    }

    /// Makes it the fault of the control plane on this thread.
    pub(crate) fn enter(self) {
        #[cfg(feature = "mutations")]
        cairn_catalogue::mutation::SEEDED.set(match self {
            Self::ControlPlane(mutation) => Some(mutation),
            _ => None,
        });
    }

    pub(crate) fn core(self, config: CoreConfig) -> Core {
        #[cfg(feature = "mutations")]
        if let Self::Core(mutation) = self {
            return Core::with_mutation(config, Some(mutation));
        }
        Core::new(config)
    }

    /// Opens a disk as the cores' drivers do.
    pub(crate) fn open(self, disk: &mut SimDisk) {
        #[cfg(feature = "mutations")]
        if self == Self::Core(Mutation::OpensWithoutFlush) {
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
        if self == Self::Core(Mutation::ReceivedPayloadUnchecked) {
            return cairn_format::peer::decode_body_trusting(header, body, payload);
        }
        decode_body(header, body, payload)
    }
}
