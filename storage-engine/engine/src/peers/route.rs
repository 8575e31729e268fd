//! Finding the meta group's leader: serving a request here if this engine leads, else passing it on.
//!
//! A request is sent again when its leader dies, stops or is cut off, and that leader may have applied it. So everything that
//! [`on_leader`] serves must be safe to repeat.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::reason::Reason;
use cairn_catalogue::{Catalogue, Refusal};
use cairn_client::is_broken;
use futures::FutureExt as _;
use tokio::time::Instant;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

use super::hops::{self, HOPS};
use super::{catalogue_watch, quorum};
use crate::config::address;
use crate::meta::group::Meta;
use crate::meta::group::MetaError;
use crate::state::Engine;
pub use crate::state::channels::Client;
use crate::tasks::spawn_boxed;

/// How often a request may be forwarded: from an engine outside the meta group to a member, and on to the leader.
const HOPS_MAX: u32 = 2;
/// The metadata key that marks the refusal of an engine that is not the leader, so that the caller tries another.
const NO_LEADER: &str = "cairn-no-leader";
/// How long to look for a leader: an election takes 1 to 3 s.
const TIMEOUT: Duration = Duration::from_secs(8);
/// How long a read-only request waits for the leader: enough for an election, and for its calls to unreachable engines.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two attempts to reach the leader.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a read of the catalogue waits for the leader before the local copy answers.
pub const FRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the leader may take to send the catalogue to an engine that waits for it in the background.
const CATALOGUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The metadata key of a probe's sender address, from which an engine that has lost its catalogue learns whom to ask.
const ASKER: &str = "cairn-asker";
/// How long an engine may take to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The boxed future of a gRPC call.
pub type Call<'a, T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send + 'a>>;

impl From<MetaError> for Status {
    fn from(error: MetaError) -> Self {
        let text = error.to_string();
        match error {
            MetaError::Refused(Refusal::Invalid { .. }) => Self::invalid_argument(text),
            MetaError::Refused(Refusal::Exists(_)) => Self::already_exists(text),
            MetaError::Refused(Refusal::NotFound(_)) => Self::not_found(text),
            MetaError::Refused(Refusal::Precondition(_)) | MetaError::OldEngine(_) => Self::failed_precondition(text),
            MetaError::Refused(Refusal::HasSnapshots(_)) => Reason::HasSnapshots.refusal(text),
            MetaError::Refused(Refusal::Quota(_)) => Reason::QuotaExceeded.refusal(text),
            MetaError::NotLeader => no_leader(text),
            MetaError::Uncertain | MetaError::Log(_) => Self::unavailable(text),
            MetaError::TimedOut => Self::deadline_exceeded(text),
            MetaError::NoSpace => Self::resource_exhausted(text),
        }
    }
}

/// Converts a refusal of the catalogue to a gRPC status.
pub(crate) fn refuse(refusal: Refusal) -> Status {
    MetaError::from(refusal).into()
}

fn no_leader(text: impl Into<String>) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert(NO_LEADER, tonic::metadata::MetadataValue::from_static("1"));
    Status::with_metadata(Code::Unavailable, text, metadata)
}

/// A request for another engine, which must not forward it.
pub fn forward<T>(message: T) -> Request<T> {
    hops::request(message, HOPS_MAX)
}

/// A message for another engine, which may forward it to the leader.
pub fn forward_once<T>(message: T) -> Request<T> {
    hops::request(message, HOPS_MAX - 1)
}

/// Whether another engine has forwarded this request.
pub fn was_forwarded<T>(request: &Request<T>) -> bool {
    hops::count(request.metadata()) > 0
}

/// Whether to try another engine after this error.
pub fn look_elsewhere(status: &Status) -> bool {
    status.metadata().contains_key(NO_LEADER) || is_broken(status) || status.code() == Code::Cancelled
}

