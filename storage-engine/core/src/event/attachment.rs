//! The control plane's request to hand a volume's attachment from one holder to the next.

use cairn_api::client::ClientId;
use cairn_api::ids::NodeId;
use cairn_format::peer::AttachMode;

/// Which of the clients that share a volume may write. The catalogue decides it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Writer {
    /// Rises with every change of the writer; 0 for a volume that was never shared.
    pub term: u64,
    /// The writer, in the generation of its current connections.
    pub client: Option<ClientId>,
}

/// The term that a holder stands for, if it is that of a shared volume.
pub(crate) fn term_of(holder: NodeId) -> Option<u64> {
    let client: ClientId = ClientId::of_holder(holder)?;
    (client == ClientId::of_term(client.generation())).then_some(client.generation())
}

/// From whom to whom a volume passes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AttachmentChange {
    /// Who has it from then on; nobody if NIL.
    pub holder: NodeId,
    /// Under which condition.
    pub mode: AttachMode,
    /// Who is held against the condition.
    pub requester: NodeId,
}

impl AttachmentChange {
    /// Nobody shall have it: unless its holder lives, or even then.
    pub const fn detach(force: bool) -> Self {
        let mode = if force { AttachMode::Force } else { AttachMode::Take };
        Self {
            holder: NodeId::NIL,
            mode,
            requester: NodeId::NIL,
        }
    }

    /// To this client: unless another one lives that has it, or even then.
    pub fn take(client: ClientId, force: bool) -> Self {
        let holder = client.to_holder();
        let mode = if force { AttachMode::Force } else { AttachMode::Take };
        Self {
            holder,
            mode,
            requester: holder,
        }
    }

    /// To `client`, if nobody was given the volume since it was given to `before`.
    pub fn resume(client: ClientId, before: ClientId) -> Self {
        Self {
            holder: client.to_holder(),
            mode: AttachMode::Resume,
            requester: before.to_holder(),
        }
    }

    /// Back from this client, if it has the volume, in this generation or an earlier one.
    pub fn give_back(client: ClientId) -> Self {
        Self {
            holder: NodeId::NIL,
            mode: AttachMode::Resume,
            requester: client.to_holder(),
        }
    }
}
