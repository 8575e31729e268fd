//! The control plane's request to hand a volume's attachment from one holder to the next.

use cairn_api::client::ClientId;
use cairn_api::holder::Holder;
use cairn_format::peer::AttachMode;

/// Which of the clients that share a volume may write. The catalogue decides it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Writer {
    /// Rises with every change of the writer; 0 for a volume that was never shared.
    pub term: u64,
    /// The client that may write, in the generation of its current connections.
    pub client: Option<ClientId>,
}

/// A conditional change of the holder of a volume's attachment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AttachmentChange {
    /// The new holder, or nobody for a detach.
    pub holder: Holder,
    /// The condition under which the current holder is replaced.
    pub mode: AttachMode,
    /// The party that the condition compares with the current holder.
    pub requester: Holder,
}

impl AttachmentChange {
    /// Detaches the volume. Without `force`, that is refused while its holder is alive.
    pub const fn detach(force: bool) -> Self {
        let mode = if force { AttachMode::Force } else { AttachMode::Take };
        Self {
            holder: Holder::NOBODY,
            mode,
            requester: Holder::NOBODY,
        }
    }

    /// Attaches the volume to `client`. Without `force`, that is refused while another holder is alive.
    pub fn take(client: impl Into<Holder>, force: bool) -> Self {
        let holder: Holder = client.into();
        let mode = if force { AttachMode::Force } else { AttachMode::Take };
        Self {
            holder,
            mode,
            requester: holder,
        }
    }

    /// Attaches the volume to `client`, provided that `before` is still its holder.
    pub fn resume(client: impl Into<Holder>, before: impl Into<Holder>) -> Self {
        Self {
            holder: client.into(),
            mode: AttachMode::Resume,
            requester: before.into(),
        }
    }

    /// Detaches the volume if `client` holds it, in this generation or an earlier one.
    pub fn give_back(client: impl Into<Holder>) -> Self {
        Self {
            holder: Holder::NOBODY,
            mode: AttachMode::Resume,
            requester: client.into(),
        }
    }
}