/// Turns a forwarded call's connection failure into `UNAVAILABLE`. The client would take `UNKNOWN` for a refusal, since
/// the error's source does not reach it.
pub(crate) fn relayed(status: Status) -> Status {
    if is_broken(&status) {
        return Status::unavailable(status.message());
    }
    status
}

/// Serves a request on the meta group's leader, wherever that is.
pub async fn on_leader<Q, A>(
    engine: &Arc<Engine>,
    request: Request<Q>,
    local: impl Fn(&Arc<Engine>, Q) -> Call<'static, A>,
    remote: impl Fn(Client, Request<Q>) -> Call<'static, Response<A>>,
) -> Result<Response<A>, Status>
where
    Q: Clone,
{
    require_cluster(engine)?;
    let hops = hops::count(request.metadata());
    let message = request.into_inner();
    let deadline = Instant::now() + TIMEOUT;
    let mut leader = engine.meta.watch_leader();
    let mut lost = std::pin::pin!(quorum::lost(engine));
    loop {
        leader.mark_unchanged();
        if engine.meta.is_leader() {
            match local(engine, message.clone()).await {
                Err(status) if status.metadata().contains_key(NO_LEADER) => {}
                result => return result.map(Response::new),
            }
        } else if hops < HOPS_MAX {
            for address in leader_candidates(engine) {
                let Ok(client) = engine.channels.client(&address) else {
                    continue;
                };
                // A leader that has stopped answering is deposed long before the call times out.
                tokio::select! {
                    result = remote(client, hops::request(message.clone(), hops + 1)) => match result {
                        Err(status) if look_elsewhere(&status) => {}
                        result => {
                            engine.meta.follow(&address);
                            return result;
                        }
                    },
                    _ = leader.changed() => break,
                    () = Box::pin(superseded(engine, &address)), if !engine.meta.counts() => break,
                    status = &mut lost, if hops == 0 => return Err(status),
                }
            }
        }
        // An engine that got a forwarded request fails at once. Only the first engine waits for a leader.
        if hops > 0 || Instant::now() >= deadline {
            return Err(nobody_leads(engine, hops).await);
        }
        tokio::select! {
            () = tokio::time::sleep(PAUSE) => {}
            status = &mut lost => return Err(status),
        }
    }
}

/// For an engine outside the meta group, which Raft tells of no election: ends when the engine at `address` answers no
/// probe, and another one reaches a leader elsewhere. A leader that is merely slow keeps its request.
async fn superseded(engine: &Arc<Engine>, address: &str) {
    loop {
        tokio::time::sleep(PROBE_TIMEOUT).await;
        if probe(Arc::clone(engine), address.to_owned()).await.is_ok() {
            continue;
        }
        for other in leader_candidates(engine) {
            if other != address
                && within(FRESH_TIMEOUT, fetch(engine, &other, 1)).await.is_ok()
                && engine.meta.guide() != address
            {
                return;
            }
        }
    }
}

/// For a read-only request: the leader's answer if it comes in time. Otherwise `here` answers from the local copy of
/// the catalogue, and gets the reason. Unless `is_allowed`, only the leader answers.
pub(crate) async fn or_here<A, F: Future<Output = Result<A, Status>>>(
    engine: &Arc<Engine>,
    is_allowed: bool,
    leaders: impl Future<Output = Result<Response<A>, Status>>,
    here: impl FnOnce(Arc<Catalogue>, String) -> F,
) -> Result<Response<A>, Status> {
    or_here_after(engine, is_allowed.then_some(READ_TIMEOUT), leaders, here).await
}

