//! Reconciles this engine with the catalogue: fetches it, registers the node, and has its disks create and drop replicas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_api::ids::{DiskId, LogIndex, ReplicaId};
use cairn_catalogue::VolumeKey;
use cairn_catalogue::{Catalogue, NodeRecord, salvage};
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::watch::Receiver;
use tokio::time::Instant;
use tonic::{Request, Status};

use super::registration::is_registered;
use super::replicas::LocalReplicas;
use super::{
    clones, expand, failure_detector, gateway_updates, init, leaderships, members, planner, sampling, snapshots, task,
};
use crate::meta::group::Meta;
use crate::meta::group::MetaLeader;
use crate::peers::{convert, report, route, survey};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// The pause between passes without a trigger. Each retries what has failed, and outside the meta group polls the
/// catalogue.
const PERIOD: Duration = Duration::from_secs(1);
/// How long another engine may take to send its catalogue.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Passes without a meta leader before other engines are asked for the catalogue.
const LEADERLESS_PASSES: u32 = 3;

/// How often all replicas are compared with the catalogue. In between, only those of changed and unsettled volumes are.
const FULL_PAUSE: Duration = Duration::from_secs(15);
/// The meta leader probes every engine once in this many passes.
const GREETING_PASSES: u32 = 5;

/// The state that this reconciliation keeps between passes.
#[derive(Default)]
struct Task {
    leaderless: u32,
    last_problem: String,
    local: LocalReplicas,
    /// The catalogue that the disks were last compared with, and when all their replicas were.
    reconciled: Option<(Arc<Catalogue>, Instant)>,
    /// The groups that had work in the last pass.
    unfinished: BTreeSet<GroupId>,
    /// The catalogue up to which the clients of deleted volumes have been disconnected.
    closed: Arc<Catalogue>,
    /// When the meta leader's catalogue last arrived.
    watched: Option<Instant>,
    disks: Vec<DiskId>,
    /// The local disks that were already logged as replaced.
    removed: BTreeSet<DiskId>,
    passes: u32,
    /// The last registration of this node: the meta leader at that time, and the record.
    registered: Option<(Option<ReplicaId>, NodeRecord)>,
}

/// Runs until the engine drains.
pub async fn run(engine: Arc<Engine>) {
    let loops: Vec<BoxFuture<'_, ()>> = vec![
        Box::pin(follow_catalogue(&engine)),
        Box::pin(super::addresses::run(&engine)),
        Box::pin(task::run::<members::MoveDriver>(Arc::clone(&engine))),
        Box::pin(sampling::run(&engine)),
        Box::pin(super::map_caches::run(&engine)),
        Box::pin(failure_detector::run(&engine)),
        Box::pin(task::run::<planner::PlanDriver>(Arc::clone(&engine))),
        Box::pin(task::run::<leaderships::Leaderships>(Arc::clone(&engine))),
        Box::pin(task::run::<expand::ExpansionDriver>(Arc::clone(&engine))),
        Box::pin(task::run::<snapshots::SnapshotDriver>(Arc::clone(&engine))),
        Box::pin(task::run::<clones::CloneDriver>(Arc::clone(&engine))),
        Box::pin(task::run::<super::catalogue_log::LogCompactor>(Arc::clone(&engine))),
        Box::pin(task::run::<super::disk_release::DiskRelease>(Arc::clone(&engine))),
        Box::pin(task::run::<super::backing_devices::BackingWatch>(Arc::clone(&engine))),
        Box::pin(task::run::<super::donors::DonorDriver>(Arc::clone(&engine))),
        Box::pin(task::run::<super::repairs::RepairDriver>(Arc::clone(&engine))),
        Box::pin(task::run::<super::disk_health::DiskHealthWatch>(Arc::clone(&engine))),
        Box::pin(task::run::<super::bin::BinDriver>(Arc::clone(&engine))),
        Box::pin(task::run::<super::points::PointDriver>(Arc::clone(&engine))),
        Box::pin(task::run::<super::copy_leases::CopyLeases>(Arc::clone(&engine))),
        Box::pin(task::run::<super::core_settings::CoreSettings>(Arc::clone(&engine))),
        Box::pin(task::run::<super::standings::StandingDriver>(Arc::clone(&engine))),
        Box::pin(task::run::<super::old_engines::OldEngineWatch>(Arc::clone(&engine))),
        Box::pin(super::metering::run(&engine)),
        Box::pin(super::tiers::run(&engine)),
        Box::pin(super::stalls::run(&engine)),
        Box::pin(super::portals::run(&engine)),
        Box::pin(task::run::<gateway_updates::GatewayUpdater>(Arc::clone(&engine))),
    ];
    // Only the loop that was woken is polled. A join would poll all of them each time.
    FuturesUnordered::from_iter(loops).collect::<()>().await;
}

