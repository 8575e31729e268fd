//! The list of long forms.

use cairn_support::steps::Load;
use cairn_tests::previous;

use crate::test::check::Stage::Long;
use crate::test::check::Work::{Program, Simulator, Suite};
use crate::test::check::{ALL_PROGRAMS, Check, Part, WITH_DRIVER, Work, check};
use crate::test::needs::Need::{
    Clients, Ganesha, KeyServices, Kubernetes, ObjectStores, PreviousRelease, Prometheus, S3, VirtualMachines,
};
use crate::tools::{KUBE, LIFECYCLE};

const fn form(part: Part, name: &'static str, work: Work) -> Check {
    check(Long, part, name, work).load(Load::Machine)
}

const fn kube(name: &'static str, args: &'static [&'static str]) -> Check {
    form(Part::Kubernetes, name, Program(KUBE, args))
        .needs(&[Clients, Kubernetes, Prometheus, S3])
        .starts(ALL_PROGRAMS)
}

/// Some tests of a suite of real engines, including the ignored ones.
const fn tests(part: Part, name: &'static str, program: &'static str, filter: &'static [&'static str]) -> Check {
    form(part, name, Suite(program, 1))
        .load(Load::Long)
        .filter(filter)
        .starts(WITH_DRIVER)
}

/// Those that a landing covers least come first.
#[rustfmt::skip]
pub(in crate::test) const FORMS: &[Check] = &[
    kube("kube-upgrade", &["kube", "--scratch", "year", "--months", "0", "--since", previous::COMMIT]),
    kube("kube-undo", &["kube", "--scratch", "test", "--undo-only"]),
    kube("kube-teams", &["kube", "--scratch", "test", "--teams-only"]),
    kube("kube-defaults", &["kube", "--scratch", "test", "--defaults-only"]),
    kube("kube-shared", &["kube", "--scratch", "test", "--shared-only"]),
    kube("kube-salvage", &["kube", "--scratch", "test", "--salvage-only"]),
    kube("kube-examples", &["kube", "--scratch", "examples"]),
    kube("kube-lost", &["kube", "--scratch", "test", "--lost-only"]),
    kube("kube-directories", &["kube", "--scratch", "test", "--directories-only"]),
    kube("kube-real-node", &["kube", "--scratch", "test", "--real-node-only"]),
    kube("kube-real-disks", &["kube", "--scratch", "test", "--real-disks-only"]),
    kube("kube-outage", &["kube", "--scratch", "test", "--outage-only"]),
    kube("kube-pools", &["kube", "--scratch", "test", "--pools-only"]),
    kube("kube-scale", &["kube", "--scratch", "test", "--scale-only"]),
    kube("kube-velero", &["kube", "--scratch", "test", "--velero-only"]),
    kube("kube-cloudnative-pg", &["kube", "--scratch", "test", "--cloudnative-pg-only"]),
    kube("kube-throttled", &["kube", "--scratch", "year", "--months", "0", "--throttle-cpu", "10", "--throttle-disk", "50"]),
    kube("kube-e2e", &["kube", "--scratch", "e2e", "--anew"]),
    kube("kube-e2e-real-node", &["kube", "--scratch", "e2e", "--anew", "--real-node"]),
    tests(Part::Backups, "object-stores", "backups", &["--ignored", "stores::"]).needs(&[Clients, S3, ObjectStores]),
    tests(Part::Encryption, "key-services", "encryption", &["--ignored", "services::"]).needs(&[Clients, KeyServices]),
    tests(Part::Kernel, "memory-pressure", "kernel", &["--ignored", "relay::"]).needs(&[Clients, VirtualMachines]),
    tests(Part::Upgrade, "mixed-large", "faults", &["large::idle"]).needs(&[Clients, PreviousRelease]),

    kube("kube-full", &["kube", "--scratch", "test"]),
    kube("kube-year", &["kube", "--scratch", "year"]),
    kube("kube-year-witness", &["kube", "--scratch", "year", "--witness"]),
    tests(Part::Kernel, "migrations", "kernel", &["migration::"]).needs(&[Clients, VirtualMachines]).environment(&[("CAIRN_MIGRATIONS", "100")]),
    tests(Part::Nfs, "nfs-failovers", "nfs", &["failover::"])
        .needs(&[Clients, VirtualMachines, Ganesha]).environment(&[("CAIRN_FAILOVERS", "100"), ("CAIRN_FILESYSTEM", "ext4")]),
    tests(Part::Nfs, "nfs-absence", "nfs", &["absence::"])
        .needs(&[Clients, VirtualMachines, Ganesha, PreviousRelease]).environment(&[("CAIRN_ABSENCE_S", "120")]),
    tests(Part::Backups, "sleep", "backups", &["sleep::"]).needs(&[Clients, S3]).environment(&[("CAIRN_SLEEPS", "50")]),
    tests(Part::Backups, "copy-failovers", "backups", &["failovers::"]).needs(&[Clients, S3]).environment(&[("CAIRN_EVERY_STEP", "1")]),
    tests(Part::Csi, "freezes", "csi", &["freeze::frozen_snapshots"]).needs(&[Clients]).environment(&[("CAIRN_FREEZES", "200")]),
    form(Part::Chaos, "chaos", Program("xtask", &["faults", "--minutes", "60", "--complete"])).fresh_seed("--seed").needs(&[Clients]).starts(WITH_DRIVER),
    form(Part::Lifecycle, "lifecycle", Program(LIFECYCLE, &["lifecycle", "--seeds", "200"]))
        .fresh_seed("--start").needs(&[Clients]).starts(WITH_DRIVER),
    form(Part::Lifecycle, "lifecycle-mutants", Program(LIFECYCLE, &["lifecycle", "--mutants", "--examples"])).needs(&[Clients]).starts(WITH_DRIVER),
    form(Part::Sim, "sim", Simulator(&["--minutes", "60"])).fresh_seed("--start"),
    form(Part::Sim, "sim-takeovers", Suite("cluster", 1)).filter(&["takeover::"]).environment(&[("CAIRN_TAKEOVER_SEEDS", "5000")]),
    form(Part::Mutants, "mutants", Simulator(&["--mutants"])),
];

#[cfg(test)]
mod tests {
    use std::fs;

    use cairn_support::root;

    use super::*;

    #[test]
    fn the_nightly_workflow_runs_each_form_once() {
        let workflow: String = fs::read_to_string(root().join(".github/workflows/nightly.yml")).unwrap();
        let groups = workflow
            .lines()
            .filter_map(|line| line.trim().strip_prefix("- --strict --long "));
        let mut nightly: Vec<&str> = groups.flat_map(str::split_whitespace).collect();
        let mut names: Vec<&str> = FORMS.iter().map(|form| form.name).collect();
        nightly.sort_unstable();
        names.sort_unstable();
        assert_eq!(nightly, names);
    }

    #[test]
    fn the_manual_describes_each_form() {
        let page: String = fs::read_to_string(root().join("CONTRIBUTING.md")).unwrap();
        for form in FORMS {
            assert!(page.contains(&format!("\n| `{}` |", form.name)), "{}", form.name);
        }
    }
}
