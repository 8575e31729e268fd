//! Runs `cairn-verified-writer` in a guest that has it.

use anyhow::{Result, ensure};

use super::Machine;

/// Starts it on a device.
pub fn start(guest: &Machine, device: &str) -> Result<()> {
    guest.run(&format!(
        "rm -f /tmp/stop; : >/tmp/verdict; setsid cairn-verified-writer {device} /tmp >/tmp/verdict 2>&1 </dev/null &"
    ))?;
    goes_on(guest)
}

/// Waits for a round of writes that began after this call.
pub fn goes_on(guest: &Machine) -> Result<()> {
    let verdict: String = guest
        .run(": >/tmp/ping; while [ -e /tmp/ping ] && [ ! -s /tmp/verdict ]; do sleep 0.1; done; cat /tmp/verdict")?;
    ensure!(verdict.is_empty(), "the writer has ended: {verdict}");
    Ok(())
}

/// Lets it verify all blocks, and returns its figures.
pub fn stop(guest: &Machine) -> Result<String> {
    let verdict: String =
        guest.run(": >/tmp/stop; while [ ! -s /tmp/verdict ]; do sleep 0.1; done; cat /tmp/verdict")?;
    ensure!(verdict.starts_with("no error"), "{verdict}");
    Ok(verdict.trim().to_owned())
}
