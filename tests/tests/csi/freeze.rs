//! Snapshots of frozen filesystems, and that none stays frozen. `CAIRN_FREEZES` sets the number of snapshots under load.

use std::fs;
use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use cairn_history::rng::Rng;
use cairn_tests::cluster::with_fresh;
use cairn_tests::{Cluster, ClusterOptions, Node, Tool, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::pod::{DRIVER, Pod, write};
use crate::protocol::csi;
use crate::sidecar;

const TIMEOUT: Duration = Duration::from_secs(120);

/// The volume `data`, mounted on a node that is named as its engine.
pub(crate) fn with_pod(
    filesystem: &'static str,
    bytes: u64,
    work: impl FnOnce(&mut Cluster, &mut Pod<'_>) -> Result<()>,
) -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let engine = &cluster.engines[0];
        let mut node: Node = Node::new(
            cluster.binaries(),
            &cluster.dir().join("k"),
            &engine.config.name,
            engine,
        )?;
        node.start_driver(&DRIVER)?;
        cluster.create_volume("data", bytes)?;
        let mut pod: Pod<'_> = Pod::new(&mut node, "data", filesystem)?;
        pod.start()?;
        let result: Result<()> = work(cluster, &mut pod);
        let was_frozen: bool = fsfreeze("--unfreeze", &pod.path()).is_ok();
        result.with_context(|| pod.node.log())?;
        ensure!(!was_frozen, "the filesystem has stayed frozen");
        wait::until("the pod ends", TIMEOUT, || pod.stop())
    })
}

fn fsfreeze(flag: &str, path: &Path) -> Result<()> {
    Tool::new(cairn_tests::command::system("fsfreeze"))
        .arg(flag)
        .arg(path)
        .ok()
        .map(drop)
}

fn wait_thawed(path: &Path) -> Result<()> {
    let file: PathBuf = path.join("probe");
    let writer: thread::JoinHandle<Result<()>> = thread::spawn(move || write(&file, b"thawed"));
    wait::until_true("a write completes", TIMEOUT, || Ok(writer.is_finished()))?;
    writer.join().map_err(|_| anyhow!("the writer panicked"))?
}

fn is_frozen(cluster: &Cluster, name: &str) -> Result<bool> {
    cluster.json(&["snapshot", "show", "data", name])?["frozen"]
        .as_bool()
        .context("no flag")
}

/// If it does not, the filesystem must pass its check as it is.
fn needs_replay(cluster: &Cluster, name: &str) -> Result<bool> {
    export_needs_replay(cluster, &format!("data@{name}"))
}

fn export_needs_replay(cluster: &Cluster, export: &str) -> Result<bool> {
    const INCOMPATIBLE_FEATURES: usize = 1024 + 0x60;
    const NEEDS_RECOVERY: u8 = 4;
    let image: PathBuf = cluster.dir().join("image");
    let uri: String = format!(
        "nbd+unix:///{export}?socket={}",
        cluster.engines[1].config.socket.display()
    );
    wait::until("the snapshot is copied", TIMEOUT, || {
        Tool::new("qemu-img")
            .args(["convert", "-f", "raw", &uri])
            .arg(&image)
            .ok()
    })?;
    let needs: bool = fs::read(&image)?[INCOMPATIBLE_FEATURES] & NEEDS_RECOVERY != 0;
    if !needs {
        Tool::new(cairn_tests::command::system("e2fsck"))
            .arg("-fn")
            .arg(&image)
            .ok()?;
    }
    Ok(needs)
}

/// Returns the longest write.
fn load(dir: &Path, stop: &AtomicBool) -> Result<Duration> {
    let mut longest: Duration = Duration::ZERO;
    for number in (0..199_u8).cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
        let began: Instant = Instant::now();
        fs::write(dir.join("new"), [number; 9000])?;
        fs::rename(dir.join("new"), dir.join(number.to_string()))?;
        longest = longest.max(began.elapsed());
        thread::sleep(Duration::from_millis(5));
    }
    Ok(longest)
}

