//! The kernel's own ways to a block device under the CSI driver, its NBD client and its ublk driver: in virtual machines, as this machine's kernel
//! may have neither. The engines run here; [`relay`] has one in the guest, too.

mod arm64;
mod guest;
#[path = "../csi/kubelet.rs"]
mod kubelet;
mod migration;
mod nvme;
mod pressure;
#[path = "../../../csi-driver/src/protocol/mod.rs"]
mod protocol;
mod relay;

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::vm::{HOST, Kernel, Machine};
use cairn_tests::{Cluster, ClusterOptions, MIB, wait};
use guest::{DRIVER, KUBELET_DIR, forward, kubelet_for, log, serve_driver, start_driver};
use kubelet::{Kubelet, told};
use protocol::csi::node_client::NodeClient;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// The environment variable that says with how many volumes at a time the driver is tried.
const VOLUMES: &str = "CAIRN_TEST_VOLUMES";

/// What makes devices in the guest.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Nbd,
    Ublk,
}

impl Way {
    const fn name(self) -> &'static str {
        match self {
            Self::Nbd => "nbd",
            Self::Ublk => "ublk",
        }
    }

    const fn kernel(self) -> Kernel {
        match self {
            Self::Nbd => Kernel::Stock,
            Self::Ublk => Kernel::Newer,
        }
    }

    /// A pattern of files that are there only while a device is attached.
    const fn traces(self) -> &'static str {
        match self {
            Self::Nbd => "/sys/block/nbd*/pid",
            Self::Ublk => "/dev/ublk[bc]*",
        }
    }
}

/// The first engine's control address, as the guest reaches it.
fn first_engine(cluster: &Cluster) -> String {
    format!("{HOST}:{}", cluster.engines[0].config.control)
}

/// A guest with a driver, whose engine's socket is that of the first engine here.
fn with_guest(way: Way, work: impl FnOnce(&mut Cluster, &Machine, &Kubelet) -> Result<()>) -> Result<()> {
    with_guest_of(way, way.kernel(), work)
}

/// The same, with another kernel.
fn with_guest_of(
    way: Way,
    kernel: Kernel,
    work: impl FnOnce(&mut Cluster, &Machine, &Kubelet) -> Result<()>,
) -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let dir = cluster.dir().to_owned();
        let guest = Machine::start(&dir, kernel, &[&cluster.binaries().csi], &[DRIVER])?;
        // What the kernel tells a program is lost if that does not read it in time: here as soon as there are a few volumes, elsewhere with hundreds.
        guest.run("echo 3072 >/proc/sys/net/core/rmem_default")?;
        let nbd = cluster.engines[0].config.nbd;
        guest.run("mkdir -p /run/cairn")?;
        forward(&guest, "UNIX-LISTEN:/run/cairn/nbd.sock", &format!("TCP:{HOST}:{nbd}"))?;
        let kubelet: Kubelet = serve_driver(&guest, &first_engine(cluster), way.name()).with_context(|| log(&guest))?;
        work(cluster, &guest, &kubelet).with_context(|| log(&guest))
    })
}

/// Writes records in the guest, each durable before the next one. The first error ends it. Returns once there is one, or an error.
fn start_writer(guest: &Machine, dir: &str) -> Result<()> {
    let script = format!(
        "n=0; while [ ! -e /tmp/stop ]; do f={dir}/$((n % 50)); echo $n >$f && sync $f || exit 1; n=$((n + 1)); echo $n >>/tmp/written; \
         done; echo done >/tmp/stopped"
    );
    guest
        .run(&format!(
            "setsid dash -c '{script}' >/tmp/writer.log 2>&1 </dev/null &\n\
             while [ ! -s /tmp/written ] && [ ! -s /tmp/writer.log ]; do sleep 1; done"
        ))
        .map(|_| ())
}

/// How many records were written: the writer adds a line for each, so that there is always a whole one.
fn written(guest: &Machine) -> Result<u32> {
    Ok(guest.run("tail -n 1 /tmp/written")?.trim().parse()?)
}

fn wait_for_more(guest: &Machine, limit: Duration) -> Result<()> {
    let before = written(guest)?;
    wait::until("the writer goes on", limit, || {
        ensure!(
            written(guest)? > before + 5,
            "it does not: {}",
            guest.run("cat /tmp/writer.log")?
        );
        Ok(())
    })
}

