//! The path of a catalogue command. The leader proposes it, Raft commits it, one thread that owns the store applies it in log order, and
//! the result is returned to the proposer.
//!
//! Readers use [`Meta::view`], an immutable copy of the catalogue that the applying thread publishes. [`Meta::barrier`] brings it up to
//! date first.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId};
use cairn_catalogue::compaction::CompactionPoint;
use cairn_catalogue::journal::{Journal, RecordId};
use cairn_catalogue::{Catalogue, Command, Outcome, Refusal, codec, decide, generation};
use cairn_core::event::{Command as CoreCommand, CommandError, Member};
use futures::future::BoxFuture;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::store::{RETRY_PAUSE, Store, StoreError};
use crate::disks::{AskError, DiskThread, ask};
use crate::mutex::locked;

/// How long a proposal or a barrier may take: several elections.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The most commands that are applied before the view is published again, so that a long replay publishes rarely.
const APPLY_BATCH_MAX: usize = 256;

/// Why a command was not carried out.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case")]
pub enum MetaError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("this engine does not lead the meta group")]
    NotLeader,
    /// Whether the command was committed is unknown; a retry is safe.
    #[error("leadership moved before the outcome was known; ask again")]
    Uncertain,
    #[error("the meta group did not answer within {} s", TIMEOUT.as_secs())]
    TimedOut,
    #[error("no space left on the meta leader's disk")]
    NoSpace,
    #[error("the meta group does not take the command: {0}")]
    Log(String),
    #[error("{0}")]
    OldEngine(String),
}

impl From<AskError> for MetaError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Core(CommandError::NotLeader { .. } | CommandError::UnknownGroup(_)) | AskError::Gone => {
                Self::NotLeader
            }
            AskError::Core(CommandError::Uncertain) => Self::Uncertain,
            AskError::Core(CommandError::NoSpace) => Self::NoSpace,
            AskError::Core(error) => Self::Log(error.to_string()),
            AskError::TimedOut => Self::TimedOut,
        }
    }
}

/// The meta group's leader, as this engine knows it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MetaLeader {
    /// The leader's replica, node and disk; `None` if no leader is known.
    pub member: Option<Member>,
    /// Whether the leader is on this engine.
    pub is_local: bool,
}

enum Item {
    Apply(LogIndex, Bytes),
    Skip(LogIndex),
    Copy(Box<Catalogue>),
    Fence(oneshot::Sender<()>),
    Stop(oneshot::Sender<()>),
}

/// The queue into the applying thread. Unbounded, since a disk's thread must never wait for sled; its length is a metric, and
/// it is short in practice: the meta group's commands are rare.
#[derive(Clone)]
pub struct ApplyQueue {
    sender: mpsc::Sender<Item>,
    length: Arc<AtomicU64>,
    /// The generation of the meta group that the replica on each disk belongs to.
    generations: Arc<Mutex<BTreeMap<DiskId, u64>>>,
}

impl ApplyQueue {
    fn put(&self, item: Item) {
        self.length.fetch_add(1, Ordering::Relaxed);
        // The receiver ends only when the engine stops or the store has failed, which stops the engine.
        let _ = self.sender.send(item);
    }

    fn generation(&self, disk: DiskId) -> u64 {
        locked(&self.generations).get(&disk).copied().unwrap_or(0)
    }

    /// The catalogue's revision for an entry in the log of the replica on this disk.
    pub fn revision(&self, disk: DiskId, index: LogIndex) -> LogIndex {
        LogIndex(generation::first_revision(self.generation(disk)).get() + index.get())
    }

    /// Queues a committed command.
    pub fn apply(&self, index: LogIndex, data: Bytes) {
        self.put(Item::Apply(index, data));
    }

    /// Reports that the log was compacted up to this index.
    pub fn skip(&self, upto: LogIndex) {
        self.put(Item::Skip(upto));
    }

