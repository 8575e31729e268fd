//! Node drains and removals: blocks a drain while volumes need the node, and has replicas rebuilt once a node is gone.
//!
//! Kubernetes removes nodes routinely (drains, node pool upgrades, autoscaling) and knows nothing of the replicas on their disks.
//! [`observe`] polls nodes and engines, and the decisions are functions of that state:
//!
//! | module | decides | effect |
//! |---|---|---|
//! | [`signals`] | which node is leaving, and whether permanently | a request for drain approval, so the engines move what must move |
//! | [`domains`] | which nodes can fail together | the engines spread replicas over zones and racks |
//! | [`approvals`] | which node may go offline | [`pdb`]: a guard pod on each node with disks, evictable once approved |
//! | [`turns`], with [`detector`] | which of several leaving nodes goes first | the others step back |
//! | [`placeholder`] | whether a replica has no place | a pending pod, for which an autoscaler adds a node |
//! | [`risks`] | what cannot be protected | the condition `Protected`, and metrics for alerts |
//! | [`losses`] | which node is permanently lost | the engines declare its disks lost and rebuild its replicas elsewhere |
//!
//! A PodDisruptionBudget blocks only clients that use the eviction API: `kubectl drain`, the autoscaler, managed upgrades. It is no
//! guarantee, because some of them time out after an hour. A node that is removed regardless is handled like any other loss.

mod approvals;
mod detector;
mod domains;
mod idle;
mod locations;
mod losses;
mod node;
mod observe;
mod pdb;
mod placeholder;
mod readmission;
mod report;
mod risks;
mod signals;
mod turns;

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use cairn_api::control::{Health, RemoveNodeRequest};
use tokio::sync::Mutex;

use self::domains::Domains;
use self::idle::PodFactory;
use self::locations::Locations;
pub(crate) use self::losses::Absences;
use self::observe::ObservedNodes;
use self::risks::Risks;
use self::turns::Turn;
use crate::conditions::State;
use crate::context::{Context, Error};

/// The pause between two polls, and so the longest needless delay at the start of a drain.
const PAUSE: Duration = Duration::from_secs(5);
/// The pause between two polls while a drain is waiting.
const WAITING_PAUSE: Duration = Duration::from_secs(2);

/// The state that is kept from one poll to the next.
#[derive(Default)]
struct Memory {
    domains: Domains,
    locations: Locations,
    risks: Risks,
    turns: BTreeMap<String, Turn>,
    asked: Option<placeholder::Request>,
    /// The latest Prometheus metrics about drain risks.
    page: Arc<std::sync::Mutex<String>>,
}

/// Reconciles drains until the future is dropped. `absences` outlives it, and so survives a brief loss of leadership.
pub(crate) async fn run(context: Arc<Context>, absences: &Mutex<Absences>) {
    let mut absences = absences.lock().await;
    let mut memory = Memory::default();
    let page = Arc::clone(&memory.page);
    let page = move || page.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let _export = context.metrics.export("drains", page);
    loop {
        if let Err(error) = Box::pin(reconcile(&context, &mut absences, &mut memory)).await {
            tracing::warn!(%error, "cannot reconcile node drains; retrying");
        }
        let waits: bool = context
            .leaving
            .lock()
            .await
            .values()
            .any(|found| found.state != State::Good);
        tokio::time::sleep(if waits { WAITING_PAUSE } else { PAUSE }).await;
    }
}

async fn reconcile(context: &Context, absences: &mut Absences, memory: &mut Memory) -> Result<(), Error> {
    let _stopping = context.stopping.lock().await;
    let Some(seen) = observe::observe(context).await? else {
        return Ok(());
    };
    for id in absences.gone_at(&seen.members, Instant::now()) {
        // A node that cannot be removed yet must not block the others.
        if let Err(error) = remove(context, &seen, &id).await {
            tracing::info!(node = id, %error, "a node that seems to be gone is not removed yet");
        }
    }
    for node in &seen.left_over {
        pdb::remove(context, node).await?;
    }
    let health: &Health = &seen.health_report.health;
    readmission::readmit(context, &seen).await;
    memory.domains.sync(context, &seen.health_report, &seen.objects).await;
    memory
        .locations
        .refresh(context, &seen.health_report, &seen.nodes)
        .await;
    memory.risks.note_volumes(&seen.nodes, health, &memory.locations);
    memory.risks.note_expiry(&seen.signals.expiring, health);
    memory.turns = turns::decide(&seen.nodes, health, &memory.locations, &memory.turns);
    let verdicts = approvals::ask(context, &seen.health_report, &seen.nodes, &memory.turns).await;
    memory.risks.note_guards(&seen.nodes, &verdicts, Instant::now());
    *memory.page.lock().unwrap_or_else(PoisonError::into_inner) = memory.risks.metrics();
    *context.protection.lock().await = Some(memory.risks.finding());
    let factory: PodFactory<'_> = PodFactory::new(context, &seen.signals.spec.image_pull_secrets).await?;
    pdb::apply(&factory, &seen.nodes, &verdicts).await?;
    approvals::release_approvals(context, &seen.health_report, &seen.nodes, &memory.turns).await;
    placeholder::apply(&factory, &seen, &mut memory.asked).await?;
    detector::apply(&factory, &seen.nodes, &verdicts).await?;
    report::report(context, &seen.nodes, &verdicts).await
}

/// Tells the engines that a node is permanently lost. They check for themselves that it is unreachable.
async fn remove(context: &Context, seen: &ObservedNodes, id: &str) -> Result<(), Error> {
    let engines = seen.health_report.engines(context);
    // The machine is gone already. A refusal would save no volume, and would keep its successor from taking its name.
    let request = RemoveNodeRequest {
        node: id.to_owned(),
        check_volumes: false,
    };
    engines
        .call("the node cannot be removed", async |client| {
            client.remove_node(request.clone()).await.map(|_| ())
        })
        .await?;
    tracing::info!(node = id, "a node is gone, and its replicas are rebuilt on other nodes");
    Ok(())
}
