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
use crate::commands::watch;
use crate::context::Context;
use crate::contexts::{self, Contexts};
use crate::error::CliError;
use crate::health::look::ClusterState;

/// A look that is older is taken anew.
const FRESH: Duration = Duration::from_secs(4);
/// How long a page waits for that.
const PAGE_TIMEOUT: Duration = Duration::from_millis(120);
/// How long engines may take.
const TIMEOUT: Duration = Duration::from_secs(12);
/// The changes of the start page are read less often: engines go through a day of their logs for them.
const CHANGES_FRESH: Duration = Duration::from_secs(30);

/// A look, and when it was taken.
#[derive(Clone)]
pub(super) struct Seen {
    pub(super) look: Arc<ClusterState>,
    pub(super) at: Instant,
    /// The newest changes of the last day.
    changes: Arc<api::ListChangesReply>,
    changes_at: Instant,
}

impl Seen {
    /// With the ages that they have now.
    pub(super) fn changes(&self) -> api::ListChangesReply {
        let (mut reply, since_ms): (api::ListChangesReply, u64) =
            ((*self.changes).clone(), self.changes_at.elapsed().as_secs() * 1000);
        reply.changes.iter_mut().for_each(|change| change.ms_ago += since_ms);
        reply
    }
}

#[derive(Default)]
struct State {
    seen: Option<Seen>,
    /// Why the last attempt failed.
    error: Option<CliError>,
    /// When that ended; none if the next is due at once.
    tried: Option<Instant>,
    is_looking: bool,
}

pub(super) struct Source {
    global: GlobalArgs,
    runtime: Handle,
    state: Mutex<State>,
    looked: Condvar,
}

impl Source {
    /// With a first look. That may fail only for a dashboard that runs unattended.
    pub(super) async fn open(global: &GlobalArgs, is_unattended: bool) -> Result<Arc<Self>, CliError> {
        let source = Arc::new(Self {
            global: global.with_engines(&global.engines_named(), TIMEOUT),
            runtime: Handle::current(),
            state: Mutex::default(),
            looked: Condvar::new(),
        });
        source.look().await;
        let error: Option<CliError> = source.state().error.clone().filter(|_| !is_unattended);
        error.map_or(Ok(source), Err)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The certificate is read each time, for it is renewed while this runs.
    fn engines(&self) -> Result<Engines, CliError> {
        Ok(Context::new(&self.global)?
            .engines
            .shown_by(|| Box::new(cairn_client::Silence)))
    }

    /// Whom that certificate names. Whoever is admitted without one is not restricted.
    pub(super) fn identity(&self) -> Option<Identity> {
        let contexts: Contexts = Contexts::of_user().ok()?;
        let context = contexts
            .in_use(self.global.context.as_deref(), &self.global.engines_named())
            .ok()??;
        let credentials = contexts::credentials(&context.identity).ok()?;
        Some(credentials.current().identity.clone())
    }

    /// What only one page needs.
    pub(super) fn ask<T>(&self, question: impl AsyncFnOnce(&Engines) -> Result<T, CliError>) -> Result<T, CliError> {
        self.runtime.block_on(question(&self.engines()?))
    }

    async fn look(&self) {
        let earlier: Option<Seen> = self
            .state()
            .seen
            .clone()
            .filter(|seen| seen.changes_at.elapsed() < CHANGES_FRESH);
        let taken = async {
            let engines: Engines = self.engines()?;
            let history = api::GetActivityRequest {
                with_total: true,
                ..Default::default()
            };
            let (look, at): (Arc<ClusterState>, Instant) =
                (ClusterState::take_with(&engines, history).await?.into(), Instant::now());
            if let Some(earlier) = earlier {
                return Ok(Seen { look, at, ..earlier });
            }
            let request = api::ListChangesRequest {
                entries_max: 5,
                within_s: 86_400,
                ..Default::default()
            };
            let changes: Arc<api::ListChangesReply> =
                watch::changes(&engines, request).await.unwrap_or_default().into();
            Ok(Seen {
                look,
                at,
                changes,
                changes_at: at,
            })
        };
        let taken: Result<Seen, CliError> = taken.await;
        let mut state = self.state();
        (state.error, state.tried, state.is_looking) = (taken.as_ref().err().cloned(), Some(Instant::now()), false);
        // Freeing thousands of volumes takes a while.
        let before: Option<Seen> = taken.ok().and_then(|seen| state.seen.replace(seen));
        drop(state);
        self.looked.notify_all();
        drop(before);
    }

    /// The last look, and why there is no newer one.
    pub(super) fn seen(self: &Arc<Self>) -> (Option<Seen>, Option<CliError>) {
        let mut state = self.state();
        if !state.is_looking && state.tried.is_none_or(|at| at.elapsed() >= FRESH) {
            state.is_looking = true;
            let source: Arc<Self> = Arc::clone(self);
            std::thread::spawn(move || source.runtime.block_on(source.look()));
            state = self.wait(state, PAGE_TIMEOUT);
        }
        (state.seen.clone(), state.error.clone())
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State>, patience: Duration) -> MutexGuard<'a, State> {
        let waited = self
            .looked
            .wait_timeout_while(state, patience, |state| state.is_looking);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// After an action, so that the next page shows what it has done.
    pub(super) fn look_anew(&self) {
        let mut state = self.wait(self.state(), TIMEOUT);
        state.is_looking = true;
        if let Some(seen) = &mut state.seen {
            seen.changes_at = seen.changes_at.checked_sub(CHANGES_FRESH).unwrap_or(seen.changes_at);
        }
        drop(state);
        self.runtime.block_on(self.look());
    }
}