    /// The number of queued items.
    pub fn len(&self) -> u64 {
        self.length.load(Ordering::Relaxed)
    }

    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

type CommandResult = Result<Outcome, Refusal>;
type Waiters = Arc<Mutex<HashMap<u64, oneshot::Sender<CommandResult>>>>;
/// Runs before each commit, and fails if an engine of the cluster is too old.
type CommitGuard = Box<dyn Fn() -> BoxFuture<'static, Result<(), MetaError>> + Send + Sync>;

/// The meta group as this engine sees it.
pub struct Meta {
    commit_guard: OnceLock<CommitGuard>,
    queue: ApplyQueue,
    waiters: Waiters,
    view: watch::Receiver<Arc<Catalogue>>,
    leader: watch::Sender<MetaLeader>,
    local: Mutex<Local>,
    answered: AtomicBool,
    guide: Mutex<String>,
    journal: Arc<Mutex<Journal>>,
    /// The latest catalogue that `WatchCatalogue` has brought.
    watched: Mutex<Option<Arc<Catalogue>>>,
    applied: Arc<AtomicU64>,
    /// Whether some of the catalogue is only in memory, because the database could not be written.
    is_behind: Arc<AtomicBool>,
    /// Where the log may be compacted.
    pub(super) compaction_point: watch::Receiver<Option<CompactionPoint>>,
    /// The number of entries in this engine's copy of the log, at the last compaction pass.
    pub(super) log_entries: AtomicU64,
}

/// This engine's replicas of the meta group: one, or two while a disk of this engine takes the place of another.
#[derive(Clone, Default)]
struct Local {
    threads: BTreeMap<DiskId, Arc<dyn DiskThread>>,
    /// The group's members, as the local replicas know them.
    members: Vec<Member>,
    /// Disks whose replica has applied its own removal.
    removed: BTreeSet<DiskId>,
    /// For each local replica's disk: the leader that it reports, and whether that is the replica itself.
    leaders: BTreeMap<DiskId, (Option<ReplicaId>, bool)>,
}

impl Local {
    /// The leader, and whether it is local. A local replica that leads takes precedence over what others report.
    fn leader(&self) -> (Option<ReplicaId>, bool) {
        let heard = |disk: &DiskId| self.threads.contains_key(disk);
        let leads = |(disk, (_, is_local)): &(&DiskId, &(Option<ReplicaId>, bool))| *is_local && heard(disk);
        let mut known = self.leaders.iter();
        let own = self.leaders.iter().find(leads);
        own.or_else(|| known.find(|(_, (leader, _))| leader.is_some()))
            .map_or((None, false), |(disk, (leader, is_local))| {
                (*leader, *is_local && heard(disk))
            })
    }

    /// The thread to send commands to: that of the leading replica, or else a responsive one.
    fn thread(&self) -> Option<Arc<dyn DiskThread>> {
        let leads = |disk: &DiskId| self.leaders.get(disk).is_some_and(|(_, is_local)| *is_local);
        let leading = self.threads.iter().find(|(disk, _)| leads(disk));
        let any = leading.or_else(|| self.threads.iter().min_by_key(|(_, thread)| thread.is_unresponsive()));
        any.map(|(_, thread)| Arc::clone(thread))
    }
}

impl Meta {
    /// Takes over the store, and starts the applying thread. If that meets a command that it cannot decode, it calls
    /// `on_failure` and applies nothing more.
    pub fn start(store: Store, on_failure: impl FnOnce(StoreError) + Send + 'static) -> std::io::Result<Self> {
        let (sender, receiver) = mpsc::channel();
        let length = Arc::new(AtomicU64::new(0));
        let waiters = Waiters::default();
        let copied = store.copy().map(|copy| copy.applied).unwrap_or_default();
        let (publish, view) = watch::channel(initial_view(&store));
        let applied = Arc::new(AtomicU64::new(store.catalogue().applied.get()));
        let is_behind = store.is_behind();
        let journal: Arc<Mutex<Journal>> = Arc::clone(&store.journal);
        let (publish_compaction_point, compaction_point) = watch::channel(None);
        let applier = Applier {
            publish_compaction_point,
            store,
            copied,
            receiver,
            length: Arc::clone(&length),
            waiters: Arc::clone(&waiters),
            publish,
            applied: Arc::clone(&applied),
        };
        std::thread::Builder::new()
            .name("cairn-meta".to_owned())
            .spawn(move || {
                if let Err(error) = applier.run() {
                    on_failure(error);
                }
            })?;
        Ok(Self {
            commit_guard: OnceLock::new(),
            queue: ApplyQueue {
                sender,
                length,
                generations: Arc::default(),
            },
            waiters,
            view,
            leader: watch::channel(MetaLeader::default()).0,
            local: Mutex::default(),
            answered: AtomicBool::new(false),
            guide: Mutex::default(),
            journal,
            watched: Mutex::default(),
            applied,
            is_behind,
            compaction_point,
            log_entries: AtomicU64::new(0),
        })
    }

