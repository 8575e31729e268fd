//! Live migration of a running guest between engines, on a shared attachment.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::vm::{Extras, Machine, writer};
use cairn_tests::{Cluster, ClusterOptions};
use serde_json::Value;

/// The environment variable with the number of migrations, for the long form.
const MIGRATIONS: &str = "CAIRN_MIGRATIONS";

fn host(round: usize) -> String {
    format!("host-{}", round % 3)
}

/// Attaches the volume for this round's host, and returns QEMU's drive.
fn attach(cluster: &Cluster, round: usize) -> Result<String> {
    let attached: Value = cluster.json(&["volume", "attach", "vm", "--shared", "--client", &host(round)])?;
    let export: String = attached["export"].as_str().context("no export")?.replace(',', ",,");
    let uri: String = cluster.engines[round % 3].unix_uri(&export);
    Ok(format!(
        "file={uri},format=raw,if=virtio,cache=none,werror=report,rerror=report"
    ))
}

/// Without KVM, QEMU 7 can miss pages that the guest dirties during a migration, if its memory is a multiple of 256 KiB.
const fn flags(drive: &str) -> [&str; 6] {
    ["-smp", "1", "-m", "196616k", "-drive", drive]
}

#[test]
fn a_guest_migrates_under_a_verified_load() -> Result<()> {
    let rounds: usize = std::env::var(MIGRATIONS).map_or(Ok(6), |count| count.parse())?;
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.create_volume("vm", 64 << 20)?;
        let drive: String = attach(cluster, 0)?;
        let extras: Extras<'_> = Extras {
            modules: &["virtio_blk"],
            flags: &flags(&drive),
            ..Extras::default()
        };
        let program: &Path = Path::new(env!("CARGO_BIN_EXE_cairn-verified-writer"));
        let mut guest: Machine = Machine::start_with(cluster.dir(), &[program], &extras)?;
        writer::start(&guest, "/dev/vda")?;
        for round in 1..=rounds {
            let dir: PathBuf = cluster.dir().join(host(round));
            std::fs::create_dir_all(&dir)?;
            let target: Machine = guest.migrate(&dir, &flags(&attach(cluster, round)?))?;
            writer::goes_on(&target).with_context(|| format!("after migration {round}: {}", target.console()))?;
            let volume: Value = cluster.volume("vm")?;
            ensure!(
                volume["shared_with"] == serde_json::json!([host(round), host(round - 1)]),
                "{volume}"
            );
            guest = target;
            cluster.json(&["volume", "detach", "vm", "--client", &host(round - 1)])?;
        }
        println!("{rounds} live migrations: {}", writer::stop(&guest)?);
        Ok(())
    })
}
