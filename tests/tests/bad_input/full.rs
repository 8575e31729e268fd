//! A full disk: writes that need space are refused, reads go on, and what was acknowledged stays. A full filesystem below `data_dir`: volumes serve, and
//! the catalogue changes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Failure, Load, Plan};
use cairn_tests::nbd::{Client, Command, wire};
use cairn_tests::small::SmallFilesystem;
use cairn_tests::{Binaries, Cluster, ClusterOptions, verify, wait};

/// Small disks, and a volume larger than they are.
const DISK_BYTES: u64 = 256 << 20;
const VOLUME_BLOCKS: u64 = 128 << 10;

#[test]
fn a_full_disk_answers_enospc_and_loses_nothing() -> Result<()> {
    with_fresh(&ClusterOptions::default().with_disks(DISK_BYTES), |cluster| {
        cluster.create_volume("v", VOLUME_BLOCKS * 4096)?;
        let plan = Plan {
            depth: 8,
            blocks_max: 64,
            read_percent: 5,
            pause: Duration::ZERO,
        };
        let ledger = Ledger::new(3, 0, VOLUME_BLOCKS);
        let outcome = Load::start(&cluster.engines[0].nbd_unix(), "v", ledger, plan.clone())?.join()?;
        ensure!(
            outcome.failure == Some(Failure::Refused(wire::ENOSPC)),
            "{:?}",
            outcome.failure
        );
        verify::expect_clean(&outcome.mismatches)?;
        let mut ledger = outcome.ledger;
        ensure!(ledger.written() > 20_000, "only {} blocks were taken", ledger.written());
        // Every block that was acknowledged can be read, through every engine, although nothing more can be written.
        for engine in &cluster.engines {
            verify::intact(&engine.nbd_tcp(), "v", &mut ledger)?;
        }
        // A full disk stays full, with the same answer, and its engines go on.
        let again = Load::start(&cluster.engines[0].nbd_unix(), "v", ledger, plan)?.join()?;
        ensure!(
            again.failure == Some(Failure::Refused(wire::ENOSPC)),
            "{:?}",
            again.failure
        );
        let mut ledger = again.ledger;
        // Recovery from a full log needs no space either.
        cluster.restart_all()?;
        cluster.leader("v")?;
        verify::intact(&cluster.engines[1].nbd_tcp(), "v", &mut ledger)
    })
}

#[test]
fn by_default_a_write_to_a_full_disk_outlasts_the_deletion_of_another_volume() -> Result<()> {
    const MIB: u32 = 1 << 20;
    let options = ClusterOptions {
        engines: 1,
        disk_bytes: 64 << 20,
        full_wait_s: None,
        ..ClusterOptions::default()
    };
    with_fresh(&options, |cluster| {
        let data = vec![7; MIB as usize];
        let open = |name: &str| {
            cluster.create_volume(name, 32 << 20)?;
            Client::connect(&cluster.engines[0].nbd_tcp(), name)
        };
        let (mut old, mut new) = (open("old")?, open("new")?);
        (0..16).try_for_each(|mib| old.write(mib << 20, &data))?;
        old.disconnect()?;
        for mib in 0..24 {
            new.send(Command::Write, 0, mib << 20, MIB, &data)?;
            match new.receive_within(Duration::from_secs(5))? {
                Some(reply) => ensure!(reply.error == 0, "MiB {mib} has failed without waiting"),
                None => {
                    cluster.typed("volume delete old --now --force")?;
                    ensure!(
                        new.receive()?.error == 0,
                        "MiB {mib} has failed although space was freed"
                    );
                    return (mib + 1..24).try_for_each(|mib| new.write(mib << 20, &data));
                }
            }
        }
        anyhow::bail!("the disk has not filled")
    })
}

/// Waits until each engine says that it has the catalogue in memory only, or that it has not.
fn wait_for_catalogue(cluster: &Cluster, is_unwritten: bool) -> Result<()> {
    let expected = f64::from(u8::from(is_unwritten));
    for engine in &cluster.engines {
        let what = format!("cairn_meta_unwritten of {} is {expected}", engine.config.name);
        wait::until(&what, Duration::from_secs(60), || {
            let found = engine.metric("cairn_meta_unwritten")?;
            ensure!(found == expected, "it is {found}");
            Ok(())
        })?;
    }
    Ok(())
}

fn serve_without_space(cluster: &mut Cluster, small: &[SmallFilesystem]) -> Result<()> {
    cluster.create_volume("v", 16 << 20)?;
    let mut client = Client::connect(&cluster.engines[0].nbd_tcp(), "v")?;
    small.iter().try_for_each(SmallFilesystem::fill)?;
    // Some space may be left in files that are there: so many changes of the catalogue take it.
    for number in 0..40 {
        let name = format!("s{number}");
        cluster.command(&format!("snapshot create v --name {name}")).ok()?;
        client.write(0, &[1; 4096])?;
    }
    wait_for_catalogue(cluster, true)?;
    // Nor does it keep an engine from starting.
    cluster.engines[2].kill()?;
    cluster.start_ready()?;
    let mut other = Client::connect(&cluster.engines[2].nbd_tcp(), "v@s0")?;
    ensure!(other.read(0, 4096)? == [0; 4096], "the snapshot shows another content");
    client.write(0, &[2; 4096])?;
    small.iter().try_for_each(SmallFilesystem::free_space)?;
    wait_for_catalogue(cluster, false)
}

#[test]
fn a_full_data_directory_ends_no_engine_and_keeps_no_volume_from_serving() -> Result<()> {
    let options = ClusterOptions::default();
    let mut cluster = Cluster::prepare(&Binaries::for_tests()?, &options)?;
    let directories = cluster.engines.iter().map(|engine| &engine.config.data_dir);
    let small: Vec<SmallFilesystem> = directories
        .map(|dir| SmallFilesystem::mount(dir))
        .collect::<Result<_>>()?;
    cluster.found(options.disk_bytes)?;
    let result = serve_without_space(&mut cluster, &small);
    result.with_context(|| cluster.story())
}
