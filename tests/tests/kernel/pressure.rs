//! Memory pressure in a guest: more is written through a volume's page cache than the guest has memory left.
//!
//! The kernel then frees memory only as fast as Cairn's processes, which need memory themselves, complete its writes. With the kernel's
//! default limits on dirty pages, that must be enough. With those limits lifted, dirty pages take all memory, also what a stopping engine
//! frees. As on a Kubernetes node, the OOM killer may then end another pod, here the *neighbour*. It must end nothing else.

use anyhow::{Context, Result, ensure};
use cairn_tests::MIB;
use cairn_tests::vm::Machine;

use crate::guest::retry;

/// The memory that is left to the guest.
const LEFT_MIB: u64 = 32;
/// The neighbour's memory: enough for an engine to start in.
const NEIGHBOUR_MIB: u64 = 128;

/// A file on a volume, which grows while memory is short.
pub(crate) struct Pressure<'a> {
    guest: &'a Machine,
    file: String,
    written_mib: u64,
}

impl<'a> Pressure<'a> {
    /// Writes twice the memory that is left, under the default limits.
    pub(crate) fn begin(guest: &'a Machine, dir: &str) -> Result<Self> {
        guest.run("dd if=/dev/urandom of=/tmp/piece bs=1M count=1 && mkfifo /tmp/unread && mkdir /run/ballast && mount -t ramfs ballast /run/ballast")?;
        let mut pressure: Self = Self {
            guest,
            file: format!("{dir}/bulk"),
            written_mib: 0,
        };
        take_memory(guest)?;
        let earlier_mib: u64 = reclaimed_mib(guest)?;
        pressure.append(2 * LEFT_MIB, || Ok(()))?;
        guest
            .run("grep -x 'oom_kill 0' /proc/vmstat")
            .context("writeback alone did not free memory")?;
        let reclaimed_mib: u64 = reclaimed_mib(guest)? - earlier_mib;
        ensure!(
            reclaimed_mib >= LEFT_MIB / 2,
            "memory was not short: the kernel reclaimed only {reclaimed_mib} MiB"
        );
        println!("{reclaimed_mib} MiB reclaimed, and no process killed");
        Ok(pressure)
    }

    /// Lets `event` happen while dirty pages fill the memory.
    pub(crate) fn withstand(&mut self, event: impl FnOnce() -> Result<()>) -> Result<()> {
        take_memory(self.guest)?;
        self.guest
            .run("cd /proc/sys/vm && echo 100 >dirty_ratio && echo 90 >dirty_background_ratio")?;
        self.append(LEFT_MIB, event)?;
        let killed: String = self.guest.run("dmesg | grep 'Killed process' || true")?;
        ensure!(
            killed.lines().all(|line| line.contains("oom_score_adj:1000")),
            "the OOM killer ended more than the neighbour: {killed}"
        );
        println!("neighbours killed so far: {}", killed.lines().count());
        Ok(())
    }

    /// Frees the memory, and reads the file back.
    pub(crate) fn end(self) -> Result<()> {
        self.guest
            .run("umount /run/ballast; echo 3 >/proc/sys/vm/drop_caches")?;
        start(
            self.guest,
            "compare",
            &format!("{} | cmp - {}", pieces(0, self.written_mib), self.file),
        )?;
        await_success(self.guest, "compare")
    }

    /// Appends so many MiB and syncs them, with `event` after half of them.
    fn append(&mut self, mib: u64, event: impl FnOnce() -> Result<()>) -> Result<()> {
        let (guest, file): (&Machine, &str) = (self.guest, &self.file);
        start(
            guest,
            "bulk",
            &format!("{} >>{file} && sync {file}", pieces(self.written_mib, mib)),
        )?;
        retry(
            guest,
            &format!("test $(stat -c %s {file}) -ge {}", (self.written_mib + mib / 2) * MIB),
        )?;
        self.written_mib += mib;
        event()?;
        await_success(guest, "bulk")
    }
}

/// A script that prints so many numbered pieces of a MiB.
fn pieces(first: u64, count: u64) -> String {
    format!(
        "for n in $(seq {first} {}); do echo $n; cat /tmp/piece; done",
        first + count - 1
    )
}

/// A pod of the class BestEffort, unless it runs. It keeps its buffer, because nobody reads the pipe.
fn start_neighbour(guest: &Machine) -> Result<()> {
    let process: &str = "/proc/$(cat /tmp/neighbour.pid)";
    let is_resident: String = format!(
        "test $(awk '/^RssAnon/ {{print $2}}' {process}/status) -ge {}",
        (NEIGHBOUR_MIB - 1) * 1024
    );
    if guest.run(&is_resident).is_ok() {
        return Ok(());
    }
    guest.run("rm -f /run/ballast/file")?;
    let command: String = format!("dash -c 'exec dd if=/dev/zero bs={NEIGHBOUR_MIB}M count=1 1<>/tmp/unread'");
    guest.background("neighbour", &command)?;
    guest.run(&format!("echo 1000 >{process}/oom_score_adj"))?;
    retry(guest, &is_resident).map(drop)
}

/// Fills all but [`LEFT_MIB`] with the neighbour, and a file that cannot be reclaimed.
fn take_memory(guest: &Machine) -> Result<()> {
    start_neighbour(guest)?;
    let available_kib: u64 = number(
        guest,
        "echo 3 >/proc/sys/vm/drop_caches; awk '/^MemAvailable/ {print $2}' /proc/meminfo",
    )?;
    // `MemAvailable` leaves out the free pages that each CPU keeps for itself: since Linux 6.7, up to an eighth of the memory.
    let cached_kib: u64 = number(
        guest,
        "awk '$1 == \"count:\" {s += $2} END {print s * 4}' /proc/zoneinfo",
    )?;
    println!("{available_kib} KiB available, and {cached_kib} KiB in the CPUs' free lists");
    let count: u64 = ((available_kib + cached_kib) / 1024).saturating_sub(LEFT_MIB);
    start(
        guest,
        "ballast",
        &format!("dd if=/dev/zero bs=1M count={count} status=none >>/run/ballast/file"),
    )?;
    await_success(guest, "ballast")
}

fn reclaimed_mib(guest: &Machine) -> Result<u64> {
    let pages: u64 = number(
        guest,
        "awk '/^pgsteal_(kswapd|direct) / {s += $2} END {print s}' /proc/vmstat",
    )?;
    Ok(pages * 4096 / MIB)
}

fn number(guest: &Machine, script: &str) -> Result<u64> {
    Ok(guest.run(script)?.trim().parse()?)
}

fn start(guest: &Machine, name: &str, script: &str) -> Result<()> {
    guest.run(&format!("rm -f /tmp/{name}.log"))?;
    guest.background(name, &format!("dash -c '{script}; echo status $?'"))
}

/// Waits for such a script. It must print nothing.
fn await_success(guest: &Machine, name: &str) -> Result<()> {
    let output: String = retry(guest, &format!("grep -B5 status /tmp/{name}.log"))?;
    ensure!(output.trim() == "status 0", "{name}: {output}");
    Ok(())
}
