//! A store in memory whose clients are threads. One runs at a time, and the seed says at each request who goes on and whether the client dies.
//! The request of one that dies is lost, carried out, or carried out much later; others may be repeated.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use cairn_history::rng::Rng;

use crate::collect::Collection;
use crate::format::{Id, Manifest, RecoveryKey, RepositoryKey, TOMBSTONE};
use crate::mutation::{Mutation, SEEDED};
use crate::store::{Object, Span};
use crate::{Error, IdleCheck, Pending, Repository, Result, Store};

fn key() -> RepositoryKey {
    RepositoryKey::new([1; 32])
}

#[derive(Clone)]
enum Write {
    Create(String, Bytes, u64),
    Delete(String),
    Lock(String, u64),
}

pub(super) struct State {
    pub(super) rng: Rng,
    /// Content, and until when it is locked.
    pub(super) objects: BTreeMap<String, (Bytes, u64)>,
    pub(super) manifests: BTreeMap<String, Manifest>,
    /// Counts requests.
    pub(super) now: u64,
    /// The store's time, and that of each object.
    pub(super) clock_unix_s: u64,
    written: BTreeMap<String, u64>,
    /// New objects are locked until then.
    pub(super) default_lock: u64,
    /// Writes of keys that begin so are acknowledged and lost, so many times.
    pub(super) losing: (&'static str, usize),
    /// Writes of keys that begin so arrive with a wrong bit, so many times.
    pub(super) flipping: (&'static str, usize),
    /// Reads of keys that begin so find nothing, so many times.
    pub(super) spoiling: (&'static str, usize),
    /// Listings of this folder are empty.
    pub(super) unlisted: Option<&'static str>,
    /// How often `damaged/` was listed.
    pub(super) note_listings: usize,
    pub(super) running: Vec<usize>,
    /// Of each client, how many more requests it makes before it dies.
    pub(super) lives: BTreeMap<usize, u64>,
    pub(super) violations: Vec<String>,
    turn: usize,
    switch_percent: u64,
    late: Vec<Write>,
}

fn strikes((prefix, times): &mut (&str, usize), key: &str) -> bool {
    let strikes: bool = *times > 0 && key.starts_with(*prefix);
    *times -= usize::from(strikes);
    strikes
}

impl State {
    fn apply(&mut self, write: Write) -> Result<bool> {
        match write {
            Write::Create(name, ..) if self.objects.contains_key(&name) => return Ok(false),
            Write::Create(name, ..) if strikes(&mut self.losing, &name) => {}
            Write::Create(name, content, lock) if content != TOMBSTONE && strikes(&mut self.flipping, &name) => {
                self.objects
                    .insert(name, ([&[content[0] ^ 1], &content[1..]].concat().into(), lock));
            }
            Write::Create(name, content, lock) => {
                if name.starts_with("backups/") && content != TOMBSTONE {
                    let manifest: Manifest = serde_json::from_slice(&key().open(&name, &content)?).unwrap();
                    let unsafe_keys = manifest
                        .keys()
                        .filter(|needed| self.objects.get(needed).is_none_or(|(_, until)| *until < lock));
                    self.violations.extend(
                        unsafe_keys.map(|needed| format!("{name} is committed, and {needed} is missing or not locked")),
                    );
                    self.manifests.insert(name.clone(), manifest);
                }
                self.written.insert(name.clone(), self.clock_unix_s);
                self.objects.insert(name, (content, lock.max(self.default_lock)));
            }
            Write::Delete(name) if self.objects.get(&name).is_some_and(|(_, until)| *until > self.now) => {
                return Err(Error::Locked(name));
            }
            Write::Delete(name) => {
                self.objects.remove(&name);
                self.manifests.remove(&name);
                let users = self
                    .manifests
                    .iter()
                    .filter(|(_, manifest)| manifest.keys().any(|needed| needed == name));
                self.violations
                    .extend(users.map(|(user, _)| format!("{name} is deleted, and {user} needs it")));
            }
            Write::Lock(name, until) => {
                let (_, lock) = self.objects.get_mut(&name).ok_or_else(|| Error::missing(&name))?;
                *lock = until.max(*lock);
            }
        }
        Ok(true)
    }

    /// False if there is none.
    pub(super) fn land_late_request(&mut self) -> bool {
        self.late.pop().map(|write| self.apply(write)).is_some()
    }

    fn pass_turn(&mut self) {
        let index: usize = self.rng.pick(self.running.len().max(1));
        self.turn = self.running.get(index).copied().unwrap_or(0);
    }
}

pub(super) struct World {
    state: Mutex<State>,
    changed: Condvar,
}

impl World {
    /// With an empty repository, and client 0 alone.
    pub(super) fn new(seed: u64) -> Arc<Self> {
        let mut rng = Rng::new(seed);
        let state = State {
            switch_percent: [2, 5, 10, 30][rng.pick(4)],
            rng,
            objects: BTreeMap::new(),
            manifests: BTreeMap::new(),
            now: 1,
            clock_unix_s: 1,
            written: BTreeMap::new(),
            default_lock: 0,
            losing: ("", 0),
            flipping: ("", 0),
            spoiling: ("", 0),
            unlisted: None,
            note_listings: 0,
            running: Vec::new(),
            lives: BTreeMap::new(),
            violations: Vec::new(),
            turn: 0,
            late: Vec::new(),
        };
        let world = Arc::new(Self {
            state: Mutex::new(state),
            changed: Condvar::new(),
        });
        Repository::create(world.repository(0).store, key(), &RecoveryKey::new([2; 32])).unwrap();
        world
    }

    pub(super) fn repository(self: &Arc<Self>, client: usize) -> Repository {
        Repository {
            store: Arc::new(Client(Arc::clone(self), client)),
            key: key(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn new_id(&self) -> Id {
        Id(u128::from(self.state().rng.draw()).to_le_bytes())
    }

    pub(super) fn collection(&self, limit_s: u64, forgets_missing: bool) -> Collection {
        Collection {
            idle_check: IdleCheck {
                id: self.new_id(),
                limit_s,
            },
            forgets_missing,
        }
    }

    /// Runs `work` for each client on a thread of its own, and returns whether none has panicked.
    pub(super) fn run(&self, clients: usize, mutation: Option<Mutation>, work: &(dyn Fn(usize) + Sync)) -> bool {
        self.state().running = (0..clients).collect();
        let live = |client: usize| {
            SEEDED.set(mutation);
            drop(self.await_turn(client));
            let ended = catch_unwind(AssertUnwindSafe(|| work(client)));
            self.leave(client);
            ended.is_ok()
        };
        std::thread::scope(|scope| {
            let threads = Vec::from_iter((0..clients).map(|client| scope.spawn(move || live(client))));
            threads.into_iter().all(|thread| thread.join().unwrap())
        })
    }

    fn await_turn(&self, client: usize) -> MutexGuard<'_, State> {
        self.changed
            .wait_while(self.state(), |state| state.turn != client)
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn leave(&self, client: usize) {
        let mut state = self.state();
        state.running.retain(|other| *other != client);
        state.lives.remove(&client);
        state.pass_turn();
        self.changed.notify_all();
    }
}

#[derive(Clone)]
struct Client(Arc<World>, usize);

impl Client {
    fn step(&self, write: Option<&Write>) -> Result<MutexGuard<'_, State>> {
        let mut state = self.0.state();
        // More often before a write: that is where a pause does harm.
        let percent: u64 = state.switch_percent * if write.is_some() { 3 } else { 1 };
        if state.rng.chance(percent) {
            state.pass_turn();
            self.0.changed.notify_all();
        }
        drop(state);
        let mut state = self.0.await_turn(self.1);
        state.now += 1;
        if state.rng.chance(1) {
            state.land_late_request();
        }
        let life: &mut u64 = state.lives.entry(self.1).or_insert(u64::MAX);
        match (
            std::mem::replace(life, life.saturating_sub(1)),
            write,
            state.rng.below(3),
        ) {
            (2.., ..) => return Ok(state),
            (1, Some(write), 0) => drop(state.apply(write.clone())),
            (1, Some(write), 1) => state.late.push(write.clone()),
            _ => {}
        }
        Err(Error::Unavailable("killed".to_owned()))
    }

    /// It happens at once, or when it is waited for.
    fn write(&self, write: Write) -> Pending<bool> {
        let (client, is_prompt): (Self, bool) = (self.clone(), self.0.state().rng.chance(50));
        let request = move || {
            let mut state = client.step(Some(&write))?;
            if state.rng.chance(5) {
                state.apply(write.clone())?;
            }
            state.apply(write)
        };
        if !is_prompt {
            return Pending::new(request);
        }
        let result: Result<bool> = request();
        Pending::new(|| result)
    }
}

impl Store for Client {
    fn location(&self) -> String {
        "the simulated store".to_owned()
    }

    fn create(&self, key: &str, content: Bytes, lock: Option<u64>) -> Pending<bool> {
        self.write(Write::Create(key.to_owned(), content, lock.unwrap_or(0)))
    }

    fn read(&self, key: &str, span: Span) -> Pending<Option<Bytes>> {
        let part = |(content, _): &(Bytes, u64)| {
            let range = span.within(content.len() as u64);
            content.slice(usize::try_from(range.start).unwrap()..usize::try_from(range.end).unwrap())
        };
        let result: Result<Option<Bytes>> = self.step(None).map(|mut state| {
            let is_spoilt: bool = strikes(&mut state.spoiling, key);
            state.objects.get(key).map(part).filter(|_| !is_spoilt)
        });
        Pending::new(|| result)
    }

    /// In pages, between which anything may happen.
    fn list(&self, folder: &str, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<()> {
        self.0.state().note_listings += usize::from(folder == "damaged/");
        let mut from: String = folder.to_owned();
        loop {
            let state = self.step(None)?;
            let page = state
                .objects
                .range(from..)
                .take_while(|(key, _)| key.starts_with(folder))
                .filter(|(key, _)| state.unlisted.is_none_or(|hidden| !key.starts_with(hidden)))
                .take(12);
            let page: Vec<Object> = page
                .map(|(key, (content, _))| Object {
                    key: key.clone(),
                    bytes: content.len() as u64,
                    written_unix_s: state.written.get(key).copied().unwrap_or(1),
                    is_archived: false,
                })
                .collect();
            drop(state);
            page.iter().cloned().try_for_each(&mut *visit)?;
            let Some(last) = page.get(11) else { return Ok(()) };
            from = format!("{}\0", last.key);
        }
    }

    fn delete(&self, key: &str) -> Pending<()> {
        let request: Pending<bool> = self.write(Write::Delete(key.to_owned()));
        Pending::new(|| request.wait().map(|_| ()))
    }

    fn lock(&self, key: &str, until: u64) -> Pending<()> {
        let request: Pending<bool> = self.write(Write::Lock(key.to_owned(), until));
        Pending::new(|| request.wait().map(|_| ()))
    }
}
