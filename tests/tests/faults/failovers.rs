//! A failover of the meta leader fails no command, whether or not the old leader has applied it.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use anyhow::{Result, anyhow, bail, ensure};
use cairn_tests::cluster::{with, with_fresh};
use cairn_tests::net::{End, Fabric, Weather};
use cairn_tests::{Cluster, ClusterOptions, Tool, keys, stalls, wait};

use crate::scene::TIMEOUT;

/// The type of the HTTP/2 frame with which a reply begins.
const HEADERS: u8 = 1;
/// The engine `d`, which is not in the meta group.
const OUTSIDER: usize = 3;

/// Passes a client's requests to the engine, and hangs up when the first reply begins.
fn lose_reply(mut client: &TcpStream, mut engine: &TcpStream) -> io::Result<()> {
    let (mut from, mut to) = (client.try_clone()?, engine.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to));
    loop {
        let mut header = [0; 9];
        engine.read_exact(&mut header)?;
        if header[3] == HEADERS {
            return Ok(());
        }
        client.write_all(&header)?;
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
        io::copy(&mut engine.take(length.into()), &mut client)?;
    }
}

/// An address at which every call is carried out and none is answered, and the number of replies that it has lost.
fn loser_of_replies(engine: SocketAddr) -> Result<(SocketAddr, Arc<AtomicUsize>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (address, lost) = (listener.local_addr()?, Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&lost);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let counter = Arc::clone(&counter);
            thread::spawn(move || -> io::Result<()> {
                let engine = TcpStream::connect(engine)?;
                counter.fetch_add(lose_reply(&client, &engine).is_ok().into(), Ordering::SeqCst);
                client.shutdown(Shutdown::Both).and(engine.shutdown(Shutdown::Both))
            });
        }
    });
    Ok((address, lost))
}

/// Runs a command that must succeed, although the first reply to each of its calls is lost.
fn with_lost_replies(cluster: &Cluster, words: &str) -> Result<()> {
    let (loser, lost) = loser_of_replies(cluster.engines[0].control_address().parse()?)?;
    let engines: String = format!("{loser},{}", cluster.engines[0].control_address());
    let cairn = || Tool::new(&cluster.binaries().cli).args(["--engine", &engines, "--timeout", "90s"]);
    stalls::ok(|| cairn().args(words.split(' ')))?;
    ensure!(lost.load(Ordering::SeqCst) > 0, "{words}: no reply was lost");
    Ok(())
}

#[test]
fn exports_and_rewraps_outlast_lost_replies() -> Result<()> {
    let options = ClusterOptions {
        iscsi_host: Some("127.0.0.1"),
        ..ClusterOptions::default()
    };
    with(keys::cluster(&options, |_| Ok(()))?, |cluster| {
        keys::create_encrypted(cluster, "v", 8 << 20)?;
        keys::write(cluster.dir(), 2)?;
        wait::until("all engines have the new key", TIMEOUT, || {
            with_lost_replies(cluster, "volume rewrap v")
        })?;
        with_lost_replies(cluster, "volume export v --iscsi")?;
        with_lost_replies(cluster, "volume unexport v")
    })
}

/// A volume that a drain has moved has the state of a move whose leader has died between its two commands: it is on the
/// new node, and would return to the old one.
#[test]
fn a_repeated_move_completes_one_that_is_half_applied() -> Result<()> {
    with_fresh(&ClusterOptions::default().with_engines(4), |cluster| {
        let node = |name: &str| -> Result<String> {
            let volume = cluster.volume(name)?;
            let [replica] = volume["replicas"].as_array().map_or(&[][..], Vec::as_slice) else {
                bail!("{volume}");
            };
            Ok(replica["node"].as_str().unwrap_or_default().to_owned())
        };
        for name in ["moved", "control"] {
            cluster.ok(&format!("volume create {name} --size 8MiB --replicas 1 --near d"))?;
        }
        cluster.ok("node drain d --timeout 90s")?;
        wait::until_true("both have left", TIMEOUT, || {
            Ok(node("moved")? != "d" && node("control")? != "d")
        })?;
        let new: String = node("moved")?;
        with_lost_replies(cluster, &format!("volume move moved --from d --to {new}"))?;
        cluster.ok("node return d")?;
        wait::until_true("the other one returns", TIMEOUT, || Ok(node("control")? == "d"))?;
        ensure!(node("moved")? == new, "it has returned");
        Ok(())
    })
}

