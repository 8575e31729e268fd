//! Node failover: releases a failed node's volumes within seconds, by fencing them in the engines first and updating Kubernetes second.
//!
//! [`watch`] polls the engines' vote every second. It runs on every operator replica, so that a new leader already knows the age of the
//! node leases. [`decide`] is a pure function of those observations, and [`execute`] executes its decisions. [`abandoned`] fences the mounts
//! of pods that somebody else has deleted.
//!
//! The order makes this safe: once a quorum of a volume's replicas has fenced the old attachment, nothing on the unreachable node can
//! write, so every later step may fail or be repeated. If none of the node's volumes can be fenced for lack of a quorum, nothing changes in
//! Kubernetes.

mod abandoned;
mod decide;
mod execute;
mod leases;
mod shares;
mod taint;
mod users;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use tokio::sync::watch::{Receiver, Sender};

use self::decide::{Decision, NodeView};
use self::leases::Leases;
pub(crate) use self::taint::is_fenced;
pub(crate) use self::users::users;
use self::watch::Watch;
pub(crate) use self::watch::is_ready;
use crate::context::{Context, Error};
use crate::crds::FailoverSpec;

/// The pause between two polls of the nodes.
const PAUSE: Duration = Duration::from_secs(1);
/// The shortest pause between two polls, used when a node is about to count as dead.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The longest pause before a standing decision is executed again after a success. Repetitions back off, because each
/// lists all volumes. [`RETRY_PAUSE_MAX`] is the same limit after a failure.
const REPEAT_PAUSE_MAX: Duration = Duration::from_secs(15);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(4);
/// If listing the volumes takes longer than this, decisions are checked again, since a node may have recovered.
const DECISION_AGE_MAX: Duration = Duration::from_secs(2);

/// The decision that was last carried out for each node, and when it is due again.
type Repeats = BTreeMap<String, (Decision, Instant)>;

/// Watches the nodes on every operator replica, and fails them over while this replica is the leader.
pub(crate) async fn run(context: Arc<Context>, leads: Receiver<bool>) {
    let leases: Mutex<Leases> = Mutex::default();
    let views: Sender<Vec<NodeView>> = Sender::new(Vec::new());
    let polls = async {
        let mut watch = Watch::default();
        let mut repeats = Repeats::new();
        let mut failures: u32 = 0;
        let mut pause: Duration = PAUSE;
        loop {
            tokio::time::sleep(pause).await;
            let polled: Result<Duration, Error> =
                Box::pin(reconcile(&context, &mut watch, &mut repeats, &leases, &leads, &views)).await;
            pause = *polled.as_ref().unwrap_or(&PAUSE);
            failures = if matches!(polled, Err(Error::Kube(_))) {
                failures.saturating_add(1)
            } else {
                0
            };
            // A single failure may only be a connection that was just closed.
            if failures > 1 {
                leases.lock().await.interrupt();
            }
            if let Err(error) = polled
                && *leads.borrow()
            {
                tracing::warn!(%error, "cannot reconcile failovers; retrying");
            }
        }
    };
    tokio::join!(
        polls,
        watch::follow(&context, &leases),
        abandoned::run(&context, views.subscribe(), &leads)
    );
}

/// Polls the nodes and executes the due decisions. Returns the pause before the next poll.
async fn reconcile(
    context: &Context,
    watch: &mut Watch,
    repeats: &mut Repeats,
    leases: &Mutex<Leases>,
    leads: &Receiver<bool>,
    views: &Sender<Vec<NodeView>>,
) -> Result<Duration, Error> {
    let Some(mut seen) = watch.poll(context, leases).await? else {
        return Ok(PAUSE);
    };
    views.send_replace(seen.nodes.clone());
    if !*leads.borrow() {
        return Ok(PAUSE);
    }
    let spec: Option<FailoverSpec> = context.cache.cluster().and_then(|cluster| cluster.spec.failover);
    let extra_delay: Option<Duration> = decide::extra_delay(spec.unwrap_or_default());
    let mut decisions: Vec<(String, Decision)> = due(decide::decide(&seen.nodes, extra_delay), repeats, Instant::now());
    if !decisions.is_empty() {
        let decided = Instant::now();
        let volumes: Vec<cairn_api::control::Volume> = seen.health_report.volumes(context).await?;
        if decided.elapsed() > DECISION_AGE_MAX {
            let Some(again) = watch.poll(context, leases).await?.filter(|_| *leads.borrow()) else {
                return Ok(PAUSE_MIN);
            };
            let standing: Vec<(String, Decision)> = decide::decide(&again.nodes, extra_delay);
            decisions.retain(|decision| standing.contains(decision));
            seen = again;
        }
        seen.volumes = volumes;
    }
    for (node, decision) in decisions {
        let done = match decision {
            Decision::Leave => Ok(()),
            Decision::Fence => execute::fence(context, &seen, &node).await,
            Decision::Return => Box::pin(execute::unfence(context, &seen, &node)).await,
            Decision::Release => execute::release(context, &seen, &node).await,
        };
        let longest: Duration = if done.is_ok() {
            REPEAT_PAUSE_MAX
        } else {
            RETRY_PAUSE_MAX
        };
        let (subject, now): (String, Instant) = (format!("failover/{node}"), Instant::now());
        let pause: Duration = context
            .backoff
            .pause(&subject, &format!("{decision:?}"), Duration::ZERO..=longest, now);
        repeats.insert(node.clone(), (decision, now + pause));
        // A failure for one node must not delay the others.
        if let Err(error) = done {
            tracing::warn!(node, %error, "a node's failover is incomplete; retrying");
        }
    }
    Ok(decide::next_death(&seen.nodes, extra_delay).map_or(PAUSE, |left| left.clamp(PAUSE_MIN, PAUSE)))
}

/// The decisions that are new, or due again.
fn due(mut decisions: Vec<(String, Decision)>, repeats: &mut Repeats, now: Instant) -> Vec<(String, Decision)> {
    decisions.retain(|(_, decision)| *decision != Decision::Leave);
    repeats.retain(|node, (last, due)| now < *due && decisions.iter().any(|(name, next)| name == node && next == last));
    decisions.retain(|(node, _)| !repeats.contains_key(node));
    decisions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_repetition_of_a_standing_decision_waits() {
        let now = Instant::now();
        let waiting = || Repeats::from([("a".to_owned(), (Decision::Fence, now + PAUSE))]);
        let count = |repeats: &mut Repeats, decision: Decision, at: Instant| {
            due(vec![("a".to_owned(), decision)], repeats, at).len()
        };
        assert_eq!(count(&mut waiting(), Decision::Fence, now), 0);
        assert_eq!(count(&mut waiting(), Decision::Fence, now + PAUSE), 1);
        assert_eq!(count(&mut waiting(), Decision::Release, now), 1);
        let mut repeats: Repeats = waiting();
        assert_eq!(count(&mut repeats, Decision::Leave, now), 0);
        assert_eq!(count(&mut repeats, Decision::Fence, now), 1, "it has died again");
    }
}
