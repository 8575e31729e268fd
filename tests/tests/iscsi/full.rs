//! A full disk, on which other clients' writes would wait for an hour.

use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{ClusterOptions, Tool};

use crate::target::export;

#[test]
fn a_write_to_a_full_disk_fails_before_its_initiator_would_abort_it() -> Result<()> {
    let options: ClusterOptions = ClusterOptions {
        engines: 1,
        disk_bytes: 128 << 20,
        iscsi_host: Some("127.0.0.1"),
        full_wait_s: Some(3600),
        ..ClusterOptions::default()
    };
    with_fresh(&options, |cluster| {
        let url: String = cluster.engines[0].iscsi_url("", &export(cluster, "disk", &[])?);
        let commands: [&str; 4] = ["-c", "write -P 7 0 128M", "-c", "read -P 7 0 4k"];
        let qemu: Tool = Tool::new("qemu-io").args(["-f", "raw", &url]).args(commands);
        let said: String = qemu.timeout(Duration::from_secs(600)).run()?.text();
        ensure!(
            said.contains("No space left") && said.contains("read 4096/4096"),
            "{said}"
        );
        ensure!(!said.contains("verification failed"), "{said}");
        Ok(())
    })
}