    /// Sets what runs before each commit. Only the first call has an effect.
    pub(crate) fn set_commit_guard(&self, guard: CommitGuard) {
        let _ = self.commit_guard.set(guard);
    }

    /// The queue through which the disks' threads deliver committed commands.
    pub fn queue(&self) -> ApplyQueue {
        self.queue.clone()
    }

    /// The catalogue as applied, or the copy of an engine outside the meta group.
    pub fn view(&self) -> Arc<Catalogue> {
        Arc::clone(&self.view.borrow())
    }

    /// The records that changed between two revisions, if this member still knows.
    pub(crate) fn changes_between(&self, known: LogIndex, upto: LogIndex) -> Option<BTreeSet<RecordId>> {
        locked(&self.journal).between(known, upto)
    }

    /// The latest catalogue that a delta can be applied to. A stored copy does not qualify, since an earlier release
    /// may have dropped fields from it.
    pub(crate) fn delta_base(&self) -> Option<Arc<Catalogue>> {
        let own: Option<Arc<Catalogue>> = Some(self.view()).filter(|view| view.applied <= self.applied());
        own.into_iter()
            .chain(locked(&self.watched).clone())
            .max_by_key(|catalogue| catalogue.applied)
    }

    pub(crate) fn note_watched(&self, catalogue: &Arc<Catalogue>) {
        *locked(&self.watched) = Some(Arc::clone(catalogue));
    }

    /// Subscribes to new versions of the catalogue.
    pub fn watch_view(&self) -> watch::Receiver<Arc<Catalogue>> {
        self.view.clone()
    }

    /// Waits until a view other than `known` is published, but not beyond `deadline`.
    pub(crate) async fn wait_for_change(&self, known: &Arc<Catalogue>, deadline: Instant) {
        let mut views: watch::Receiver<Arc<Catalogue>> = self.watch_view();
        let changed = views.wait_for(|view| !Arc::ptr_eq(view, known));
        let has_stopped: bool = matches!(timeout_at(deadline, changed).await, Ok(Err(_)));
        // Once the applying thread has stopped, returning at once would make the caller's loop spin.
        if has_stopped {
            sleep_until(deadline).await;
        }
    }

    /// The meta group's leader, as this engine knows it.
    pub fn leader(&self) -> MetaLeader {
        self.leader.borrow().clone()
    }

    /// Subscribes to changes of the leader.
    pub fn watch_leader(&self) -> watch::Receiver<MetaLeader> {
        self.leader.subscribe()
    }

    /// Records the leader that the replica on `disk` reports.
    pub fn note_leader(&self, disk: DiskId, leader: Option<ReplicaId>, is_local: bool) {
        locked(&self.local).leaders.insert(disk, (leader, is_local));
        self.publish_leader();
    }

    /// Determines and publishes the leader again, since a replica id that was unknown may have become known.
    pub fn publish_leader(&self) {
        let (leader, is_local) = self.current().leader();
        let member = leader.and_then(|replica| self.member(replica));
        let leader = MetaLeader { member, is_local };
        self.leader.send_if_modified(|known| {
            let is_news = *known != leader;
            *known = leader;
            is_news
        });
    }

    /// For an engine outside the meta group: remembers the address through which it last reached the leader. That one
    /// is tried first, because another may be down and would delay each request.
    pub fn follow(&self, address: &str) {
        let mut guide = locked(&self.guide);
        if *guide != address {
            address.clone_into(&mut guide);
        }
    }

    /// The address through which the leader was last reached; empty if there is none.
    pub fn guide(&self) -> String {
        locked(&self.guide).clone()
    }

    /// For an engine outside the meta group: records whether the leader answered the last request.
    pub fn hear_of_leader(&self, answered: bool) {
        self.answered.store(answered, Ordering::Relaxed);
    }

