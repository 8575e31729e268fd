//! Clones on real engines: usable immediately, isolated from their source, and eventually flattened, whatever happens to the source.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cairn_history::bulk;
use cairn_tests::cluster::with;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, MIB, keys, wait};

/// What is written to each mebibyte of a source, from its beginning on.
const PIECE: usize = 256 << 10;
const PIECES: u64 = 24;
/// The lowest rate: a clone of that is not whole for a minute and a half.
const SLOWLY: &str = "64KiB";
/// Fast enough for a few seconds.
const BRISKLY: &str = "2MiB";

fn piece(seed: u64) -> Vec<u8> {
    bulk::noise(seed, PIECE)
}

fn with_slow_clones(work: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let cluster = keys::cluster(&ClusterOptions::default().with_disks(1 << 30), |cluster| {
        for engine in &mut cluster.engines {
            engine.config.flatten_rate = Some(SLOWLY);
        }
        Ok(())
    })?;
    with(cluster, work)
}

fn write_pieces(cluster: &Cluster, volume: &str, seed: u64) -> Result<()> {
    let mut client = Client::connect(&cluster.engines[0].nbd_tcp(), volume)?;
    for number in 0..PIECES {
        client.write(number * MIB, &piece(seed + number))?;
    }
    client.disconnect()
}

/// Through each of these engines a volume shows these pieces, and zeros between them.
fn check_pieces(cluster: &Cluster, engines: &[usize], volume: &str, seed: u64) -> Result<()> {
    for engine in engines {
        let mut client = Client::connect(&cluster.engines[*engine].nbd_tcp(), volume)?;
        for number in 0..PIECES {
            let found = client.read(number * MIB, 1 << 20)?;
            let (data, rest) = found.split_at(PIECE);
            ensure!(
                data == piece(seed + number),
                "piece {number} of '{volume}' through engine {engine}"
            );
            ensure!(
                bulk::is_zero(rest),
                "behind piece {number} of '{volume}' through engine {engine}"
            );
        }
        client.disconnect()?;
    }
    Ok(())
}

fn is_whole(cluster: &Cluster, volume: &str) -> Result<bool> {
    Ok(cluster.volume(volume)?["origin"]["whole"] == true)
}

fn await_whole(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.await_volume(name, Duration::from_secs(120), |clone| clone["origin"]["whole"] == true)
}

/// Cuts the power once more, and lets clones become whole afterwards.
fn hasten(cluster: &mut Cluster) -> Result<()> {
    for engine in &mut cluster.engines {
        engine.config.flatten_rate = Some(BRISKLY);
    }
    cluster.restart_all()
}

/// Volumes and snapshots that the catalogue knows, those included that nobody is shown.
fn known(cluster: &Cluster) -> Result<(f64, f64)> {
    let metrics = cluster.engines[0].metrics()?;
    let sum = |name: &str| metrics.sum(name).unwrap_or_default();
    Ok((sum("cairn_volumes"), sum("cairn_snapshots")))
}

fn is_refused(cluster: &Cluster, line: &str, words: &str) -> Result<()> {
    cluster.command(line).run()?.refused_with(words)
}

#[test]
fn a_clone_is_there_at_once_and_outlives_its_source_and_power_cuts_on_its_way_to_be_whole() -> Result<()> {
    with_slow_clones(|cluster| {
        cluster.create_volume("data", 64 * MIB)?;
        write_pieces(cluster, "data", 100)?;
        cluster.typed("snapshot create data --name kept")?;
        let began = Instant::now();
        let made = cluster.typed("volume clone data copy")?;
        println!("a clone was made in {:?}", began.elapsed());
        ensure!(
            made["origin"]["name"] == "data" && made["size_bytes"] == 64 * MIB,
            "{made}"
        );
        write_pieces(cluster, "data", 500)?;
        let larger = ["volume", "clone", "data@kept", "larger", "--size", "96MiB"];
        let made = cluster.json(&larger)?;
        ensure!(
            made["size_bytes"] == 96 * MIB && made["replicas"][2]["created"] == true,
            "{made}"
        );
        cluster.json(&[&larger[..], &["--keep-existing"]].concat())?;
        refusals(cluster)?;
        for (volume, seed) in [("copy", 100), ("larger", 100), ("data", 500)] {
            check_pieces(cluster, &[0, 1, 2], volume, seed)?;
        }
        ensure!(!is_whole(cluster, "copy")?, "nothing would be tested");
        let source = cluster.volume("data")?;
        ensure!(source["snapshots"] == 1, "a snapshot of a clone is shown: {source}");
        write_pieces(cluster, "larger", 900)?;
        // What clones need stays, without a name.
        cluster.typed("snapshot delete data kept --now")?;
        cluster.typed("volume delete data --force --now")?;
        for line in ["volume show data", "volume clone data late"] {
            is_refused(cluster, line, "there is no volume 'data'")?;
        }
        cluster.create_volume("data", 4 * MIB)?;
        // The metrics are of one engine's own catalogue, which may lag.
        wait::until("the source is kept for its clones", Duration::from_secs(60), || {
            let volumes: f64 = known(cluster)?.0;
            ensure!(volumes == 4.0, "the catalogue knows {volumes} volumes");
            Ok(())
        })?;
        cluster.restart_all()?;
        ensure!(!is_whole(cluster, "copy")?, "nothing would be tested");
        check_pieces(cluster, &[1], "copy", 100)?;
        check_pieces(cluster, &[2], "larger", 900)?;
        hasten(cluster)?;
        await_whole(cluster, "copy")?;
        await_whole(cluster, "larger")?;
        wait::until("nothing is kept for clones", Duration::from_secs(20), || {
            match known(cluster)? {
                (3.0, 0.0) => Ok(()),
                known => bail!("the catalogue knows {known:?} volumes and snapshots"),
            }
        })?;
        cluster.restart_all()?;
        check_pieces(cluster, &[0, 1, 2], "copy", 100)?;
        check_pieces(cluster, &[0, 1, 2], "larger", 900)
    })
}

