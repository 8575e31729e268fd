//! However much is logged, no key and no secret is among it.

use std::collections::HashMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use cairn_tests::{ClusterOptions, Controller, Node, files, keys};

use crate::pod::{Pod, write};
use crate::sidecar;

const VOLUME: &str = "secret-volume";
const SECRET: &str = "what-only-the-storage-class-knows";

/// Makes a volume as the provisioner does.
pub(crate) fn create(controller: &Controller, pod: &Pod<'_>, name: &str, class: &[(&str, &str)]) -> Result<()> {
    let mut request = sidecar::volume(name, 64 << 20, pod.capability(), class);
    request.secrets.clone_from(&pod.secrets);
    sidecar::create(controller, request).map(drop)
}

#[test]
fn no_log_has_a_key_or_a_secret() -> Result<()> {
    let cluster = keys::cluster(&ClusterOptions::default().certified(), |cluster| {
        for engine in &mut cluster.engines {
            engine.config.log_level = "trace";
        }
        Ok(())
    })?;
    let dir = cluster.dir().to_owned();
    let mut node = Node::new(cluster.binaries(), &dir, "node-1", &cluster.engines[0])?;
    node.start_driver_with(&["--device", "fuse"], &[("RUST_LOG", "trace")])?;
    let controller = Controller::start(cluster.binaries(), &cluster.engines[1], &dir, &[("RUST_LOG", "trace")])?;
    let mut pod = Pod::new(&mut node, VOLUME, "ext4")?;
    pod.secrets = HashMap::from([("token".to_owned(), SECRET.to_owned())]);
    create(&controller, &pod, VOLUME, &[("encrypted", "true")])?;
    pod.start()?;
    write(&pod.path().join("record"), b"kept")?;
    pod.stop()?;
    drop(controller);

    let mut wanted = vec![SECRET.as_bytes().to_vec(), keys::digits(1).into_bytes(), vec![0xa1; 16]];
    for engine in &cluster.engines {
        let credentials = engine
            .config
            .credentials
            .as_ref()
            .context("an engine without a certificate")?;
        let key = fs::read_to_string(credentials.folder.join("key.pem"))?;
        wanted.push(key.lines().nth(1).context("a key has lines")?.as_bytes().to_vec());
    }
    let mut logs = files::below(&dir)?;
    logs.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.contains("log") || name.contains("audit")
    });
    let (mut bytes, mut named) = (0, 0);
    for path in &logs {
        let log = fs::read(path)?;
        bytes += log.len();
        named += usize::from(has(&log, VOLUME.as_bytes()));
        let found = wanted.iter().position(|secret| has(&log, secret));
        ensure!(found.is_none(), "{} has secret number {found:?}", path.display());
    }
    println!(
        "{} logs with {bytes} bytes, {named} of them name the volume",
        logs.len()
    );
    ensure!(named >= 3, "the logs of engine, controller and node name the volume");
    Ok(())
}

fn has(log: &[u8], wanted: &[u8]) -> bool {
    log.windows(wanted.len()).any(|part| part == wanted)
}
