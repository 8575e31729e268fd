//! Unix sockets to listen on.

use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::{fs, io};

use tokio::net::UnixListener;

/// Why a socket cannot be listened on.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case")]
pub enum BindError {
    #[error("there is a file of that name that is not a socket")]
    NotASocket,
    #[error("another process listens on it")]
    InUse,
    #[error("cannot remove the old socket: {0}")]
    Remove(io::Error),
    #[error("cannot tell whether another process listens on it: {0}")]
    Probe(io::Error),
    #[error("cannot make its directory: {0}")]
    Directory(io::Error),
    #[error(transparent)]
    Listen(#[from] io::Error),
}

/// Binds a Unix socket. A socket file that nobody listens on is left over from a crash and is replaced; anything else
/// at that path is left alone.
pub(crate) fn bind(path: &Path) -> Result<UnixListener, BindError> {
    if let Ok(metadata) = fs::symlink_metadata(path) {
        if !metadata.file_type().is_socket() {
            return Err(BindError::NotASocket);
        }
        match std::os::unix::net::UnixStream::connect(path) {
            Ok(_) => return Err(BindError::InUse),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                fs::remove_file(path).map_err(BindError::Remove)?;
            }
            Err(error) => return Err(BindError::Probe(error)),
        }
    } else if let Some(parent) = path.parent() {
        create_directory(parent).map_err(BindError::Directory)?;
    }
    let listener = UnixListener::bind(path)?;
    // The group may be given to clients that do not run as root; others stay out.
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}

/// The socket's own mode decides who connects, so everybody may pass through the directories that are created for it.
fn create_directory(directory: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing: Vec<&Path> = directory.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(directory)?;
    let open = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755));
    missing.into_iter().try_for_each(open)
}
