//! A volume as a frontend's connection opens it.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use cairn_api::block::DeviceInfo;
use cairn_api::client::ClientId;
use cairn_core::event::{Admission, GroupSpec};
use cairn_crypto::VolumeCipher;

/// Takes a connection on which no reply is owed, with the bytes that were received and not carried out. It is called on the disk's thread.
pub type Successor = Box<dyn FnOnce(OwnedFd, Vec<u8>) + Send>;

/// See the module.
pub struct Opening {
    /// What the client was told of it.
    pub info: DeviceInfo,
    /// The volume, with its present members.
    pub spec: GroupSpec,
    /// What it is encrypted with, if it is.
    pub cipher: Option<Arc<VolumeCipher>>,
    /// Who opens it, if it named itself. Its connections of earlier generations end.
    pub client: Option<ClientId>,
    /// Where the connection comes from, and since when.
    pub admission: Admission,
    /// Who gets the connection when the thread is asked to stop; without one it is closed.
    pub successor: Option<Successor>,
}