/// Like [`or_here`], with an explicit timeout. Without one, only the leader answers.
pub(crate) async fn or_here_after<A, F: Future<Output = Result<A, Status>>>(
    engine: &Arc<Engine>,
    timeout: Option<Duration>,
    leaders: impl Future<Output = Result<Response<A>, Status>>,
    here: impl FnOnce(Arc<Catalogue>, String) -> F,
) -> Result<Response<A>, Status> {
    let Some(timeout) = timeout else {
        return leaders.await;
    };
    let status: Status = match tokio::time::timeout(timeout, leaders).await {
        Ok(Err(status)) if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => status,
        Ok(result) => return result,
        Err(_) => Status::unavailable("no leader of the meta group answers"),
    };
    match here(own_copy(engine)?, status.message().to_owned()).await {
        // The local copy may have missed the object's creation, so "not found" is not final.
        Err(unknown) if unknown.code() == Code::NotFound => Err(Status::with_metadata(
            Code::Unavailable,
            format!(
                "{}, as far as engine '{}' knows, but {}",
                unknown.message(),
                engine.config.name,
                status.message()
            ),
            status.metadata().clone(),
        )),
        result => result.map(Response::new),
    }
}

/// Refuses a request to an engine that is in no cluster yet.
pub fn require_cluster(engine: &Engine) -> Result<(), Status> {
    if engine.cluster().is_some() {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "engine '{}' is in no cluster yet: run `cairn cluster init --engine {}`",
        engine.config.name, engine.addresses.control
    )))
}

/// The addresses to try for the meta leader: the known leader's, or else those of the members and seeds.
fn leader_candidates(engine: &Engine) -> Vec<String> {
    let view = engine.meta.view();
    let own = engine.node();
    let counts = engine.meta.counts();
    if counts
        && let Some(leader) = engine.meta.leader().member.filter(|member| member.node != own)
        && let Some(node) = view.nodes.get(&leader.node)
    {
        return vec![node.control_address.clone()];
    }
    if counts {
        // A member learns of its leader through Raft. While it knows of none, the others hardly know better.
        return Vec::new();
    }
    let members = view
        .nodes
        .values()
        .filter(|node| node.id != own && view.is_meta_member(node.id));
    let addresses = members
        .map(|node| node.control_address.clone())
        .chain(engine.hints.addresses());
    // Each mention of an engine that has stopped would cost a timeout.
    let mut seen: BTreeSet<String> = BTreeSet::new();
    let mut addresses: Vec<String> = addresses.filter(|address| seen.insert(address.clone())).collect();
    let guide = engine.meta.guide();
    addresses.sort_by_key(|address| *address != guide);
    addresses
}

async fn nobody_leads(engine: &Arc<Engine>, hops: u32) -> Status {
    if hops > 0 {
        return no_leader(format!(
            "engine '{}' knows of no leader of the meta group",
            engine.config.name
        ));
    }
    let view = engine.meta.view();
    let is_large: bool = quorum::is_large(&view);
    let probes: Vec<_> = view
        .nodes
        .values()
        .filter(|node| node.id != engine.node() && (view.is_meta_member(node.id) || !is_large))
        .map(|node| {
            (
                node.name.clone(),
                spawn_boxed(probe(Arc::clone(engine), node.control_address.clone())),
            )
        })
        .collect();
    let mut reachable = vec![engine.config.name.clone()];
    for (name, probe) in probes {
        if let Ok(Ok(_)) = probe.await {
            reachable.push(name);
        }
    }
    Status::unavailable(format!(
        "the meta group has no leader (reachable engines: {}{})",
        reachable.join(", "),
        if is_large {
            "; only members of the meta group were tried"
        } else {
            ""
        }
    ))
}

/// Fails a call with `DEADLINE_EXCEEDED` if it takes longer than `timeout`.
pub(crate) fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> impl Future<Output = Result<T, Status>> {
    tokio::time::timeout(timeout, call)
        .map(|result| result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time"))))
}

/// Fetches an engine's identity and status, with a short timeout.
pub async fn probe(engine: Arc<Engine>, address: String) -> Result<api::NodeInfo, Status> {
    let mut client = engine.channels.client(&address)?;
    let mut request = Request::new(api::GetNodeRequest {});
    if let Ok(own) = engine.addresses.control.parse() {
        request.metadata_mut().insert(ASKER, own);
    }
    match tokio::time::timeout(PROBE_TIMEOUT, client.get_node(request)).await {
        Ok(result) => result
            .map(Response::into_inner)
            .inspect(|info| engine.rules.note(info, &engine.meta.view())),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "no answer within {} s",
            PROBE_TIMEOUT.as_secs()
        ))),
    }
}