fn refusals(cluster: &Cluster) -> Result<()> {
    let clone = |rest: &str, words: &str| is_refused(cluster, &format!("volume clone {rest}"), words);
    clone("data@nothing x", "there is no snapshot 'nothing' of volume 'data'")?;
    clone(
        "data@kept x --size 32MiB",
        "a clone of 'data@kept' has at least its size, 64 MiB",
    )?;
    clone("data larger --keep-existing", "exists and differs")?;
    clone("data@kept copy --keep-existing", "it is a clone of 'data'")?;
    clone(
        "data x --key-name main",
        "key_name is for a clone of an encrypted volume",
    )?;
    let create: &str = "volume create copy --size 64MiB --keep-existing";
    is_refused(cluster, create, "it is a clone of 'data'")
}

#[test]
fn a_clone_of_an_encrypted_volume_keeps_its_key_when_that_of_its_source_is_erased() -> Result<()> {
    with_slow_clones(|cluster| {
        keys::create_encrypted(cluster, "secret", 32 * MIB)?;
        write_pieces(cluster, "secret", 3000)?;
        let made = cluster.typed("volume clone secret copy")?;
        ensure!(made["encryption"]["cipher"] == "aes-256-xts", "{made}");
        cluster.typed("volume clone copy again")?;
        // Each has a wrapping of its own.
        keys::write(cluster.dir(), 2)?;
        cluster.command("volume rewrap secret").ok()?;
        cluster.typed("volume delete secret --force --now")?;
        cluster.command("volume rewrap again").ok()?;
        ensure!(!is_whole(cluster, "again")?, "nothing would be tested");
        cluster.engines[0].write_once("copy", 30 * MIB + 1000, b"a part of a block")?;
        cluster.restart_all()?;
        for volume in ["copy", "again"] {
            check_pieces(cluster, &[0, 1, 2], volume, 3000)?;
        }
        hasten(cluster)?;
        await_whole(cluster, "again")?;
        await_whole(cluster, "copy")?;
        cluster.restart_all()?;
        for volume in ["copy", "again"] {
            check_pieces(cluster, &[0, 2], volume, 3000)?;
        }
        let mut client = Client::connect(&cluster.engines[1].nbd_tcp(), "copy")?;
        ensure!(
            client.read(30 * MIB + 1000, 17)? == b"a part of a block",
            "part of a block"
        );
        client.disconnect()
    })
}

/// Snapshots are restored when something is broken. The third replica comes when its node does, and counts from then on.
#[test]
fn a_snapshot_is_restored_and_a_volume_made_while_a_node_is_away() -> Result<()> {
    with_slow_clones(|cluster| {
        cluster.create_volume("data", 64 * MIB)?;
        write_pieces(cluster, "data", 100)?;
        cluster.typed("snapshot create data --name monday")?;
        cluster.engines[2].kill()?;
        let restored = cluster.typed("volume clone data@monday restored")?;
        ensure!(restored["health"] == "degraded", "{restored}");
        let fresh = cluster.typed("volume create fresh --size 64MiB")?;
        let made = fresh["replicas"].as_array().context("no replicas")?;
        let made = made.iter().filter(|replica| replica["created"] == true).count();
        ensure!(fresh["health"] == "degraded" && made == 2, "{fresh}");
        check_pieces(cluster, &[0, 1], "restored", 100)?;
        write_pieces(cluster, "fresh", 300)?;
        let mut client = Client::connect(&cluster.engines[1].nbd_tcp(), "restored")?;
        client.write(40 * MIB, &[9; 4096])?;
        is_refused(cluster, "volume delete restored", "attached to node 'b'")?;
        client.disconnect()?;
        cluster.start_ready()?;
        for name in ["restored", "fresh"] {
            cluster.await_volume(name, Duration::from_secs(120), |volume| volume["health"] == "healthy")?;
        }
        // The third one is needed now.
        cluster.engines[0].kill()?;
        check_pieces(cluster, &[1, 2], "fresh", 300)?;
        let mut client = Client::connect(&cluster.engines[2].nbd_tcp(), "restored")?;
        ensure!(client.read(40 * MIB, 4096)? == [9; 4096], "what was written without it");
        client.disconnect()?;
        cluster.start_engines()?;
        hasten(cluster)?;
        await_whole(cluster, "restored")?;
        check_pieces(cluster, &[2], "fresh", 300)
    })
}
