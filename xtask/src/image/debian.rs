//! Programs of this machine's Debian packages, brought into an image at the place where Debian has them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::elf::Libraries;
use crate::oci::Layer;

/// Configuration that a program reads, and without which it behaves otherwise than on Debian.
const SETTINGS: [(&str, &str); 1] = [("mkfs.ext4", "/etc/mke2fs.conf")];

/// Adds a program with its libraries and settings, and returns the files that were new.
pub(super) fn add_program(layer: &mut Layer, name: &str, libraries: &mut Libraries) -> Result<Vec<PathBuf>> {
    let dirs = ["/usr/sbin", "/usr/bin"].map(Path::new);
    let found = dirs.iter().map(|dir| dir.join(name)).find(|path| path.exists());
    let path = found.with_context(|| format!("there is no {name} in /usr/sbin or /usr/bin"))?;
    let program = path.canonicalize()?;
    if program != path {
        // One program with several names asks by which one it was called.
        layer.link(&path, program.file_name().context("a program without a name")?);
    }
    layer.program(&program, &program);
    let mut files = libraries.add(layer, &program)?;
    files.push(program);
    for (_, path) in SETTINGS.iter().filter(|(program, _)| *program == name) {
        layer.text(
            path,
            std::fs::read(path).with_context(|| format!("{name} needs {path}"))?,
        );
    }
    Ok(files)
}

/// Adds the public certificate authorities, not those that somebody has added to this machine, and returns their folder.
pub(super) fn add_authorities(layer: &mut Layer) -> Result<PathBuf> {
    let folder = PathBuf::from("/usr/share/ca-certificates/mozilla");
    let mut files: Vec<PathBuf> = std::fs::read_dir(&folder)?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<_>>()?;
    files.sort();
    let texts: Vec<String> = files.iter().map(std::fs::read_to_string).collect::<Result<_, _>>()?;
    // Beside `/etc/ssl/certs`, where the chart mounts further ones.
    layer.text("etc/ssl/cert.pem", texts.join("\n"));
    Ok(folder)
}
