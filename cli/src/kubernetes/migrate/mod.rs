//! `cairn migrate`: moves a PVC's data to a Cairn volume, by a pre-copy followed by a short cutover.
//!
//! 1. A pod beside the PVC's users copies it to a temporary PVC and verifies the copy. For a `ReadWriteOncePod` PVC it
//!    only starts once, with the new volume alone. Either way, the [`sectors`] of both volumes are compared first.
//! 2. A [`fence`] keeps new pods from using the PVC, and its users are evicted. No workload is scaled down: an operator would revert that,
//!    and a StatefulSet might delete its PVCs.
//! 3. The remaining changes are copied and verified.
//! 4. The [`switch`] is recorded in the fence. This is the commit point: before it, removing the fence rolls back; after it, every run
//!    rolls forward. Removing the fence also removes the record, so a copy that pods may have made stale is never switched to.
//! 5. The PVC is recreated with the new volume, and the fence is removed.
//!
//! The old volume is only read, and never deleted.

mod copier;
#[cfg(target_os = "linux")]
pub(crate) mod copy;
mod encryption;
mod fence;
mod plan;
mod protocol;
mod sectors;
mod session;
mod switch;
mod trusted;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use serde_json::Value;

use crate::args::{GlobalArgs, MigrateArgs};
use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::{Kubectl, is_ready, name, text};
use crate::output::{Output, confirms};
use crate::views::{MigrationListView, MigrationState, MigrationView};
use copier::Copier;
use protocol::Pass;
use sectors::{Sizes, Verdict};
use session::Session;
use switch::Switch;

pub(crate) async fn run(global: &GlobalArgs, args: &MigrateArgs) -> Result<(), CliError> {
    let kubectl: Kubectl = Kubectl::new(global).pinned();
    let namespace: String = match &args.namespace {
        Some(namespace) => namespace.clone(),
        None => kubectl.json(&["config", "view", "--minify"])?["contexts"][0]["context"]["namespace"]
            .as_str()
            .unwrap_or("default")
            .to_owned(),
    };
    let is_interrupted: Arc<AtomicBool> = Arc::default();
    let flag: Arc<AtomicBool> = Arc::clone(&is_interrupted);
    tokio::spawn(async move {
        tokio::signal::ctrl_c()
            .await
            .map(|()| flag.store(true, Ordering::Relaxed))
    });
    let mut claims: Vec<MigrationView> = Vec::new();
    for claim in &args.claims {
        let session = Session {
            kubectl: kubectl.clone().in_namespace(&namespace),
            namespace: namespace.clone(),
            claim: claim.clone(),
            args: args.clone(),
            is_interrupted: Arc::clone(&is_interrupted),
        };
        claims.push(
            tokio::task::spawn_blocking(move || migrate(&session))
                .await
                .map_err(|error| CliError::failed(error.to_string(), ""))??,
        );
    }
    Output(global.output).show(&MigrationListView { claims })
}

