//! Certificates and keys in PEM files. Each error names the file and the remedy.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::SystemTime;

use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// The longest PEM file that is read: a chain and a bundle of authorities fit many times over.
const PEM_BYTES_MAX: u64 = 4 << 20;

/// Why a PEM file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// A file could not be read.
    #[error("cannot read {}: {source}", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// Why not.
        source: std::io::Error,
    },
    /// A file is longer than any sensible PEM file.
    #[error("{} has {length} bytes; a PEM file of more than {limit} bytes is not read", file.display())]
    TooLong {
        /// The file.
        file: PathBuf,
        /// Its length in bytes.
        length: u64,
        /// The limit.
        limit: u64,
    },
    /// A file is not PEM.
    #[error("{} is not valid PEM: {reason}", file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A file has no certificate.
    #[error("{} holds no certificate: it needs a section that begins with -----BEGIN CERTIFICATE-----", file.display())]
    NoCertificate {
        /// The file.
        file: PathBuf,
    },
    /// A file has no private key.
    #[error("{} holds no private key: it needs a section that begins with -----BEGIN PRIVATE KEY-----", file.display())]
    NoKey {
        /// The file.
        file: PathBuf,
    },
}

/// What is different once a file was changed or replaced; `None` for one that is not there.
pub type Stamp = Option<(u64, u64, SystemTime)>;

/// The file's.
pub fn stamp(file: &Path) -> Stamp {
    let file = std::fs::metadata(file).ok()?;
    #[cfg(unix)]
    let inode: u64 = std::os::unix::fs::MetadataExt::ino(&file);
    #[cfg(not(unix))]
    let inode: u64 = 0;
    Some((inode, file.len(), file.modified().ok()?))
}

pub(crate) fn read(file: &Path) -> Result<Vec<u8>, PemError> {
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
    std::fs::read(file).map_err(failed)
}

fn damaged(file: &Path, error: &dyn std::fmt::Display) -> PemError {
    PemError::Damaged {
        file: file.to_owned(),
        reason: error.to_string(),
    }
}

/// The whole file.
///
/// # Errors
/// If it cannot be read, or is no text.
pub fn text(file: &Path) -> Result<String, PemError> {
    String::from_utf8(read(file)?).map_err(|error| damaged(file, &error))
}

/// Writes a file that only its owner can read, which takes the place of what was there.
///
/// # Errors
/// If that cannot be done; the error names the file.
pub fn write_private(file: &Path, text: &str) -> std::io::Result<()> {
    write_all_private(&[(file, text)])
}

/// Writes files that belong together, in this order. Nothing takes the place of anything before all are on the media: where there is no room, what was
/// there stays, and fits together.
///
/// # Errors
/// If that cannot be done; the error names the file.
pub fn write_all_private(files: &[(&Path, &str)]) -> std::io::Result<()> {
    let at = |file: &Path| {
        let name = file.display().to_string();
        move |error: std::io::Error| std::io::Error::new(error.kind(), format!("cannot write {name}: {error}"))
    };
    for (file, text) in files {
        let new = new_beside(file);
        // What an attempt that broke off has left may have other permissions.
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
///
/// # Errors
/// The system's.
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
            let what: String = format!("it cannot be closed to other users: {}", said.trim());
            return Err(std::io::Error::other(what));
        }
    }
    Ok(file)
}

/// Makes the names in a folder durable. Windows cannot open one for that.
///
/// # Errors
/// The system's.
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

/// The certificates in a file, in their order; there is at least one.
///
/// # Errors
/// Why there is none.
pub fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&read(file)?)
        .collect::<Result<_, _>>()
        .map_err(|error| damaged(file, &error))?;
    if chain.is_empty() {
        return Err(PemError::NoCertificate { file: file.to_owned() });
    }
    Ok(chain)
}

/// The first private key in a file.
///
/// # Errors
/// Why there is none.
pub fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, PemError> {
    PrivateKeyDer::from_pem_slice(&read(file)?).map_err(|error| match error {
        pem::Error::NoItemsFound => PemError::NoKey { file: file.to_owned() },
        other => damaged(file, &other),
    })
}
