//! `cairn volume revert`, `points` and `protect`.

use cairn_api::control::{self, RevertPlan, RevertProgress};
use cairn_api::features::Feature;
use cairn_api::history::{Point, UNDO_PREFIX};
use cairn_api::holder::AttachedTo;
use cairn_api::notes::{ROLLOUT, Rollout};
use cairn_api::spec::VolumeSpec;
use cairn_api::status::MemberRole;
use cairn_api::units::ByteSize;
use cairn_backup::{parse_instant, time_text};
use cairn_client::{Pauses, revert};
use tokio::time::Instant;

use super::creation;
use super::volume::{request_volume, wait_until_ready};
use crate::args::RevertArgs;
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::moments;
use crate::output::remark;
use crate::progress::Waiting;
use crate::views::{PointListView, PointView, RevertView, View as _};

pub(crate) async fn run(context: &Context, args: &RevertArgs) -> Result<(), CliError> {
    let (name, Some(to)): (&str, &Option<String>) = (&args.name, &args.to) else {
        return cancel(context, &args.name).await;
    };
    let unix_s: Option<u64> = moments::relative(to).or_else(|| parse_instant(to).ok());
    let plan: RevertPlan = revert::plan(&context.engines, name, to, unix_s).await?;
    match args.preview.as_deref() {
        Some("") => return preview(context, args, &plan, &format!("{name}-preview")).await,
        Some(new) => return preview(context, args, &plan, new).await,
        None => {}
    }
    if args.keep {
        revert::keep(&context.engines, name, &plan).await?;
        remark_kept(name, &plan);
    }
    let planned: RevertView = RevertView::new(name, &plan, None);
    if args.dry_run {
        revert::check(name, &plan)?;
    }
    if args.keep || args.dry_run {
        return context.output.show(&planned);
    }

    let undo: String = args.undo_snapshot.clone().unwrap_or_else(moments::undo_name);
    if args.undo_snapshot.is_some() && revert::progress(&context.engines, name, &undo).await.is_ok() {
        // The earlier revert turned its recovery point into a snapshot, so it had a different target. The engines would
        // notice that only after this point has become a snapshot, too.
        if plan.is_point && Point::named(&plan.to).is_some() {
            return Err(CliError::new(
                Kind::Conflict,
                format!("snapshot '{undo}' is of a revert to another moment"),
                "choose another name with --undo-snapshot",
            ));
        }
        remark(&format!(
            "The revert with the snapshot {undo} was begun earlier, and is not repeated."
        ));
    } else {
        remark(&planned.table());
    }
    let progress: RevertProgress = revert::begin(&context.engines, name, &plan, &undo)
        .await
        .map_err(|error| match error.kind {
            Kind::Unavailable | Kind::Failed => unfinished(error, "may have begun", name, &plan.to, &undo),
            _ => error,
        })?;
    follow(context, name, &undo, progress)
        .await
        .map_err(|error| unfinished(error, "has begun", name, &plan.to, &undo))?;
    warn_of_losses(&context.renewed(), name).await;
    context.output.show(&RevertView::new(name, &plan, Some(undo)))
}

/// How far a revert has come, and since when. One that advances may take any time, so the timeout counts from there.
struct Advance {
    bytes: u64,
    since: Instant,
}

impl Advance {
    fn start() -> Self {
        Self {
            bytes: 0,
            since: Instant::now(),
        }
    }

    /// Fails if the revert has stood at this offset for the whole timeout.
    fn check(&mut self, context: &Context, bytes: u64, obstacle: &str) -> Result<(), CliError> {
        // A new leader begins again at 0, and a volume without a leader reports that too.
        if bytes > 0 && bytes != self.bytes {
            *self = Self { bytes, ..Self::start() };
        }
        match self.since.elapsed() < context.engines.timeout() {
            true => Ok(()),
            false => Err(context.engines.too_late("no progress", obstacle, "")),
        }
    }
}

/// Adds to an error that the volume may have changed, so that neither a person nor a script takes it for a refusal.
fn unfinished(mut error: CliError, state: &str, name: &str, to: &str, undo: &str) -> CliError {
    let kind: Kind = match error.kind {
        Kind::Unavailable | Kind::Conflict => error.kind,
        _ => Kind::Incomplete,
    };
    let remedy: String = match kind {
        Kind::Conflict => format!("`cairn volume show {name}` says whether it is still being reverted"),
        _ => format!(
            "wait for it with `cairn volume revert {name} --to {to} --undo-snapshot {undo}`, or take it back \
             with `cairn volume revert {name} --cancel`"
        ),
    };
    error.what = format!("{}; the revert of volume '{name}' {state}", error.what);
    (error.kind, error.remedy) = (kind, remedy);
    error
}

