//! The order of modules, where a crate has one: each is understood from those below it, and none is part of a circle.

use super::Finding;
use super::source::{Source, Tree};

/// Modules from the bottom up. One may import those of lower rows only.
type Rows = &'static [&'static [&'static str]];

const CORE: &str = "storage-engine/core/src";
const CORE_ROWS: Rows = &[
    &[
        "capacity",
        "fair",
        "in_flight",
        "membership",
        "memory",
        "ring",
        "mutation",
        "time",
    ],
    &["config", "map", "pace"],
    &["event"],
    &["log"],
    &["disk"],
    &["group"],
    &["gateway"],
    &["maintenance"],
    &["recovery"],
    &["machine"],
    &["lib"],
];

const CATALOGUE: &str = "storage-engine/catalogue/src";
const CATALOGUE_ROWS: Rows = &[
    &["pages", "wire"],
    &["undo"],
    &[
        "accounts",
        "former",
        "generation",
        "member_changes",
        "mutation",
        "names",
        "policy",
        "rebuilds",
        "remains",
        "shape",
        "sharing",
    ],
    &["records", "table"],
    &["divergence", "group", "indices"],
    &["catalogue"],
    &[
        "change",
        "command",
        "duties",
        "holders",
        "steps",
        "tiering",
        "vote",
        "withdrawal",
    ],
    &["journal"],
    &["codec", "limits", "observation", "quota"],
    &["layout", "quorum", "redundancy"],
    &["commands", "compaction", "placement"],
    &["bin", "decide", "donors"],
    &["planner", "salvage", "samples"],
    &["lib"],
];

/// Within the catalogue, what each command does.
const COMMANDS: &str = "storage-engine/catalogue/src/commands";
const COMMANDS_ROWS: Rows = &[
    &["encryption", "nodes", "rebuilds", "settings"],
    &["deletion", "drains", "policy", "sharing", "terms", "usage"],
    &["salvage", "snapshots"],
    &["bin", "clones", "differences", "group_snapshots", "history"],
    &["requests", "update", "volumes"],
    &["cancellation", "moves", "replicas", "tiers"],
    &["corrections", "replacement"],
    &["departures", "lost_disks"],
    &["mod"],
];

const OPERATOR: &str = "operator/src";
const OPERATOR_ROWS: Rows = &[
    &["drain_verdict", "fakes", "hash"],
    &["binding"],
    &["backup_owner"],
    &["args", "backoff", "conditions", "crds", "error", "pods"],
    &["decoding", "groups"],
    &["objects"],
    &["field_managers"],
    &["claims"],
    &["hooks"],
    &["cache", "directories", "metrics", "owners", "pki"],
    &["context"],
    &[
        "budgets",
        "certificate_renewal",
        "changed_blocks",
        "defaults",
        "engines",
        "leader",
        "scrapes",
        "snapshot_api",
        "snapshots",
    ],
    &["health"],
    &["failover", "lost_snapshots"],
    &["cluster"],
    &["drain", "pool"],
    &["node", "schedule", "volume"],
    &["branch", "undo"],
    &["affinity", "quota", "revert"],
    &["run"],
    &["backups"],
    &["main"],
];

const ENGINE: &str = "storage-engine/engine/src";
const ENGINE_ROWS: Rows = &[
    &["file_worker", "mutex", "tasks", "text"],
    &["audit", "clock", "files", "metrics", "ram", "sockets"],
    &["keys"],
    &["config"],
    &["args", "disks", "limits", "logs", "relay"],
    &["fakes", "identity", "meta"],
    &["devices"],
    &["state"],
    &["certificate", "peers"],
    &["access"],
    &["reconcile"],
    &["control"],
    &["listen"],
    &["check", "daemon", "export"],
    &["lib", "main"],
];

const CLI: &str = "cli/src";
const CLI_ROWS: Rows = &[
    &["error", "moments", "progress", "redact"],
    &["args", "contexts", "prices"],
    &["views"],
    &["cluster_state", "disk", "output"],
    &["context"],
    &["compat"],
    &["commands", "kubernetes"],
    &["dashboard", "dev", "preflight", "report"],
    &["disk_export"],
    &["dispatch"],
    &["lib", "main"],
];

const CSI_DRIVER: &str = "csi-driver/src";
const CSI_DRIVER_ROWS: Rows = &[
    &[
        "btrfs",
        "crash",
        "engine",
        "errors",
        "kind",
        "log_file",
        "loops",
        "metrics",
        "names",
        "programs",
        "protocol",
        "read_ahead",
        "sector",
    ],
    &["compat", "kernel_modules", "mounts"],
    &["capability", "device_nodes", "openers"],
    &[
        "attach",
        "identity",
        "recovery_point",
        "settings",
        "topology",
        "volume_health",
    ],
    &["controller", "health", "keeper", "kubelet"],
    &["device", "freezer", "registration"],
    &["node"],
    &["main"],
];

const SUPPORT: &str = "xtask/support/src";
const SUPPORT_ROWS: Rows = &[
    &["exit", "hex", "progress", "table"],
    &["paths", "steps"],
    &["apt", "cargo", "conda"],
    &["go", "product", "releases"],
    &["lib"],
];

const RELEASE: &str = "xtask/release/src";
const RELEASE_ROWS: Rows = &[&["deb", "oci"], &["push"], &["image"], &["release"], &["lib", "main"]];

const KUBERNETES_TESTS: &str = "tests/kubernetes/src";
const KUBERNETES_TESTS_ROWS: Rows = &[
    &["cluster"],
    &["scenarios"],
    &["e2e", "soak"],
    &["acceptance"],
    &["command"],
    &["main"],
];

const SYSTEM_BENCHES: &str = "benches/system/src";
const SYSTEM_BENCHES_ROWS: Rows = &[&["callgrind"], &["bench", "cost", "herd"], &["main"]];

const XTASK: &str = "xtask/src";
const XTASK_ROWS: Rows = &[
    &["crdgen", "demo", "faults", "fuzz", "sim", "tools"],
    &["test"],
    &["main"],
];

/// Every folder whose modules have an order. A file obeys the order of each folder that it is below.
const ORDERS: &[(&str, Rows)] = &[
    (CORE, CORE_ROWS),
    (CATALOGUE, CATALOGUE_ROWS),
    (COMMANDS, COMMANDS_ROWS),
    (OPERATOR, OPERATOR_ROWS),
    (ENGINE, ENGINE_ROWS),
    (CLI, CLI_ROWS),
    (CSI_DRIVER, CSI_DRIVER_ROWS),
    (SUPPORT, SUPPORT_ROWS),
    (RELEASE, RELEASE_ROWS),
    (KUBERNETES_TESTS, KUBERNETES_TESTS_ROWS),
    (SYSTEM_BENCHES, SYSTEM_BENCHES_ROWS),
    (XTASK, XTASK_ROWS),
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let sources = tree.sources.iter().filter(|source| !source.is_for_tests());
    sources.flat_map(one).collect()
}

fn one(source: &Source) -> Vec<Finding> {
    ORDERS
        .iter()
        .filter(|(src, _)| source.is_below(src))
        .flat_map(|(src, rows)| in_order(source, src, rows))
        .collect()
}

fn in_order(source: &Source, src: &str, rows: Rows) -> Vec<Finding> {
    let row = |module: &str| rows.iter().position(|row| row.contains(&module));
    // A folder of modules within a crate has an order of its own.
    let parent = match src.split_once("/src/") {
        Some((_, folder)) => format!("crate::{}::", folder.replace('/', "::")),
        None => "crate::".to_owned(),
    };
    let inside = source.path.trim_start_matches(src).trim_start_matches('/');
    let own = inside.split('/').next().unwrap_or_default().trim_end_matches(".rs");
    let Some(place) = row(own) else {
        let what = format!("{own} has no place in the order of the modules of {src}");
        return vec![Finding::new(&source.path, 1, what)];
    };
    refuse(source, &parent, own, |theirs| {
        theirs != own && row(theirs).is_some_and(|theirs| theirs >= place)
    })
}

/// The imports of modules of `parent` that `own` must not know.
fn refuse(source: &Source, parent: &str, own: &str, is_refused: impl Fn(&str) -> bool) -> Vec<Finding> {
    let names = source.names().into_iter();
    let refused = names.filter_map(|(line, name)| {
        let theirs = name.strip_prefix(parent)?.split("::").next()?;
        is_refused(theirs).then(|| Finding::new(&source.path, line, format!("{own} must not import {theirs}")))
    });
    refused.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(path: &str, text: &str) -> usize {
        findings_in(&format!("{CORE}/{path}"), text)
    }

    fn findings_in(path: &str, text: &str) -> usize {
        check(&Tree::of(path, text)).len()
    }

    #[test]
    fn an_import_of_what_is_above_is_a_defect() {
        assert_eq!(
            findings("map/view.rs", "use crate::{group::Group, time::Timestamp};"),
            1
        );
        assert_eq!(findings("log/mod.rs", "fn f() { crate::disk::send() }"), 1);
        assert_eq!(findings("config.rs", "use crate::map::View;"), 1, "of the same row");
        let allowed = "use crate::event::Effect;\nuse crate::group::Group;";
        assert_eq!(findings("group/read.rs", allowed), 0);
    }

    #[test]
    fn tests_may_import_what_they_like_and_a_new_module_must_find_its_place() {
        assert_eq!(findings("log/tests/rows.rs", "use crate::machine::Core;"), 0);
        let inside = "#[cfg(test)]\nmod tests { use crate::machine::Core; }";
        assert_eq!(findings("event/mod.rs", inside), 0);
        assert_eq!(findings("new.rs", ""), 1);
    }

    #[test]
    fn a_folder_has_an_order_within_that_of_its_crate() {
        let clones = format!("{COMMANDS}/clones.rs");
        assert_eq!(findings_in(&clones, "use crate::commands::{deletion, snapshots};"), 0);
        assert_eq!(findings_in(&clones, "use crate::commands::volumes::create;"), 1);
        assert_eq!(findings_in(&clones, "use crate::decide::decide;"), 1);
        assert_eq!(findings_in(&format!("{COMMANDS}/new.rs"), ""), 1);
    }

    #[test]
    fn what_a_programs_tasks_share_knows_none_of_them() {
        let state = format!("{ENGINE}/state/openings.rs");
        assert_eq!(findings_in(&state, "use crate::peers::route;"), 1);
        assert_eq!(findings_in(&state, "use crate::disks::DiskSet;"), 0);
        let context = format!("{OPERATOR}/context.rs");
        assert_eq!(findings_in(&context, "use crate::engines;"), 1);
        assert_eq!(findings_in(&context, "use crate::pki::certificates::Certificates;"), 0);
    }

    #[test]
    fn commands_do_not_import_what_uses_them() {
        let commands: String = format!("{CLI}/commands/mod.rs");
        assert_eq!(findings_in(&commands, "use crate::{dashboard, dev};"), 2);
        assert_eq!(findings_in(&commands, "use crate::health::look::ClusterState;"), 0);
        let dispatch: String = format!("{CLI}/dispatch.rs");
        assert_eq!(findings_in(&dispatch, "use crate::{commands, dashboard, dev};"), 0);
    }

    #[test]
    fn the_keeper_does_not_import_the_services_of_the_driver() {
        let keeper: String = format!("{CSI_DRIVER}/keeper/nbd.rs");
        assert_eq!(findings_in(&keeper, "use crate::{controller, node};"), 2);
        assert_eq!(findings_in(&keeper, "use crate::engine::Engine;"), 0);
        assert_eq!(findings_in(&format!("{CSI_DRIVER}/new.rs"), ""), 1);
    }
}
