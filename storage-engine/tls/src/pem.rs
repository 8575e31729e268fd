//! Certificates and keys in PEM files. Each error names the file and the remedy.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::SystemTime;

use encoding_rs::UTF_8;
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// The longest PEM file that is read: a chain and a bundle of CAs fit many times over.
const PEM_BYTES_MAX: u64 = 4 << 20;

/// Why a PEM file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// A file could not be read.
    #[error("cannot read {}: {source}", file.display())]
    Read {
        /// The file's path.
        file: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A file is longer than any sensible PEM file.
    #[error("{} has {length} bytes; a PEM file of more than {limit} bytes is not read", file.display())]
    TooLong {
        /// The file's path.
        file: PathBuf,
        /// The file's length in bytes.
        length: u64,
        /// The largest allowed length in bytes.
        limit: u64,
    },
    /// A file is not PEM.
    #[error("{} is not valid PEM: {reason}", file.display())]
    Damaged {
        /// The file's path.
        file: PathBuf,
        /// The parser's error message.
        reason: String,
    },
    /// A file has no certificate.
    #[error("{} holds no certificate: it needs a section that begins with -----BEGIN CERTIFICATE-----", file.display())]
    NoCertificate {
        /// The file's path.
        file: PathBuf,
    },
    /// A file has no private key.
    #[error("{} holds no private key: it needs a section that begins with -----BEGIN PRIVATE KEY-----", file.display())]
    NoKey {
        /// The file's path.
        file: PathBuf,
    },
}

/// A file's inode, length and modification time, which reveal a change or replacement; `None` if the file is missing.
pub type Stamp = Option<(u64, u64, SystemTime)>;

/// Reads the metadata by which a change of the file is detected.
pub fn stamp(file: &Path) -> Stamp {
    let file = std::fs::metadata(file).ok()?;
    #[cfg(unix)]
    let inode: u64 = std::os::unix::fs::MetadataExt::ino(&file);
    #[cfg(not(unix))]
    let inode: u64 = 0;
    Some((inode, file.len(), file.modified().ok()?))
}

/// Reads a whole file as UTF-8, or in the encoding that its byte order mark names.
pub fn text(file: &Path) -> Result<String, PemError> {
    let failed = |source| PemError::Read {
        file: file.to_owned(),
        source,
    };
    let length = std::fs::metadata(file).map_err(failed)?.len();
    if length > PEM_BYTES_MAX {
        return Err(PemError::TooLong {
            file: file.to_owned(),
            length,
            limit: PEM_BYTES_MAX,
        });
    }
    Ok(UTF_8.decode(&std::fs::read(file).map_err(failed)?).0.into_owned())
}

fn damaged(file: &Path, error: &dyn std::fmt::Display) -> PemError {
    PemError::Damaged {
        file: file.to_owned(),
        reason: error.to_string(),
    }
}

/// Atomically creates or replaces a file that only its owner can read.
pub fn write_private(file: &Path, text: &str) -> std::io::Result<()> {
    write_all_private(&[(file, text)])
}

/// Replaces several owner-only files, in this order. None is replaced until all new contents are durable, so a full
/// disk leaves the old, matching set in place.
pub fn write_all_private(files: &[(&Path, &str)]) -> std::io::Result<()> {
    let at = |file: &Path| {
        let name = file.display().to_string();
        move |error: std::io::Error| std::io::Error::new(error.kind(), format!("cannot write {name}: {error}"))
    };
    for (file, text) in files {
        let new = new_beside(file);
        // A temporary file left by an interrupted attempt may have other permissions.
        let _ = std::fs::remove_file(&new);
        let opened = open_private(OpenOptions::new().write(true).create_new(true), &new);
        let written = opened.and_then(|mut opened| {
            opened.write_all(text.as_bytes())?;
            opened.sync_all()
        });
        written.map_err(at(file))?;
    }
    for (file, _) in files {
        let renamed = std::fs::rename(new_beside(file), file);
        let kept = renamed.and_then(|()| flush_folder(folder_of(file)));
        kept.map_err(at(file))?;
    }
    Ok(())
}

/// Opens a file that is to be created, so that only its owner can read it.
pub fn open_private(options: &mut OpenOptions, path: &Path) -> std::io::Result<std::fs::File> {
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
    // Windows gives a new file the rights of its folder. Nobody else can open it until those are replaced.
    #[cfg(windows)]
    std::os::windows::fs::OpenOptionsExt::share_mode(options, 0);
    let file: std::fs::File = options.open(path)?;
    if cfg!(windows) {
        // S-1-3-4 is the file's owner.
        let rights: [&str; 3] = ["/inheritance:r", "/grant:r", "*S-1-3-4:F"];
        let ended: Output = Command::new("icacls").arg(path).args(rights).output()?;
        if !ended.status.success() {
            let said = String::from_utf8_lossy(&ended.stderr);
            let what = format!("it cannot be closed to other users: {}", said.trim());
            return Err(std::io::Error::other(what));
        }
    }
    Ok(file)
}

/// Syncs a folder, so that its entries are durable. It does nothing on Windows, which cannot open a folder for that.
pub fn flush_folder(folder: &Path) -> std::io::Result<()> {
    if cfg!(unix) {
        std::fs::File::open(folder)?.sync_all()
    } else {
        Ok(())
    }
}

fn new_beside(file: &Path) -> PathBuf {
    let mut new = file.as_os_str().to_owned();
    new.push(".new");
    new.into()
}

fn folder_of(file: &Path) -> &Path {
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Reads the certificates in a file, in order. Fails if there is none.
pub fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(text(file)?.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| damaged(file, &error))?;
    if chain.is_empty() {
        return Err(PemError::NoCertificate { file: file.to_owned() });
    }
    Ok(chain)
}

/// Reads the first private key in a file. Fails if there is none.
pub fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, PemError> {
    PrivateKeyDer::from_pem_slice(text(file)?.as_bytes()).map_err(|error| match error {
        pem::Error::NoItemsFound => PemError::NoKey { file: file.to_owned() },
        other => damaged(file, &other),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_changes_nothing() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let marked = "\u{feff}-----BEGIN CERTIFICATE-----\r\nAQID\r\n-----END CERTIFICATE-----\r\n";
        for bytes in [
            marked.into(),
            Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes)),
        ] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(
                certificates(file.path()).unwrap(),
                [CertificateDer::from(vec![1, 2, 3])]
            );
        }
    }
}
