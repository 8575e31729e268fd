//! Programs of Debian's packages, brought into an image at the place where Debian has them.

use std::path::PathBuf;

use anyhow::{Context, Result};
use cairn_support::entries;

use super::System;
use super::elf::Libraries;
use crate::oci::Layer;

/// Configuration that a program reads, and without which it behaves otherwise than on Debian.
const SETTINGS: [(&str, &str); 1] = [("mkfs.ext4", "/etc/mke2fs.conf")];

/// Adds a program with its libraries and settings, and returns the files that were new.
pub(super) fn add_program(layer: &mut Layer, name: &str, libraries: &mut Libraries<'_>) -> Result<Vec<PathBuf>> {
    let system: &System = libraries.system;
    let dirs = ["/usr/sbin", "/usr/bin"].map(|dir| system.file(dir));
    let found = dirs.iter().map(|dir| dir.join(name)).find(|path| path.exists());
    let path = found.with_context(|| format!("there is no {name} in /usr/sbin or /usr/bin"))?;
    let program = path.canonicalize()?;
    if program != path {
        // One program with several names asks by which one it was called.
        layer.link(
            system.inside(&path)?,
            program.file_name().context("a program without a name")?,
        );
    }
    layer.program(system.inside(&program)?, &program);
    let mut files = libraries.add(layer, &program)?;
    files.push(program);
    for (_, path) in SETTINGS.iter().filter(|(program, _)| *program == name) {
        layer.text(
            path,
            std::fs::read(system.file(path)).with_context(|| format!("{name} needs {path}"))?,
        );
    }
    Ok(files)
}

/// Adds the public certificate authorities, not those that somebody has added to this machine, and returns their folder.
pub(super) fn add_authorities(layer: &mut Layer, system: &System) -> Result<PathBuf> {
    let folder: PathBuf = system.file("/usr/share/ca-certificates/mozilla");
    let files: Vec<PathBuf> = entries(&folder)?;
    let texts: Vec<String> = files.iter().map(std::fs::read_to_string).collect::<Result<_, _>>()?;
    // Beside `/etc/ssl/certs`, where the chart mounts further ones.
    layer.text("etc/ssl/cert.pem", texts.join("\n"));
    Ok(folder)
}
