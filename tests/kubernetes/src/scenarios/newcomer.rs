//! A new user's first minutes: nodes that have never seen Cairn, a registry with a release, and the manual's command for it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cairn_release::image::System;
use cairn_release::push;
use cairn_release::release::chart;
use cairn_release::release::folder::Folder;
use cairn_support::{progress, root, target_dir};
use cairn_tests::Tool;
use serde_json::json;
use tempfile::TempDir;

use super::plugin::shell;
use super::typing::eventually;
use super::{Hardware, begin};
use crate::cluster::Cluster;
use crate::cluster::plan::CONTROL;
use crate::cluster::settings::REGISTRIES;

pub(crate) fn run(dir: &Path, release: &Folder) -> Result<()> {
    // Installed, it would start a server.
    let server: PathBuf =
        System::unpack(&target_dir().join("registry"), "amd64", &["docker-registry"])?.file("usr/bin/docker-registry");
    push::install()?;
    let cluster: Cluster = begin(dir, 3, Hardware::SpareDisks, Vec::new())?;
    let registry: String = format!("{CONTROL}:5000");
    let trusted: PathBuf = dir.join(REGISTRIES).join(&registry).join("ca.crt");
    let result: Result<()> = serve(&cluster, &server, &registry, &trusted).and_then(|mut child| {
        let result: Result<()> = progress::during("the release in a registry", |_| {
            publish(&cluster, release, &registry, &trusted)
        })
        .and_then(|()| install(&cluster, release, &registry, &trusted));
        child.kill().and_then(|()| child.wait())?;
        result
    });
    super::end(&cluster, dir, false, result.is_err()).and(result)
}

/// Pushes the release as the workflow does, with a chart that names this registry.
fn publish(cluster: &Cluster, release: &Folder, registry: &str, trusted: &Path) -> Result<()> {
    let dir: TempDir = tempfile::tempdir()?;
    let copy: Folder = chart::retarget(release, registry, dir.path())?;
    eventually("the registry takes it", || {
        cluster
            .tool(&push::script())?
            .env("SSL_CERT_FILE", trusted)
            .env("CAIRN_REGISTRY_USER", "")
            .arg("release")
            .arg(&copy.dir)
            .args([&copy.version, registry])
            .ok()
            .map(drop)
    })
}

/// Starts a registry in the cluster's network, with a certificate of its own.
fn serve(cluster: &Cluster, server: &Path, address: &str, certificate: &Path) -> Result<Child> {
    let dir: &Path = certificate.parent().context("a file in no folder")?;
    fs::create_dir_all(dir)?;
    let request: String = format!(
        "req -x509 -newkey rsa:2048 -nodes -keyout key.pem -subj /CN=registry -addext subjectAltName=IP:{CONTROL} -addext basicConstraints=CA:FALSE -out"
    );
    Tool::new("openssl")
        .args(request.split(' '))
        .arg(certificate)
        .dir(dir)
        .ok()?;
    let settings = json!({
        "version": 0.1, "storage": {"filesystem": {"rootdirectory": dir}},
        "http": {"addr": address, "tls": {"certificate": certificate, "key": dir.join("key.pem")}},
    });
    fs::write(dir.join("settings"), settings.to_string())?;
    cluster
        .tool(Path::new("/bin/sh"))?
        .args(["-c", r#"exec "$0" serve "$1/settings" >"$1/log" 2>&1"#])
        .args([server, dir])
        .start()
}

/// The indented lines of a text from the first one that begins so.
fn block(text: &str, start: &str) -> Result<String> {
    let lines: Vec<&str> = text
        .lines()
        .skip_while(|line| !line.starts_with(&format!("    {start}")))
        .map_while(|line| line.strip_prefix("    "))
        .collect();
    ensure!(!lines.is_empty(), "no command begins with `{start}`");
    Ok(lines.join("\n"))
}

fn install(cluster: &Cluster, release: &Folder, registry: &str, trusted: &Path) -> Result<()> {
    super::directories::make_filesystems(cluster)?;
    let page: String = fs::read_to_string(root().join("docs/reference/releases.md"))?;
    let mut command: String = block(&page, "helm install")?.replace("REGISTRY", registry);
    if release.version.contains('-') {
        command = command.replacen("install", "install --devel", 1);
    }
    println!("$ {command}");
    let begun = Instant::now();
    let notes: String = shell(cluster, &command).env("SSL_CERT_FILE", trusted).ok()?.stdout;
    shell(cluster, &block(&notes, "kubectl apply")?).ok()?;
    eventually("the pod of the notes has written and read", || {
        shell(cluster, "kubectl logs writer | grep UTC").ok()
    })?;
    println!(
        "from `helm install` until a pod had written and read: {:.0} s",
        begun.elapsed().as_secs_f64()
    );
    Tool::new("tar")
        .arg("-xf")
        .arg(release.file("kubectl-cairn", "linux_amd64.tar.gz"))
        .dir(&cluster.commands())
        .ok()?;
    let status: String = shell(cluster, "kubectl cairn cluster status -o json").ok()?.stdout;
    ensure!(
        status.contains(&release.version),
        "the engines are of another release: {status}"
    );
    Ok(())
}