fn kill_one(cluster: &mut Cluster, node: &mut Node, rng: &mut Rng) -> Result<()> {
    // The first engine is the node's own; any may be the meta leader.
    let Some(engine) = cluster.engines.get_mut(rng.pick(5)) else {
        node.kill_driver()?;
        return node.start_driver(&DRIVER);
    };
    engine.kill()?;
    engine.start_ready(TIMEOUT)
}

fn snapshots_with_kills(cluster: &mut Cluster, node: &mut Node, wanted: u64) -> Result<String> {
    let mut rng: Rng = Rng::new(wanted);
    let (mut taken, mut frozen, mut kills): (u64, u64, u64) = (0, 0, 0);
    let mut usual: Duration = Duration::ZERO;
    while frozen < wanted {
        ensure!(
            taken < 5 * wanted + 20,
            "only {frozen} of {taken} snapshots were frozen"
        );
        taken += 1;
        let (name, began): (String, Instant) = (format!("s{taken}"), Instant::now());
        let args: [&str; 6] = ["snapshot", "create", "data", "--name", &name, "--keep-existing"];
        if taken % 4 == 0 {
            let create: Tool = cluster.cairn().args(args);
            thread::scope(|scope| {
                scope.spawn(move || create.run());
                thread::sleep(usual * u32::try_from(rng.pick(100))? / 100);
                kill_one(cluster, node, &mut rng)
            })?;
            kills += 1;
        }
        wait::until("the snapshot is taken", TIMEOUT, || cluster.json(&args))?;
        usual = began.elapsed();
        if wait::until("it is shown", TIMEOUT, || is_frozen(cluster, &name))? {
            ensure!(
                !needs_replay(cluster, &name)?,
                "frozen snapshot {name} needs its journal"
            );
            frozen += 1;
        }
        cluster.json(&["snapshot", "delete", "data", &name, "--now"])?;
    }
    Ok(format!(
        "{frozen} of {taken} snapshots were frozen, with {kills} kills: none of them needs its journal replayed"
    ))
}

#[test]
fn frozen_snapshots_need_no_journal_replay_whatever_is_killed() -> Result<()> {
    let wanted: u64 = std::env::var("CAIRN_FREEZES").map_or(Ok(8), |count| count.parse())?;
    with_pod("ext4", 32 << 20, |cluster, pod| {
        cluster.typed("snapshot create data --name plain --no-freeze")?;
        ensure!(!is_frozen(cluster, "plain")? && needs_replay(cluster, "plain")?);
        cluster.typed("snapshot create data --name plain --keep-existing")?;
        ensure!(!is_frozen(cluster, "plain")?, "a repeated request has marked it");
        let (path, stop): (PathBuf, AtomicBool) = (pod.path(), AtomicBool::new(false));
        thread::scope(|scope| {
            let writer = scope.spawn(|| load(&path, &stop));
            let result: Result<()> = snapshots_with_kills(cluster, pod.node, wanted).and_then(|counts| {
                println!("{counts}");
                wait_thawed(&path)
            });
            stop.store(true, Ordering::Relaxed);
            let _ = fsfreeze("--unfreeze", &path);
            println!(
                "longest write: {:?}",
                writer.join().map_err(|_| anyhow!("the writer panicked"))??
            );
            result
        })
    })
}

/// Freezes as an engine would that then hangs.
fn freeze(cluster: &Cluster) -> Result<Lines<BufReader<UnixStream>>> {
    let mut stream: UnixStream = UnixStream::connect(cluster.engines[0].config.socket.with_extension("freeze"))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"data\n")?;
    let mut answers: Lines<BufReader<UnixStream>> = BufReader::new(stream).lines();
    let answer: String = answers.next().context("no answer")??;
    ensure!(answer == "done", "{answer}");
    Ok(answers)
}

