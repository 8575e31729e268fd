//! Volumes that several machines use: who is attached, and which one of them writes (`docs/internals/shared-volumes.md`).

use cairn_api::client::ClientId;
use cairn_api::holder::HolderKind;
use cairn_api::iscsi::Export;
use cairn_core::event::{AttachmentChange, Writer};

use crate::wire::MountFence;

/// A client of a shared volume, or the engine that serves an iSCSI export.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sharer {
    /// The client's or engine's name.
    pub name: String,
    /// The generation of its current connections.
    pub generation: u64,
}

impl Sharer {
    /// The id by which gateways know the client; `None` if the name or the generation is invalid.
    pub fn id(&self) -> Option<ClientId> {
        ClientId::new(&self.name, self.generation).ok()
    }
}

/// A volume's shared attachments, its iSCSI export, and its mounts as a shared filesystem.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sharing {
    /// Rises whenever the writer or its generation changes, and never falls.
    pub term: u64,
    /// The client or engine that may write.
    pub writer: Option<Sharer>,
    /// The second client, which reads.
    pub other: Option<Sharer>,
    /// Whether `other` is the successor, which takes over with its first write. Otherwise it is the former writer.
    pub has_successor: bool,
    /// Whether the writer was attached again after its successor, and so succeeds that one in turn. A guest can start
    /// to migrate back before its first write.
    pub writer_returns: bool,
    /// Clients that rely on the content not changing. While there are any, there is neither a writer nor an export.
    pub readers: Vec<Sharer>,
    /// The iSCSI export. While there is one, the writer is an engine and there is no second client.
    pub iscsi: Option<Box<Export>>,
    /// The nodes whose mount of it as a shared filesystem was ever fenced, the oldest first
    /// (`docs/internals/shared-filesystems.md`).
    pub fences: Vec<MountFence>,
    /// The nodes that may have a writable mount of it as a shared filesystem.
    pub mounts: Vec<Sharer>,
    /// Whether an export has had an NAA identifier of type 6, which later ones then have, too.
    pub had_naa6: bool,
}

impl Sharing {
    /// Whether the volume is closed to ordinary writers.
    pub const fn is_active(&self) -> bool {
        self.writer.is_some() || self.iscsi.is_some() || !self.readers.is_empty()
    }

    /// Whether its export has an NAA identifier of type 6. Initiators know a disk by that, so only the first export can
    /// choose.
    pub const fn gets_naa6(&self, is_wanted: bool) -> bool {
        self.had_naa6 || (is_wanted && self.term == 0)
    }

    /// Detaches all clients, and ends the export.
    pub(crate) fn end(&mut self) {
        if self.is_active() {
            *self = Self {
                term: self.term + 1,
                fences: std::mem::take(&mut self.fences),
                mounts: std::mem::take(&mut self.mounts),
                had_naa6: self.had_naa6,
                ..Self::default()
            };
        }
    }

    /// The attached clients, the writer first. An iSCSI export has none.
    pub fn clients(&self) -> impl Iterator<Item = &Sharer> {
        self.writer
            .iter()
            .chain(&self.other)
            .chain(&self.readers)
            .filter(|_| self.iscsi.is_none())
    }

    /// The attached client that gateways know by this id.
    pub fn client(&self, id: ClientId) -> Option<&Sharer> {
        self.clients().find(|client| client.id() == Some(id))
    }

    /// The last fence of this node's mount.
    pub fn fence_of(&self, node: &str) -> Option<&MountFence> {
        self.fences.iter().find(|fence| fence.node == node)
    }

    /// The writer and its term, in the form that gateways take.
    pub fn for_gateways(&self) -> Writer {
        Writer {
            term: self.term,
            client: self.writer.as_ref().and_then(Sharer::id),
        }
    }

    /// Fences the writers of all earlier terms, and nobody else.
    pub fn fence(&self) -> AttachmentChange {
        let holder: HolderKind = HolderKind::Shared(self.term);
        if self.is_active() {
            AttachmentChange::resume(holder, holder)
        } else {
            AttachmentChange::give_back(holder)
        }
    }

    /// Why an ordinary client cannot attach the volume of this name, and what would help.
    pub fn obstacle(&self, volume: &str) -> String {
        let names: Vec<&str> = self.clients().map(|client| client.name.as_str()).collect();
        match self.iscsi {
            Some(_) => {
                format!("volume '{volume}' is exported over iSCSI: end that with `cairn volume unexport {volume}`")
            }
            None if !self.readers.is_empty() => format!(
                "volume '{volume}' is mounted read-only on '{}', which a write would corrupt: stop the pods that use it there",
                names.join("' and '")
            ),
            None => format!(
                "volume '{volume}' has a shared attachment to '{}': detach a client with `cairn volume detach {volume} --client NAME`",
                names.join("' and '")
            ),
        }
    }
}

/// Commands for shared attachments and iSCSI exports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SharingChange {
    /// Attaches a client: the first as the writer, the second as its successor.
    Attach {
        /// The client.
        client: Sharer,
        /// If not 0, the client must still be attached in this generation. A generation lower than the client's means a
        /// reconnection, which keeps its role. Otherwise a former writer becomes the successor.
        instead_of: u64,
    },
    /// Attaches a client that only reads. Since version 14 of the rules.
    Read(Sharer),
    /// Detaches a client of this or an earlier generation, or all clients if `None`. A remaining one becomes the
    /// writer.
    Detach(Option<Sharer>),
    /// Makes the successor the writer.
    TakeOver(Sharer),
    /// Creates, changes or ends the iSCSI export. Its id is assigned here.
    Export(Option<Box<Export>>),
    /// Lets an engine serve the iSCSI export, unless the term has changed since this was decided.
    Serve {
        /// The engine.
        engine: Sharer,
        /// The sharing term that this command ends.
        term: u64,
    },
    /// Advances a node's fence to this generation and stage, unless it is further already.
    Mount(MountFence),
    /// Adds a node to [`Sharing::mounts`], or removes it unless it was added in a later generation. Since version 14 of
    /// the rules.
    RecordMount {
        /// The node.
        node: Sharer,
        /// True to add the mount, false to remove it.
        is_writable: bool,
    },
    /// Gives the portal on a node, if the export has one, another address.
    MovePortal {
        /// The engine's name.
        node: String,
        /// The portal's new address.
        address: String,
    },
}
