//! Whom a shared attachment keeps out.

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::with_shared;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, stalls};
use serde_json::Value;

fn connect(cluster: &Cluster, engine: usize, flags: &[&str]) -> Result<(Client, String)> {
    let attached: Value = cluster.json(&[&["volume", "attach", "shared", "--client"], flags].concat())?;
    let export: &str = attached["export"].as_str().context("no export")?;
    Ok((
        Client::connect(&cluster.engines[engine].nbd_tcp(), export)?,
        export.to_owned(),
    ))
}

#[test]
fn only_the_two_attached_clients_of_a_shared_volume_can_write() -> Result<()> {
    with_shared(|cluster| {
        let refused = |words: &str, flags: &[&str]| -> Result<()> {
            let attach = || cluster.command("volume attach shared --client").args(flags);
            let ran = stalls::refused(words, attach)?;
            ran.exited_with(1, &[words])
        };
        cluster.create_volume("shared", 4 << 20)?;
        let (mut exclusive, _) = connect(cluster, 0, &["db"])?;
        refused("is being written", &["one", "--shared"])?;
        exclusive.write(0, &[1; 4096])?;
        cluster.typed("volume detach shared --client db")?;

        let _reader: Client = Client::connect(&cluster.engines[0].nbd_tcp(), "shared,access=read")?;
        let mut early: Client = Client::connect(&cluster.engines[2].nbd_tcp(), "shared")?;
        let (mut one, _) = connect(cluster, 0, &["one", "--shared"])?;
        let (mut two, export) = connect(cluster, 1, &["two", "--shared"])?;
        refused("'one' and 'two'", &["three", "--shared"])?;
        refused("'one' and 'two'", &["db", "--force"])?;
        let mut anonymous: Client = Client::connect(&cluster.engines[2].nbd_tcp(), "shared")?;
        ensure!(anonymous.write(0, &[9; 4096]).is_err(), "an anonymous client writes");
        cluster.typed("volume detach shared --client two")?;
        ensure!(two.write(0, &[9; 4096]).is_err(), "a detached successor takes over");
        ensure!(
            Client::connect(&cluster.engines[1].nbd_tcp(), &export).is_err(),
            "it reconnects"
        );
        ensure!(early.write(0, &[9; 4096]).is_err(), "an idle writer loses the volume");
        ensure!(
            cluster.run(&["volume", "delete", "shared"])?.code != Some(0),
            "an idle writer's volume is deleted"
        );
        one.write(0, &[2; 4096])?;

        cluster.typed("volume detach shared --force")?;
        ensure!(one.write(0, &[9; 4096]).is_err(), "a fenced writer writes");
        let (mut next, _) = connect(cluster, 0, &["db"])?;
        ensure!(next.read(0, 4096)? == [2; 4096]);
        next.write(0, &[3; 4096])
    })
}