/// Ends the writer, and checks that it has seen no error.
fn stop_writer(guest: &Machine, dir: &str) -> Result<()> {
    guest.run("touch /tmp/stop")?;
    wait::until("the writer ends", Duration::from_secs(60), || {
        guest.run("cat /tmp/stopped")
    })?;
    let errors = guest.run("cat /tmp/writer.log; dmesg | grep -i 'i/o error' || true")?;
    ensure!(errors.is_empty(), "{errors}");
    let last = written(guest)? - 1;
    let read = guest.run(&format!("cat {dir}/{}", last % 50))?;
    ensure!(read.trim() == last.to_string(), "record {last} reads {read}");
    Ok(())
}

/// The engine hangs, is killed and comes back, and the driver is killed, too: whoever writes notices a pause.
fn outlives(cluster: &mut Cluster, guest: &Machine, way: Way) -> Result<()> {
    sleep(Duration::from_secs(1));
    // For longer than the kernel waits for a reply.
    cluster.engines[0].pause()?;
    sleep(Duration::from_secs(12));
    cluster.engines[0].resume()?;
    wait_for_more(guest, Duration::from_secs(40)).context("after an engine that hung")?;
    cluster.engines[0].kill()?;
    sleep(Duration::from_secs(1));
    cluster.engines[0].start_ready(Duration::from_secs(60))?;
    wait_for_more(guest, Duration::from_secs(40))?;
    guest.run("kill -9 $(cat /tmp/driver.pid)")?;
    start_driver(guest, &first_engine(cluster), way.name())?;
    wait_for_more(guest, Duration::from_secs(60))
}

/// Ends the keepers of all volumes, and returns at once.
fn kill_keepers(guest: &Machine) -> Result<()> {
    let kill = "for p in /proc/[0-9]*; do ! grep -aq keep $p/cmdline || kill -9 ${p#/proc/}; done";
    guest.run(kill).map(|_| ())
}

/// Lets the pod have the volume's new size. A kubelet asks again if it is told to, as while requests of an earlier connection may be under way.
fn expand(cluster: &Cluster, kubelet: &Kubelet, bytes: u64) -> Result<()> {
    cluster.command(&format!("volume resize volume --size {bytes}")).ok()?;
    wait::until_true("the pod has the volume's new size", Duration::from_secs(60), || {
        Ok(kubelet.expand()? == i64::try_from(bytes)?)
    })?;
    let (total, _) = kubelet.usage()?;
    ensure!(
        total > i64::try_from(bytes / 5 * 4)?,
        "the filesystem has {total} bytes"
    );
    Ok(())
}

/// Once the volume was taken away, all that is written fails, and nothing of the device stays.
fn ends(cluster: &Cluster, guest: &Machine, kubelet: &Kubelet, way: Way) -> Result<()> {
    let dir = kubelet.target().display().to_string();
    cluster.command("volume detach volume --force").ok()?;
    // 1 if the flush fails, 2 if the creation already does; a timeout is 124.
    let late = format!("timeout 20 dash -c 'echo late >{dir}/late && sync {dir}/late' && exit 9; test $? -le 2");
    guest.run(&late).context("a fenced volume takes writes, or hangs")?;
    kubelet.stop()?;
    let left = guest.run(&format!("ls {} 2>/dev/null || true", way.traces()))?;
    ensure!(left.is_empty(), "a device is left: {left}");
    Ok(())
}

/// A volume with sectors of 512 bytes takes direct writes of one sector, and keeps the rest of their block.
fn small_sectors(cluster: &Cluster, guest: &Machine) -> Result<()> {
    cluster.create_volume("small", 16 * MIB)?;
    let mut pod: Kubelet = kubelet_for(guest, "small", "")?;
    pod.context.insert("sectorSize".to_owned(), "512".to_owned());
    pod.start()?;
    guest.run(&format!(
        "d={}; test $(blockdev --getss $d) = 512 && dd if=/dev/urandom of=/tmp/sectors bs=512 count=16 || exit 1\n\
         for n in $(seq 0 15); do dd if=/tmp/sectors of=$d bs=512 skip=$n seek=$n count=1 oflag=direct & done; wait\n\
         dd if=$d bs=4096 count=2 iflag=direct | cmp - /tmp/sectors",
        pod.target().display()
    ))?;
    pod.stop()
}

