//! `undo` and `undelete` as they are used in an emergency: on a database, and after something else was tried.

mod database;
mod deletions;
mod rollouts;
pub(super) mod surroundings;

use anyhow::{Result, ensure};
use cairn_support::progress;

use self::database::{Database, User};
use super::installation::NAMESPACE;
use super::typing::eventually;
use crate::cluster::Cluster;

type Accident = (&'static str, fn(&mut Database<'_>) -> Result<()>);

const ROLLOUT_UNDO: Accident = ("undo after `kubectl rollout undo`", rollouts::after_rollout_undo);
const REFUSED: Accident = ("undo at a quota, and the next `helm upgrade`", rollouts::refused_first);
const TERMINATING: Accident = ("undelete of Terminating PVCs", deletions::terminating);
const RECREATED: Accident = ("undelete after the PVCs were created again", deletions::recreated);
const ALL: [Accident; 8] = [
    REFUSED,
    ROLLOUT_UNDO,
    (
        "undo across several revisions, aborted once",
        rollouts::after_more_attempts,
    ),
    ("one revert of two PVCs", rollouts::both_claims),
    TERMINATING,
    RECREATED,
    ("undelete of the earlier of two deletions, at a quota", deletions::twice),
    ("undelete of a namespace", deletions::namespace),
];
/// Those of a year.
const YEARLY: [Accident; COUNT] = [ROLLOUT_UNDO, REFUSED, TERMINATING, RECREATED];
pub(crate) const COUNT: usize = 4;
/// The phases that change something.
const PHASES: [&str; 9] = [
    "Planned",
    "Stopping",
    "Reverting",
    "RestoringTemplate",
    "Starting",
    "Undeleting",
    "Binding",
    "TakingBack",
    "Restarting",
];

fn set_crashes(cluster: &Cluster, sign: &str) -> Result<()> {
    let operator: String = format!("-n {NAMESPACE} deployment/cairn-operator");
    cluster
        .run(&format!(
            "kubectl set env {operator} CAIRN_OPERATOR_CRASHES{sign} && kubectl rollout status {operator}"
        ))
        .map(drop)
}

/// All of them, for a tenant, with an operator that ends after each of its changes. It needs `undo.enabled`.
pub(super) fn prove(cluster: &Cluster) -> Result<()> {
    set_crashes(cluster, "=on")?;
    let mut database: Database<'_> = progress::during("PostgreSQL on two PVCs", |_| {
        Database::start(cluster, "bank", User::Tenant)
    })?;
    for (title, accident) in ALL {
        progress::during(title, |_| accident(&mut database))?;
    }
    let log: String = cluster.run(&format!(
        "kubectl logs -n {NAMESPACE} -l app.kubernetes.io/component=operator --tail=-1 | grep 'ending here'"
    ))?;
    println!("    the operator was ended {} times", log.lines().count());
    ensure!(
        PHASES.iter().all(|phase| log.contains(phase)),
        "not in every phase: {log}"
    );
    database.kubectl("delete namespace bank --wait=false")?;
    set_crashes(cluster, "-")
}

/// One of them, for an administrator who has not set `undo.enabled`. Returns its title.
pub(crate) fn happen(cluster: &Cluster, draw: usize) -> Result<&'static str> {
    let (title, accident): Accident = YEARLY[draw % YEARLY.len()];
    let mut database: Database<'_> = Database::start(cluster, &format!("bank{draw}"), User::Administrator)?;
    accident(&mut database)?;
    eventually("the operator has returned its permissions", || {
        cluster.run("kubectl get clusterrolebindings >bindings && ! grep cairn-undo bindings")
    })?;
    database.kubectl(&format!("delete namespace {} --wait=false", database.namespace))?;
    Ok(title)
}
