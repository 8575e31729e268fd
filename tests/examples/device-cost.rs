//! Measures NBD, ublk and FUSE on the same raw volume, in one guest: this machine's kernel may have only the last.
//!
//! `CAIRN_BIN_DIR=target/release cargo run -p cairn-tests --example device-cost`
#![forbid(unsafe_code)]
#![expect(dead_code, reason = "it shares the modules of a test suite")]

#[path = "../tests/kernel/guest.rs"]
mod guest;
#[path = "../tests/csi/kubelet.rs"]
mod kubelet;
#[path = "../../csi-driver/src/protocol/mod.rs"]
mod protocol;

use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result};
use cairn_tests::cluster::with_fresh;
use cairn_tests::command::system;
use cairn_tests::vm::{Extras, HOST, Kernel, Machine};
use cairn_tests::{Cluster, ClusterOptions};

use guest::{DRIVER, KUBELET_DIR, log, serve_driver, start_driver};
use kubelet::Kubelet;

const VOLUME: &str = "volume";
const KINDS: [&str; 3] = ["nbd", "ublk", "fuse"];
const ROUNDS: usize = 3;
/// The name, how many of its unit the script does, and the script. It has the device in `$disk`.
const LOADS: [(&str, f64, &str); 6] = [
    (
        "1 MiB writes, MiB/s",
        64.0,
        "dd if=/tmp/data of=$disk bs=1M oflag=direct conv=fsync",
    ),
    (
        "1 MiB reads, MiB/s",
        64.0,
        "dd if=$disk of=/dev/null bs=1M count=64 iflag=direct",
    ),
    (
        "4 KiB writes, IOPS",
        800.0,
        "dd if=/tmp/data of=$disk bs=4k count=800 oflag=direct conv=fsync",
    ),
    (
        "4 KiB reads, IOPS",
        800.0,
        "dd if=$disk of=/dev/null bs=4k count=800 iflag=direct",
    ),
    (
        "4 KiB writes by 8 processes, IOPS",
        2400.0,
        "seq 0 300 2100 | xargs -P8 -IN dd if=/tmp/data of=$disk bs=4k seek=N count=300 oflag=direct conv=fsync",
    ),
    (
        "4 KiB reads by 8 processes, IOPS",
        2400.0,
        "seq 0 300 2100 | xargs -P8 -IN dd if=$disk of=/dev/null bs=4k skip=N count=300 iflag=direct",
    ),
];

/// By load and kind of device, the rate of each round.
type Rates = [[Vec<f64>; KINDS.len()]; LOADS.len()];

/// The kinds take turns in each round.
fn measure(cluster: &Cluster, guest: &Machine) -> Result<Rates> {
    let engine = &cluster.engines[0].config;
    guest.run("mkdir -p /run/cairn; head -c 64m /dev/urandom >/tmp/data")?;
    let relay: String = format!(
        "socat -b 262144 UNIX-LISTEN:/run/cairn/nbd.sock,fork TCP:{HOST}:{},nodelay",
        engine.nbd
    );
    guest.background("relay", &relay)?;
    let control: String = format!("{HOST}:{}", engine.control);
    serve_driver(guest, &control, KINDS[0])?;
    let driver: String = format!("http://127.0.0.1:{}", guest.port(DRIVER)?);
    let pod: Kubelet = Kubelet::new(driver, Path::new(KUBELET_DIR), VOLUME, "")?;
    let mut rates: Rates = Default::default();
    for kind in (0..KINDS.len()).cycle().take(ROUNDS * KINDS.len()) {
        guest.run("p=$(cat /tmp/driver.pid); kill $p; while [ -e /proc/$p ]; do sleep 0.1; done")?;
        start_driver(guest, &control, KINDS[kind])?;
        pod.start()?;
        for (rates, (_, units, script)) in rates.iter_mut().zip(LOADS) {
            let start: Instant = Instant::now();
            guest.run(&format!("disk={}; {script}", pod.target().display()))?;
            rates[kind].push(units / start.elapsed().as_secs_f64());
        }
        pod.stop()?;
    }
    Ok(rates)
}

fn main() -> Result<()> {
    with_fresh(&ClusterOptions::for_measuring().with_disks(4 << 30), |cluster| {
        cluster.create_volume(VOLUME, 64 << 20)?;
        let extras: Extras<'_> = Extras {
            modules: &["fuse"],
            kernel: Kernel::Newer,
            ports: &[DRIVER],
            ..Extras::default()
        };
        let programs: [&Path; 2] = [&cluster.binaries().csi, &system("losetup")];
        let guest: Machine = Machine::start_with(cluster.dir(), &programs, &extras)?;
        let rates: Rates = measure(cluster, &guest).with_context(|| log(&guest))?;
        println!("| load | NBD | ublk | FUSE | FUSE / NBD |\n|---|---:|---:|---:|---:|");
        for ((name, ..), rates) in LOADS.into_iter().zip(rates) {
            let [nbd, ublk, fuse]: [f64; 3] =
                rates.map(|mut rates| *rates.select_nth_unstable_by(ROUNDS / 2, f64::total_cmp).1);
            println!("| {name} | {nbd:.0} | {ublk:.0} | {fuse:.0} | {:.2} |", fuse / nbd);
        }
        Ok(())
    })
}