/// A process that has a device open keeps its volume attached. The kernel alone, as with a guest's volume group that LVM has activated,
/// does not.
fn held_open(cluster: &Cluster, guest: &Machine) -> Result<()> {
    cluster.create_volume("held", 16 * MIB)?;
    let pod: Kubelet = kubelet_for(guest, "held", "")?;
    pod.start()?;
    guest.run("d=$(ls /dev/ublkb*); losetup /dev/loop7 $d; { setsid sleep 600 >/dev/null 2>&1 & } 3<$d; echo $! >/tmp/holder.pid")?;
    let refusal: String = format!("{:#}", pod.stop().err().context("it was unstaged")?);
    ensure!(refusal.contains("is still in use: sleep"), "{refusal}");
    guest.run("p=$(cat /tmp/holder.pid); kill $p; while [ -e /proc/$p/root ]; do sleep 0.1; done")?;
    pod.stop()?;
    ensure!(cluster.volume("held")?["attached_to"].is_null(), "it is still attached");
    guest.run("losetup -d /dev/loop7").map(drop)
}

/// Stages and publishes a pod's volume, or the way back.
async fn go(mut driver: NodeClient<Channel>, pod: Kubelet, there: bool) -> Result<(), Status> {
    let (stage, publish, unpublish, unstage) = (pod.stage(), pod.publish(), pod.unpublish(), pod.unstage());
    // It has a runtime of its own, which must not end among the tasks of another, not even when a call fails.
    std::thread::spawn(move || drop(pod));
    if there {
        driver.node_stage_volume(stage).await?;
        driver.node_publish_volume(publish).await?;
    } else {
        driver.node_unpublish_volume(unpublish).await?;
        driver.node_unstage_volume(unstage).await?;
    }
    Ok(())
}

/// Attaches many volumes at once, writes to each, and lets them go. Returns how long that took.
fn many(cluster: &mut Cluster, guest: &Machine, way: Way) -> Result<String> {
    let count = std::env::var(VOLUMES)
        .ok()
        .and_then(|count| count.parse().ok())
        .unwrap_or(8_usize);
    let driver = format!("http://127.0.0.1:{}", guest.port(DRIVER)?);
    let names: Vec<String> = (0..count).map(|number| format!("many-{number}")).collect();
    for name in &names {
        cluster.create_volume(name, 16 * MIB)?;
    }
    let runtime = Runtime::new()?;
    let channel = runtime.block_on(Endpoint::from_shared(driver.clone())?.connect())?;
    let all = |there: bool| -> Result<Duration> {
        let began = Instant::now();
        // As many pods at a time as a kubelet starts.
        for some in names.chunks(10) {
            let mut going = JoinSet::new();
            for name in some {
                let pod = Kubelet::new(driver.clone(), Path::new(KUBELET_DIR), name, "")?;
                going.spawn_on(go(NodeClient::new(channel.clone()), pod, there), runtime.handle());
            }
            while let Some(gone) = runtime.block_on(going.join_next()) {
                gone?.map_err(|status| told(&status))?;
            }
        }
        Ok(began.elapsed())
    };
    let attached = all(true)?;
    let began = Instant::now();
    const WRITE: &str = "for d in /tmp/kubelet/pods/1/volumes/many-*; do echo $d | dd of=$d bs=4096 conv=sync oflag=direct 2>/dev/null || exit 1; done";
    const READ: &str = "for d in /tmp/kubelet/pods/1/volumes/many-*; do test $(dd if=$d bs=4096 count=1 iflag=direct 2>/dev/null | tr -d ' \\000') = $d || exit 2; done";
    guest.run(&format!("{WRITE}\n{READ}"))?;
    let used = began.elapsed();
    // All lose their connections at once, twice: a device that has not got over the first time is gone.
    for _ in 0..2 {
        cluster.engines[0].kill()?;
        cluster.engines[0].start_ready(Duration::from_secs(60))?;
        guest.run(READ).context("after a restart of the engine")?;
    }
    let memory = guest.run("grep -h Pss: /proc/[0-9]*/smaps_rollup 2>/dev/null | awk '{s += $2} END {print s}'")?;
    let detached = all(false)?;
    let left = guest.run(&format!("ls {} 2>/dev/null || true", way.traces()))?;
    ensure!(left.is_empty(), "devices are left: {left}");
    Ok(format!(
        "{count} volumes by {}: attached in {attached:?}, written and read in {used:?}, detached in {detached:?}; all processes took {} KiB",
        way.name(),
        memory.trim()
    ))
}

