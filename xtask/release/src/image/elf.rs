//! Which libraries a program loads, read from its file. Nothing is run to find out, as `ldd` would.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use elf::ElfBytes;
use elf::abi::{DT_NEEDED, DT_RPATH, DT_RUNPATH, PT_INTERP};
use elf::endian::AnyEndian;

use super::System;
use crate::oci::Layer;

/// What a file asks the dynamic loader for.
#[derive(Debug, Default, PartialEq, Eq)]
struct Wants {
    /// The loader itself; a static program has none.
    loader: Option<String>,
    libraries: Vec<String>,
    /// Where it looks for them first.
    dirs: Vec<String>,
}

/// The system's libraries, each added to an image once.
#[derive(Debug)]
pub(super) struct Libraries<'a> {
    pub(super) system: &'a System,
    dirs: Vec<PathBuf>,
    added: BTreeSet<PathBuf>,
}

impl<'a> Libraries<'a> {
    /// Looks where the system's loader looks.
    pub(super) fn find(system: &'a System) -> Result<Self> {
        let mut dirs = Vec::new();
        for entry in
            fs::read_dir(system.file("etc/ld.so.conf.d")).context("this system has no configuration of its loader")?
        {
            let text = fs::read_to_string(entry?.path())?;
            dirs.extend(text.lines().filter(|line| line.starts_with('/')).map(PathBuf::from));
        }
        dirs.sort();
        // The image's loader searches only these folders by default, so nothing may come from elsewhere.
        dirs.retain(|dir| dir.starts_with("/lib") || dir.starts_with("/usr/lib"));
        dirs.extend(["/lib", "/usr/lib"].map(PathBuf::from));
        Ok(Self {
            system,
            dirs: dirs.iter().map(|dir| system.file(&dir.to_string_lossy())).collect(),
            added: BTreeSet::new(),
        })
    }

    /// Adds all that the program loads, directly or not, and returns the files that were new.
    pub(super) fn add(&mut self, layer: &mut Layer, program: &Path) -> Result<Vec<PathBuf>> {
        let mut new = Vec::new();
        let mut waiting = vec![program.to_owned()];
        while let Some(file) = waiting.pop() {
            let wants = read(&file).with_context(|| format!("{} cannot be read as a program", file.display()))?;
            for name in wants.libraries.iter().chain(&wants.loader) {
                let found = self
                    .locate(name, &wants.dirs)
                    .with_context(|| format!("{} needs it", file.display()))?;
                // The name that is asked for may be a link to one with a version, and usually lies below a link as well.
                let dir = found.parent().context("a library in no folder")?.canonicalize()?;
                let place = dir.join(found.file_name().context("a library without a name")?);
                if self.added.insert(place.clone()) {
                    layer.program(self.system.inside(&place)?, found.canonicalize()?);
                    waiting.push(place.clone());
                    new.push(place);
                }
            }
        }
        Ok(new)
    }

    pub(super) fn locate(&self, name: &str, own_dirs: &[String]) -> Result<PathBuf> {
        if name.starts_with('/') {
            return Ok(self.system.file(name));
        }
        let own_dirs = own_dirs.iter().map(|dir| self.system.file(dir));
        let mut places = own_dirs.chain(self.dirs.iter().cloned()).map(|dir| dir.join(name));
        places
            .find(|path| path.exists())
            .with_context(|| format!("there is no library {name}"))
    }
}

fn read(path: &Path) -> Result<Wants> {
    parse(&fs::read(path)?)
}

fn parse(bytes: &[u8]) -> Result<Wants> {
    let file = ElfBytes::<AnyEndian>::minimal_parse(bytes)?;
    let mut wants = Wants::default();
    for segment in file
        .segments()
        .into_iter()
        .flatten()
        .filter(|segment| segment.p_type == PT_INTERP)
    {
        let name = file.segment_data(&segment)?;
        wants.loader = Some(String::from_utf8(name.strip_suffix(&[0]).unwrap_or(name).to_vec())?);
    }
    let Some(dynamic) = file.dynamic()? else {
        return Ok(wants);
    };
    let strings = file
        .section_header_by_name(".dynstr")?
        .context("no names of libraries")?;
    let strings = file.section_data_as_strtab(&strings)?;
    for entry in dynamic {
        let text = || anyhow::Ok(strings.get(usize::try_from(entry.d_val())?)?.to_owned());
        match entry.d_tag {
            DT_NEEDED => wants.libraries.push(text()?),
            DT_RPATH | DT_RUNPATH => wants.dirs.extend(text()?.split(':').map(str::to_owned)),
            _ => {}
        }
    }
    Ok(wants)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_brings_its_libraries_and_their_loader() {
        let this = std::env::current_exe().unwrap();
        let system = System::host();
        let mut libraries = Libraries::find(&system).unwrap();
        let mut layer = Layer::default();
        let files = libraries.add(&mut layer, &this).unwrap();
        let has = |part: &str| files.iter().any(|file| file.to_string_lossy().contains(part));
        assert!(has("libc.so.6") && has("/ld-linux"), "{files:?}");
        assert!(
            files
                .iter()
                .all(|file| file.parent().unwrap() == file.parent().unwrap().canonicalize().unwrap())
        );
        assert!(libraries.add(&mut layer, &this).unwrap().is_empty());
    }

    #[test]
    fn what_is_no_program_is_refused() {
        assert!(parse(b"#!/bin/sh\n").is_err());
    }
}