    /// Whether a leader is known, to this engine's replica or from its last request.
    pub fn has_leader(&self) -> bool {
        if self.counts() {
            self.leader.borrow().member.is_some()
        } else {
            self.answered.load(Ordering::Relaxed)
        }
    }

    /// Whether this engine holds a replica of the meta group and that replica leads.
    pub fn is_leader(&self) -> bool {
        self.leader.borrow().is_local && self.thread().is_some()
    }

    pub(super) fn threads(&self) -> Vec<Arc<dyn DiskThread>> {
        self.current().threads.into_values().collect()
    }

    pub(super) fn thread(&self) -> Option<Arc<dyn DiskThread>> {
        self.current().thread()
    }

    /// Whether the replica on this disk is from before a salvage that the current catalogue descends from.
    fn is_fenced(&self, disk: DiskId) -> bool {
        self.view().fences(self.queue.generation(disk))
    }

    /// The replicas here that are not fenced.
    fn current(&self) -> Local {
        let mut local: Local = locked(&self.local).clone();
        local.threads.retain(|disk, _| !self.is_fenced(*disk));
        local.leaders.retain(|disk, _| !self.is_fenced(*disk));
        local
    }

    /// The local replicas from before a salvage, which are to be dropped.
    pub fn fenced(&self) -> Vec<(DiskId, Arc<dyn DiskThread>)> {
        let threads = locked(&self.local).threads.clone().into_iter();
        threads.filter(|(disk, _)| self.is_fenced(*disk)).collect()
    }

    /// Prepares for the commands of the replica on `disk`, of generation `own`. Returns the log index after which it
    /// must deliver them.
    pub fn begin_applying(&self, disk: DiskId, own: u64) -> LogIndex {
        locked(&self.queue.generations).insert(disk, own);
        let first: LogIndex = generation::first_revision(own);
        // A later generation's log starts with a snapshot, like a compacted one.
        self.queue.skip(first);
        LogIndex(self.applied().get().saturating_sub(first.get()))
    }

    /// Registers a local replica of the meta group, with its disk's thread and the group's members.
    pub fn attach(&self, disk: DiskId, thread: Arc<dyn DiskThread>, members: Vec<Member>) {
        let mut local = locked(&self.local);
        local.threads.insert(disk, thread);
        local.members = members;
        drop(local);
        self.publish_leader();
    }

    /// Whether this disk has a replica of the meta group.
    pub fn is_on(&self, disk: DiskId) -> bool {
        locked(&self.local).threads.contains_key(&disk)
    }

    /// Unregisters the replica on a disk that has failed, or has dropped it.
    pub fn detach(&self, disk: DiskId) {
        let mut local = locked(&self.local);
        local.threads.remove(&disk);
        local.leaders.remove(&disk);
        local.removed.remove(&disk);
        drop(local);
        self.publish_leader();
    }

    /// Looks up a member by replica id, in the group's own membership or else in the catalogue.
    pub fn member(&self, replica: ReplicaId) -> Option<Member> {
        let is_it = |member: &&Member| member.replica == replica;
        if let Some(member) = locked(&self.local).members.iter().find(is_it) {
            return Some(*member);
        }
        let view = self.view();
        let cluster = view.cluster.as_ref()?;
        let coming = cluster
            .member_changes
            .moves
            .iter()
            .map(|replica_move| &replica_move.joining);
        cluster.members.iter().chain(coming).find(is_it).copied()
    }

    /// The last log index that the local state machine has applied.
    pub fn applied(&self) -> LogIndex {
        LogIndex(self.applied.load(Ordering::Acquire))
    }

    /// Whether the whole catalogue is written to the data directory, or queued for it.
    pub fn is_written(&self) -> bool {
        !self.is_behind.load(Ordering::Relaxed)
    }

    /// Whether this engine has a replica of the meta group that is not fenced.
    pub fn is_member(&self) -> bool {
        self.thread().is_some()
    }

