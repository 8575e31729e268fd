//! The layer that the image for shared filesystems adds: NFS-Ganesha, with the libraries of its own release of Debian.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;

use super::elf::Libraries;
use super::{Inventory, System, debian};
use crate::oci::{Image, Layer};

/// What the chart appends to the tag.
pub const SUFFIX: &str = "-nfs";
/// Loaded at run time: the modules for local filesystems and for mapping ids, and what the C library cancels threads with.
const MODULES: [&str; 3] = ["ganesha/libfsalvfs.so", "libnfsidmap/nsswitch.so", "libgcc_s.so.1"];

/// Turns Cairn's image into the one for shared filesystems, and returns what that adds.
pub(crate) fn add(image: &mut Image, system: &System) -> Result<Inventory> {
    let (mut layer, mut inventory): (Layer, Inventory) = Default::default();
    let mut libraries: Libraries<'_> = Libraries::find(system)?;
    let mut files: Vec<PathBuf> = debian::add_program(&mut layer, "ganesha.nfsd", &mut libraries)?;
    for name in MODULES {
        let module: PathBuf = libraries.locate(name, &[])?.canonicalize()?;
        layer.program(system.inside(&module)?, &module);
        files.extend(libraries.add(&mut layer, &module)?);
        files.push(module);
    }
    layer.text("etc/netconfig", fs::read(system.file("etc/netconfig"))?);
    inventory.add_debian(system, &files)?;
    inventory.write(&mut layer, "usr/share/doc")?;
    image.layers.push(layer.below("opt/ganesha"));
    image.names.iter_mut().for_each(|name| name.push_str(SUFFIX));
    Ok(inventory)
}
