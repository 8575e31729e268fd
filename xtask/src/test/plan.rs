//! The checks that guard a landing: what each runs, in which stage, and what it needs.
//!
//! No test can drop out unnoticed. Every test program that `cargo test` would run belongs to the unit tests; every other one must be named
//! here, which a test below asserts. A check also states how many tests it has at least, and a job fails unless all of its tests ran.

use cairn_support::steps::Load::{Machine, Slots};

use super::check::Stage::{First, Rest};
use super::check::Work::{Command, Program, Simulator, Suite, Unit};
use super::check::{ALL_PROGRAMS, Check, ENGINES, Part, WITH_DRIVER, check, deterministic, suite};
use super::commands;
use super::needs::Need;
use crate::sim;
use crate::tools::{BENCH, KUBE, LIFECYCLE, PROTO, RELEASE, TIDY};

/// Seeds 1 to 320 and the kept scenarios decide a landing: the first 30 in the first stage. There is no time limit, so that every
/// machine comes to the same verdict. Fresh seeds are for `cargo xtask sim`.
const FIRST_SEEDS: &[&str] = &["--seeds", "30"];
const OTHER_SEEDS: &[&str] = &["--start", "31", "--seeds", "290", "--kept"];

/// A sleeping volume, a waking one and one that has woken, each followed by a random sequence.
const LIFECYCLE_SEEDS: &[&str] = &[
    "lifecycle",
    "--examples",
    "--steady",
    "--start",
    "3",
    "--seeds",
    "3",
    "--jobs",
    "1",
    "--shrink",
    "0",
];

/// Tests that are marked `#[ignore]` because a landing cannot run them. Each says there what does.
pub(super) const IGNORED: [&str; 10] = [
    "arm64::an_encrypted_volume_survives_its_engines_and_uses_the_processor_s_instructions",
    "relay::a_ublk_device_is_served_under_memory_pressure",
    "relay::an_nbd_device_is_served_under_memory_pressure",
    "services::kms",
    "services::vault",
    "sleep::each_step_of_falling_asleep_survives_a_kill",
    "stores::azurite",
    "stores::minio",
    "stores::seaweedfs",
    "surface::print_the_list",
];