/// Removes the headers that only engines may set: the hop count, and the sender's address.
pub(crate) fn strip_engine_headers(headers: &mut HeaderMap) {
    for word in [HOPS, ASKER] {
        headers.remove(word);
    }
}

/// Remembers a probe's sender, in case this engine has lost its catalogue.
pub(crate) fn note_asker(engine: &Engine, metadata: &MetadataMap) {
    let asker = metadata.get(ASKER).and_then(|value| value.to_str().ok());
    if let Some(address) = asker.filter(|text| address::split(text).is_some()) {
        engine.hints.note(address);
    }
}

/// The catalogue with everything that was committed before this call, from the leader.
pub async fn current_catalogue(engine: &Arc<Engine>) -> Result<Arc<Catalogue>, Status> {
    current_catalogue_after(engine, 0).await
}

/// Like [`current_catalogue`], but the error says if there is no quorum, so that a user does not wait for an election.
pub(crate) async fn current_catalogue_or_no_quorum(engine: &Arc<Engine>) -> Result<Arc<Catalogue>, Status> {
    match current_catalogue(engine).await {
        Err(status) if look_elsewhere(&status) => Err(quorum::missing(engine).await.map_or(status, quorum::refusal)),
        result => result,
    }
}

pub(crate) async fn current_catalogue_after(engine: &Arc<Engine>, hops: u32) -> Result<Arc<Catalogue>, Status> {
    require_cluster(engine)?;
    if engine.meta.is_leader() {
        return Ok(engine.meta.barrier().await?);
    }
    if hops < HOPS_MAX {
        for address in leader_candidates(engine) {
            match within(CATALOGUE_TIMEOUT, fetch(engine, &address, hops + 1)).await {
                Ok(catalogue) => return Ok(catalogue),
                Err(status) => tracing::debug!(%address, %status, "no catalogue from there"),
            }
        }
    }
    Err(no_leader("the meta group has no leader"))
}

/// Fetches the leader's catalogue through the engine at `address`. `hops` is how often the request counts as forwarded.
pub async fn fetch(engine: &Arc<Engine>, address: &str, hops: u32) -> Result<Arc<Catalogue>, Status> {
    watch(engine, address, hops, false).await
}

async fn watch(engine: &Engine, address: &str, hops: u32, waits: bool) -> Result<Arc<Catalogue>, Status> {
    let (theirs, leader): (Arc<Catalogue>, String) = catalogue_watch::ask(engine, address, hops, waits).await?;
    check_lineage(&engine.meta, &theirs)?;
    if theirs.cluster.as_ref().map(|cluster| cluster.id) == engine.cluster() {
        engine.meta.note_watched(&theirs);
    }
    engine.meta.follow(if leader.is_empty() { address } else { &leader });
    Ok(theirs)
}

/// For an engine outside the meta group: the leader's catalogue once there is news, or within about a second.
pub(crate) async fn next_catalogue(engine: &Engine) -> Option<Arc<Catalogue>> {
    let address: String = leader_candidates(engine).into_iter().next()?;
    tokio::time::timeout(catalogue_watch::WAIT_MAX * 2, watch(engine, &address, 1, true))
        .await
        .ok()?
        .ok()
}

fn check_lineage(meta: &Meta, theirs: &Catalogue) -> Result<(), Status> {
    if theirs.generation() < meta.view().generation() {
        return Err(no_leader("that engine follows a meta group from before its salvage"));
    }
    if super::remains::is_rival(meta, theirs) {
        return Err(no_leader("that engine follows another salvage of the cluster"));
    }
    Ok(())
}

