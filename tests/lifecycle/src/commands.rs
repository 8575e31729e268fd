//! Checks that no command of `cairn` is forgotten: each is an operation of the model, or is listed here.

use std::collections::BTreeSet;
use std::fs;

use crate::step::Operation;

/// They change nothing.
const READING: &str = "volume list, volume explain, volume show, volume points, volume verify, snapshot list, snapshot show, \
    snapshot diff, bin list, backup target list, backup list, backup show, copy status, cluster rebuilds, cluster status, node list, \
    disk list, disk devices, disk pools, what-if, status, runbook, alerts, audit, report, tenant list, usage, context list, \
    key status, preflight, completions";
/// They change nodes, disks, targets or credentials. The suites `faults` and `backups` have them.
const NOT_OF_VOLUMES: &str = "backup target add-key, cluster init, cluster add, cluster remove, cluster salvage, disk format, disk add, \
    disk replace, disk remove, disk move, disk clear, login, context use, authority create, authority issue, authority token";
/// They end a step, and take its first command back.
const ENDINGS: &str = "backup target add, node return";
/// They run until they are stopped, or need Kubernetes.
const NOT_STEPS: &str = "dashboard, dev, migrate, undelete, undo, branch";

#[test]
fn every_command_is_modelled_or_listed() {
    let page: String = fs::read_to_string(cairn_support::root().join("docs/reference/commands.md")).unwrap();
    let all: BTreeSet<&str> = page.lines().filter_map(|line| line.strip_prefix("## cairn ")).collect();
    let is_start = |command: &str, of: &str| of.starts_with(&format!("{command} "));
    let is_modelled = |command: &str| Operation::ALL.iter().any(|own| is_start(command, own.template()));
    let is_group = |command: &str| all.iter().any(|other| is_start(command, other));
    let left: BTreeSet<&str> = all
        .iter()
        .copied()
        .filter(|own| !is_group(own) && !is_modelled(own))
        .collect();
    let listed: BTreeSet<&str> = [READING, NOT_OF_VOLUMES, ENDINGS, NOT_STEPS]
        .iter()
        .flat_map(|list| list.split(", "))
        .collect();
    assert_eq!(left, listed);
}
