//! Takes the snapshots of one scheduled time, group by group, between the hooks of their pods. A failure for one group does not block the
//! others.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cairn_api::control::Actor;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;

use super::claims::{self, Claim};
use super::group_snapshot::Together;
use super::quota;
use super::snapshot::ScheduledSnapshot;
use crate::context::Context;
use crate::crds::SnapshotSchedule;
use crate::groups;
use crate::hooks::{self, Budget, Quiesced};

/// How long pods stay quiesced while they wait for the snapshot controller.
const CUT_TIME_MAX: Duration = Duration::from_secs(30);

const RETRY_MIN: Duration = Duration::from_secs(30);
const MEMORY: Duration = Duration::from_secs(40 * 86_400);

/// The snapshots that a schedule has to take now.
pub(super) struct Due<'a> {
    pub(super) claims: &'a [Claim],
    pub(super) taken: &'a [ScheduledSnapshot],
    /// The PVCs for which retention will delete a snapshot afterwards.
    pub(super) replacing: Vec<&'a str>,
    /// The first scheduled time that has not been served.
    pub(super) first: Timestamp,
    /// The latest scheduled time. One run for it makes up for all missed ones.
    pub(super) last: Timestamp,
}

struct Round<'a> {
    context: &'a Context,
    schedule: &'a SnapshotSchedule,
    namespace: String,
    due: Timestamp,
    first_due: Timestamp,
    budget: Budget,
    replacing: &'a [&'a str],
    /// The actor as which the PVCs in `replacing` get their snapshots, if the quota has no space for them.
    at_quota: Option<Actor>,
}

/// The last attempt for each group that the operator handles itself, instead of leaving it to the snapshotter.
/// Snapshots whose attempt is not known to have succeeded are taken again.
#[derive(Default)]
pub(super) struct Attempts(Mutex<BTreeMap<(Option<String>, String), Attempt>>);

#[derive(Clone)]
struct Attempt {
    due: Timestamp,
    ended: Instant,
    pause: Duration,
    result: Result<(), String>,
}

impl Due<'_> {
    /// The sets of PVCs whose newest snapshots belong to the same group snapshot.
    fn earlier_groups(&self) -> Vec<Vec<&str>> {
        let mut by_instant: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
        for claim in self.claims {
            let own = self.taken.iter().filter(|own| own.claim == claim.name);
            if let Some(instant) = own.max_by_key(|own| own.at).and_then(|own| own.instant.as_ref()) {
                by_instant.entry(instant).or_default().push(&claim.name);
            }
        }
        by_instant.into_values().collect()
    }
}

impl Attempts {
    pub(super) async fn take(&self, context: &Context, schedule: &SnapshotSchedule, due: &Due<'_>) -> Result<()> {
        let namespace: String = schedule.namespace().unwrap_or_default();
        let pods: Vec<Pod> = groups::pods(&context.client, &namespace).await?;
        let round: Round<'_> = Round {
            context,
            schedule,
            at_quota: match due.replacing.is_empty() {
                true => None,
                false => quota::actor(context, &namespace, due.claims.len() as u64).await?,
            },
            namespace,
            due: due.last,
            first_due: due.first,
            budget: context.hooks.budget(),
            replacing: &due.replacing,
        };
        let (mut result, mut plain): (Result<()>, Vec<&Claim>) = (Ok(()), Vec::new());
        let all: Vec<Vec<&Claim>> = groups::split(&pods, &due.earlier_groups(), due.claims, |claim| &claim.name);
        // Groups with hooks or group snapshots come first, so that they do not queue at the snapshot controller.
        for group in all {
            let is_hooked: bool = pods
                .iter()
                .any(|pod| hooks::is_hooked(pod) && groups::uses(pod, &group[0].name));
            if is_hooked || round.actor(&group).is_some() {
                result = result.and(Box::pin(self.attempt(&round, &group)).await.map_err(anyhow::Error::msg));
            } else {
                plain.extend(group);
            }
        }
        result.and(round.create(&plain).await)
    }

    async fn attempt(&self, round: &Round<'_>, group: &[&Claim]) -> Result<(), String> {
        let (key, all) = ((round.schedule.uid(), group[0].uid.clone()), || {
            self.0.lock().unwrap_or_else(PoisonError::into_inner)
        });
        let last: Option<Attempt> = all().get(&key).filter(|last| last.due == round.due).cloned();
        if let Some(last) = &last
            && (last.result.is_ok() || last.ended.elapsed() < last.pause)
        {
            return last.result.clone();
        }
        let result: Result<(), String> = round.take(group).await.map_err(|error| format!("{error:#}"));
        all().retain(|_, own| own.ended.elapsed() < MEMORY);
        all().insert(
            key,
            Attempt {
                due: round.due,
                ended: Instant::now(),
                pause: last.map_or(RETRY_MIN, |last| last.pause * 2),
                result: result.clone(),
            },
        );
        result
    }
}