#[test]
fn a_kernel_s_device_outlives_engine_and_driver_grows_and_fails_once_fenced() -> Result<()> {
    with_guest(Way::Nbd, |cluster, guest, kubelet| {
        cluster.create_volume("volume", 64 * MIB)?;
        kubelet.start()?;
        let dir = kubelet.target().display().to_string();
        ensure!(guest.run(&format!("grep {dir} /proc/mounts"))?.contains("/dev/nbd"));
        start_writer(guest, &dir)?;
        outlives(cluster, guest, Way::Nbd)?;

        // The kernel goes on without its keeper, and so does whoever asks for the volume again.
        kill_keepers(guest)?;
        // The driver may be at it already, and a kubelet asks again.
        wait::until("the volume is staged again", Duration::from_secs(90), || {
            kubelet.start()
        })?;
        wait_for_more(guest, Duration::from_secs(40)).context("with another keeper")?;

        expand(cluster, kubelet, 160 * MIB)?;
        stop_writer(guest, &dir)?;
        ends(cluster, guest, kubelet, Way::Nbd)?;
        small_sectors(cluster, guest)?;
        println!("{}", many(cluster, guest, Way::Nbd)?);
        Ok(())
    })
}

/// Since Linux 6.9 a device lets all its requests end before it grows, and keeps every other one of the machine from a new connection meanwhile.
#[test]
fn a_device_does_not_grow_while_its_engine_hangs() -> Result<()> {
    with_guest_of(Way::Nbd, Kernel::Newer, |cluster, guest, kubelet| {
        cluster.create_volume("volume", 64 * MIB)?;
        kubelet.start()?;
        let dir = kubelet.target().display().to_string();
        start_writer(guest, &dir)?;
        sleep(Duration::from_secs(1));
        cluster.engines[0].pause()?;
        // The driver itself asks the engine first, and so would rarely come this far.
        let keeper = format!("{KUBELET_DIR}/plugins/csi.cairn.storage/volumes/volume/keeper.sock");
        let asked = guest.run(&format!(
            "echo '{{\"Grow\":{}}}' | timeout 20 socat -t 15 - UNIX-CONNECT:{keeper} || true",
            160 * MIB
        ))?;
        sleep(Duration::from_secs(12));
        cluster.engines[0].resume()?;
        wait_for_more(guest, Duration::from_secs(40)).with_context(|| format!("it was told: {asked}"))?;
        ensure!(asked.contains("\"is_passing\":true"), "{asked}");
        expand(cluster, kubelet, 160 * MIB)?;
        stop_writer(guest, &dir)?;
        kubelet.stop()
    })
}

/// Here the keeper carries the data, so that its end matters, too.
#[test]
fn a_ublk_device_outlives_engine_driver_and_keeper_and_fails_once_fenced() -> Result<()> {
    with_guest(Way::Ublk, |cluster, guest, kubelet| {
        cluster.create_volume("volume", 64 * MIB)?;
        kubelet.start()?;
        let dir = kubelet.target().display().to_string();
        ensure!(guest.run(&format!("grep {dir} /proc/mounts"))?.contains("/dev/ublkb"));
        start_writer(guest, &dir)?;
        outlives(cluster, guest, Way::Ublk)?;
        kill_keepers(guest)?;
        wait_for_more(guest, Duration::from_secs(90)).context("without its keeper")?;

        let larger = (160 * MIB).to_string();
        cluster.command(&format!("volume resize volume --size {larger}")).ok()?;
        let refused = kubelet.expand().err().context("Linux 6.12 has made a device larger")?;
        ensure!(
            format!("{refused:#}").contains("restart the pod to get the new size"),
            "{refused:#}"
        );
        stop_writer(guest, &dir)?;
        kubelet.stop()?;
        kubelet.start()?;
        let (total, _) = kubelet.usage()?;
        ensure!(total > 130 << 20, "the filesystem has {total} bytes");
        ends(cluster, guest, kubelet, Way::Ublk)?;
        small_sectors(cluster, guest)?;
        held_open(cluster, guest)?;
        println!("{}", many(cluster, guest, Way::Ublk)?);
        Ok(())
    })
}
