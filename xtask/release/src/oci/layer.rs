//! One layer of an image: its files in the order of their paths, all of root's and of no time, so that the same files always
//! make the same layer.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use tar::{Builder, EntryType, Header};

use super::Blob;
use super::digest::Digesting;

/// The files of a layer by their paths, relative to the root.
#[derive(Debug, Default, Clone)]
pub struct Layer {
    entries: BTreeMap<PathBuf, Entry>,
}

#[derive(Debug, Clone)]
enum Entry {
    Dir { mode: u32 },
    Copy { source: PathBuf, mode: u32 },
    Text { text: Vec<u8> },
    Link { target: PathBuf },
}

impl Layer {
    /// A folder, readable by all. A file's parent folders are added automatically.
    pub fn dir(&mut self, path: impl AsRef<Path>, mode: u32) {
        self.insert(path.as_ref(), Entry::Dir { mode });
    }

    /// A program or a library, copied from this machine.
    pub fn program(&mut self, path: impl AsRef<Path>, source: impl Into<PathBuf>) {
        let source = source.into();
        self.insert(path.as_ref(), Entry::Copy { source, mode: 0o755 });
    }

    /// A file with this text.
    pub fn text(&mut self, path: impl AsRef<Path>, text: impl Into<Vec<u8>>) {
        self.insert(path.as_ref(), Entry::Text { text: text.into() });
    }

    /// A symbolic link.
    pub fn link(&mut self, path: impl AsRef<Path>, target: impl Into<PathBuf>) {
        let target = target.into();
        self.insert(path.as_ref(), Entry::Link { target });
    }

    /// The same files below `dir`.
    pub fn below(self, dir: &str) -> Self {
        let mut moved: Self = Self::default();
        for (path, entry) in self.entries {
            moved.insert(&Path::new(dir).join(path), entry);
        }
        moved
    }

    fn insert(&mut self, path: &Path, entry: Entry) {
        let path = path.strip_prefix("/").unwrap_or(path);
        for parent in path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()) {
            self.entries
                .entry(parent.to_owned())
                .or_insert(Entry::Dir { mode: 0o755 });
        }
        self.entries.insert(path.to_owned(), entry);
    }

    /// Its digest and length.
    pub(super) fn blob(&self) -> Result<Blob> {
        let mut digest = Digesting::new(io::sink());
        self.write(&mut digest)?;
        Ok(digest.finish())
    }

    /// Writes it as a `.tar.gz`.
    pub fn compress(&self, output: &Path) -> Result<()> {
        let mut gzip: Child = Command::new("gzip")
            .arg("--no-name")
            .stdin(Stdio::piped())
            .stdout(File::create(output)?)
            .spawn()?;
        let written: Result<()> = self.write(&mut gzip.stdin.take().context("gzip takes no input")?);
        ensure!(gzip.wait()?.success(), "cannot write {}", output.display());
        written
    }

    /// Puts its files into a directory, over those that are there.
    pub fn unpack(&self, directory: &Path) -> Result<()> {
        let mut bytes: Vec<u8> = Vec::new();
        self.write(&mut bytes)?;
        let mut archive: tar::Archive<&[u8]> = tar::Archive::new(&bytes);
        archive.set_preserve_permissions(true);
        Ok(archive.unpack(directory)?)
    }

    /// Writes it as an archive.
    pub(super) fn write(&self, out: &mut impl Write) -> Result<()> {
        let mut archive = Builder::new(out);
        for (path, entry) in &self.entries {
            entry
                .append(&mut archive, path)
                .with_context(|| format!("cannot add /{} to an image", path.display()))?;
        }
        archive.into_inner()?;
        Ok(())
    }
}

impl Entry {
    fn append(&self, archive: &mut Builder<impl Write>, path: &Path) -> Result<()> {
        match self {
            Self::Dir { mode } => {
                let mut header = header(EntryType::Directory, *mode);
                archive.append_data(&mut header, path, io::empty())?;
            }
            Self::Copy { source, mode } => {
                let file = File::open(source).with_context(|| source.display().to_string())?;
                let mut header = header(EntryType::Regular, *mode);
                header.set_size(file.metadata()?.len());
                archive.append_data(&mut header, path, file)?;
            }
            Self::Text { text } => {
                let mut header = header(EntryType::Regular, 0o644);
                header.set_size(text.len() as u64);
                archive.append_data(&mut header, path, text.as_slice())?;
            }
            Self::Link { target } => {
                let mut header = header(EntryType::Symlink, 0o777);
                archive.append_link(&mut header, path, target)?;
            }
        }
        Ok(())
    }
}

/// A tar header with the modification time 0, owned by root.
pub(super) fn header(kind: EntryType, mode: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(0);
    header
}
