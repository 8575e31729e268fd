//! The manifest by which krew installs `kubectl cairn`, and a trial of it with krew itself.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_support::hex;
use cairn_tests::{Tool, go};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::folder::Folder;
use super::toolchain::{PLATFORMS, Platform};

const KREW: (&str, &str) = ("sigs.k8s.io/krew/cmd/krew", "v0.4.3");

/// `downloads` is the URL below which the release's files will be. It is written as JSON, which is YAML.
pub(super) fn write(folder: &Folder, downloads: &str) -> Result<()> {
    let platform = |Platform(system, architecture, _): Platform| -> Result<Value> {
        let (packed, end): (&str, &str) = if system == "windows" {
            ("zip", ".exe")
        } else {
            ("tar.gz", "")
        };
        let archive: PathBuf = folder.file("kubectl-cairn", &format!("{system}_{architecture}.{packed}"));
        Ok(json!({
            "selector": {"matchLabels": {"os": system, "arch": architecture}},
            "uri": format!("{}/{}", downloads.trim_end_matches('/'), archive.file_name().unwrap_or_default().display()),
            "sha256": hex(&Sha256::digest(fs::read(&archive)?)),
            "bin": format!("kubectl-cairn{end}"),
        }))
    };
    let manifest: Value = json!({
        "apiVersion": "krew.googlecontainertools.github.com/v1alpha2", "kind": "Plugin", "metadata": {"name": "cairn"},
        "spec": {
            "version": format!("v{}", folder.version),
            "shortDescription": "Look after Cairn's replicated block storage",
            "description": "Shows what is wrong and what to do, serves a dashboard, tries drains, and manages volumes by the names of their claims.",
            "platforms": PLATFORMS.into_iter().map(platform).collect::<Result<Vec<Value>>>()?,
        },
    });
    Ok(fs::write(folder.krew(), format!("{manifest:#}\n"))?)
}

/// Installs the archive of each platform, and runs that of this one.
pub(super) fn run(folder: &Folder) -> Result<()> {
    let krew: PathBuf = go::program(KREW.0, KREW.1)?;
    let manifest: Value = serde_json::from_slice(&fs::read(folder.krew())?)?;
    for platform in manifest["spec"]["platforms"].as_array().into_iter().flatten() {
        let [system, architecture] =
            ["os", "arch"].map(|label| platform["selector"]["matchLabels"][label].as_str().unwrap_or_default());
        let root = tempfile::tempdir()?;
        let uri: &str = platform["uri"].as_str().unwrap_or_default();
        let archive: &str = uri.rsplit('/').next().unwrap_or_default();
        // It wants an index, and reads nothing of it here.
        fs::create_dir_all(root.path().join("index/default/.git"))?;
        let install = Tool::new(&krew)
            .args(["install", "--manifest"])
            .arg(folder.krew())
            .arg("--archive")
            .arg(folder.dir.join(archive));
        install
            .env("KREW_ROOT", root.path())
            .env("KREW_OS", system)
            .env("KREW_ARCH", architecture)
            .env("KREW_NO_UPGRADE_CHECK", "1")
            .ok()?;
        println!("krew has installed {archive}");
        if (system, architecture) == ("linux", "amd64") {
            let said: String = Tool::new(root.path().join("bin/kubectl-cairn"))
                .arg("--version")
                .ok()?
                .stdout;
            ensure!(said.contains(&folder.version), "it says {said}");
        }
    }
    Ok(())
}
