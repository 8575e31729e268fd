//! Writes the files of a release.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_support::apt::{self, RSYNC, ZIP};
use cairn_support::{go, progress};
use cairn_tests::{Binaries, Tool};
use serde_json::Value;

use super::chart;
use super::folder::Folder;
use super::pins::Set;
use super::source::{self, Source};
use super::toolchain::{PLATFORMS, Platform, Toolchain};
use crate::deb::{self, Edition};
use crate::image::{self, Inventory, Parts, System};
use crate::oci::{Layer, Layout};

/// A platform, and the folder with its programs.
type Built = (Platform, PathBuf);

pub(super) fn write(folder: &Folder, work: &Path, registry: &str) -> Result<()> {
    apt::ensure(&[RSYNC, ZIP])?;
    let version: &str = &folder.version;
    let source: Source = source::export(work, version)?;
    let changelog: String = fs::read_to_string(source.dir.join("CHANGELOG.md"))?;
    let changes: &str = source::changes(&changelog, version)?;
    let toolchain = Toolchain::install()?;
    let built: Vec<Built> = PLATFORMS
        .into_iter()
        .map(|platform| Ok((platform, toolchain.build(&source.dir, work, platform)?)))
        .collect::<Result<_>>()?;
    let ([digest, nfs_digest], inventory): ([String; 2], Inventory) =
        write_images(folder, work, registry, &source, &built)?;
    chart::write(folder, &source.dir, registry, [&digest, &nfs_digest])?;

    let (mut texts, licences): (Layer, PathBuf) = (Layer::default(), folder.file("cairn", "licences.tar.gz"));
    texts.text("LICENSE", fs::read(source.dir.join("LICENSE"))?);
    inventory.write(&mut texts, "third-party")?;
    texts.compress(&licences)?;
    fs::write(
        folder.file("cairn", "sbom.cdx.json"),
        serde_json::to_vec_pretty(&inventory.bill(version))?,
    )?;
    progress::during("archives and Debian packages", |_| {
        for one @ (Platform(system, architecture, _), dir) in &built {
            if *system == "linux" {
                let edition = Edition {
                    version,
                    architecture,
                    programs: &Binaries::in_dir(dir)?,
                    unix_s: source.unix_s,
                    licences: Some(&licences),
                };
                let package: PathBuf = folder.file("cairn", &format!("{architecture}.deb"));
                deb::write_edition(&Binaries::in_dir(&built[0].1)?, &edition, &package)?;
            }
            for name in ["cairn", "kubectl-cairn"] {
                write_archive(folder, name, one, texts.clone())?;
            }
        }
        Ok(())
    })?;
    let notes: String = format!(
        "# Cairn {version}\n\n- Chart: `oci://{registry}/charts/cairn`\n- Image: `{registry}/cairn:{version}@{digest}`\n\
         - Image for shared filesystems: `{registry}/cairn:{version}-nfs@{nfs_digest}`\n\n{changes}"
    );
    Ok(fs::write(folder.file("cairn", "notes.md"), notes)?)
}

/// Returns the digests of their indices, and whose work is in the programs of all platforms.
fn write_images(
    folder: &Folder,
    work: &Path,
    registry: &str,
    source: &Source,
    built: &[Built],
) -> Result<([String; 2], Inventory)> {
    let (mut layouts, mut all, mut manifests): ([Layout; 2], Inventory, [Vec<Value>; 2]) = Default::default();
    for (Platform(system, architecture, target), own) in built {
        if *system != "linux" {
            all.add_rust(&source.dir, target, "cairn-cli")?;
            continue;
        }
        let [debian, sidecars, ganesha] =
            ["debian", "sidecars", "ganesha"].map(|name| work.join(format!("{name}-{architecture}")));
        let system: System = Set::Tools.unpack(&source.dir, &debian, architecture)?;
        go::build_sidecars(&source.dir, architecture, &sidecars)?;
        let ganesha: System = Set::Ganesha.unpack(&source.dir, &ganesha, architecture)?;
        progress::during(&format!("the images for {architecture}"), |_| {
            let (mut image, inventory) = image::assemble(&Parts {
                system: &system,
                sidecars: &sidecars,
                own,
                source: &source.dir,
                target,
                version: &folder.version,
            })?;
            all.merge(inventory);
            manifests[0].push(layouts[0].image(&image, architecture)?);
            all.merge(image::ganesha::add(&mut image, &ganesha)?);
            manifests[1].push(layouts[1].image(&image, architecture)?);
            Ok(())
        })?;
    }
    let mut digests: [String; 2] = Default::default();
    for (variant, (mut layout, (archive, tag))) in layouts.into_iter().zip(folder.images()).enumerate() {
        let index: Value = layout.index(&manifests[variant]);
        index["digest"]
            .as_str()
            .context("an index without a digest")?
            .clone_into(&mut digests[variant]);
        layout.write(index, &format!("{registry}/cairn"), &tag, &archive)?;
    }
    Ok((digests, all))
}

/// The command under one of its names, beside `files`.
fn write_archive(
    folder: &Folder,
    name: &str,
    (Platform(system, architecture, _), dir): &Built,
    mut files: Layer,
) -> Result<()> {
    let [tar, zip] = ["tar.gz", "zip"].map(|end| folder.file(name, &format!("{system}_{architecture}.{end}")));
    let end: &str = if *system == "windows" { ".exe" } else { "" };
    files.program(format!("{name}{end}"), dir.join(format!("cairn{end}")));
    files.compress(&tar)?;
    if *system == "windows" {
        let script: &str = r#"tar -xf "$0" && find * -type f | sort | zip -qX@ "$1" && rm "$0""#;
        Tool::new("sh")
            .args(["-c", script])
            .args([tar, zip])
            .env("TZ", "UTC")
            .dir(tempfile::tempdir()?.path())
            .ok()?;
    }
    Ok(())
}