async fn follow_catalogue(engine: &Arc<Engine>) {
    let mut view = engine.meta.watch_view();
    let mut leader = engine.meta.watch_leader();
    let mut task = Task::default();
    while !engine.signals.is_draining() {
        if engine.cluster().is_some() {
            task.pass(engine).await;
        }
        tokio::select! {
            () = engine.signals.woken() => task.watched = None,
            _ = view.changed() => {}
            _ = leader.changed() => {}
            news = news(engine, task.watched.is_some()) => {
                task.watched = None;
                if let Some(catalogue) = news {
                    task.take_catalogue(engine, Ok(catalogue)).await;
                    view.mark_unchanged();
                }
            }
        }
    }
}

/// Waits for about a period. An engine outside the meta group watches the catalogue meanwhile.
async fn news(engine: &Engine, is_following: bool) -> Option<Arc<Catalogue>> {
    let end: Instant = Instant::now() + PERIOD;
    let watches: bool = is_following && !engine.meta.counts();
    let news: Option<Arc<Catalogue>> = if watches {
        route::next_catalogue(engine).await
    } else {
        None
    };
    if news.as_ref().is_none_or(|news| !news.supersedes(&engine.meta.view())) {
        tokio::time::sleep_until(end).await;
    }
    news
}

/// Waits until a replica of the meta group here knows its leader.
async fn led_as_member(meta: &Meta) {
    let mut leader: Receiver<MetaLeader> = meta.watch_leader();
    while !(meta.counts() && meta.has_leader()) && leader.changed().await.is_ok() {}
}

impl Task {
    async fn pass(&mut self, engine: &Arc<Engine>) {
        if let Err(problem) = super::refound::follow(engine).await {
            self.problem(&problem.to_string());
        }
        // The founder of a salvaged meta group needs nobody, and calls to lost nodes would hold it up until they time out.
        let mut view = engine.meta.watch_view();
        let founds = async {
            let founds = view.wait_for(|view| salvage::founding(view, engine.node()).is_some());
            founds.await.is_ok()
        };
        tokio::select! {
            biased;
            true = founds => engine.meta.publish_leader(),
            () = self.follow_cluster(engine) => {}
        }
    }

    async fn follow_cluster(&mut self, engine: &Arc<Engine>) {
        let made = init::ensure_meta_group(engine).await;
        if let Err(status) = &made {
            self.problem(status.message());
        }
        init::found(&engine.meta).await;
        // An engine that has fetched the catalogue never creates a replica of the meta group, since its disks may have
        // lost one. So a founding member must not fetch it while its disk is not online.
        self.watched.take_if(|at| made.is_err() || at.elapsed() >= PERIOD);
        if made.is_ok() && !engine.meta.counts() && self.watched.is_none() {
            // A member whose disk is slow to start fetches like a non-member, and each offline engine costs it a
            // timeout. So this ends as soon as its replica knows a leader.
            tokio::select! {
                fetched = route::current_catalogue(engine) => self.take_catalogue(engine, fetched).await,
                () = led_as_member(&engine.meta) => {}
            }
        }
        engine.meta.publish_leader();
        if engine.meta.has_leader() {
            self.leaderless = 0;
        } else {
            self.leaderless += 1;
            if self.leaderless >= LEADERLESS_PASSES || !is_registered(engine) {
                self.fetch_from_others(engine).await;
            }
        }
        if super::join::confirm(engine).await {
            self.register(engine).await;
            self.replicas(engine).await;
        }
        engine.openings.write_again();
        self.passes = self.passes.wrapping_add(1);
        if engine.meta.is_leader() && self.passes.is_multiple_of(GREETING_PASSES) {
            greet_everyone(engine);
        }
    }