/// Whether the existing volume `there` cannot be the preview. For a target that is a snapshot already, which may have
/// two names, the engines compare the source instead.
fn is_other_volume(there: &control::Volume, source: &str, plan: &RevertPlan) -> bool {
    let is_clone: bool = there
        .origin
        .as_ref()
        .is_some_and(|origin| origin.name == format!("{source}@{}", plan.to));
    creation::was_attached(there) || (plan.is_point && !is_clone)
}

/// Warns if the volume has lost blocks, which a revert inherits from the snapshot that it returns to.
async fn warn_of_losses(context: &Context, name: &str) {
    let lost: Option<control::LostBlocks> = context.volume(name).await.ok().and_then(|volume| volume.lost);
    if let Some(lost) = lost.filter(|lost| lost.volume_bytes > 0) {
        remark(&format!(
            "warning: volume '{name}' has {} of lost blocks, which `cairn volume show {name}` lists",
            ByteSize(lost.volume_bytes)
        ));
    }
}

async fn follow(context: &Context, name: &str, undo: &str, mut progress: RevertProgress) -> Result<(), CliError> {
    let (waiting, mut pauses, mut reported): (Waiting, Pauses, Vec<String>) =
        (Waiting::start(), Pauses::start(), vec![String::new()]);
    let mut advance: Advance = Advance::start();
    while !progress.done {
        advance.check(context, progress.reverted_bytes, &progress.obstacle)?;
        if !reported.contains(&progress.obstacle) {
            remark(&format!(
                "The revert waits: {}. `cairn volume revert {name} --cancel` takes it back.",
                progress.obstacle
            ));
            reported.push(progress.obstacle);
        }
        waiting.say(format!(
            "reverting, at {}%",
            progress.reverted_bytes / (progress.size_bytes / 100).max(1)
        ));
        pauses.next().await;
        progress = revert::progress(&context.engines, name, undo).await?;
    }
    Ok(())
}

fn remark_kept(name: &str, plan: &RevertPlan) {
    remark(&format!(
        "The moment {} is the snapshot {name}@{}.",
        time_text(plan.unix_s),
        plan.to
    ));
}

async fn preview(context: &Context, args: &RevertArgs, plan: &RevertPlan, new: &str) -> Result<(), CliError> {
    let (context, source): (&Context, &str) = (&context.renewed(), &args.name);
    // An existing volume is accepted only if it is an unmodified clone of that point in time.
    if let Ok(there) = context.volume(new).await
        && is_other_volume(&there, source, plan)
    {
        return Err(CliError::new(
            Kind::Conflict,
            format!("volume '{new}' exists, and may have other content"),
            "name another with --preview",
        ));
    }
    let request = control::CreateVolumeRequest {
        source_volume: source.to_owned(),
        source_snapshot: plan.to.clone(),
        keep_source: plan.is_point,
        request_id: creation::volume_request(context, new, args.keep_existing).await?,
        ..VolumeSpec::default().creation(new, &VolumeSpec::default())
    };
    // An engine of 0.1.0 ignores `keep_source`.
    if plan.is_point
        && context
            .engine_without(Feature::Requests, "cannot preview")
            .await?
            .is_some()
    {
        revert::keep(&context.engines, source, plan).await?;
    }
    let volume: control::Volume = request_volume(context, &request).await?;
    remark_kept(source, plan);
    context.show_volume(&wait_until_ready(context, volume).await?).await
}

