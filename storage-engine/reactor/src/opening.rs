//! The parameters with which a frontend's connection opens a volume.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use cairn_api::block::DeviceInfo;
use cairn_api::client::ClientId;
use cairn_core::event::{Admission, GroupSpec};
use cairn_crypto::VolumeCipher;

/// A callback that takes over a connection when the reactor stops. It gets the socket, on which no reply is owed, and
/// the bytes that were received but not processed. It is called on the disk's thread.
pub type Successor = Box<dyn FnOnce(OwnedFd, Vec<u8>) + Send>;

/// The volume that a frontend's connection opens, and the client that opens it.
pub struct Opening {
    /// The device as it was presented to the client.
    pub info: DeviceInfo,
    /// The volume's replication group, with its current members.
    pub spec: GroupSpec,
    /// The volume's cipher, if it is encrypted.
    pub cipher: Option<Arc<VolumeCipher>>,
    /// The client's id, if it sent one. Its connections of earlier generations are closed.
    pub client: Option<ClientId>,
    /// Where the connection comes from, and since when.
    pub admission: Admission,
    /// Takes over the connection when the reactor stops. Without a successor, the connection is closed.
    pub successor: Option<Successor>,
    /// Kept for as long as the connection, so that its listener can count the connections that are open.
    pub counted: Option<Arc<()>>,
}
