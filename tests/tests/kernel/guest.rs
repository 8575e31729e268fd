//! Programs in the guest, and the CSI driver among them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use cairn_tests::vm::Machine;
use cairn_tests::wait;

use crate::kubelet::Kubelet;

/// The guest's port that leads to the driver's socket.
pub(crate) const DRIVER: u16 = 2001;
pub(crate) const KUBELET_DIR: &str = "/tmp/kubelet";
pub(crate) const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs a script until it succeeds.
pub(crate) fn retry(guest: &Machine, script: &str) -> Result<String> {
    wait::until(script, TIMEOUT, || guest.run(&format!("sleep 1; {script}")))
}

/// Passes connections from one of `socat`'s addresses to another.
pub(crate) fn forward(guest: &Machine, from: &str, to: &str) -> Result<()> {
    guest.background("socat", &format!("socat -b 65536 {from},fork,backlog=128 {to}"))
}

fn socket() -> String {
    format!("{KUBELET_DIR}/plugins/csi.cairn.storage/csi.sock")
}

/// Starts the driver, which asks the engine at this control address.
pub(crate) fn start_driver(guest: &Machine, engine: &str, device: &str) -> Result<()> {
    // That of a driver that was killed is still there.
    guest.run(&format!("mkdir -p {KUBELET_DIR}/pods; rm -f {}", socket()))?;
    let flags: String = format!("--nbd-socket /run/cairn/nbd.sock --kubelet-dir {KUBELET_DIR}");
    guest.background(
        "driver",
        &format!("cairn-csi node --name guest --engine {engine} {flags} --device {device}"),
    )?;
    let listens: String = format!("test -S {}", socket());
    retry(guest, &format!("{listens} || ! kill -0 $(cat /tmp/driver.pid)"))?;
    guest.run(&listens).map(drop).context("the driver has exited")
}

/// Starts the driver for the first time, and returns a kubelet that wants `volume` from it.
pub(crate) fn serve_driver(guest: &Machine, engine: &str, device: &str) -> Result<Kubelet> {
    forward(
        guest,
        &format!("TCP-LISTEN:{DRIVER}"),
        &format!("UNIX-CONNECT:{}", socket()),
    )?;
    start_driver(guest, engine, device)?;
    kubelet_for(guest, "volume", "ext4")
}

/// A kubelet that wants this volume from the guest's driver, as a device if `filesystem` is empty.
pub(crate) fn kubelet_for(guest: &Machine, volume: &str, filesystem: &'static str) -> Result<Kubelet> {
    let driver: String = format!("http://127.0.0.1:{}", guest.port(DRIVER)?);
    Kubelet::new(driver, Path::new(KUBELET_DIR), volume, filesystem)
}

/// The end of what the guest's programs and its kernel have said.
pub(crate) fn log(guest: &Machine) -> String {
    let keepers: String = format!("{KUBELET_DIR}/plugins/csi.cairn.storage/volumes/*/keeper.log");
    guest
        .run(&format!("tail -n 40 /tmp/*.log {keepers}; dmesg | tail -20"))
        .unwrap_or_else(|error| format!("{error:#}\n{}", guest.console()))
}