#[test]
fn no_filesystem_stays_frozen_without_its_driver_or_freezer() -> Result<()> {
    with_pod("xfs", 320 << 20, |cluster, pod| {
        for (kills_driver, kills_freezer) in [(true, false), (false, true), (true, true)] {
            let (mut answers, freezer): (Lines<BufReader<UnixStream>>, u32) =
                wait::until("it is frozen", TIMEOUT, || {
                    Ok((freeze(cluster)?, pod.node.freezer("data").context("no freezer")?))
                })?;
            if kills_driver {
                pod.node.kill_driver()?;
            }
            if kills_freezer {
                kill(Pid::from_raw(freezer.try_into()?), Signal::SIGKILL)?;
            } else {
                ensure!(answers.next().context("no answer")?? == "the freeze has expired");
                wait_thawed(&pod.path())?;
            }
            if kills_driver {
                pod.node.start_driver(&DRIVER)?;
            }
            wait_thawed(&pod.path())?;
        }
        fsfreeze("--freeze", &pod.path())?;
        cluster.typed("snapshot create data --name own")?;
        fsfreeze("--unfreeze", &pod.path()).context("the user's own freeze was ended")
    })
}

#[test]
fn a_class_can_require_the_freeze_and_groups_are_frozen_too() -> Result<()> {
    with_pod("ext4", 32 << 20, |cluster, pod| {
        let (_controller, runtime, mut client) = sidecar::start(cluster)?;
        let mut take = |name: &str, freeze: &str| -> Result<()> {
            runtime.block_on(client.create_snapshot(csi::CreateSnapshotRequest {
                source_volume_id: "data".to_owned(),
                name: name.to_owned(),
                parameters: [("freeze".to_owned(), freeze.to_owned())].into(),
                ..csi::CreateSnapshotRequest::default()
            }))?;
            Ok(())
        };
        let says = |result: Result<()>, text: &str| result.is_err_and(|error| error.to_string().contains(text));
        ensure!(says(take("a", "yes"), "preferred"));
        pod.node.kill_driver()?;
        ensure!(says(take("a", "required"), "cannot freeze") && is_frozen(cluster, "a").is_err());
        take("a", "preferred")?;
        ensure!(!is_frozen(cluster, "a")?);
        pod.node.start_driver(&DRIVER)?;
        // That one stands for an attempt whose freeze has expired.
        wait::until("it is taken again", TIMEOUT, || take("a", "required"))?;
        ensure!(!needs_replay(cluster, "a")?);
        cluster.create_volume("idle", 32 << 20)?;
        let mut attempts: u32 = 0;
        wait::until("a group snapshot is frozen", TIMEOUT, || {
            attempts += 1;
            let group: serde_json::Value =
                cluster.json(&["snapshot", "create", "data", "idle", "--name", &format!("g{attempts}")])?;
            ensure!(
                group["snapshots"][0]["frozen"] == true && group["snapshots"][1]["frozen"] == false,
                "{group}"
            );
            Ok(())
        })?;
        ensure!(!needs_replay(cluster, &format!("g{attempts}"))?);
        Ok(())
    })
}

#[test]
fn a_clone_has_the_files_that_were_not_flushed() -> Result<()> {
    with_pod("ext4", 64 << 20, |cluster, pod| {
        let mut attempts: u32 = 0;
        // A freeze is only preferred, and a slow machine may miss one.
        wait::until("a clone is of the frozen filesystem", TIMEOUT, || {
            attempts += 1;
            let name: String = format!("copy-{attempts}");
            fs::write(pod.path().join(&name), "closed")?;
            cluster.json(&["volume", "clone", "data", &name])?;
            ensure!(!export_needs_replay(cluster, &name)?, "{name} needs its journal");
            let read: Tool = Tool::new(cairn_tests::command::system("debugfs")).args(["-R", &format!("cat /{name}")]);
            let found: String = read.arg(cluster.dir().join("image")).ok()?.stdout;
            ensure!(found == "closed", "{name} has {found:?}");
            Ok(())
        })
    })
}
