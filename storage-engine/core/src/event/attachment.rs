//! The control plane's request to hand a volume's attachment from one holder to the next.

use cairn_api::client::ClientId;
use cairn_api::holder::Holder;
use cairn_format::peer::AttachMode;

/// Which of the clients that share a volume may write. The catalogue decides it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Writer {
    /// Rises with every change of the writer; 0 for a volume that was never shared.
    pub term: u64,
    /// The writer, in the generation of its current connections.
    pub client: Option<ClientId>,
}

/// From whom to whom a volume passes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AttachmentChange {
    /// Who has it from then on, which may be nobody.
    pub holder: Holder,
    /// Under which condition.
    pub mode: AttachMode,
    /// Who is held against the condition.
    pub requester: Holder,
}

impl AttachmentChange {
    /// Nobody shall have it: unless its holder lives, or even then.
    pub const fn detach(force: bool) -> Self {
        let mode = if force { AttachMode::Force } else { AttachMode::Take };
        Self {
            holder: Holder::NOBODY,
            mode,
            requester: Holder::NOBODY,
        }
    }

    /// To this client: unless another one lives that has it, or even then.
    pub fn take(client: impl Into<Holder>, force: bool) -> Self {
        let holder: Holder = client.into();
        let mode = if force { AttachMode::Force } else { AttachMode::Take };
        Self {
            holder,
            mode,
            requester: holder,
        }
    }

    /// To `client`, if nobody was given the volume since it was given to `before`.
    pub fn resume(client: impl Into<Holder>, before: impl Into<Holder>) -> Self {
        Self {
            holder: client.into(),
            mode: AttachMode::Resume,
            requester: before.into(),
        }
    }

    /// Back from this client, if it has the volume, in this generation or an earlier one.
    pub fn give_back(client: impl Into<Holder>) -> Self {
        Self {
            holder: Holder::NOBODY,
            mode: AttachMode::Resume,
            requester: client.into(),
        }
    }
}
