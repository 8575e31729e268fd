//! Connections that are gone, or have lost their volume, write nothing more.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{ClusterOptions, with_fresh, with_shared};
use cairn_tests::nbd::{Client, Command};
use cairn_tests::{Cluster, MIB};

/// Requests that one connection may have under way: what comes behind them stays in the socket.
const IN_FLIGHT_MAX: u64 = 128;

#[test]
fn what_a_closed_connection_left_in_its_socket_undoes_nothing() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.create_volume("late", 4 * MIB)?;
        let address = cluster.engines[0].nbd_tcp();
        let mut gone = Client::connect(&address, "late")?;
        let mut next = Client::connect(&address, "late")?;
        gone.write(0, &[b'0'; 4096])?;
        next.read(0, 4096)?;
        cluster.engines[1].pause()?;
        cluster.engines[2].pause()?;
        for block in 0..IN_FLIGHT_MAX {
            gone.send(Command::Write, 0, (100 + block) * 4096, 4096, &[b'x'; 4096])?;
        }
        gone.send(Command::Write, 0, 0, 4096, &[b'A'; 4096])?;
        thread::sleep(Duration::from_millis(300));
        drop(gone);
        thread::sleep(Duration::from_millis(300));
        next.send(Command::Write, 0, 0, 4096, &[b'B'; 4096])?;
        thread::sleep(Duration::from_millis(300));
        cluster.engines[1].resume()?;
        cluster.engines[2].resume()?;
        next.stream().set_timeout(Duration::from_secs(40))?;
        let reply = next.receive()?;
        ensure!(reply.error == 0, "{reply:?}");
        let end = Instant::now() + Duration::from_secs(3);
        while Instant::now() < end {
            let found = next.read(0, 4096)?[0];
            ensure!(
                found == b'B',
                "after the acknowledged B the block holds {}",
                char::from(found)
            );
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    })
}

#[test]
fn after_a_forced_detachment_one_client_writes_and_it_is_not_the_old_one() -> Result<()> {
    with_shared(|cluster| {
        cluster.create_volume("forced", 4 * MIB)?;
        for round in 0..5u8 {
            let address = cluster.engines[usize::from(round) % 3].nbd_tcp();
            let mut old = Client::connect(&address, "forced")?;
            old.write(0, &[1; 4096])?;
            cluster.command("volume detach forced --force").ok()?;
            let mut new = Client::connect(&address, "forced")?;
            new.write(0, &[2; 4096])
                .with_context(|| format!("round {round}: the next client is fenced with the one before"))?;
            ensure!(
                old.write(0, &[3; 4096]).is_err(),
                "round {round}: the old connection writes"
            );
            drop(old);
            let mut again = Client::connect(&address, "forced")?;
            ensure!(
                again.write(0, &[4; 4096]).is_err(),
                "round {round}: the old client writes on a new connection"
            );
            ensure!(new.read(0, 4096)? == [2; 4096], "round {round}");
            new.write(0, &[5; 4096])?;
        }
        Ok(())
    })
}

#[test]
fn two_machines_at_one_engine_are_two_writers_and_one_machine_is_one() -> Result<()> {
    with_shared(|cluster| {
        cluster.create_volume("hosts", 4 * MIB)?;
        let (tcp, unix) = (cluster.engines[0].nbd_tcp(), cluster.engines[0].nbd_unix());
        let mut own = [Client::connect(&tcp, "hosts")?, Client::connect(&unix, "hosts")?];
        let mut other = Client::connect_from([127, 0, 0, 2].into(), &tcp, "hosts")?;
        own.iter_mut().try_for_each(|client| client.write(0, &[1; 4096]))?;
        ensure!(other.write(0, &[2; 4096]).is_err(), "both machines write");
        ensure!(other.read(0, 4096)? == [1; 4096]);
        own.into_iter().try_for_each(Client::disconnect)?;
        other.write(0, &[2; 4096])?;
        Client::connect_from([127, 0, 0, 2].into(), &tcp, "hosts")?.write(0, &[3; 4096])
    })
}

/// Gives the volume to a client, and says which export that is; `None` if it is refused.
fn attach(cluster: &Cluster, client: &str, more: &[&str]) -> Result<Option<String>> {
    let args = ["volume", "attach", "named", "--client", client, "-o", "json"];
    let ran = cluster.cairn().args(args).args(more).run()?;
    if ran.code != Some(0) {
        return Ok(None);
    }
    let export = ran.json()?["export"].as_str().map(str::to_owned);
    export.context("no export").map(Some)
}

#[test]
fn a_client_whose_clock_was_ahead_attaches_again() -> Result<()> {
    with_shared(|cluster| {
        cluster.create_volume("ahead", 4 * MIB)?;
        let attach = |more: &[&str]| {
            let args = ["volume", "attach", "ahead", "--client", "db-1", "-o", "json"];
            cluster.cairn().args(args).args(more).run()
        };
        let future: u64 = 1 << 60;
        ensure!(attach(&["--generation", &future.to_string()])?.code == Some(0));
        let outdated = attach(&["--generation", "7"])?;
        let is_named: bool = format!("{}{}", outdated.stdout, outdated.stderr).contains(&future.to_string());
        ensure!(outdated.code != Some(0) && is_named, "{}", outdated.stderr);
        ensure!(attach(&[])?.json()?["generation"] == future + 1);
        let resumed = attach(&["--instead-of", &(future + 1).to_string()])?.json()?;
        let export: &str = resumed["export"].as_str().context("no export")?;
        Client::connect(&cluster.engines[0].nbd_tcp(), export)?.write(0, &[1; 4096])?;
        Ok(())
    })
}

#[test]
fn a_client_that_names_itself_is_followed_by_its_next_generation_only() -> Result<()> {
    with_shared(|cluster| {
        cluster.create_volume("named", 4 * MIB)?;
        let [near, far] = [0, 1].map(|engine: usize| cluster.engines[engine].nbd_tcp());
        let first = attach(cluster, "db-1", &["--generation", "1"])?.context("a free volume is refused")?;
        let mut old = Client::connect(&near, &first)?;
        old.write(0, &[1; 4096])?;
        ensure!(
            attach(cluster, "db-2", &[])?.is_none(),
            "a living client's volume is given away"
        );
        let second = attach(cluster, "db-1", &["--generation", "2", "--instead-of", "1"])?;
        let second = second.context("the client may not connect anew")?;
        let mut new = Client::connect(&far, &second)?;
        new.write(0, &[2; 4096])?;
        ensure!(old.write(0, &[3; 4096]).is_err(), "the older connection writes");
        for address in [&near, &far] {
            ensure!(
                Client::connect(address, &first).is_err(),
                "the older generation is let in"
            );
        }
        let third = ["--generation", "3", "--instead-of", "1"];
        ensure!(
            attach(cluster, "db-1", &third)?.is_none(),
            "an outdated condition holds"
        );
        let other = attach(cluster, "db-2", &["--force"])?.context("force is refused")?;
        let mut heir = Client::connect(&near, &other)?;
        heir.write(0, &[4; 4096])?;
        ensure!(new.write(0, &[5; 4096]).is_err(), "the fenced client writes");
        ensure!(Client::connect(&far, &second).is_err(), "the fenced client is let in");
        ensure!(heir.read(0, 4096)? == [4; 4096]);
        Ok(())
    })
}
