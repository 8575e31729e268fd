//! Unix sockets to listen on.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;

use tokio::net::UnixListener;

/// Listens there. A socket file that nobody listens on is left over from a crash and is replaced; anything else at that path is left alone.
pub(crate) fn bind(path: &Path) -> Result<UnixListener, String> {
    if let Ok(metadata) = fs::symlink_metadata(path) {
        if !metadata.file_type().is_socket() {
            return Err("there is a file of that name that is not a socket".to_owned());
        }
        match std::os::unix::net::UnixStream::connect(path) {
            Ok(_) => return Err("another process listens on it".to_owned()),
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                fs::remove_file(path).map_err(|error| format!("cannot remove the old socket: {error}"))?;
            }
            Err(error) => return Err(format!("cannot tell whether another process listens on it: {error}")),
        }
    } else if let Some(parent) = path.parent() {
        create_directory(parent).map_err(|error| format!("cannot make its directory: {error}"))?;
    }
    let listener = UnixListener::bind(path).map_err(|error| error.to_string())?;
    // The group may be given to clients that do not run as root; others stay out.
    fs::set_permissions(path, fs::Permissions::from_mode(0o660)).map_err(|error| error.to_string())?;
    Ok(listener)
}

/// The socket's own mode decides who connects, so everybody may pass through the directories that are created for it.
fn create_directory(directory: &Path) -> std::io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing: Vec<&Path> = directory.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(directory)?;
    let open = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755));
    missing.into_iter().try_for_each(open)
}
