//! The chart as a package that names its image, and as the artifact that a registry stores.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cairn_tests::Tool;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::folder::Folder;
use super::source::set;
use crate::oci::Layout;

/// Packs the folder `cairn` of `dir` into the release, in both forms.
fn pack(dir: &Path, registry: &str, folder: &Folder) -> Result<()> {
    set(
        &dir.join("cairn/values.yaml"),
        "  repository: ",
        &format!("{registry}/cairn"),
    )?;
    Tool::new("tar")
        .args([
            "--sort=name",
            "--mtime=@0",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
            "--mode=u=rwX,go=rX",
            "-czf",
        ])
        .arg(folder.chart())
        .arg("cairn")
        .dir(dir)
        .ok()?;
    let (mut layout, version): (Layout, &str) = (Layout::default(), &folder.version);
    let about: Value = json!({"apiVersion": "v2", "name": "cairn", "version": version, "appVersion": version});
    let config: Value = layout.blob("application/vnd.cncf.helm.config.v1+json", about.to_string());
    let content: Value = layout.blob(
        "application/vnd.cncf.helm.chart.content.v1.tar+gzip",
        fs::read(folder.chart())?,
    );
    let manifest: Value = layout.manifest(&config, &[content]);
    layout.write(
        manifest,
        &format!("{registry}/charts/cairn"),
        version,
        &folder.chart_archive(),
    )
}

/// Writes the chart of the tree `source`, pinned to the images with these digests in `registry`.
pub fn write(folder: &Folder, source: &Path, registry: &str, [digest, nfs_digest]: [&str; 2]) -> Result<()> {
    let dir = tempfile::tempdir()?;
    Tool::new("cp")
        .arg("-r")
        .arg(source.join("charts/cairn"))
        .arg(dir.path())
        .ok()?;
    let (head, version): (PathBuf, &str) = (dir.path().join("cairn/Chart.yaml"), &folder.version);
    set(&head, "version: ", version)?;
    set(
        &head,
        "appVersion: ",
        &format!(
            "{version}\nannotations:\n  cairn.storage/image-digest: {digest}\n  cairn.storage/image-nfs-digest: {nfs_digest}"
        ),
    )?;
    pack(dir.path(), registry, folder)
}

/// Fills the empty folder `dir` with what is pushed of `release`, with a chart that names another registry.
pub fn retarget(release: &Folder, registry: &str, dir: &Path) -> Result<Folder> {
    let copy: Folder = Folder {
        dir: dir.to_owned(),
        version: release.version.clone(),
    };
    let unpacked: TempDir = tempfile::tempdir()?;
    Tool::new("tar")
        .arg("-xf")
        .arg(release.chart())
        .arg("-C")
        .arg(unpacked.path())
        .ok()?;
    pack(unpacked.path(), registry, &copy)?;
    for ((from, _), (to, _)) in release.images().into_iter().zip(copy.images()) {
        symlink(from.canonicalize()?, to)?;
    }
    copy.seal()?;
    Ok(copy)
}
