//! A node that is away: its plugin is being replaced, or it is cut off and fenced.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::vm::Kernel;
use cairn_tests::{ClusterOptions, previous, share, wait};
use serde_json::Value;

use crate::kubelet::Kubelet;
use crate::site::{Site, TIMEOUT, VOLUME, start_pod, with_site};
use crate::writer::{self, longest_ms};

/// The environment variable with the length of each absence in seconds, for the long form.
const ABSENCE_S: &str = "CAIRN_ABSENCE_S";
const PREVIOUS: &str = "previous-csi";

/// Makes the nodes that can serve clients, too.
fn mount_on_servers(site: &mut Site<'_>) -> Result<()> {
    for node in 0..site.nodes.len() {
        site.nodes[node].stop_driver()?;
        share::stage(&site.nodes[node], &site.cluster.engines[node].config.name, VOLUME)?;
        site.start_plugin(node)?;
    }
    Ok(())
}

/// Calls NFS's null procedure through such a node's forwarder, and returns the connection.
fn call_from(site: &Site<'_>, node: usize) -> Result<TcpStream> {
    // The record mark, an id, a call of RPC 2 to procedure 0 of NFS 4, and no credentials.
    let call: [u32; 11] = [0x8000_0028, 7, 0, 2, 100_003, 4, 0, 0, 0, 0, 0];
    wait::until("the server's own node reaches the file server", TIMEOUT, || {
        let (mut stream, mut reply): (TcpStream, [u8; 28]) =
            (share::connect_to_forwarder(&site.nodes[node], VOLUME)?, [0; 28]);
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(call.map(u32::to_be_bytes).as_flattened())?;
        stream.read_exact(&mut reply)?;
        ensure!(
            reply[4..12] == [0, 0, 0, 7, 0, 0, 0, 1] && reply[24..] == [0; 4],
            "{reply:?}"
        );
        Ok(stream)
    })
}

/// The plugin of the file server stops, whose node is also a client. So does that of the guest's first client, which has the locks that
/// such a node would. Returns the longest waits in seconds: of open files, of new opens, and of new opens on the other client alone.
fn replace_plugins(site: &mut Site<'_>, pods: &[Kubelet; 2], absence: Duration) -> Result<[f64; 3]> {
    writer::start(site, pods)?;
    let node: usize = site.server()?;
    let opener: &str = "while : >probe; do read now rest </proc/uptime; echo $now; sleep 0.1; done";
    site.guest.background(
        "opener",
        &format!("dash -c 'cd {}; {opener}'", pods[1].target().display()),
    )?;
    site.guest.run("until [ -s /tmp/opener.log ]; do sleep 0.1; done")?;
    let _own_mount: TcpStream = call_from(site, node)?;
    site.signal_client(0, "TERM")?;
    site.nodes[node].stop_driver()?;
    sleep(absence);
    call_from(site, node)?;
    let waits: [u32; 2] = [longest_ms(site, "write")?, longest_ms(site, "open")?];
    let other: f64 = longest_gap(site)?;
    ensure!(site.server()? != node, "the file server has not moved");
    site.start_plugin(node)?;
    // A rollback, and the upgrade.
    let stand_in: String = site.stand_in(0)?;
    site.start_client(0, PREVIOUS)?;
    site.end(&stand_in, "0")?;
    longest_ms(site, "write")?;
    site.signal_client(0, "TERM")?;
    site.start_client(0, "cairn-csi")?;
    lose_engines(site)?;
    site.end("$(cat /tmp/writer.pid)", "KILL")?;
    Ok([f64::from(waits[0]) / 1e3, f64::from(waits[1]) / 1e3, other])
}

/// Ends the opener after one more open, and returns the longest time between two.
fn longest_gap(site: &Site<'_>) -> Result<f64> {
    let script: &str = "n=$(wc -l </tmp/opener.log); while [ $(wc -l </tmp/opener.log) = $n ] && \
        [ -e /proc/$(cat /tmp/opener.pid)/root ]; do sleep 0.1; done; cat /tmp/opener.log";
    let log: String = site.guest.run(script)?;
    site.end("$(cat /tmp/opener.pid)", "KILL")?;
    let times: Result<Vec<f64>, _> = log.lines().map(str::parse).collect();
    let times: Vec<f64> = times.context(log)?;
    Ok(times.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max))
}

/// The plugins of the file server and of a client are killed while their engines are down.
fn lose_engines(site: &mut Site<'_>) -> Result<()> {
    let node: usize = site.server()?;
    site.cluster.engines[node].kill()?;
    longest_ms(site, "write")?;
    // This returns only when no thread of the plugin waits for the volume.
    site.nodes[node].kill_driver()?;
    site.cluster.engines[node].start()?;
    site.start_plugin(node)?;
    site.cluster.wait_ready()?;
    site.cluster.engines[0].kill()?;
    site.signal_client(0, "KILL")?;
    longest_ms(site, "write")?;
    site.cluster.engines[0].start()?;
    site.cluster.wait_ready()?;
    site.start_client(0, "cairn-csi")?;
    longest_ms(site, "open").map(drop)
}

fn fence(site: &Site<'_>) -> Result<()> {
    site.cluster
        .json(&["volume", "detach", VOLUME, "--mount", "client0", "--force"])
        .map(drop)
}

fn epoch(site: &Site<'_>) -> Result<u64> {
    wait::until("a replica reports the epoch", TIMEOUT, || {
        site.cluster.volume(VOLUME)?["epoch"].as_u64().context("none yet")
    })
}

