//! Commands as one line, and volumes that hold one byte.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, stalls, wait};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) fn refused(cluster: &Cluster, line: &str, words: &str) -> Result<()> {
    let ran = stalls::refused(words, || cluster.command(line))?;
    ran.refused_with(words)
}

pub(crate) fn fill(cluster: &Cluster, volume: &str, mut mibs: Range<u64>, byte: u8) -> Result<()> {
    let mut client: Client = Client::connect(&cluster.engines[0].nbd_tcp(), volume)?;
    mibs.try_for_each(|mib| client.write(mib << 20, &vec![byte; 1 << 20]))?;
    client.disconnect()?;
    wait::until("it is detached", TIMEOUT, || {
        cluster.typed(&format!("volume detach {volume}"))
    })
    .map(drop)
}

pub(crate) fn holds(cluster: &Cluster, export: &str, mibs: Range<u64>, byte: u8) -> Result<()> {
    let mut client: Client = Client::connect(&cluster.engines[0].nbd_tcp(), export)?;
    for mib in mibs {
        ensure!(
            client.read(mib << 20, 1 << 20)? == vec![byte; 1 << 20],
            "MiB {mib} of {export} is not {byte}"
        );
    }
    client.disconnect()
}
