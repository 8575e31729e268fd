//! What happens in a year, and when: a seed gives the same order on every machine.

use cairn_history::rng::Rng;

use crate::scenarios::{accidents, pool_upgrades};

/// What happens to machines, one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Machine {
    /// Drained, started again with a new kernel, and let in again.
    Updated,
    /// Without power for a moment, and nobody was told.
    Rebooted,
    /// Drained and deleted by an autoscaler, which adds a blank one of this name when there is work again.
    Removed,
    /// Broken for good. A blank one takes its name at once.
    Replaced,
    /// Shut down gracefully without a drain, and started again.
    ShutDown,
    /// Drained and given a new system image, which keeps its disks and wipes `/var/lib/cairn`.
    Reimaged,
    /// A provider upgrades the node pool, by a sequence of [`pool_upgrades`].
    PoolUpgraded,
}

/// What happens to everything else, meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Other {
    /// A program ends, and its supervisor starts it again.
    Killed(&'static str),
    /// A PVC is expanded.
    Grown,
    /// A claim is copied, by way of a snapshot or directly, and the copy is read.
    Copied,
    /// A pod goes to another node.
    Moved,
    /// Something of [`crate::scenarios::mistakes`].
    Mistaken,
    /// The engines' certificates are issued again.
    Renewed,
    /// The authority of all certificates is replaced by another one.
    Entrusted,
    /// `helm upgrade` to another image.
    Upgraded,
    /// One of the [`accidents`] to a database is undone.
    Undone,
}

/// Which events a cluster goes through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// Those that need neither much time nor spare machines.
    Short,
    /// All.
    Long,
    /// All that three nodes can go through, none of which can be retired.
    Witness,
}

/// An event and a number for whatever there is to choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry<T> {
    pub(super) event: T,
    pub(super) draw: usize,
}

/// How often each happens in a year, to a cluster of four nodes.
const MACHINES: [(Machine, u64); 4] = [
    (Machine::Updated, 8),
    (Machine::Rebooted, 3),
    (Machine::Removed, 2),
    (Machine::Replaced, 2),
];
/// What the short form has neither time nor machines for. A year has each provider's sequence once.
const LONG: [(Machine, u64); 3] = [
    (Machine::Reimaged, 1),
    (Machine::ShutDown, 2),
    (Machine::PoolUpgraded, pool_upgrades::COUNT as u64),
];
const OTHERS: [(Other, u64); 14] = [
    (Other::Killed("kubelet"), 8),
    (Other::Killed("containerd --config"), 4),
    (Other::Killed("kube-apiserver"), 6),
    (Other::Killed("cairn-operator"), 6),
    (Other::Killed("cairn-engine"), 4),
    (Other::Killed("cairn-csi controller"), 3),
    (Other::Killed("cairn-csi node"), 3),
    (Other::Grown, 6),
    (Other::Copied, 6),
    (Other::Moved, 8),
    (Other::Mistaken, 9),
    (Other::Renewed, 4),
    (Other::Entrusted, 1),
    (Other::Upgraded, 4),
];

/// The events of so many months. Those of the long form are drawn last, so a seed gives the others in the same order in both forms.
pub(super) fn events(seed: u64, months: u64, form: Form) -> (Vec<Entry<Machine>>, Vec<Entry<Other>>) {
    let mut rng = Rng::new(seed);
    let mut machines: Vec<Entry<Machine>> = shuffled(&MACHINES, months, &mut rng);
    let mut others: Vec<Entry<Other>> = shuffled(&OTHERS, months, &mut rng);
    if form != Form::Short {
        for entry in shuffled(&LONG, months, &mut rng) {
            machines.insert(rng.pick(machines.len() + 1), entry);
        }
        for entry in shuffled(&[(Other::Undone, accidents::COUNT as u64)], months, &mut rng) {
            others.insert(rng.pick(others.len() + 1), entry);
        }
    }
    if form == Form::Witness {
        machines.retain(|entry| !matches!(entry.event, Machine::Removed | Machine::PoolUpgraded));
    }
    (machines, others)
}

fn shuffled<T: Copy>(year: &[(T, u64)], months: u64, rng: &mut Rng) -> Vec<Entry<T>> {
    let mut entries = Vec::new();
    for (event, times) in year {
        // What happens four times a year happens in one of three months.
        let twelfths = times * months;
        let times = twelfths / 12 + u64::from(rng.below(12) < twelfths % 12);
        let first = rng.pick(1 << 16);
        // Draws that follow one another choose everything in turn.
        entries.extend(
            (first..)
                .take(usize::try_from(times).unwrap_or(0))
                .map(|draw| Entry { event: *event, draw }),
        );
    }
    for last in (1..entries.len()).rev() {
        entries.swap(last, rng.pick(last + 1));
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_year_has_every_provider_once_and_a_shutdown() {
        for seed in 0..20 {
            let (machines, _) = events(seed, 12, Form::Long);
            let upgrades = machines.iter().filter(|entry| entry.event == Machine::PoolUpgraded);
            let mut providers: Vec<usize> = upgrades.map(|entry| entry.draw % pool_upgrades::COUNT).collect();
            providers.sort_unstable();
            assert!(providers.into_iter().eq(0..pool_upgrades::COUNT), "{seed}");
            assert!(machines.iter().any(|entry| entry.event == Machine::ShutDown));
        }
    }

    #[test]
    fn a_year_has_everything_and_a_month_a_part_of_it() {
        let (machines, others) = events(7, 12, Form::Short);
        assert_eq!(
            machines.len() as u64,
            MACHINES.iter().map(|(_, times)| times).sum::<u64>()
        );
        for (event, times) in OTHERS {
            let found = others.iter().filter(|entry| entry.event == event).count();
            assert_eq!(found as u64, times, "{event:?}");
        }
        assert_eq!(events(7, 12, Form::Short), (machines, others), "a seed decides");
        let months: usize = (0..120).map(|seed| events(seed, 1, Form::Short).1.len()).sum();
        let years = OTHERS.iter().map(|(_, times)| times).sum::<u64>() * 10;
        assert!((months as u64).abs_diff(years) < years / 10, "{months} and {years}");
    }
}
