//! A stale-while-revalidate cache of the cluster's state. All viewers share it, and it is refreshed only on demand.
//!
//! A page waits briefly for a refresh, and otherwise shows the previous state with its age. That wait therefore depends neither on the
//! number of volumes nor on unresponsive engines.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_client::Engines;
use cairn_tls::Identity;
use tokio::runtime::Handle;

use crate::args::GlobalArgs;
use crate::cluster_state::ClusterState;
use crate::commands::watch;
use crate::context::Context;
use crate::contexts::{self, Contexts};
use crate::error::CliError;

/// The cached state is refreshed once it is older than this.
const FRESH: Duration = Duration::from_secs(4);
/// How long a page waits for a refresh before it shows the previous state.
const PAGE_TIMEOUT: Duration = Duration::from_millis(120);
/// The timeout of requests to the engines.
const TIMEOUT: Duration = Duration::from_secs(12);
/// The overview's audit entries are refreshed less often, because engines scan a day of their logs for them.
const CHANGES_FRESH: Duration = Duration::from_secs(30);

/// The cached cluster state, and when it was fetched.
#[derive(Clone)]
pub(super) struct Cached {
    pub(super) state: Arc<ClusterState>,
    pub(super) at: Instant,
    /// The newest audit entries of the last day.
    changes: Arc<api::ListChangesReply>,
    changes_at: Instant,
}

impl Cached {
    /// The cached audit entries, with their ages advanced to the present.
    pub(super) fn changes(&self) -> api::ListChangesReply {
        let (mut reply, since_ms): (api::ListChangesReply, u64) =
            ((*self.changes).clone(), self.changes_at.elapsed().as_secs() * 1000);
        reply.changes.iter_mut().for_each(|change| change.ms_ago += since_ms);
        reply
    }
}

#[derive(Default)]
struct Cache {
    cached: Option<Cached>,
    /// Why the last refresh failed.
    error: Option<CliError>,
    /// When the last refresh ended; `None` before the first.
    tried: Option<Instant>,
    is_refreshing: bool,
}

pub(super) struct Source {
    global: GlobalArgs,
    runtime: Handle,
    state: Mutex<Cache>,
    refreshed: Condvar,
}

impl Source {
    /// Creates the cache and fills it. A failure to fill it is ignored only if the dashboard runs unattended.
    pub(super) async fn open(global: &GlobalArgs, is_unattended: bool) -> Result<Arc<Self>, CliError> {
        let source = Arc::new(Self {
            global: global.with_engines(&global.engines_named(), TIMEOUT),
            runtime: Handle::current(),
            state: Mutex::default(),
            refreshed: Condvar::new(),
        });
        source.refresh().await;
        let error: Option<CliError> = source.state().error.clone().filter(|_| !is_unattended);
        error.map_or(Ok(source), Err)
    }

    fn state(&self) -> MutexGuard<'_, Cache> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reloads the certificate on each call, because it may be renewed while the dashboard runs.
    fn engines(&self) -> Result<Engines, CliError> {
        Ok(Context::new(&self.global)?
            .engines
            .shown_by(|| Box::new(cairn_client::Silence)))
    }

    /// The identity in the user's certificate. Without a certificate, the dashboard restricts no action.
    pub(super) fn identity(&self) -> Option<Identity> {
        let contexts: Contexts = Contexts::of_user().ok()?;
        let context = contexts
            .in_use(self.global.context.as_deref(), &self.global.engines_named())
            .ok()??;
        let credentials = contexts::credentials(&context.identity).ok()?;
        Some(credentials.current().identity.clone())
    }

    /// Queries the engines directly, for data that only one page needs and that is not cached.
    pub(super) fn ask<T>(&self, question: impl AsyncFnOnce(&Engines) -> Result<T, CliError>) -> Result<T, CliError> {
        self.runtime.block_on(question(&self.engines()?))
    }

    async fn refresh(&self) {
        let earlier: Option<Cached> = self
            .state()
            .cached
            .clone()
            .filter(|cached| cached.changes_at.elapsed() < CHANGES_FRESH);
        let taken = async {
            let engines: Engines = self.engines()?;
            let history = api::GetActivityRequest {
                with_total: true,
                ..Default::default()
            };
            let (polled, at): (Arc<ClusterState>, Instant) =
                (ClusterState::take_with(&engines, history).await?.into(), Instant::now());
            if let Some(earlier) = earlier {
                return Ok(Cached {
                    state: polled,
                    at,
                    ..earlier
                });
            }
            let request = api::ListChangesRequest {
                entries_max: 5,
                within_s: 86_400,
                ..Default::default()
            };
            let changes: Arc<api::ListChangesReply> =
                watch::changes(&engines, request).await.unwrap_or_default().into();
            Ok(Cached {
                state: polled,
                at,
                changes,
                changes_at: at,
            })
        };
        let taken: Result<Cached, CliError> = taken.await;
        let mut state = self.state();
        (state.error, state.tried, state.is_refreshing) = (taken.as_ref().err().cloned(), Some(Instant::now()), false);
        // The old state is dropped outside the lock, since freeing thousands of volumes takes a while.
        let before: Option<Cached> = taken.ok().and_then(|cached| state.cached.replace(cached));
        drop(state);
        self.refreshed.notify_all();
        drop(before);
    }

    /// Returns the cached state, and the error of the last refresh. Starts a refresh if one is due.
    pub(super) fn cached(self: &Arc<Self>) -> (Option<Cached>, Option<CliError>) {
        let mut state = self.state();
        if !state.is_refreshing && state.tried.is_none_or(|at| at.elapsed() >= FRESH) {
            state.is_refreshing = true;
            let source: Arc<Self> = Arc::clone(self);
            std::thread::spawn(move || source.runtime.block_on(source.refresh()));
            state = self.wait(state, PAGE_TIMEOUT);
        }
        (state.cached.clone(), state.error.clone())
    }

    fn wait<'a>(&self, state: MutexGuard<'a, Cache>, timeout: Duration) -> MutexGuard<'a, Cache> {
        let waited = self
            .refreshed
            .wait_timeout_while(state, timeout, |state| state.is_refreshing);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Refreshes the cache after an action, so that the next page shows its effect.
    pub(super) fn refresh_now(&self) {
        let mut state = self.wait(self.state(), TIMEOUT);
        state.is_refreshing = true;
        if let Some(cached) = &mut state.cached {
            cached.changes_at = cached
                .changes_at
                .checked_sub(CHANGES_FRESH)
                .unwrap_or(cached.changes_at);
        }
        drop(state);
        self.runtime.block_on(self.refresh());
    }
}
