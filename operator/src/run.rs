//! The operator's main loop: acquires the leader lease, runs the controllers while it holds the lease, and releases it on shutdown.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kube::{Client, Config};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;
use tokio::sync::watch::Receiver;

use crate::args::OperatorArgs;
use crate::context::Context;
use crate::leader::Holder;
use crate::{
    affinity, branch, certificate_renewal, changed_blocks, cluster, decoding, defaults, drain, failover, leader,
    lost_snapshots, metrics, node, pool, quota, revert, schedule, scrapes, undo, volume,
};

/// The timeout for connecting, including the TLS handshake. A connection can die silently, for example if it was opened
/// before the node had its routes.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// A write may wait 30 s for admission webhooks, and the API server cancels it when its client hangs up.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(35);
/// Leader election and failure detection cannot wait that long on a dead connection.
const URGENT_ANSWER_TIME_MAX: Duration = Duration::from_secs(4);
/// The read timeout for watches, which receive at least a bookmark about once a minute.
const WATCH_SILENCE_MAX: Duration = Duration::from_secs(150);
/// How often the CA's Secret is checked for a change.
const AUTHORITY_PAUSE: Duration = Duration::from_secs(30);

/// A client of the API server that abandons a connection after `silence_max` without data.
pub(crate) fn client(config: &Config, silence_max: Duration) -> anyhow::Result<Client> {
    let mut config = config.clone();
    config.connect_timeout = Some(CONNECT_TIME_MAX.min(silence_max / 2));
    config.read_timeout = Some(silence_max);
    config.write_timeout = Some(ANSWER_TIME_MAX.min(silence_max));
    Ok(decoding::client(config)?)
}

pub(crate) async fn run(args: OperatorArgs) -> anyhow::Result<()> {
    // As a container's first process, the operator is not ended by any signal that it does not handle.
    let mut ended = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    // SIGHUP is ignored. It conventionally asks to reload files, which happens automatically.
    let _hangup = signal(SignalKind::hangup())?;
    let mut lease = None;
    tokio::select! {
        _ = ended.recv() => {}
        _ = interrupted.recv() => {}
        result = live(args, &mut lease) => result?,
    }
    // All receivers are dropped, so the task releases the lease, and another replica takes over at once.
    if let Some(lease) = lease {
        let _ = lease.await;
    }
    Ok(())
}

/// Waits for the signal by which a container is ended.
pub(crate) async fn until_ended() -> anyhow::Result<()> {
    signal(SignalKind::terminate())?.recv().await;
    Ok(())
}

async fn live(args: OperatorArgs, holder: &mut Option<Holder>) -> anyhow::Result<()> {
    let config = Config::infer()
        .await
        .context("cannot reach the Kubernetes API: run this in a pod, or set KUBECONFIG")?;
    let client = client(&config, ANSWER_TIME_MAX)?;
    let watching = self::client(&config, WATCH_SILENCE_MAX)?;
    let urgent: Client = self::client(&config, URGENT_ANSWER_TIME_MAX)?;
    let context = Context::new(client, watching, urgent, args)
        .await
        .context("the operator has no certificate")?;
    let context = Arc::new(context);
    // Certificates are issued before the election, because pods that wait for them retry with a growing backoff.
    if let Err(error) = certificate_renewal::issue_all(&context).await {
        tracing::warn!(%error, "certificates could not be issued yet");
    }
    let (leads, lease) = leader::lease(&context);
    *holder = Some(lease);
    let told: metrics::Metrics = context.metrics.clone();
    tokio::select! {
        () = failover::run(context.clone(), leads.clone()) => {}
        () = control(&context, leads) => {}
        () = refresh(&context) => {}
        () = changed_blocks::run(&context) => {}
        () = affinity::run(&context) => {}
        served = metrics::serve(context.args.metrics, context.certificates.credentials(), move || told.text()) => served?,
    }
    Ok(())
}

/// Picks up changes of the CA, forever.
async fn refresh(context: &Context) {
    loop {
        tokio::time::sleep(AUTHORITY_PAUSE).await;
        if let Err(error) = context.certificates.refresh(&context.client, &context.args).await {
            tracing::warn!(%error, "cannot read the CA: the previous one stays in use");
        }
    }
}

/// Runs the controllers whenever this replica leads.
async fn control(context: &Arc<Context>, mut leads: Receiver<bool>) {
    let absences = Mutex::new(drain::Absences::default());
    loop {
        if leads.wait_for(|leads| *leads).await.is_err() {
            return;
        }
        tracing::info!("this replica leads");
        let refused: Vec<serde_json::Value> = defaults::make(context).await;
        let controllers = async {
            tokio::join!(
                defaults::retry(context, refused),
                certificate_renewal::run(context),
                Box::pin(scrapes::run(context)),
                cluster::run(context.clone()),
                cluster::diagnosis::run(context),
                node::run(context.clone()),
                pool::run(context.clone()),
                schedule::run(context.clone()),
                Box::pin(lost_snapshots::run(context)),
                revert::run(context.clone()),
                Box::pin(undo::run(context.clone())),
                branch::run(context.clone()),
                quota::run(context),
                context.hooks.recover(),
                volume::run(context.clone()),
                drain::run(context.clone(), &absences),
            );
        };
        tokio::select! {
            () = controllers => return,
            lost = leads.wait_for(|leads| !*leads) => {
                if lost.is_err() {
                    return;
                }
            }
        }
        tracing::info!("another replica leads");
    }
}
