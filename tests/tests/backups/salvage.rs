//! A salvage loses blocks that a running restore has already written.

use std::process::Child;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::s3::{self, Server};
use cairn_tests::{ClusterOptions, Tool, wait};

use crate::gate::{Gate, succeeds};
use crate::sites::PATIENCE;
use crate::user::{MIB, await_volume, json, noisy, read, typed};

#[test]
fn a_restore_starts_over_after_a_salvage() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let data: Vec<u8> = noisy(cluster, "data", 12 * MIB)?;
        let server: Server = Server::new(cluster.dir())?;
        server.create_bucket("bucket", false)?;
        let gate: Gate = Gate::before(server.port)?;
        json(
            cluster,
            &format!("target add s3 s3 {}/bucket --recovery-key-file key", gate.url),
        )?;
        json(cluster, "create data --to s3")?;
        json(cluster, "restore s3/data new --no-wait")?;
        await_volume(cluster, "new", |volume| volume["health"] == "healthy")?;
        cluster.engines[0].kill()?;

        let restore: Tool =
            s3::as_user(cluster.cairn(), cluster.dir()).args("--timeout 10m backup restore s3/data new".split(' '));
        let is_late = |request: &str| request.contains("/packs/") && range_start(request) > Some(6 * MIB);
        let worker: Child = gate.stop_at(restore, is_late, 0)?.context("nothing was fetched")?;
        await_volume(cluster, "new", |volume| volume["allocated_bytes"].as_u64() >= Some(MIB))?;
        cluster.engines[1].kill()?;
        cluster.engines[2].kill()?;
        cluster.engines[0].start()?;
        for line in ["cluster salvage --yes", "volume salvage new --yes"] {
            wait::until(line, PATIENCE, || typed(cluster, line))?;
        }
        gate.release(false);
        succeeds(worker)?;
        ensure!(read(cluster, "new")? == data, "the volume differs from its backup");
        Ok(())
    })
}

fn range_start(request: &str) -> Option<u64> {
    request.split_once("bytes=")?.1.split_once('-')?.0.parse().ok()
}