/// Releases a volume that the operator has reserved for a revert, for when no operator is left to do so.
async fn end_reservation(context: &Context, name: &str, record: &control::RevertRecord) -> Result<(), CliError> {
    let request = control::ProtectVolumeRequest {
        name: name.to_owned(),
        revert: Some(control::RevertRecord {
            uid: record.uid.clone(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let ended = context.call("cannot end the reservation", async |client| {
        client.protect_volume(request.clone()).await
    });
    let volume: control::Volume = ended.await?;
    remark(&format!(
        "warning: the volume is no longer reserved for {}. Its volumes may be of different times: each that has a snapshot {UNDO_PREFIX}{} was reverted",
        record.request, record.uid
    ));
    context.show_volume(&volume).await
}

async fn is_last_cancelled(context: &Context, name: &str, doing: &str) -> Result<bool, CliError> {
    let request = control::ListSnapshotsRequest {
        volume: name.to_owned(),
        name: String::new(),
        without_space: true,
    };
    let listed = context.call(doing, async |client| client.list_snapshots(request.clone()).await);
    let of_reverts = listed.await?.snapshots.into_iter().filter(|own| own.of_revert);
    let Some(undo) = of_reverts.max_by_key(|own| own.snapshot_id) else {
        return Ok(false);
    };
    let progress: Result<RevertProgress, CliError> = revert::progress(&context.engines, name, &undo.name).await;
    Ok(progress.is_err_and(|error| error.kind == Kind::Conflict))
}

async fn cancel(context: &Context, name: &str) -> Result<(), CliError> {
    let volume: control::Volume = context.volume(name).await?;
    if let Some(record) = volume
        .reservation()
        .filter(|_| !volume.leader.is_empty() && volume.attachment() == AttachedTo::Nobody)
    {
        return end_reservation(context, name, record).await;
    }
    let request = control::CancelRevertRequest {
        name: name.to_owned(),
        recorded: false,
    };
    let doing: String = format!("cannot cancel the revert of volume '{name}'");
    let asked = context.call(&doing, async |client| client.cancel_revert(request.clone()).await);
    if let Err(error) = asked.await {
        // The reply to an earlier attempt may have been lost, and its cancellation has ended since.
        let was_running: bool = error.kind == Kind::Precondition && volume.attachment() == AttachedTo::Revert;
        if !(was_running && is_last_cancelled(context, name, &doing).await?) {
            return Err(error);
        }
    }
    remark("The revert is cancelled. Restoring the content that it began with.");
    let (mut pauses, mut advance): (Pauses, Advance) = (Pauses::start(), Advance::start());
    loop {
        let volume: control::Volume = context.renewed().volume(name).await?;
        if !volume.leader.is_empty() && volume.attachment() != AttachedTo::Revert {
            return context.renewed().show_volume(&volume).await;
        }
        let leader: Option<&control::ReplicaStatus> = volume
            .replicas
            .iter()
            .flat_map(|own| &own.status)
            .find(|own| own.role == MemberRole::Leader);
        let (bytes, obstacle): (u64, &str) = leader.map_or((0, ""), |own| (own.reverted_bytes, &own.revert_obstacle));
        advance.check(context, bytes, obstacle).map_err(|error| {
            error.with_remedy(format!(
                "the cancellation goes on: `cairn volume show {name}` says when it has ended"
            ))
        })?;
        pauses.next().await;
    }
}

pub(crate) async fn points(context: &Context, name: &str) -> Result<(), CliError> {
    let (volume, request): (control::Volume, control::GetVolumeRequest) = (
        context.volume(name).await?,
        control::GetVolumeRequest { name: name.to_owned() },
    );
    let listed = context.call("cannot list recovery points", async |client| {
        client.list_points(request.clone()).await
    });
    let view = |own: control::RecoveryPoint| PointView {
        before_pod: Point::named(&own.name).is_some_and(|point| point.tag != 0),
        time: time_text(own.unix_s),
        kept_bytes: own.kept_bytes,
        name: own.name,
    };
    let points: Vec<PointView> = listed.await?.points.into_iter().map(view).collect();
    // A pod that the operator has not seen yet may be of any revision.
    let is_current = |rollout: &Rollout| {
        points
            .iter()
            .filter(|own| own.before_pod)
            .filter_map(|own| Point::named(&own.name))
            .all(|point| point.id() <= rollout.seen)
    };
    let rollout: Rollout = ROLLOUT.read(&volume.labels).filter(is_current).unwrap_or_default();
    let [revision, previous_revision]: [Option<String>; 2] =
        [rollout.revision, rollout.previous].map(|own| Some(own).filter(|own| !own.is_empty()));
    context.output.show(&PointListView {
        enabled: volume.recovery_points,
        points,
        revision,
        previous_revision,
        rollout_point: Point::of(rollout.point).map(Point::name),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{exit_code, report};

    #[test]
    fn no_error_after_the_beginning_looks_like_a_refusal() {
        for (kind, exit) in [
            (Kind::Failed, 7),
            (Kind::NotFound, 7),
            (Kind::Precondition, 7),
            (Kind::Unavailable, 5),
        ] {
            let error = unfinished(CliError::new(kind, "it broke", ""), "has begun", "v", "s", "u");
            let text = report(&error);
            assert_eq!(exit_code(error.kind), exit);
            assert!(
                text.contains("has begun") && text.contains("--to s --undo-snapshot u"),
                "{text}"
            );
        }
    }
}