    /// Whether this engine has a replica that follows the group's log. That excludes one that was just created and is
    /// not a member yet, one that was removed, and one whose disk hangs.
    pub fn counts(&self) -> bool {
        let view = self.view();
        let is_named = |disk: &DiskId| {
            let mut members = view.cluster.iter().flat_map(|cluster| &cluster.members);
            view.cluster.is_none() || members.any(|member| member.disk == *disk)
        };
        let local: Local = self.current();
        let mut responsive = local.threads.iter().filter(|(_, thread)| !thread.is_unresponsive());
        responsive.any(|(disk, _)| !local.removed.contains(disk) && is_named(disk))
    }

    /// Records that the replica on `disk` has applied its own removal, so that its stale reports are ignored.
    pub fn note_removed(&self, disk: DiskId) {
        let mut local = locked(&self.local);
        local.removed.insert(disk);
        local.leaders.remove(&disk);
        drop(local);
        self.publish_leader();
    }

    /// Stores a catalogue fetched from another engine. It is the view for as long as the local state machine is behind
    /// it.
    pub fn keep_copy(&self, catalogue: Catalogue) {
        self.queue.put(Item::Copy(Box::new(catalogue)));
    }

    /// Waits until everything queued so far is applied and published.
    pub async fn fence(&self) {
        let (sender, receiver) = oneshot::channel();
        self.queue.put(Item::Fence(sender));
        // An error means that the applying thread has ended, so nothing more will be applied.
        let _ = receiver.await;
    }

    /// Flushes the store and ends the applying thread.
    pub async fn stop(&self) {
        let (sender, receiver) = oneshot::channel();
        self.queue.put(Item::Stop(sender));
        let _ = receiver.await;
    }

    /// On the leader: makes the view contain all that was committed before this call.
    pub async fn barrier(&self) -> Result<Arc<Catalogue>, MetaError> {
        let thread = self.thread().ok_or(MetaError::NotLeader)?;
        ask(&thread, CoreCommand::ReadBarrier(GroupId::META), TIMEOUT).await?;
        self.fence().await;
        Ok(self.view())
    }

    /// On the leader: commits a command and returns its verdict.
    pub async fn execute(&self, command: &Command) -> Result<Outcome, MetaError> {
        // Commands that would be refused or change nothing are not logged. The barrier ensures that this is judged on
        // current state.
        let view = self.barrier().await?;
        if generation::index_of(view.applied) == LogIndex(0) {
            // The view is still the provisional plan of a cluster's bootstrap. The log will have it in a moment.
            return Err(MetaError::NotLeader);
        }
        let (outcome, changes) = decide(&view, command)?;
        if changes.is_empty() {
            return Ok(outcome);
        }
        self.commit(command).await
    }

    /// On the leader: commits a command, whatever the view says, and returns its verdict.
    pub async fn commit(&self, command: &Command) -> Result<Outcome, MetaError> {
        if let Some(guard) = self.commit_guard.get() {
            guard().await?;
        }
        let thread = self.thread().ok_or(MetaError::NotLeader)?;
        let request = uuid::Uuid::new_v4().as_u64_pair().0;
        let data = Bytes::from(codec::encode_command(request, command));
        if data.len() > codec::COMMAND_BYTES_MAX {
            let text = format!(
                "the command has {} bytes, the log takes {}",
                data.len(),
                codec::COMMAND_BYTES_MAX
            );
            return Err(MetaError::Log(text));
        }
        let (sender, receiver) = oneshot::channel();
        let waiting = Waiting {
            waiters: &self.waiters,
            request,
        };
        locked(&self.waiters).insert(request, sender);
        let verdict = async {
            match ask(
                &thread,
                CoreCommand::Propose {
                    group: GroupId::META,
                    data,
                },
                TIMEOUT,
            )
            .await
            .map_err(MetaError::from)
            {
                // An uncertain proposal may still be applied, so its result is waited for.
                Ok(_) | Err(MetaError::Uncertain) => {}
                Err(error) => return Err(error),
            }
            receiver
                .await
                .map_err(|_| MetaError::Uncertain)?
                .map_err(MetaError::Refused)
        };
        let result = tokio::time::timeout(TIMEOUT, verdict)
            .await
            .unwrap_or(Err(MetaError::TimedOut));
        drop(waiting);
        result
    }
}

/// Removes a proposal's waiter when its future ends, even by cancellation.
struct Waiting<'a> {
    waiters: &'a Waiters,
    request: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        locked(self.waiters).remove(&self.request);
    }
}

