//! Three engines and the driver of a release's image on an emulated arm64 machine. QEMU logs the instructions that programs reach.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::keys;
use cairn_tests::vm::Machine;

use crate::guest::{DRIVER, KUBELET_DIR, kubelet_for, log, retry};
use crate::kubelet::Kubelet;
use crate::{start_writer, stop_writer, wait_for_more, written};

const TIMEOUT: Duration = Duration::from_secs(120);

fn start_engines(guest: &Machine) -> Result<()> {
    (0..3).try_for_each(|number| {
        guest.background(
            &format!("e{number}"),
            &format!("cairn-engine --config /tmp/e{number}.toml"),
        )
    })
}

fn install(guest: &Machine) -> Result<Kubelet> {
    guest.run(&format!(
        "umask 077; mkdir -p /run/cairn {KUBELET_DIR}/pods; echo main 1 {} >/tmp/keys",
        keys::digits(1)
    ))?;
    for (number, disk) in ["a", "b", "c"].iter().enumerate() {
        guest.run(&format!(
            r#"cairn disk format /dev/vd{disk} && mkdir /tmp/e{number} && cat >/tmp/e{number}.toml <<END
name = "e{number}"
data_dir = "/tmp/e{number}"
control = {{listen = "127.0.0.1:74{number}0"}}
data = {{listen = "127.0.0.1:74{number}1"}}
metrics = {{listen = "127.0.0.1:74{number}2"}}
nbd = {{listen = "127.0.0.1:74{number}3", socket = "/run/cairn/{number}.sock"}}
encryption = {{key_name = "main", file = {{path = "/tmp/keys"}}}}
disk = [{{path = "/dev/vd{disk}", memory = "16MiB"}}]
END"#
        ))?;
    }
    start_engines(guest)?;
    retry(
        guest,
        "cairn cluster init --engine 127.0.0.1:7400,127.0.0.1:7410,127.0.0.1:7420",
    )?;
    guest.run("cairn volume create volume --size 128MiB --encrypted")?;
    let socket: String = format!("{KUBELET_DIR}/plugins/csi.cairn.storage/csi.sock");
    guest.background("driver", &format!(
            "cairn-csi node --name e0 --engine 127.0.0.1:7400 --nbd-socket /run/cairn/0.sock --kubelet-dir {KUBELET_DIR} --device nbd --health 127.0.0.1:7430"
        ))?;
    guest.background(
        "socat",
        &format!("socat TCP-LISTEN:{DRIVER},fork UNIX-CONNECT:{socket}"),
    )?;
    retry(guest, &format!("test -S {socket}"))?;
    kubelet_for(guest, "volume", "ext4")
}

/// Says what it has done.
fn load(guest: &Machine) -> Result<String> {
    let kubelet: Kubelet = install(guest)?;
    kubelet.start()?;
    let dir: String = kubelet.target().display().to_string();
    start_writer(guest, &dir)?;
    guest.run(&format!(
        "dd if=/dev/urandom of=/tmp/data bs=1M count=32 && cp /tmp/data {dir} && sync {dir}/data"
    ))?;
    guest.run("kill -9 $(cat /tmp/e?.pid); sleep 2")?;
    start_engines(guest)?;
    wait_for_more(guest, TIMEOUT)?;
    stop_writer(guest, &dir)?;
    kubelet.stop()?;
    kubelet.start()?;
    let records: u32 = written(guest)?;
    guest.run(&format!(
        "cmp /tmp/data {dir}/data && for n in $(seq {} {}); do grep -qx $n {dir}/$((n % 50)) || exit; done",
        records.saturating_sub(50),
        records - 1
    ))?;
    kubelet.stop()?;
    Ok(format!(
        "{}: 32 MiB and {records} records written, all engines killed meanwhile, all read back",
        guest.run("uname -rm")?.trim()
    ))
}

#[test]
#[ignore = "needs a release: `cargo xtask release --try arm64`"]
fn an_encrypted_volume_survives_its_engines_and_uses_the_processor_s_instructions() -> Result<()> {
    let dir: PathBuf = std::env::var_os("CAIRN_ARM64")
        .context("CAIRN_ARM64 is not set")?
        .into();
    let trace: String = dir.join("instructions.log").display().to_string();
    // Where programs are loaded: neither the kernel nor shared libraries.
    let mut flags: Vec<String> = [
        "-d",
        "in_asm",
        "-dfilter",
        "0xaaaa00000000..0xaaab00000000",
        "-D",
        &trace,
    ]
    .map(str::to_owned)
    .into();
    for disk in ["a", "b", "c"].map(|name| dir.join(format!("{name}.img"))) {
        File::create(&disk)?.set_len(512 << 20)?;
        flags.extend([
            "-drive".to_owned(),
            format!("if=virtio,format=raw,file={}", disk.display()),
        ]);
    }
    let guest = Machine::start_arm64(
        &dir,
        &flags.iter().map(String::as_str).collect::<Vec<&str>>(),
        &[DRIVER],
    )?;
    let done: String = load(&guest).with_context(|| log(&guest))?;
    println!("{done}");
    let reached: String = fs::read_to_string(&trace)?;
    // Only the volume's cipher decrypts with AES: keys are wrapped in a counter mode.
    for instruction in [" aese ", " aesd ", " crc32cx "] {
        let places: usize = reached.matches(instruction).count();
        println!("{instruction}was reached in {places} places");
        ensure!(places > 0, "{instruction}is not used");
    }
    Ok(fs::remove_file(trace)?)
}
