//! How a node's CSI plugin tells its engine which kind of block device it gives to volumes. The plugin cannot write to Kubernetes, and
//! the operator asks the engine.

use std::path::{Path, PathBuf};

/// The file in which the plugin leaves the kind's name, beside the socket that both know.
pub fn file(nbd_socket: &Path) -> PathBuf {
    nbd_socket.with_extension("device")
}
