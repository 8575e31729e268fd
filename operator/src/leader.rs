//! Leader election among the operator's replicas, with a Kubernetes Lease.
//!
//! It only avoids duplicate work. Safety does not depend on it, because requests to engines and the API server may be repeated. The lease
//! has expired when a candidate has seen it unchanged for its duration, measured on the candidate's own clock. The timestamps in it come
//! from another machine's clock and are informational. A deleted lease is recreated.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ObjectMeta, PostParams};
use tokio::sync::watch::{self, Receiver, Sender};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::context::Context;

pub(crate) const LEASE: &str = "cairn-operator";
/// The lease's duration. It is short, because the leader may be on the node that dies, and its successor has to be in
/// place before that node counts as dead.
const DURATION: Duration = Duration::from_secs(6);
/// A leader that could not renew the lease for this long steps down, before another replica can take over.
const RENEWED_MAX: Duration = Duration::from_secs(5);
/// How often each replica reads the lease.
const PAUSE: Duration = Duration::from_secs(1);

/// The task that renews the lease, and releases it when it ends.
pub(crate) type Holder = JoinHandle<()>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Move {
    Make,
    Renew,
    Take,
    Wait,
}

/// Starts the election. The receiver tells whether this replica is the leader, and dropping it releases the lease.
pub(crate) fn lease(context: &Context) -> (Receiver<bool>, Holder) {
    let (sender, leads) = watch::channel(false);
    let candidate = Candidate {
        leases: Api::namespaced(context.urgent.clone(), &context.args.namespace),
        name: context.args.pod.clone(),
        seen: None,
        renewed: None,
    };
    (leads, tokio::spawn(candidate.run(sender)))
}

struct Candidate {
    leases: Api<Lease>,
    name: String,
    /// The lease's last seen `resourceVersion`, and when that was first seen.
    seen: Option<(String, Instant)>,
    /// When this replica last renewed the lease.
    renewed: Option<Instant>,
}

impl Candidate {
    async fn run(mut self, leads: Sender<bool>) {
        loop {
            tokio::select! {
                () = leads.closed() => break,
                () = tokio::time::sleep(PAUSE) => {}
            }
            // A renewal counts from the time of the request, because the response may be delayed.
            let asked = Instant::now();
            match tokio::time::timeout(RENEWED_MAX / 2, self.acquire()).await {
                Ok(Ok(true)) => self.renewed = Some(asked),
                Ok(Ok(false)) => self.renewed = None,
                Ok(Err(error)) => {
                    tracing::debug!(%error, "cannot reach the lease, or another replica acquired it first");
                }
                Err(_) => tracing::debug!("the lease was not reached in time"),
            }
            let has_it = self.renewed.is_some_and(|renewed| renewed.elapsed() < RENEWED_MAX);
            leads.send_if_modified(|leads| std::mem::replace(leads, has_it) != has_it);
        }
        if self.renewed.is_some()
            && let Err(error) = self.release().await
        {
            tracing::info!(%error, "the lease was not released: the next replica waits until it expires");
        }
    }

    /// Reads the lease, and acquires or renews it if possible. Returns whether this replica holds it.
    async fn acquire(&mut self) -> Result<bool, kube::Error> {
        let there = self.leases.get_opt(LEASE).await?;
        let version = there.as_ref().and_then(|lease| lease.metadata.resource_version.clone());
        let version = version.unwrap_or_default();
        let since = match &self.seen {
            Some((seen, since)) if *seen == version => *since,
            _ => Instant::now(),
        };
        self.seen = Some((version, since));
        let spec = there.as_ref().map(|lease| lease.spec.clone().unwrap_or_default());
        let next = next(&self.name, spec.as_ref(), since.elapsed());
        let mut lease = there.unwrap_or_else(|| Lease {
            metadata: ObjectMeta {
                name: Some(LEASE.to_owned()),
                ..ObjectMeta::default()
            },
            ..Lease::default()
        });
        if next == Move::Wait {
            return Ok(false);
        }
        lease.spec = Some(self.held(spec.unwrap_or_default(), next));
        // The write is conditional on the version that was read, so only one of two competing replicas succeeds.
        match next {
            Move::Make => self.leases.create(&PostParams::default(), &lease).await?,
            _ => self.leases.replace(LEASE, &PostParams::default(), &lease).await?,
        };
        Ok(true)
    }

    fn held(&self, mut spec: LeaseSpec, next: Move) -> LeaseSpec {
        let now = Some(MicroTime(Timestamp::now()));
        if next != Move::Renew {
            spec.acquire_time.clone_from(&now);
            spec.lease_transitions = Some(spec.lease_transitions.unwrap_or(0).saturating_add(1));
        }
        spec.renew_time = now;
        spec.holder_identity = Some(self.name.clone());
        spec.lease_duration_seconds = i32::try_from(DURATION.as_secs()).ok();
        spec
    }

    async fn release(&self) -> Result<(), kube::Error> {
        let mut lease = self.leases.get(LEASE).await?;
        let spec = lease.spec.get_or_insert_default();
        if spec.holder_identity.as_ref() == Some(&self.name) {
            (spec.holder_identity, spec.renew_time, spec.acquire_time) = (None, None, None);
            self.leases.replace(LEASE, &PostParams::default(), &lease).await?;
        }
        Ok(())
    }
}

/// Decides what the replica `name` does with the lease, which it has seen unchanged for `unchanged_for`.
fn next(name: &str, lease: Option<&LeaseSpec>, unchanged_for: Duration) -> Move {
    let Some(lease) = lease else { return Move::Make };
    match lease.holder_identity.as_deref() {
        Some(holder) if holder == name => Move::Renew,
        Some(holder) if !holder.is_empty() && unchanged_for < DURATION => Move::Wait,
        _ => Move::Take,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_taken_when_it_is_free_whatever_time_is_written_in_it() {
        let of = |holder: &str| LeaseSpec {
            holder_identity: Some(holder.to_owned()),
            // By another machine's clock.
            renew_time: Some(MicroTime(Timestamp::UNIX_EPOCH)),
            ..LeaseSpec::default()
        };
        let (short, long) = (DURATION / 2, DURATION);
        for (lease, unchanged_for, expected) in [
            (None, short, Move::Make),
            (Some(LeaseSpec::default()), short, Move::Take),
            (Some(of("")), short, Move::Take),
            (Some(of("a")), long, Move::Renew),
            (Some(of("b")), short, Move::Wait),
            (Some(of("b")), long, Move::Take),
        ] {
            assert_eq!(next("a", lease.as_ref(), unchanged_for), expected, "{lease:?}");
        }
    }
}