    /// The groups whose replicas have to be compared with the catalogue; `None` for all.
    fn scope(&mut self, view: &Arc<Catalogue>) -> Option<BTreeSet<GroupId>> {
        let last = self
            .reconciled
            .take()
            .filter(|(last, at)| at.elapsed() < FULL_PAUSE && last.generation() == view.generation());
        self.reconciled = Some((Arc::clone(view), last.as_ref().map_or_else(Instant::now, |(_, at)| *at)));
        let mut groups: BTreeSet<GroupId> = std::mem::take(&mut self.unfinished);
        groups.extend(view.volumes_changed(&last?.0));
        groups.extend(
            view.volumes
                .with(VolumeKey::Unsettled)
                .map(|volume| volume.group)
                .chain([GroupId::META]),
        );
        groups.extend(
            self.disks
                .iter()
                .flat_map(|disk| view.removed_from(*disk))
                .map(|(group, _)| group),
        );
        Some(groups)
    }

    /// Logs a problem, unless it is the same as the last one.
    fn problem(&mut self, text: &str) {
        if self.last_problem != text {
            tracing::info!(problem = text, "not in sync with the catalogue yet");
            text.clone_into(&mut self.last_problem);
        }
    }

    async fn take_catalogue(&mut self, engine: &Arc<Engine>, fetched: Result<Arc<Catalogue>, Status>) {
        match fetched {
            Ok(catalogue) if catalogue.cluster.as_ref().map(|cluster| cluster.id) != engine.cluster() => {
                self.problem("the catalogue that was fetched is another cluster's");
            }
            Ok(catalogue) => {
                if catalogue.supersedes(&engine.meta.view()) {
                    engine.meta.keep_copy((*catalogue).clone());
                    engine.meta.fence().await;
                }
                engine.meta.hear_of_leader(true);
                self.watched = Some(Instant::now());
            }
            Err(status) => {
                engine.meta.hear_of_leader(false);
                self.problem(status.message());
            }
        }
    }

    /// Asks the other engines for the catalogue after some time without a leader. This engine's replica of the meta
    /// group may have been removed while it was offline, and would then never hear from anybody.
    async fn fetch_from_others(&mut self, engine: &Arc<Engine>) {
        let view = engine.meta.view();
        let may_be_founding: bool = view.applied == LogIndex(0) && self.leaderless < LEADERLESS_PASSES;
        if !engine.meta.is_member() || may_be_founding {
            return;
        }
        let others = view.nodes.values().filter(|node| node.id != engine.node());
        let addresses = others
            .map(|node| node.control_address.clone())
            .chain(engine.hints.addresses());
        for address in addresses.take_while(|_| !engine.meta.has_leader()) {
            let fetched = tokio::time::timeout(FETCH_TIMEOUT, route::fetch(engine, &address, 1)).await;
            let Ok(Ok(catalogue)) = fetched else { continue };
            let is_ours = catalogue.cluster.as_ref().map(|cluster| cluster.id) == engine.cluster();
            // A member without a catalogue gets it from its own log, unless that is from before a salvage.
            let is_needed: bool = view.applied > LogIndex(0) || catalogue.generation() > 0;
            if is_ours && is_needed && catalogue.supersedes(&view) {
                engine.meta.keep_copy((*catalogue).clone());
                engine.meta.fence().await;
                return;
            }
        }
    }

    /// Tells the leader of this node's addresses and disks, where the catalogue has something else. A catalogue that an older
    /// build stored may lack the disks' pools, so each new leader is told once.
    async fn register(&mut self, engine: &Arc<Engine>) {
        let own = engine.own_record();
        // An engine that may not open its disks does not register, since it may be a clone of the real node.
        if engine.disks.serving().is_empty() {
            return;
        }
        let leader = engine.meta.leader().member.map(|member| member.replica);
        let told = (leader, own.clone());
        if engine.meta.view().applied == LogIndex(0) {
            return;
        }
        let is_leaderless = engine.meta.counts() && leader.is_none();
        if is_registered(engine) && (is_leaderless || self.registered.as_ref() == Some(&told)) {
            return;
        }
        let spec = convert::node_spec(&own, false);
        let message = api::RegisterNodeRequest {
            spec: Some(spec),
            readmit: false,
        };
        let result = if is_leaderless {
            register_elsewhere(engine, &message).await
        } else {
            report::register_node(engine, Request::new(message)).await.map(drop)
        };
        match result {
            Ok(()) => self.registered = Some(told),
            Err(status) => self.problem(&format!("this node is not registered: {}", status.message())),
        }
    }