impl Round<'_> {
    /// The actor as which the operator takes the group's snapshots itself. `None` if the snapshotter can take them.
    fn actor(&self, group: &[&Claim]) -> Option<Actor> {
        let is_replacing: bool = group.iter().all(|claim| self.replacing.contains(&claim.name.as_str()));
        self.at_quota
            .filter(|_| is_replacing)
            .or((group.len() > 1).then_some(Actor::Unspecified))
    }

    fn is_of(&self, claim: &Claim, snapshot: &ScheduledSnapshot) -> bool {
        snapshot.claim == claim.name
            && claims::names(claim, &self.schedule.name_any(), self.due).contains(&snapshot.name)
    }

    fn is_cut(&self, group: &[&Claim], taken: &[ScheduledSnapshot]) -> bool {
        group.iter().all(|claim| {
            taken
                .iter()
                .any(|snapshot| snapshot.is_cut && self.is_of(claim, snapshot))
        })
    }

    async fn taken(&self) -> Result<Vec<ScheduledSnapshot>> {
        Ok(claims::taken(self.context, &self.namespace, &self.schedule.name_any())
            .await?
            .unwrap_or_default())
    }

    async fn take(&self, group: &[&Claim]) -> Result<()> {
        if claims::are_confirmed(self.context, self.schedule, group, self.due).await? {
            return Ok(());
        }
        self.discard(group).await?;
        if let Some(actor) = self.actor(group)
            && let Some(together) = Together::new(self.context, self.schedule, group).await?
        {
            return self.take_together(group, &together, actor).await;
        }
        if let Err(error) = self.between_hooks(group, self.cut(group)).await {
            // The snapshots are discarded, since they may be taken after the post-snapshot hook. Only the first failure
            // is reported.
            let _ = self.discard(group).await;
            return Err(error);
        }
        Ok(claims::confirm(self.context, self.schedule, group, self.due).await?)
    }

    async fn take_together(&self, group: &[&Claim], together: &Together<'_>, actor: Actor) -> Result<()> {
        together.clean(self.first_due).await?;
        let result: Result<()> = match self.between_hooks(group, together.cut(actor)).await {
            Ok(()) => together.import(self.due).await,
            failed => failed,
        };
        if result.is_err() {
            return result
                .and(self.discard(group).await)
                .and(together.clean(self.first_due).await);
        }
        result
    }

    async fn between_hooks(&self, group: &[&Claim], cut: impl Future<Output = Result<()>>) -> Result<()> {
        let names: Vec<&str> = group.iter().map(|claim| claim.name.as_str()).collect();
        let quiesced: Quiesced = self.context.hooks.before(&self.namespace, &names, &self.budget).await?;
        Box::pin(cut)
            .await
            .and(self.context.hooks.after(quiesced, &self.budget).await)
    }

    /// Deletes the group's snapshots for this time, and waits until their names are free.
    async fn discard(&self, group: &[&Claim]) -> Result<()> {
        let begun = Instant::now();
        loop {
            let mut is_left: bool = false;
            for claim in group {
                is_left |= claims::discard(self.context, self.schedule, claim, self.due).await?;
            }
            if !is_left {
                return Ok(());
            }
            ensure!(
                begun.elapsed() < CUT_TIME_MAX,
                "the failed snapshot of PVC {} is still being deleted",
                group[0].name
            );
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn create(&self, group: &[&Claim]) -> Result<()> {
        for claim in group {
            claims::make(self.context, self.schedule, claim, self.due).await?;
        }
        Ok(())
    }

    async fn cut(&self, group: &[&Claim]) -> Result<()> {
        let begun = Instant::now();
        self.create(group).await?;
        while let taken = self.taken().await?
            && !self.is_cut(group, &taken)
        {
            let own = taken
                .iter()
                .filter(|snapshot| group.iter().any(|claim| self.is_of(claim, snapshot)));
            let problem: Option<&str> = own.filter_map(|snapshot| snapshot.problem.as_deref()).next();
            ensure!(
                begun.elapsed() < CUT_TIME_MAX,
                "the snapshot of PVC {} was not taken within {} s of its hook: {}",
                group[0].name,
                CUT_TIME_MAX.as_secs(),
                problem.unwrap_or("the snapshot controller reports nothing")
            );
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        Ok(())
    }
}
