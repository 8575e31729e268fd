//! iSCSI beside NBD and beside tgt, in turn, with `qemu-img bench` as the client of all.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use cairn_support::{KillOnDrop, apt, progress};
use cairn_tests::{Cluster, ClusterOptions, Tool, ports, wait};
use serde_json::{Value, json};

use super::{Report, Stage, median};

pub(super) const VOLUME_MIB: u64 = 256;
/// The client has no random addresses. This stride, near the golden section of the volume, scatters them and visits every block.
const STRIDE_BYTES: u64 = 40_503 * 4096;

/// tgt on a written file that it opens with `O_SYNC`, and its URL.
fn start_tgt(dir: &Path) -> Result<(KillOnDrop, String)> {
    const TARGET: &str = "iqn.2026-12.test:tgt";
    let (root, portal): (PathBuf, String) = (
        apt::unpack_all("tgt", &["tgt"])?,
        format!("127.0.0.1:{}", ports::free()?),
    );
    let (programs, socket): (PathBuf, PathBuf) = (root.join("usr/sbin"), dir.join("tgt"));
    Tool::new("dd")
        .args([
            "if=/dev/zero",
            "of=tgt.img",
            "bs=1M",
            "oflag=direct",
            &format!("count={VOLUME_MIB}"),
        ])
        .dir(dir)
        .ok()?;
    let mut command: Command = Command::new(programs.join("tgtd"));
    command
        .args(["-f", "--iscsi", &format!("portal={portal}")])
        .env("TGT_IPC_SOCKET", &socket);
    let daemon = KillOnDrop(command.current_dir(dir).stderr(Stdio::null()).spawn()?);
    for flags in [
        &format!("--op new --mode target -T {TARGET}"),
        "--op new --mode logicalunit --lun 1 --bsoflags sync -b tgt.img",
        "--op bind --mode target -I 127.0.0.1",
    ] {
        let tgtadm = || {
            Tool::new(programs.join("tgtadm"))
                .env("TGT_IPC_SOCKET", &socket)
                .args(["--lld", "iscsi", "--tid", "1"])
        };
        wait::until("tgt is set up", Duration::from_secs(20), || {
            tgtadm().args(flags.split(' ')).ok()
        })?;
    }
    Ok((daemon, format!("iscsi://{portal}/{TARGET}/1")))
}

/// A new volume's URL, at its leader.
fn volume(cluster: &Cluster, protocol: &str, replicas: &str) -> Result<String> {
    let name: &str = &format!("{protocol}-{replicas}");
    cluster.json(&[
        "volume",
        "create",
        name,
        "--size",
        &format!("{VOLUME_MIB}MiB"),
        "--replicas",
        replicas,
    ])?;
    let leader: &cairn_tests::Engine = &cluster.engines[cluster.leader(name)?];
    if protocol == "nbd" {
        return Ok(leader.uri(name));
    }
    let exported: Value = cluster.json(&["volume", "export", name, "--iscsi"])?;
    Ok(leader.iscsi_url("", exported["target"].as_str().context("no target")?))
}

pub(super) fn iops(url: &str, depth: u32, count: u32) -> Result<f64> {
    let flags: String = format!("bench -f raw -w --pattern 90 -s 4096 -S {STRIDE_BYTES} -d {depth} -c {count}");
    let said: String = Tool::new("qemu-img").args(flags.split(' ')).arg(url).ok()?.stdout;
    let seconds: f64 = said.split_whitespace().nth_back(1).context("no time")?.parse()?;
    Ok(f64::from(count) / seconds)
}

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    apt::ensure(&[apt::QEMU, apt::QEMU_ISCSI])?;
    let options: ClusterOptions = ClusterOptions {
        iscsi_host: Some("127.0.0.1"),
        ..stage.options("iscsi", 3 << 30)
    };
    let binaries: &cairn_tests::Binaries = stage.binaries()?;
    let cluster: Cluster = progress::during("iscsi: starting three engines", |_| Cluster::start(binaries, &options))?;
    let (_daemon, tgt) = start_tgt(cluster.dir())?;
    let urls: [String; 4] = [
        volume(&cluster, "nbd", "3")?,
        volume(&cluster, "iscsi", "3")?,
        volume(&cluster, "iscsi", "1")?,
        tgt,
    ];
    let mut report: Report = Report::new(
        "scattered, durable 4 KiB writes over TCP, in IOPS",
        &[
            "queue depth",
            "NBD, 3 replicas",
            "iSCSI, 3 replicas",
            "iSCSI, 1 replica",
            "tgt, 1 file",
            "iSCSI / NBD",
        ],
        "Medians of rounds in turn. All replicas and tgt's file share one disk.",
    );
    for (depth, count) in [(1, 2_000), (32, 15_000)] {
        let mut rounds: [Vec<f64>; 4] = Default::default();
        progress::during(&format!("iscsi: queue depth {depth}"), |_| {
            let mut turns = (0..stage.rounds).flat_map(|_| urls.iter().enumerate());
            turns.try_for_each(|(index, url)| {
                iops(url, depth, count * stage.seconds).map(|iops| rounds[index].push(iops))
            })
        })?;
        let medians @ [nbd, iscsi, single, tgt] = rounds.map(median);
        report.add(
            [
                &[depth.to_string()][..],
                &medians.map(|iops| format!("{iops:.0}")),
                &[format!("{:.2}", iscsi / nbd)],
            ]
            .concat(),
            json!({"depth": depth, "nbd": nbd, "iscsi": iscsi, "iscsi_one_replica": single, "tgt": tgt}),
        );
    }
    Ok(vec![report])
}
