//! The backup pod. It has its own service account and memory limit, so that nothing in a bucket can delay a failover.
//!
//! One loop reconciles all [`targets`] and [`schedules`] and reports their status, while the [`worker`] runs their jobs. Pending
//! work is derived from the names of the existing backups ([`plan`]), so a new pod resumes where the last one stopped, and two pods do no
//! harm.

mod copies;
mod fairness;
mod metrics;
mod mirrors;
mod plan;
mod pod;
mod round;
mod schedules;
mod secrets;
mod sleep;
mod subjects;
mod targets;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use cairn_tls::{Credentials, Paths};
use kube::api::Api;
use kube::{Client, Config, ResourceExt as _};

use crate::args::BackupArgs;
use crate::crds::{BackupSchedule, BackupTarget};
use crate::{decoding, run};
use fairness::Fairness;
use metrics::Metrics;
use pod::Pod;
use sleep::Sleepers;
use targets::Targets;
use worker::Worker;

/// The pause between two reconciliations. The end of a job cuts it short.
const PAUSE: Duration = Duration::from_secs(10);
/// How long one reconciliation may spend on the schedules of one namespace.
const SHARE: Duration = Duration::from_secs(5);
/// The timeout for a response from the API server.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

pub(crate) fn run(args: BackupArgs) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let (metrics, address) = (Metrics::default(), args.metrics);
    let credentials = Arc::new(Credentials::load(Paths::in_folder(&args.identity))?);
    let told: Metrics = metrics.clone();
    let result: Result<()> = runtime.block_on(async {
        tokio::select! {
            ended = run::until_ended() => ended,
            served = crate::metrics::serve(address, credentials, move || told.text()) => served,
            failed = Box::pin(live(args, &metrics)) => failed,
        }
    });
    // Running jobs are abandoned: the next pod resumes them.
    runtime.shutdown_background();
    result
}

async fn live(args: BackupArgs, metrics: &Metrics) -> Result<()> {
    let client: Client = run::client(&Config::infer().await?, ANSWER_TIME_MAX)?;
    let mut worker = Worker::new(args.jobs.get());
    let (mut targets, mut fairness, mut sleepers): (Targets, Fairness, Sleepers) = Default::default();
    let pod: Pod = Pod::new(client, args).await?;
    let _restorer = pod.attend_restores();
    let jobs = async {
        loop {
            if let Err(error) = reconcile(&pod, &mut targets, &mut fairness, &mut sleepers, &mut worker, metrics).await
            {
                tracing::warn!(error = format!("{error:#}"), "cannot reconcile backups; retrying");
            }
            if let Some(target) = worker.work_for(PAUSE).await {
                targets.outdate(&target);
            }
        }
    };
    tokio::join!(jobs, pod.hooks.recover(), copies::run(&pod, metrics)).0
}

async fn reconcile(
    pod: &Pod,
    targets: &mut Targets,
    fairness: &mut Fairness,
    sleepers: &mut Sleepers,
    worker: &mut Worker,
    metrics: &Metrics,
) -> Result<()> {
    let desired: Vec<BackupTarget> = decoding::list(&Api::all(pod.client.clone())).await?;
    let schedules: Vec<BackupSchedule> = decoding::list(&Api::all(pod.client.clone())).await?;
    metrics.set(&desired, &schedules);
    targets.reconcile(pod, &desired, worker).await?;
    let result: Result<()> = sleep::reconcile(pod, targets, sleepers, worker).await;
    fairness
        .pass(&schedules, SHARE, async |schedule, last_pass| {
            if let Err(error) = schedules::reconcile(pod, schedule, last_pass, targets, worker).await {
                let (namespace, name): (Option<String>, String) = (schedule.namespace(), schedule.name_any());
                tracing::warn!(namespace, name, %error, "cannot reconcile a BackupSchedule; retrying");
            }
        })
        .await;
    result
}