/// Answers a client's request for the catalogue. Engines use `WatchCatalogue`.
pub(crate) async fn serve_catalogue(
    engine: &Arc<Engine>,
    request: &Request<api::GetCatalogueRequest>,
) -> Result<api::Catalogue, Status> {
    let catalogue: Arc<Catalogue> = current_catalogue_after(engine, hops::count(request.metadata())).await?;
    Ok(super::convert::catalogue(&catalogue))
}

/// A catalogue, and whether it is known to be current.
pub(crate) enum Known {
    /// The meta leader's catalogue, with all that was committed before the request.
    Current(Arc<Catalogue>),
    /// This engine's copy, which may have missed any change.
    Copy(Arc<Catalogue>),
}

/// [`known_with`] for callers that only display the result. Those that use or change a volume need [`super::standing`].
pub(crate) async fn catalogue_with(
    engine: &Arc<Engine>,
    has: impl Fn(&Catalogue) -> bool,
) -> Result<Arc<Catalogue>, Status> {
    let (Known::Current(catalogue) | Known::Copy(catalogue)) = known_with(engine, has).await?;
    Ok(catalogue)
}

/// The current catalogue if the leader answers soon. The local copy is used only if it `has` the object in question: it
/// may have missed its creation, and callers take "not found" as final.
pub(super) async fn known_with(engine: &Arc<Engine>, has: impl Fn(&Catalogue) -> bool) -> Result<Known, Status> {
    let deadline: Instant = Instant::now() + FRESH_TIMEOUT;
    loop {
        if let Ok(Ok(catalogue)) = tokio::time::timeout_at(deadline, current_catalogue(engine)).await {
            return Ok(Known::Current(catalogue));
        }
        let view: Arc<Catalogue> = own_copy(engine)?;
        if has(&view) {
            return Ok(Known::Copy(view));
        }
        if Instant::now() + PAUSE >= deadline {
            if let Some(why) = quorum::missing(engine).await {
                let name: &str = &engine.config.name;
                return Err(quorum::refusal(format!(
                    "engine '{name}' does not know of that, but may have missed it: {why}"
                )));
            }
            return Err(Status::unavailable(format!(
                "engine '{}' does not know of that, but may have missed it: the meta group has no leader that it can reach",
                engine.config.name
            )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// [`catalogue_with`] for a lookup of the named volume.
pub(crate) async fn catalogue_with_volume(engine: &Arc<Engine>, name: &str) -> Result<Arc<Catalogue>, Status> {
    catalogue_with(engine, |known| known.volume_by_name(name).is_some()).await
}

/// The current catalogue if the leader answers soon, else what is known here.
pub async fn catalogue_soon(engine: &Arc<Engine>) -> Result<Arc<Catalogue>, Status> {
    catalogue_with(engine, |_| true).await
}

fn own_copy(engine: &Engine) -> Result<Arc<Catalogue>, Status> {
    let view = engine.meta.view();
    if view.cluster.is_none() {
        return Err(Status::unavailable(format!(
            "engine '{}' has no copy of the catalogue, and the meta group has no leader that it can reach",
            engine.config.name
        )));
    }
    Ok(view)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_whose_connection_breaks_is_repeated() {
        let broken: Status = Status::from_error(Box::new(std::io::Error::other("the leader was killed")));
        assert_eq!(broken.code(), Code::Unknown);
        assert!(look_elsewhere(&broken));
        assert_eq!(relayed(broken).code(), Code::Unavailable);
        let mut shut_down: Status = Status::internal("h2 protocol error");
        assert!(!look_elsewhere(&shut_down));
        shut_down.set_source(Arc::new(std::io::Error::other("the leader is stopping")));
        assert!(look_elsewhere(&shut_down));
        let answer: Status = Status::unknown("the leader's own answer");
        assert!(!look_elsewhere(&answer));
        assert_eq!(relayed(answer).code(), Code::Unknown);
    }
}
