//! Guards against automatically claiming a blank, unused device that belongs to someone else.
//!
//! An owner writes to its device or keeps it open, but not immediately. Another CSI driver's volume is blank from its attachment until it
//! is formatted, and a raw block volume stays blank until the pod writes. So a device that was not named explicitly is claimed only if it
//! is of a kind that machines have as their own disks, and has been present and blank for five minutes or since boot.
//!
//! That time is measured on this machine alone. A running engine uses its own timer. For the time before it started, it uses the creation
//! time of the device node: either close to that of the first device nodes (boot), or some time ago by the wall clock. The clock may have
//! been corrected since, so an age greater than the uptime is ignored. If neither applies, the engine's timer decides, which costs a few
//! minutes.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use cairn_client::sysfs::{KernelDevice, Places, text};
use tokio::time::Instant;

/// How long a device must have been present and blank. A pod's volume is used or formatted sooner, even on a busy node.
const SETTLED: Duration = Duration::from_secs(300);
/// Devices that appear this soon after boot are the machine's own disks. No pod's volume is attached so early.
const START: Duration = Duration::from_secs(15);

/// The history of the device with one kernel name.
#[derive(Clone, Debug)]
struct History {
    /// The device's `diskseq` and its major and minor number. They change if another device gets the name.
    device: (String, String),
    /// Since when the device has been blank; `None` while it is not.
    blank_since: Option<Instant>,
    /// The device has been blank ever since this engine first saw it, and so perhaps for longer.
    always: bool,
}

/// The history of each device, by kernel name.
#[derive(Default, Debug)]
pub(super) struct Histories(BTreeMap<String, History>);

impl Histories {
    /// Forgets devices that are not there any more.
    pub(super) fn retain(&mut self, there: &[String]) {
        self.0.retain(|name, _| there.contains(name));
    }

    /// Records whether a device is blank. Returns for how long it has been, and whether ever since it was first seen.
    fn note(&mut self, known: &KernelDevice, is_blank: bool, now: Instant) -> (Duration, bool) {
        let device = (known.sequence.clone(), known.number.clone());
        let fresh = || History {
            device: device.clone(),
            blank_since: is_blank.then_some(now),
            always: is_blank,
        };
        let history = self.0.entry(known.name.clone()).or_insert_with(fresh);
        if history.device != device {
            *history = fresh();
        }
        if !is_blank {
            (history.blank_since, history.always) = (None, false);
        }
        let since = history.blank_since;
        if is_blank && since.is_none() {
            history.blank_since = Some(now);
        }
        (
            since.map_or(Duration::ZERO, |since| now.duration_since(since)),
            history.always,
        )
    }

    /// The reason why a blank device may still belong to somebody else, if there is one.
    pub(super) fn doubt(
        &mut self,
        places: &Places,
        known: &KernelDevice,
        node: &Path,
        is_blank: bool,
        now: Instant,
    ) -> Option<String> {
        let (seen_for, always) = self.note(known, is_blank, now);
        if let Some(reason) = known.why_only_by_name() {
            return Some(reason);
        }
        let before = if always { Age::of(places, node) } else { Age::Unknown };
        let blank_for = match before {
            Age::SinceStart => return None,
            Age::Known(age) => seen_for.max(age),
            Age::Unknown => seen_for,
        };
        (blank_for < SETTLED).then(|| {
            format!(
                "has been present and empty for only {} s: another driver may have just attached it, so it is claimed after {} s",
                blank_for.as_secs(),
                SETTLED.as_secs()
            )
        })
    }
}

/// How long a device node has been there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Age {
    SinceStart,
    Known(Duration),
    Unknown,
}

impl Age {
    fn of(places: &Places, node: &Path) -> Self {
        let made = |path: &Path| {
            let facts = fs::metadata(path).ok()?;
            // Without a creation time, the modification time is a safe substitute, since it is no earlier.
            facts.created().or_else(|_| facts.modified()).ok()
        };
        let uptime = text(&places.proc.join("uptime"));
        let uptime = uptime.split(['.', ' ']).next().and_then(|seconds| seconds.parse().ok());
        let Some(device) = made(node) else { return Self::Unknown };
        Self::from_times(
            made(&places.dev.join("null")),
            device,
            SystemTime::now(),
            Duration::from_secs(uptime.unwrap_or(0)),
        )
    }

    /// `first` is the creation time of the device nodes at boot, and `device` that of the node in question.
    fn from_times(first: Option<SystemTime>, device: SystemTime, now: SystemTime, uptime: Duration) -> Self {
        let between = first.map(|first| {
            let later = device.duration_since(first);
            later.unwrap_or_else(|earlier| earlier.duration())
        });
        if between.is_some_and(|between| between <= START) {
            return Self::SinceStart;
        }
        match now.duration_since(device) {
            Ok(age) if age <= uptime => Self::Known(age),
            _ => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_node_s_age_is_believed_where_no_clock_can_have_changed_it() {
        let clock = |seconds: u64| SystemTime::UNIX_EPOCH + s(seconds);
        let age = |first: u64, device: u64, now: u64, uptime: u64| {
            Age::from_times(Some(clock(first)), clock(device), clock(now), s(uptime))
        };
        let corrected = 20_000 * 86_400;
        assert_eq!(age(0, 3, 5000, 5000), Age::SinceStart, "made with the first ones");
        assert_eq!(age(0, 4000, 5000, 5000), Age::Known(s(1000)), "made later");
        assert_eq!(age(9000, 8000, 7000, 5000), Age::Unknown, "the clock went back");
        // The clock was corrected after both were made, after the device was made, and before that.
        assert_eq!(age(0, 3, corrected, 60), Age::SinceStart);
        assert_eq!(age(0, 4000, corrected, 5000), Age::Unknown);
        assert_eq!(age(0, corrected, corrected + 40, 60), Age::Known(s(40)));
    }

    #[test]
    fn a_device_counts_from_when_it_was_last_seen_with_something_on_it() {
        let mut histories = Histories::default();
        let mut known = KernelDevice {
            name: "sdb".to_owned(),
            sequence: "7".to_owned(),
            ..KernelDevice::default()
        };
        let start = Instant::now();
        assert_eq!(histories.note(&known, true, start), (s(0), true));
        assert_eq!(histories.note(&known, true, start + s(400)), (s(400), true));
        assert_eq!(histories.note(&known, false, start + s(500)), (s(0), false));
        assert_eq!(histories.note(&known, true, start + s(600)), (s(0), false));
        assert_eq!(histories.note(&known, true, start + s(700)), (s(100), false));
        known.sequence = "8".to_owned();
        assert_eq!(
            histories.note(&known, true, start + s(800)),
            (s(0), true),
            "another one of this name"
        );
    }
}
