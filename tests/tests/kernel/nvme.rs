//! An engine in the guest reads the health logs of emulated NVMe drives.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cairn_tests::Binaries;
use cairn_tests::cluster::scratch_dir;
use cairn_tests::vm::{Extras, Machine};
use serde_json::{Value, json};

use crate::guest::{log, retry};

const DRIVE_BYTES: u64 = 96 << 20;
/// The critical warning of each drive, and what must follow from it: none, too hot, and two that are failures.
const DRIVES: [(u8, &[&str]); 3] = [(0, &[]), (0x02, &[]), (0x05, &["spare-low", "unreliable"])];

const CONFIG: &str = r#"name = "guest"
data_dir = "/tmp/engine"
control = {listen = "127.0.0.1:7000"}
data = {listen = "127.0.0.1:7001"}
disk = [{path = "/dev/nvme0n1"}, {path = "/dev/nvme1n1"}, {path = "/dev/nvme2n1"}]"#;

fn boot(dir: &Path, binaries: &Binaries) -> Result<Machine> {
    let mut flags: Vec<String> = Vec::new();
    for (warning, _) in DRIVES {
        let file: PathBuf = dir.join(format!("drive{warning}"));
        File::create(&file)?.set_len(DRIVE_BYTES)?;
        flags.extend([
            "-drive".to_owned(),
            format!("file={},format=raw,if=none,id=d{warning}", file.display()),
            "-device".to_owned(),
            format!("nvme,drive=d{warning},serial=s{warning},smart_critical_warning={warning}"),
        ]);
    }
    let extras: Extras<'_> = Extras {
        modules: &["nvme"],
        flags: &flags.iter().map(String::as_str).collect::<Vec<&str>>(),
        ..Extras::default()
    };
    Machine::start_with(dir, &[&binaries.engine, &binaries.cli], &extras)
}

fn check(guest: &Machine) -> Result<()> {
    const CAIRN: &str = "cairn --engine 127.0.0.1:7000";
    retry(guest, "ls /dev/nvme0n1 /dev/nvme1n1 /dev/nvme2n1")?;
    guest.run("for drive in /dev/nvme?n1; do cairn disk format $drive || exit; done")?;
    guest.run(&format!("cat >/tmp/engine.toml <<END\n{CONFIG}\nEND"))?;
    guest.background("engine", "cairn-engine --config /tmp/engine.toml")?;
    retry(guest, &format!("{CAIRN} cluster init"))?;
    let table: String = retry(
        guest,
        &format!("{CAIRN} disk list >/tmp/list; cat /tmp/list; test $(grep -c wear /tmp/list) = 3"),
    )?;
    ensure!(table.matches("but failing").count() == 1, "{table}");
    let list: Value = serde_json::from_str(&guest.run(&format!("{CAIRN} disk list -o json"))?)?;
    for (warning, symptoms) in DRIVES {
        let mut healths = list["disks"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|disk| &disk["health"]);
        let health: &Value = healths
            .find(|health| health["nvme"]["critical_warning"] == warning)
            .with_context(|| format!("no drive has the warning {warning}: {list}"))?;
        ensure!(health["symptoms"] == json!(symptoms), "{health}");
    }
    Ok(())
}

#[test]
fn the_critical_warning_of_a_drive_makes_its_disk_failing() -> Result<()> {
    let dir: PathBuf = scratch_dir("nvme")?;
    let guest: Machine = boot(&dir, &Binaries::for_tests()?)?;
    check(&guest).with_context(|| log(&guest))?;
    drop(guest);
    Ok(std::fs::remove_dir_all(dir)?)
}
