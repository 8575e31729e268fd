//! open-iscsi and multipathd in a guest, set up by the manual's commands, with mutual CHAP and both digests.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::vm::{Extras, HOST, Machine, writer};
use cairn_tests::{Cluster, wait};

use crate::target::{MUTUAL_SECRET, SECRET, chap_file, export, serving, with_portals};

const PAGE: &str = include_str!("../../../docs/operations/iscsi-initiators.md");
const TIMEOUT: Duration = Duration::from_secs(300);
const DEVICE: &str = "/dev/dm-0";

/// The page's block of code that has these words.
fn printed(words: &str) -> Result<&'static str> {
    let mut blocks = PAGE.split("\n\n").filter(|block| block.starts_with("    "));
    blocks
        .find(|block| block.contains(words))
        .with_context(|| format!("the manual has no {words}"))
}

fn log_in(guest: &Machine, port: u16, target: &str) -> Result<()> {
    guest.run(&format!(
        "mkdir -p /run/lock /var /etc/multipath; ln -s /run /var/run; echo root:x:0:0::/:/bin/sh >/etc/passwd
         echo InitiatorName=iqn.2026-12.test:guest >/etc/iscsi/initiatorname.iscsi
         printf 'node.conn[0].iscsi.%sDigest = CRC32C\\n' Header Data >/etc/iscsi/iscsid.conf
         echo '{}' >/etc/multipath.conf
         for daemon in /lib/systemd/systemd-udevd 'iscsid -f' 'multipathd -d'; do setsid $daemon >>/tmp/daemons.log 2>&1 </dev/null & done",
        printed("no_path_retry")?
    ))?;
    wait::until("the daemons run", TIMEOUT, || {
        guest.run("udevadm control --ping && multipathd show daemon && grep ISCSI /proc/net/unix")
    })?;
    let variables: String =
        format!("PORTAL={HOST}:{port} TARGET={target} SECRET={SECRET} MUTUAL_SECRET={MUTUAL_SECRET}");
    guest
        .run(&format!("(set -e; {variables}\n{}\n)", printed("--login")?))
        .map(drop)
}

/// Waits for one optimized and two non-optimized paths.
fn await_paths(guest: &Machine) -> Result<()> {
    wait::until("three paths work", TIMEOUT, || {
        let paths: String = guest.run("sleep 1; multipathd show paths raw format '%p %t %T' | sort")?;
        ensure!(
            paths == "10 active ready\n10 active ready\n50 active ready\n",
            "{paths}"
        );
        Ok(())
    })
}

fn exercise(cluster: &mut Cluster, guest: &Machine) -> Result<()> {
    await_paths(guest)?;
    guest.run("multipathd show maps raw format %w | grep -x '3602ca1e[0-9a-f]\\{25\\}'")?;
    guest.run(
        "for d in /dev/sd?; do sg_turs $d; sg_persist -o -I -S beef $d; done; sg_persist -o -R -K beef -T 6 /dev/sdb",
    )?;
    writer::start(guest, DEVICE)?;
    for is_killed in [true, false, true] {
        let engine: usize = serving(cluster, "disk")?;
        if is_killed {
            cluster.engines[engine].kill()
        } else {
            cluster.engines[engine].pause()
        }?;
        writer::goes_on(guest)?;
        if is_killed {
            cluster.engines[engine].start()
        } else {
            cluster.engines[engine].resume()
        }?;
        cluster.wait_ready()?;
        await_paths(guest)?;
        let fault: &str = if is_killed { "killed" } else { "stopped" };
        eprintln!(
            "open-iscsi with multipath, serving engine {fault}: {}",
            writer::stop(guest)?
        );
        writer::start(guest, DEVICE)?;
    }
    cluster.kill_all()?;
    cluster.start_engines()?;
    writer::goes_on(guest)?;
    eprintln!(
        "open-iscsi with multipath, all engines killed: {}",
        writer::stop(guest)?
    );
    await_paths(guest)?;
    let status: String = guest.run("sg_turs /dev/sdc; sg_persist -s /dev/sdc")?;
    ensure!(
        status.matches("Key=0xbeef").count() == 3 && status.contains("Exclusive Access, registrants only"),
        "{status}"
    );

    cluster.typed("volume resize disk --size 256MiB")?;
    wait::until("the disk has grown", TIMEOUT, || {
        guest.run("iscsiadm -m session --rescan; grep -x 524288 /sys/block/sda/size")
    })?;
    guest.run(&format!("blkdiscard {DEVICE}"))?;
    cluster.await_volume("disk", TIMEOUT, |volume| volume["allocated_bytes"] == 0)
}

#[test]
fn multipath_and_reservations_survive_failovers_under_a_verified_load() -> Result<()> {
    let packages: PathBuf = std::env::var_os("CAIRN_INITIATOR")
        .context("run this with `cargo xtask test --only iscsi`")?
        .into();
    with_portals(HOST, |cluster| {
        let target: String = export(cluster, "disk", &["--multipath", "--chap-file", &chap_file(cluster)?])?;
        let extras: Extras<'_> = Extras {
            modules: &["iscsi_tcp", "sd_mod", "dm_multipath", "dm_service_time"],
            packages: Some(&packages),
            flags: &["-smp", "1"],
            ..Extras::default()
        };
        let guest: Machine = Machine::start_with(
            cluster.dir(),
            &[Path::new(env!("CARGO_BIN_EXE_cairn-verified-writer"))],
            &extras,
        )?;
        let (port, _) = cluster.engines[0].config.iscsi.context("no portal")?;
        log_in(&guest, port, &target)
            .and_then(|()| exercise(cluster, &guest))
            .with_context(|| {
                guest
                    .run("tail -n 50 /tmp/daemons.log; dmesg | tail -n 40")
                    .unwrap_or_else(|_| guest.console())
            })
    })
}