/// The state machine's catalogue, or the stored copy if that is newer: this engine may have left the meta group, or
/// just joined and be replaying the log. So the view never goes back in time.
fn initial_view(store: &Store) -> Arc<Catalogue> {
    let own = store.catalogue();
    let copy = store
        .copy()
        .filter(|copy| own.cluster.is_none() || copy.applied > own.applied);
    copy.unwrap_or_else(|| Arc::new(own.clone()))
}

struct Applier {
    store: Store,
    /// The revision of the copy that was kept last.
    copied: LogIndex,
    receiver: mpsc::Receiver<Item>,
    length: Arc<AtomicU64>,
    waiters: Waiters,
    publish: watch::Sender<Arc<Catalogue>>,
    publish_compaction_point: watch::Sender<Option<CompactionPoint>>,
    applied: Arc<AtomicU64>,
}

impl Applier {
    fn run(mut self) -> Result<(), StoreError> {
        let mut next = None;
        while let Some(item) = next.take().or_else(|| self.receive()) {
            match item {
                Item::Apply(index, data) => next = self.apply_batch(index, &data)?,
                Item::Skip(upto) => self.store.skip(upto),
                Item::Copy(other) if !other.descends_from(self.generation()) => {}
                Item::Copy(catalogue) => {
                    if generation::of(catalogue.applied.get()) > self.generation() {
                        let former: Arc<Catalogue> = self.publish.borrow().clone();
                        self.store.keep_former(former);
                    }
                    let catalogue = Arc::new(*catalogue);
                    self.store.keep_copy(Arc::clone(&catalogue));
                    self.copied = catalogue.applied;
                    let own = self.store.catalogue();
                    if own.cluster.is_none() || own.applied < self.copied {
                        self.publish.send_replace(catalogue);
                    }
                }
                Item::Fence(sender) => {
                    let _ = sender.send(());
                }
                Item::Stop(sender) => {
                    self.store.flush();
                    let _ = sender.send(());
                    return Ok(());
                }
            }
        }
        self.store.flush();
        Ok(())
    }

    /// The generation that this engine is in.
    fn generation(&self) -> u64 {
        generation::of(self.copied.max(self.publish.borrow().applied).get())
    }

    /// Waits for the next item, and meanwhile retries failed writes to the database.
    fn receive(&mut self) -> Option<Item> {
        loop {
            self.store.catch_up();
            match self.receiver.recv_timeout(RETRY_PAUSE) {
                Ok(item) => {
                    self.length.fetch_sub(1, Ordering::Relaxed);
                    return Some(item);
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => return None,
            }
        }
    }

    /// Applies this command and those queued after it, publishes the view once, and only then returns the results, so
    /// that a proposer sees its change in the view. Returns the first item that is not a command.
    fn apply_batch(&mut self, index: LogIndex, data: &Bytes) -> Result<Option<Item>, StoreError> {
        let mut verdicts = Vec::new();
        verdicts.extend(self.store.apply(index, data)?);
        let mut rest = None;
        for _ in 1..APPLY_BATCH_MAX {
            let Ok(item) = self.receiver.try_recv() else { break };
            self.length.fetch_sub(1, Ordering::Relaxed);
            match item {
                Item::Apply(index, data) => verdicts.extend(self.store.apply(index, &data)?),
                other => {
                    rest = Some(other);
                    break;
                }
            }
        }
        self.publish_compaction_point
            .send_replace(self.store.compaction_point());
        self.applied
            .store(self.store.catalogue().applied.get(), Ordering::Release);
        let own = self.store.catalogue();
        if own.cluster.is_some() && own.applied >= self.copied {
            self.publish.send_replace(Arc::new(own.clone()));
        }
        for applied in verdicts {
            if let Err(refusal) = &applied.verdict {
                tracing::debug!(request = applied.request, %refusal, "the catalogue refused a command of the log");
            }
            if let Some(waiter) = locked(&self.waiters).remove(&applied.request) {
                let _ = waiter.send(applied.verdict);
            }
        }
        Ok(rest)
    }
}
