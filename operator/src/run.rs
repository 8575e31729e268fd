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

/// A connection can die silently, such as one that was opened before the node had its routes. The limit includes the TLS handshake.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// A write may wait 30 s for admission webhooks, and the API server cancels it when its client hangs up.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(35);
/// Leader election and failure detection cannot wait that long on a dead connection.
const URGENT_ANSWER_TIME_MAX: Duration = Duration::from_secs(4);
/// A watch hears something about once a minute.
const WATCH_SILENCE_MAX: Duration = Duration::from_secs(150);
/// How often the authority is looked at.
const AUTHORITY_PAUSE: Duration = Duration::from_secs(30);

/// A client that gives up a connection which is silent for so long.
pub(crate) fn client(config: &Config, silence_max: Duration) -> anyhow::Result<Client> {
    let mut config = config.clone();
    config.connect_timeout = Some(CONNECT_TIME_MAX.min(silence_max / 2));
    config.read_timeout = Some(silence_max);
    config.write_timeout = Some(ANSWER_TIME_MAX.min(silence_max));
    Ok(decoding::client(config)?)
}

/// Runs until a signal ends it.
pub(crate) async fn run(args: OperatorArgs) -> anyhow::Result<()> {
    // The first process of a container dies of no signal that it does not listen to.
    let mut ended = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    // It asks for files to be read anew, which happens by itself: from here on it ends nobody.
    let _hangup = signal(SignalKind::hangup())?;
    let mut lease = None;
    tokio::select! {
        _ = ended.recv() => {}
        _ = interrupted.recv() => {}
        result = live(args, &mut lease) => result?,
    }
    // No receiver is left: the lease is given back, and the other replica goes on at once.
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
    // Pods that need them wait, and look again more and more rarely.
    if let Err(error) = certificate_renewal::hand_out(&context).await {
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

/// Follows a change of the authority.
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