    async fn replicas(&mut self, engine: &Arc<Engine>) {
        let view = engine.meta.view();
        let disks: Vec<DiskId> = engine.disks.serving().iter().map(|(disk, _)| *disk).collect();
        if disks != self.disks {
            self.reconciled = None;
            self.disks.clone_from(&disks);
        }
        let only: Option<BTreeSet<GroupId>> = self.scope(&view);
        self.note_removed(&view, &disks);
        let told = survey::groups_by_disk(&engine.disks, only.as_ref()).await;
        self.close_deleted(engine, &view, only.is_none());
        for disk in disks {
            let Some(groups) = told.get(&disk).filter(|_| !engine.disks.is_unresponsive(disk)) else {
                self.reconciled = None;
                continue;
            };
            for (group, result) in self
                .local
                .make_and_drop(engine, &view, disk, groups, only.as_ref())
                .await
            {
                self.unfinished.insert(group);
                if let Err(problem) = result {
                    self.problem(&problem.to_string());
                }
            }
        }
    }

    /// Warns once about each local disk that was replaced, after its former replicas are dropped.
    fn note_removed(&mut self, view: &Catalogue, disks: &[DiskId]) {
        for disk in disks.iter().filter(|disk| view.is_removed(**disk)) {
            if let Some(replacement) = view.replacements.get(disk)
                && !replacement.is_spread()
                && !replacement.is_taken_out()
                && view.removed_from(*disk).next().is_none()
                && self.removed.insert(*disk)
            {
                tracing::warn!(
                    %disk, by = %replacement.new,
                    "this disk was replaced and is no longer used: remove it from the configuration, or reformat it \
                     to use it as an empty disk"
                );
            }
        }
    }

    /// Closes all client connections to deleted volumes. Snapshots that outlive their volume can still be read.
    fn close_deleted(&mut self, engine: &Engine, view: &Arc<Catalogue>, is_full: bool) {
        let mut groups: BTreeSet<GroupId> = view.volumes_changed(&self.closed);
        self.closed = Arc::clone(view);
        groups.extend(
            view.volumes
                .with(VolumeKey::Hidden)
                .take_while(|_| is_full)
                .chain(view.volumes.with(VolumeKey::Unsettled))
                .map(|volume| volume.group),
        );
        for group in groups {
            let keeps_snapshots: bool = match view.volumes.get(&group) {
                Some(volume) if volume.deleting || volume.hidden => {
                    !volume.deleting && view.has_visible_snapshots(group)
                }
                // An engine without a replica may miss the volume's deletion, and only see that it is gone.
                None if view.is_forgotten(group) => false,
                _ => continue,
            };
            if !keeps_snapshots {
                engine.gateways.forget(group);
            }
            for (_, thread) in engine.disks.serving() {
                thread.close_streams_of(group, keeps_snapshots);
            }
        }
    }
}

/// Probes every engine that does not report, without waiting for the answers. One that has lost its catalogue, and with
/// it all addresses, learns from the probe whom to ask.
fn greet_everyone(engine: &Arc<Engine>) {
    let view = engine.meta.view();
    let reports = |node: &NodeRecord| engine.planning.reports().info(node.id, engine.planning.now()).is_some();
    for node in view
        .nodes
        .values()
        .filter(|node| node.id != engine.node() && !reports(node))
    {
        spawn_boxed(route::probe(Arc::clone(engine), node.control_address.clone()));
    }
}

/// Registers this node through any engine that answers. A member of the meta group that hears no leader may have
/// changed its address, so that the others cannot find it.
async fn register_elsewhere(engine: &Arc<Engine>, message: &api::RegisterNodeRequest) -> Result<(), Status> {
    let view = engine.meta.view();
    let others = view.nodes.values().filter(|node| node.id != engine.node());
    let addresses = others
        .map(|node| node.control_address.clone())
        .chain(engine.hints.addresses());
    let mut last = Status::unavailable("the meta group has no leader");
    for address in addresses.take_while(|_| !engine.meta.has_leader()) {
        let Ok(mut client) = engine.channels.client(&address) else {
            continue;
        };
        let call = client.register_node(route::forward_once(message.clone()));
        match tokio::time::timeout(FETCH_TIMEOUT, call).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(status)) => last = status,
            Err(_) => {}
        }
    }
    Err(last)
}