#[test]
fn a_command_whose_every_reply_is_lost_succeeds_and_takes_effect_once() -> Result<()> {
    with_fresh(
        &ClusterOptions::default().with_engines(4).with_disks(256 << 20),
        |cluster| {
            let added = cluster.dir().join("added");
            File::create(&added)?.set_len(256 << 20)?;
            let old: String = cluster.disk_id(OUTSIDER)?;
            let twice = |words: &str| with_lost_replies(cluster, words);
            twice("volume create w --size 8MiB --replicas 1 --near d")?;
            cluster.engines[0].write_once("w", 0, &[1; 4096])?;
            for words in [
                "volume create v --size 8MiB",
                "volume resize v --size 16MiB",
                "volume set v --label a=b",
                "snapshot create v --name s",
                "snapshot create v w --name both",
                "volume clone v@s clone",
                "volume revert v --to s",
                "node drain b",
                "node return b",
                // Early, since engines learn of it a moment later. It keeps the replacement from ending before it is cancelled.
                "cluster rebuilds --pause",
                "volume attach v --client x",
                "volume detach v --force",
                "snapshot delete v@both",
                "snapshot undelete v@both --as again",
                "snapshot delete v@again --now",
                "volume delete clone",
                "volume undelete clone",
                "volume delete clone --now",
                "tenant set shop --volumes 5",
                "tenant delete shop",
                &format!("disk add d:{}", added.display()),
                &format!("disk replace {old} d:{}", added.display()),
                &format!("disk replace {old} --cancel"),
                "cluster rebuilds --resume",
            ] {
                twice(words)?;
            }
            let listed: String = cluster.ok("snapshot list v")?.stdout;
            ensure!(listed.matches("before-revert").count() == 1, "{listed}");
            Ok(())
        },
    )
}

/// Gives commands through one engine until `is_enough`, and counts them. None is repeated.
fn work(cluster: &Cluster, engine: usize, done: &AtomicUsize, is_enough: &AtomicBool) -> Result<()> {
    while !is_enough.load(Ordering::SeqCst) {
        let name: String = format!("v{}-{engine}", done.load(Ordering::SeqCst));
        for words in [
            format!("volume create {name} --size 1MiB --replicas 1 --near d"),
            format!("volume set {name} --label a=b"),
            format!("snapshot create {name} --name s"),
            format!("snapshot delete {name} s --no-wait"),
            format!("snapshot undelete {name}@s"),
            format!("volume delete {name} --now --snapshots --no-wait"),
        ] {
            cluster.command_to(&[engine], &words).args(["--timeout", "90s"]).ok()?;
            done.fetch_add(1, Ordering::SeqCst);
        }
    }
    Ok(())
}

/// Causes a fault of the leader while commands run through another member and through the outsider.
fn commands_outlast(cluster: &Cluster, fault: impl FnOnce(usize) -> Result<()>) -> Result<usize> {
    let leader: usize = cluster.meta_leader()?;
    let (done, is_enough) = (&AtomicUsize::new(0), &AtomicBool::new(false));
    let await_more = || {
        let before: usize = done.load(Ordering::SeqCst);
        wait::until_true("commands end", TIMEOUT * 2, || {
            Ok(done.load(Ordering::SeqCst) > before + 4)
        })
    };
    thread::scope(|scope| {
        let workers = [(leader + 1) % OUTSIDER, OUTSIDER]
            .map(|engine| scope.spawn(move || work(cluster, engine, done, is_enough)));
        let outlasted: Result<()> = await_more().and_then(|()| fault(leader)).and_then(|()| await_more());
        is_enough.store(true, Ordering::SeqCst);
        for worker in workers {
            worker.join().map_err(|_| anyhow!("a thread has panicked"))??;
        }
        outlasted.map(|()| leader)
    })
}

#[test]
fn commands_outlast_a_leader_that_is_killed() -> Result<()> {
    with_fresh(&ClusterOptions::default().with_engines(4), |cluster| {
        let kill = |leader: usize| cluster.engines[leader].signal(nix::sys::signal::Signal::SIGKILL);
        let leader: usize = commands_outlast(cluster, kill)?;
        cluster.engines[leader].wait_exit(TIMEOUT).map(drop)
    })
}

#[test]
fn commands_outlast_a_leader_that_is_stopped() -> Result<()> {
    with_fresh(&ClusterOptions::default().with_engines(4), |cluster| {
        let leader: usize = commands_outlast(cluster, |leader| cluster.engines[leader].pause())?;
        cluster.engines[leader].resume()
    })
}

#[test]
fn commands_outlast_a_leader_that_is_cut_off() -> Result<()> {
    let fabric: Arc<Fabric> = Arc::new(Fabric::new(4)?);
    fabric.enter()?;
    let options = ClusterOptions {
        engines: 4,
        fabric: Some(Arc::clone(&fabric)),
        ..ClusterOptions::default()
    };
    with_fresh(&options, |cluster| {
        commands_outlast(cluster, |leader| {
            let mut weather = Weather::default();
            for other in (0..4).filter(|other| *other != leader) {
                weather.cut_both(End::Engine(leader), End::Engine(other));
            }
            fabric.set(&weather)
        })?;
        fabric.set(&Weather::default())
    })
}