fn migrate(session: &Session) -> Result<MigrationView, CliError> {
    let args: &MigrateArgs = &session.args;
    let mut view = MigrationView {
        claim: session.claim.clone(),
        ..MigrationView::default()
    };
    if let Some(switch) = fence::committed(session)? {
        if args.abort || args.dry_run {
            return Err(CliError::new(
                Kind::Conflict,
                format!("PVC '{}' is being switched to its verified copy", session.claim),
                "finish that: run the command without --abort and --dry-run",
            ));
        }
        return finish(session, &switch, view);
    }
    let claim: Value = session.require("pvc", &session.claim)?;
    if !args.dry_run {
        fence::lift(session)?;
        session.remove("pod", &plan::temporary_name(&claim))?;
    }
    if args.abort {
        session.remove("pvc", &plan::temporary_name(&claim))?;
    }
    if args.abort || claim["spec"]["storageClassName"] == args.class {
        return Ok(MigrationView {
            state: MigrationState::Unchanged,
            ..view
        });
    }
    let users: Vec<Value> = session.users(&claim)?;
    let class: Value = session.require("storageclass", &args.class)?;
    let variants: Vec<Value> = if args.ignore_sector_size {
        Vec::new()
    } else {
        sectors::variants(&class, session.kubectl.list(&["storageclasses"])?)
    };
    if !claim["metadata"]["annotations"][plan::ORIGIN].is_null() && class_among(&claim, &variants).is_some() {
        session.say("migrated already, to the class with its sector size; --ignore-sector-size migrates it again");
        view.state = MigrationState::Unchanged;
        return Ok(view);
    }
    plan::check(&claim, &class, &users)?;
    encryption::check(session, &claim, &class)?;
    copier::check_admission(session, &claim, &users)?;
    if let Some(warning) = plan::manifest_warning(&claim) {
        session.say(&warning);
    }
    if !plan::is_block(&claim) {
        session.say("not copied: project quotas, inode flags, shared extents, access and creation times");
    }
    confirm_blind_eviction(session, &claim, &users)?;
    view.pods = users.iter().map(|pod| name(pod).to_owned()).collect();
    view.old_volume = Some(text(&claim["spec"]["volumeName"]).to_owned());
    if args.dry_run {
        return sectors::preview(session, &claim, &users, &class, &variants).map(|()| view);
    }
    let (switch, stopped): (Switch, Instant) =
        copy_and_commit(session, &claim, &users, &variants).map_err(|error| retreat(session, &claim, error))?;
    view = finish(session, &switch, view)?;
    view.downtime_seconds = Some(stopped.elapsed().as_secs());
    // Waits before the next PVC, which may belong to the next member of the same database.
    if args.claims.last() != Some(&session.claim) && users.iter().any(is_ready) {
        session.until("a pod is ready with the new volume", || {
            Ok(session.users(&claim)?.iter().any(is_ready))
        })?;
    }
    Ok(view)
}

/// Asks before a pod is stopped for a copy that may then turn out to be impossible.
fn confirm_blind_eviction(session: &Session, claim: &Value, users: &[Value]) -> Result<(), CliError> {
    if plan::can_be_shared(claim) || plan::is_block(claim) || users.is_empty() {
        return Ok(());
    }
    session.say(
        "it is ReadWriteOncePod: its pod is stopped for the whole copy, and only then are its files' ACLs and attributes checked",
    );
    if session.args.dry_run || session.args.yes || confirms("If they do not fit, the pod restarts on the old volume.") {
        return Ok(());
    }
    Err(CliError::new(
        Kind::Refused,
        "it is not confirmed",
        "add --yes, or stop the pod first",
    ))
}

/// The name of the PVC's StorageClass, if it is one of `classes`.
fn class_among<'a>(claim: &Value, classes: &'a [Value]) -> Option<&'a str> {
    classes
        .iter()
        .map(name)
        .find(|class| claim["spec"]["storageClassName"] == *class)
}

/// Compares the sector sizes, and returns another StorageClass if they call for one.
fn compare(session: &Session, claim: &Value, sizes: Sizes, variants: &[Value]) -> Result<Option<String>, CliError> {
    if !session.args.ignore_sector_size {
        match sectors::judge(claim, sizes, variants)? {
            Verdict::Fits => {}
            Verdict::Class(class) => return Ok(Some(class)),
        }
    }
    Ok(None)
}

