//! Runs `cairn-locking-writer` in the guest.

use std::path::Path;

use anyhow::{Context as _, Result};

use crate::kubelet::Kubelet;
use crate::site::Site;

pub(crate) fn program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_cairn-locking-writer"))
}

pub(crate) fn start(site: &Site<'_>, pods: &[Kubelet; 2]) -> Result<()> {
    let [first, second]: [String; 2] = pods.each_ref().map(|pod| pod.target().display().to_string());
    site.guest
        .background("writer", &format!("cairn-locking-writer {first} {second} /tmp"))?;
    longest_ms(site, "open").map(drop)
}

/// Waits for a round of this kind, and returns the longest since the last call, in milliseconds.
pub(crate) fn longest_ms(site: &Site<'_>, kind: &str) -> Result<u32> {
    let said: String = site.guest.run(&format!(
        ": >/tmp/{kind}; while [ -e /tmp/{kind} ] && [ ! -s /tmp/writer.log ]; do sleep 0.2; done; cat /tmp/writer.log /tmp/longest"
    ))?;
    said.parse().context(said)
}
