//! Measures a shared filesystem against the same volume mounted directly, in one guest: this machine's kernel may have no NFS client.
//!
//! `CAIRN_BIN_DIR=target/release cargo run -p cairn-tests --example nfs-cost`
#![forbid(unsafe_code)]
#![expect(dead_code, reason = "it shares the modules of a test suite")]

#[path = "../tests/csi/kubelet.rs"]
mod kubelet;
#[path = "../../csi-driver/src/protocol/mod.rs"]
mod protocol;
#[path = "../tests/nfs/site.rs"]
mod site;

use std::time::Instant;

use anyhow::Result;
use cairn_tests::ClusterOptions;
use cairn_tests::vm::Kernel;

use kubelet::Kubelet;
use protocol::csi::volume_capability::access_mode::Mode;
use site::{Site, VOLUME, start_pod, with_site};

const ROUNDS: usize = 3;
/// The name, how many of its unit the script does, and the script.
const LOADS: [(&str, f64, &str); 6] = [
    (
        "sequential write, MiB/s",
        128.0,
        "dd if=/dev/zero of=large bs=1M count=128 conv=fsync",
    ),
    ("sequential read, MiB/s", 128.0, "dd if=large of=/dev/null bs=1M"),
    (
        "direct 4 KiB writes, IOPS",
        1000.0,
        "dd if=/dev/zero of=large bs=4k count=1000 oflag=direct conv=notrunc",
    ),
    (
        "small files created, per s",
        500.0,
        "for i in $(seq 500); do echo $i >$i; done; sync",
    ),
    ("small files read, per s", 500.0, "cat $(seq 500) >/dev/null"),
    ("small files deleted, per s", 500.0, "rm $(seq 500); sync"),
];

/// The median rate of each load, with the guest's cache cold.
fn measure(site: &Site<'_>, mode: Mode) -> Result<[f64; 6]> {
    let mut pod: Kubelet = site.kubelet(0, VOLUME, "ext4")?;
    pod.mode = mode;
    start_pod(&pod)?;
    let mut rates: [Vec<f64>; 6] = Default::default();
    for _ in 0..ROUNDS {
        for (rates, (_, units, script)) in rates.iter_mut().zip(LOADS) {
            site.run(&pod, ": >ready; sync; echo 3 >/proc/sys/vm/drop_caches")?;
            let start: Instant = Instant::now();
            site.run(&pod, script)?;
            rates.push(units / start.elapsed().as_secs_f64());
        }
    }
    pod.stop()?;
    Ok(rates.map(|mut rates| *rates.select_nth_unstable_by(ROUNDS / 2, f64::total_cmp).1))
}

fn main() -> Result<()> {
    let options = ClusterOptions::for_measuring().with_disks(2 << 30);
    with_site(options, Kernel::Newer, &[], |site| {
        site.cluster.create_volume(VOLUME, 512 << 20)?;
        site.guest.run("mkdir -p /run/cairn")?;
        let engine = &site.cluster.engines[0].config;
        site.guest.background(
            "nbd",
            &format!(
                "socat -b 262144 UNIX-LISTEN:/run/cairn/nbd.sock,fork TCP:{}:{},nodelay",
                engine.address, engine.nbd
            ),
        )?;
        let (direct, shared): ([f64; 6], [f64; 6]) = (
            measure(site, Mode::SingleNodeWriter)?,
            measure(site, Mode::MultiNodeMultiWriter)?,
        );
        println!("| load | ReadWriteOnce | ReadWriteMany | ratio |\n|---|---|---|---|");
        for (((name, ..), direct), shared) in LOADS.into_iter().zip(direct).zip(shared) {
            println!("| {name} | {direct:.0} | {shared:.0} | {:.2} |", shared / direct);
        }
        Ok(())
    })
}
