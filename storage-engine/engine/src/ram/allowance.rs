//! How much memory the engine may use, and the part of it that is for block maps.

use std::path::Path;

use super::cgroup::{self, Files};

/// What the machine, the control group and the configuration allow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Allowance {
    /// The hard limit: the machine's memory, or the limit of the engine's control group.
    pub(crate) limit_bytes: u64,
    /// The memory to plan with: `memory_budget`, or half of the machine's, since workloads share it. At most the limit.
    pub(crate) budget_bytes: u64,
}

impl Allowance {
    /// Reads the limits from the kernel. `None` if `/proc` cannot be read.
    pub(crate) fn read(proc: &Path, budget_bytes: Option<u64>) -> Option<Self> {
        // The name of an unrelated mount point need not be UTF-8.
        Self::of(proc, budget_bytes, &|path| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
        })
    }

    fn of(proc: &Path, budget_bytes: Option<u64>, read: Files<'_>) -> Option<Self> {
        let meminfo: String = read(&proc.join("meminfo"));
        let kib: &str = meminfo
            .split_whitespace()
            .skip_while(|word| *word != "MemTotal:")
            .nth(1)?;
        let machine_bytes: u64 = kib.parse::<u64>().ok()?.checked_mul(1024)?;
        let limit_bytes: u64 = cgroup::limit_bytes(proc, read).unwrap_or(u64::MAX).min(machine_bytes);
        Some(Self {
            limit_bytes,
            budget_bytes: budget_bytes.unwrap_or(machine_bytes / 2).min(limit_bytes),
        })
    }

    /// Half of the budget is for block maps. The rest is for buffers, queues, and the maps of replicas that are being
    /// rebuilt.
    pub(super) const fn map_bytes(self) -> u64 {
        self.budget_bytes / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_get_a_quarter_of_the_machine_or_half_of_a_budget_or_limit() {
        for (limit, budget, expected) in [
            ("max", None, 1024),
            ("9223372036854771712", Some(9000), 2048),
            ("4000", None, 1024),
            ("1000", None, 500),
            ("max", Some(3000), 1500),
            ("1000", Some(3000), 500),
            ("max", Some(0), 0),
        ] {
            let found: Option<Allowance> = Allowance::of(Path::new("/proc"), budget, &|path| {
                String::from(match path.to_str().unwrap() {
                    "/proc/meminfo" => "MemTotal:    4 kB\nMemFree:    1 kB\n",
                    "/proc/self/cgroup" => "0::/\n",
                    "/proc/self/mountinfo" => "30 24 0:26 / /cg rw - cgroup2 cgroup2 rw\n",
                    _ => limit,
                })
            });
            assert_eq!(found.map(Allowance::map_bytes), Some(expected), "{limit}, {budget:?}");
        }
        assert_eq!(Allowance::of(Path::new("/proc"), None, &|_| String::new()), None);
    }
}