/// Creates the new volume with the sector size of the old one, while its pods run. Returns its class, and the copier if that can run
/// beside them.
fn prepare<'a>(
    session: &'a Session,
    claim: &Value,
    users: &[Value],
    mut variants: &[Value],
) -> Result<(String, Option<Copier<'a>>), CliError> {
    let temporary: String = plan::temporary_name(claim);
    // An earlier attempt may have chosen a class already.
    let earlier: Value = session.kubectl.get(&["pvc", &temporary])?;
    let mut class: String = class_among(&earlier, variants)
        .unwrap_or(&session.args.class)
        .to_owned();
    if let Some(other) = earlier["spec"]["storageClassName"]
        .as_str()
        .filter(|other| *other != class)
    {
        return Err(CliError::new(
            Kind::Refused,
            format!("PVC '{temporary}' of an earlier attempt has class '{other}', not '{class}'"),
            "run the command with --abort first",
        ));
    }
    loop {
        let (copier, sizes): (Option<Copier<'a>>, Sizes) = if plan::can_be_shared(claim) || users.is_empty() {
            (
                Some(Copier::start(session, claim, &class, users)?),
                copier::sector_sizes(session, claim),
            )
        } else {
            let new: Option<u32> = copier::rehearse(session, claim, &class, users)?;
            // If the old sector size is unknown, the sizes are compared after the eviction.
            let Some(old) = sectors::of_volume_in_use(session, claim, users) else {
                return Ok((class, None));
            };
            (None, [Some(old), new])
        };
        // Taking `variants` leaves it empty, so the loop runs at most twice.
        let Some(other) = compare(session, claim, sizes, std::mem::take(&mut variants))? else {
            return Ok((class, copier));
        };
        session.say(&format!(
            "using class '{other}', which has the sector size of the old volume"
        ));
        drop(copier);
        session.remove("pod", &temporary)?;
        session.remove("pvc", &temporary)?;
        class = other;
    }
}

/// Copies the data, evicts the pods and commits the cutover. Also returns when the downtime began.
fn copy_and_commit(
    session: &Session,
    claim: &Value,
    users: &[Value],
    variants: &[Value],
) -> Result<(Switch, Instant), CliError> {
    let (class, mut early): (String, Option<Copier<'_>>) = prepare(session, claim, users, variants)?;
    if let Some(copier) = &mut early {
        copier.pass(Pass::Live)?;
        if !plan::is_block(claim) {
            copier.pass(Pass::Live)?;
        }
    }
    let stopped = Instant::now();
    let fence: Value = fence::raise(session, claim)?;
    let owners: Vec<String> = fence::evict(session, claim)?;
    let mut copier: Copier<'_> = match early {
        Some(copier) => copier,
        None => {
            // The evicted pods' specs still give the node and the pull Secrets that the test pod used.
            let copier: Copier<'_> = Copier::start(session, claim, &class, users)?;
            // The sector sizes are checked here, since the old volume may not have been attached anywhere until now.
            compare(session, claim, copier::sector_sizes(session, claim), &[])?;
            copier
        }
    };
    // A shared filesystem's timestamps come from another machine's clock, so all its files are compared again.
    copier.pass(if session.args.compare_all || plan::has_mode(claim, "ReadWriteMany") {
        Pass::LastOfAll
    } else {
        Pass::Last
    })?;
    let now: Value = session.require("pvc", &session.claim)?;
    if now["metadata"]["uid"] != claim["metadata"]["uid"] || !session.users(claim)?.is_empty() {
        return Err(CliError::new(
            Kind::Conflict,
            "the PVC was used or replaced during the last pass",
            "",
        ));
    }
    let switch = Switch::prepare(session, &now, owners)?;
    fence::commit(session, &fence, &switch)?;
    Ok((switch, stopped))
}

fn retreat(session: &Session, claim: &Value, error: CliError) -> CliError {
    // Rolling back is safe even if the commit succeeded without a reply, since nothing was switched yet.
    let undone: Result<(), CliError> = session
        .kubectl
        .delete("pod", &plan::temporary_name(claim))
        .and(fence::lift(session));
    let state: &str = if undone.is_ok() {
        "the PVC is unchanged"
    } else {
        "pods may still be blocked from using the PVC"
    };
    let remedy: String = format!(
        "{}; {state}: run the command again to resume, or with --abort to delete the copy",
        error.remedy
    );
    error.with_remedy(remedy.trim_start_matches("; "))
}

fn finish(session: &Session, switch: &Switch, view: MigrationView) -> Result<MigrationView, CliError> {
    switch
        .carry_out(session)
        .and_then(|()| fence::lift(session))
        .map_err(|error| {
            error.with_remedy("run the command again: the copy is verified, and pods wait until the switch is finished")
        })?;
    fence::wake(session, &switch.owners);
    session.say(&format!(
        "migrated, with the reclaim policy Retain; the old data stays in PersistentVolume {}",
        switch.old_volume
    ));
    Ok(MigrationView {
        state: MigrationState::Migrated,
        old_volume: Some(switch.old_volume.clone()),
        ..view
    })
}