/// Jobs start in this order, so the longest come first; Kubernetes, which takes the whole machine, comes last.
#[rustfmt::skip]
pub(super) const CHECKS: &[Check] = &[
    check(First, Part::Format, "format", Command(commands::format)).quick(),
    check(First, Part::Tidy, "tidy", Command(commands::tidy)).starts(&[TIDY]).quick(),
    suite(First, Part::Faults, "kill, stop, restart", "faults", 115).filter(&["--skip", "throttled_volumes"]),
    suite(First, Part::Encryption, "encrypted volumes", "encryption", 4),
    suite(First, Part::Snapshots, "snapshots", "snapshots", 15),
    check(First, Part::Unit, "unit and property tests", Unit(1300)).needs(&[Need::Clients]).quick(),
    suite(First, Part::BadInput, "bad input", "bad_input", 49),
    suite(First, Part::Clients, "real NBD clients", "nbd_clients", 41),
    deterministic(First, Part::Sim, "simulation, 30 seeds", Program(sim::PROGRAM, FIRST_SEEDS)),

    check(Rest, Part::Clippy, "clippy", Command(commands::clippy)).quick(),
    check(Rest, Part::Generated, "generated protocols", Command(commands::generated)).starts(&[PROTO]).quick(),
    check(Rest, Part::Generated, "generated CRDs", Command(commands::definitions)).quick(),
    suite(Rest, Part::Generated, "generated pages", "released", 2).filter(&["references"]).starts(ALL_PROGRAMS).quick(),
    check(Rest, Part::Unit, "documentation tests", Command(commands::doc_tests)),
    check(Rest, Part::Deny, "bans, licences, sources", Command(commands::deny)).needs(&[Need::Deny]),
    check(Rest, Part::Deny, "advisories", Command(commands::advisories)).needs(&[Need::Deny]),
    deterministic(Rest, Part::Sim, "simulation, the other seeds", Simulator(OTHER_SEEDS)),
    deterministic(Rest, Part::Unit, "tests of simulated clusters", Suite("cluster", 360)),
    deterministic(Rest, Part::Mutants, "seeded faults are caught", Simulator(&["--mutants", "--known"])),
    deterministic(Rest, Part::Cost, "the budget of instructions", Program(BENCH, &["cost"])).needs(&[Need::Valgrind]).starts(&["cairn-cost"]),
    suite(Rest, Part::Chaos, "every fault at random, three rounds", "chaos", 1).load(Slots(3)).reads(&[]),
    suite(Rest, Part::Kernel, "volumes of pods, by the kernel's drivers", "kernel", 7)
        .load(Slots(3)).needs(&[Need::Clients, Need::VirtualMachines]).starts(WITH_DRIVER).reads(&[]),
    suite(Rest, Part::Iscsi, "iSCSI initiators", "iscsi", 10)
        .load(Slots(2)).needs(&[Need::Clients, Need::VirtualMachines, Need::Initiators]).reads(&["docs/operations"]),
    suite(Rest, Part::Faults, "NBD and iSCSI beside throttled volumes", "faults", 1)
        .filter(&["throttled_volumes"]).needs(&[Need::Clients, Need::Initiators]),
    suite(Rest, Part::Nfs, "shared filesystems", "nfs", 4)
        .load(Slots(2)).needs(&[Need::Clients, Need::VirtualMachines, Need::Ganesha, Need::PreviousRelease]).starts(WITH_DRIVER).reads(&[]),
    suite(Rest, Part::Upgrade, "upgrade from the previous release", "upgrade", 8)
        .needs(&[Need::Clients, Need::Initiators, Need::PreviousRelease]).reads(&[]),
    suite(Rest, Part::Watch, "dashboard and alerts", "watch", 6)
        .needs(&[Need::Clients, Need::Browser, Need::Prometheus]).starts(ALL_PROGRAMS),
    suite(Rest, Part::Backups, "backups", "backups", 10).needs(&[Need::Clients, Need::S3]).starts(WITH_DRIVER).reads(&[]),
    check(Rest, Part::Lifecycle, "the model of volumes", Program(LIFECYCLE, LIFECYCLE_SEEDS))
        .needs(&[Need::Clients]).starts(ENGINES).reads(&[]),
    suite(Rest, Part::Csi, "volumes of pods", "csi", 36)
        .load(Slots(2)).needs(&[Need::Clients, Need::CsiSanity, Need::PreviousRelease]).starts(WITH_DRIVER).reads(&[]),
    suite(Rest, Part::Manual, "commands of the manual", "manual", 5).needs(&[Need::Clients, Need::Initiators]),
    suite(Rest, Part::Released, "what was released", "released", 5)
        .filter(&["--skip", "references"]).needs(&[Need::Clients, Need::FakeTime]).reads(&["docs/kubernetes/storage-classes.md"]),
    check(Rest, Part::Package, "the Debian package", Program(RELEASE, &["package", "--try"])).needs(&[Need::Clients]).starts(ENGINES),
    check(Rest, Part::Package, "pushing to a registry", Suite("registry", 12)).needs(&[Need::Clients, Need::Registry]).reads(&[]),
    check(Rest, Part::Kubernetes, "the chart", Suite("chart", 5))
        .needs(&[Need::Clients, Need::Kubernetes, Need::Prometheus]).reads(&["docs/reference/*metrics.md"]),
    check(Rest, Part::Kubernetes, "Cairn on a real Kubernetes cluster", Program(KUBE, &["kube", "test", "--short"]))
        .load(Machine).needs(&[Need::Clients, Need::Kubernetes, Need::Prometheus, Need::S3]).starts(ALL_PROGRAMS),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::super::workspace::Workspace;
    use super::*;

    #[test]
    fn every_test_program_is_run_by_exactly_one_check() {
        let workspace: Workspace = Workspace::read().unwrap();
        let mut named: Vec<&str> = Vec::new();
        for check in CHECKS {
            let Suite(program, _) = check.work else { continue };
            match check.filter {
                ["--skip", tests] => {
                    let runs_them = |other: &Check| {
                        matches!(other.work, Suite(own, _) if own == program) && other.filter == [*tests]
                    };
                    assert!(CHECKS.iter().any(runs_them), "nothing runs {tests} of {program}");
                    named.push(program);
                }
                [] => named.push(program),
                _ => {}
            }
        }
        let mut left_out: Vec<&str> = Vec::new();
        for target in workspace.targets().filter(|target| !target.is_tested) {
            match target.kind.as_str() {
                "test" => left_out.push(&target.name),
                _ => assert!(
                    !fs::read_to_string(&target.source).unwrap().contains("cfg(test)"),
                    "nothing runs the tests of {}",
                    target.name
                ),
            }
        }
        named.sort_unstable();
        left_out.sort_unstable();
        assert_eq!(named, left_out);
        assert_eq!(CHECKS.iter().filter(|check| matches!(check.work, Unit(_))).count(), 1);
    }

    #[test]
    fn the_first_stage_needs_only_rust_and_debian_packages() {
        for check in CHECKS.iter().filter(|check| check.stage == First) {
            assert!(check.needs.iter().all(|need| *need == Need::Clients), "{}", check.name);
        }
    }

    #[test]
    fn a_check_in_a_network_namespace_has_the_tool_that_sets_it_up() {
        for check in CHECKS.iter().filter(|check| check.is_real()) {
            assert!(check.needs.contains(&Need::Clients), "{}", check.name);
        }
    }

    #[test]
    fn checks_have_distinct_names() {
        assert_eq!(
            BTreeSet::from_iter(CHECKS.iter().map(|check| check.name)).len(),
            CHECKS.len()
        );
    }
}