/// Waits until the first client's engine knows whether its mount is fenced.
fn await_fence(site: &Site<'_>, is_fenced: bool) -> Result<()> {
    wait::until("the client's engine knows the mount's state", TIMEOUT, || {
        let show: [&str; 5] = ["volume", "show", VOLUME, "-o", "json"];
        let shown: Value = site.cluster.cairn_to(&[0]).args(show).ok()?.json()?;
        ensure!(shown["fenced_mounts"].is_array() == is_fenced, "{shown}");
        Ok(())
    })
}

/// Waits until the engines' record of writable mounts has the first client, or lacks it.
fn await_record(site: &Site<'_>, is_recorded: bool) -> Result<()> {
    site.cluster.await_volume(VOLUME, TIMEOUT, |shown| {
        let mut nodes = shown["mounted_by"].as_array().into_iter().flatten();
        nodes.any(|node| node == "client0") == is_recorded
    })
}

/// A stopped plugin passes nothing on, like a node that is cut off.
fn fence_client(site: &Site<'_>, [old, successor]: &[Kubelet; 2], absence: Duration) -> Result<()> {
    await_record(site, true)?;
    let dir: PathBuf = old.target();
    site.run(old, "echo old >draft; echo old >renamed; ls -l")?;
    let holder: &str = "exec 3>written; flock 3; echo old >&3; : >/tmp/dirty; exec sleep 999";
    site.guest
        .background("holder", &format!("dash -c 'cd {}; {holder}'", dir.display()))?;
    site.guest
        .run("until [ -e /tmp/dirty ]; do sleep 0.1; done; kill -STOP $(cat /tmp/client0.pid)")?;
    site.guest
        .background("rename", &format!("mv {0}/draft {0}/renamed", dir.display()))?;
    site.guest.run("kill -KILL $(cat /tmp/holder.pid)")?;

    fence(site)?;
    await_record(site, false)?;
    // The former server may answer once more, and then still knows the lock.
    site.run(
        successor,
        "flock -w 120 written true; echo new >written; echo new >renamed",
    )?;
    let before: u64 = epoch(site)?;
    fence(site)?;
    ensure!(epoch(site)? == before, "a repeated fence has caused a failover");
    sleep(absence);
    site.guest.run("kill -CONT $(cat /tmp/client0.pid)")?;
    for process in ["holder", "rename"] {
        site.end(&format!("$(cat /tmp/{process}.pid)"), "0")?;
    }
    ensure!(
        site.run(old, "echo late >written").is_err(),
        "a fenced mount was written"
    );

    // The kubelet may start a pod there before it has unstaged the volume.
    old.end_pod()?;
    let mut mistaken: Kubelet = site.kubelet(0, VOLUME, "ext4")?;
    mistaken.flags = vec!["rsize=x".to_owned()];
    let mistaken: &Kubelet = &mistaken;
    let published = mistaken.ask(|mut driver| async move { driver.node_publish_volume(mistaken.publish()).await });
    ensure!(published.is_err(), "the volume was mounted with a wrong option");
    old.ask(|mut driver| async move { driver.node_publish_volume(old.publish()).await })?;
    let found: String = site.run(old, "cat written renamed draft")?;
    ensure!(found == "new\nnew\nold\n", "{found}");
    await_record(site, true)?;

    // The new mount can be fenced, too, and no new pod gets it while it is idle.
    old.end_pod()?;
    fence(site)?;
    await_fence(site, true)?;
    wait::until("a pod starts", TIMEOUT, || {
        old.ask(|mut driver| async move { driver.node_publish_volume(old.publish()).await })
    })?;
    site.run(old, "stat -f .")?;
    await_fence(site, false).context("the fenced mount was published")?;

    // No earlier release may serve a volume with a fence.
    fence(site)?;
    let attached = site
        .cluster
        .json(&["volume", "attach", VOLUME, "--client", "file-server.a", "--force"]);
    let refusal: String = format!("{:#}", attached.err().context("an earlier file server was attached")?);
    ensure!(refusal.contains("upgrade that plugin"), "{refusal}");
    old.stop()
}

#[test]
fn a_mount_outlives_its_plugin_and_changes_nothing_after_its_fence() -> Result<()> {
    let absence: Duration = Duration::from_secs(std::env::var(ABSENCE_S).map_or(Ok(0), |seconds| seconds.parse())?);
    let earlier: PathBuf = Path::new(env!("CARGO_TARGET_TMPDIR")).join(PREVIOUS);
    fs::copy(previous::binaries()?.csi, &earlier)?;
    let programs: [&Path; 3] = [writer::program(), &earlier, Path::new("/usr/bin/flock")];
    with_site(ClusterOptions::default(), Kernel::Newer, &programs, |site| {
        site.cluster.create_volume(VOLUME, 64 << 20)?;
        mount_on_servers(site)?;
        let mut pods: [Kubelet; 2] = [site.kubelet(0, VOLUME, "ext4")?, site.kubelet(1, VOLUME, "ext4")?];
        pods[0].flags = vec!["nconnect=2".to_owned()];
        pods.iter().try_for_each(start_pod)?;
        let [files, opens, other]: [f64; 3] = replace_plugins(site, &pods, absence)?;
        println!(
            "a plugin away for {absence:?}: open files waited {files:.1} s, new opens {opens:.1} s; on the other node {other:.1} s"
        );
        fence_client(site, &pods, absence)
    })
}
