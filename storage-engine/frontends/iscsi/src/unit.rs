//! The logical unit: what all sessions of one volume share, for as long as this engine serves it without a break.
//!
//! # Why a preempted initiator cannot write
//! All sessions run on one disk's thread. Each checks the reservations at the moment that it hands an operation to the gateway. While a
//! new table is being stored, no session hands over any. The gateway orders the table behind all earlier writes, also those that
//! wait for a QoS limit. So a write either completes before PERSISTENT RESERVE OUT does, or is checked against the new table.
//!
//! The same order makes a read of the table a barrier. It is read again when a session is replaced, when one ends with writes in flight,
//! and after RESERVE, so that no command overtakes those writes. Other logins and logouts hold up nobody.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_api::iscsi::Export;

use crate::Established;
use crate::limits::SESSIONS_MAX;
use crate::scsi::reservations::{Nexus, Table};
use crate::scsi::{Class, Outcome, Sense};

/// The cached copy of the volume's persistent reservations.
pub(crate) enum Reservations {
    Unknown,
    /// The session with this number is loading or storing the reservation table.
    InTransit(u64),
    Known(Table),
}

/// The unit's record of one session. A session closes when it finds its record removed.
pub(crate) struct Member {
    pub(crate) nexus: Nexus,
    pub(crate) initiator: String,
    port: u8,
    pub(crate) attentions: VecDeque<Sense>,
    /// Whether another session has aborted this session's tasks.
    pub(crate) is_aborted: bool,
    /// Whether the session holds a legacy reservation: it has sent RESERVE, and no RELEASE.
    pub(crate) is_reserving: bool,
    /// For how many ticks the session has waited for the volume without any reply.
    pub(crate) stalled_ticks: u64,
}

impl Member {
    pub(crate) fn notify(&mut self, sense: Sense) {
        if !self.attentions.contains(&sense) {
            self.attentions.push_back(sense);
        }
    }
}

pub(crate) struct State {
    pub(crate) export: Arc<Export>,
    pub(crate) reservations: Reservations,
    pub(crate) members: BTreeMap<u64, Member>,
    pub(crate) ticks: u64,
    /// The tick by which any session last had a reply from the volume.
    pub(crate) replied_at: u64,
    member_last: u64,
    is_retired: bool,
}

impl State {
    /// Makes later commands wait for all writes in flight, by forcing a reload of the reservation table. A table that
    /// is being loaded or stored has that effect already.
    fn barrier(&mut self) {
        if matches!(self.reservations, Reservations::Known(_)) {
            self.reservations = Reservations::Unknown;
        }
    }

    /// Closes the selected sessions. They notice only later and may have writes in flight, so a barrier follows.
    pub(crate) fn expel(&mut self, is_selected: impl Fn(&Member) -> bool) {
        if self.members.values().any(&is_selected) {
            self.members.retain(|_, member| !is_selected(member));
            self.barrier();
        }
    }

    /// Whether the reservations let a session run a command. `None` while they are not known.
    pub(crate) fn admits(&self, nexus: Nexus, class: Class) -> Option<bool> {
        let is_excluded = || {
            self.members
                .values()
                .any(|member| member.is_reserving && member.nexus != nexus)
        };
        match &self.reservations {
            _ if class == Class::Always => Some(true),
            Reservations::Known(table) => {
                Some(class == Class::Release || (table.admits(nexus, class) && !is_excluded()))
            }
            Reservations::Unknown | Reservations::InTransit(_) => None,
        }
    }

    /// Handles legacy RESERVE and RELEASE. Persistent reservations take precedence over them (SPC-4, section 5.12.3).
    pub(crate) fn reserve(&mut self, session: u64, is_reserving: bool) -> Outcome {
        match (&self.reservations, self.members.get_mut(&session)) {
            (Reservations::Known(table), Some(member)) if !table.has_registrations() => {
                member.is_reserving = is_reserving;
            }
            (Reservations::Known(table), Some(member)) if table.is_reserved_for(member.nexus) => {}
            _ => return Outcome::ReservationConflict,
        }
        self.barrier();
        Outcome::Good(Vec::new())
    }
}

/// A SCSI logical unit: the state that all sessions of one volume share.
pub struct Unit {
    pub(crate) active_port: u8,
    state: Mutex<State>,
    /// Incremented on each change that sessions must react to, so that they can detect one without taking the lock.
    version: AtomicU64,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl Unit {
    /// Creates a unit. `active_port` is this engine's target port. `wake` must schedule a call of every session's
    /// `take_requests`, and must not call it directly.
    pub fn new(export: Export, active_port: u8, wake: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        let state = State {
            export: Arc::new(export),
            reservations: Reservations::Unknown,
            members: BTreeMap::new(),
            ticks: 0,
            replied_at: 0,
            member_last: 0,
            is_retired: false,
        };
        Arc::new(Self {
            active_port,
            state: Mutex::new(state),
            version: AtomicU64::new(1),
            wake: Box::new(wake),
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Changes the state, and wakes the sessions.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state: MutexGuard<'_, State> = self.state();
        let result: T = change(&mut state);
        self.version.fetch_add(1, Ordering::Release);
        drop(state);
        (self.wake)();
        result
    }

    /// Adds a session. It replaces an earlier one of the same nexus (session reinstatement).
    pub(crate) fn join(&self, login: &Established, nexus: Nexus) -> Option<u64> {
        self.change(|state| {
            state.expel(|member| member.nexus == nexus);
            if state.is_retired || state.members.len() >= SESSIONS_MAX {
                return None;
            }
            let member = Member {
                nexus,
                initiator: login.initiator.clone(),
                port: login.port,
                // It also makes the initiator read the ALUA states again.
                attentions: [Sense::POWER_ON].into(),
                is_aborted: false,
                is_reserving: false,
                stalled_ticks: 0,
            };
            state.member_last += 1;
            state.members.insert(state.member_last, member);
            Some(state.member_last)
        })
    }

    pub(crate) fn leave(&self, session: u64, was_writing: bool) {
        self.change(|state| {
            state.members.remove(&session);
            if was_writing {
                state.barrier();
            }
            if matches!(state.reservations, Reservations::InTransit(owner) if owner == session) {
                state.reservations = Reservations::Unknown;
            }
        });
    }

    /// Advances the clock; call it every [`crate::limits::TICK`]. Returns for how many ticks the volume has been
    /// stalled: a session has waited, and no session has had a reply. One waiting session is not enough, since under a
    /// QoS limit it may queue behind the others for long.
    pub fn tick(&self) -> u64 {
        self.change(|state| {
            state.ticks += 1;
            let longest: Option<u64> = state.members.values().map(|member| member.stalled_ticks).max();
            longest.unwrap_or(0).min(state.ticks - state.replied_at)
        })
    }

    /// Takes the export's current settings, and closes the sessions of initiators that it no longer admits. All sessions end with
    /// the CHAP secret under which they have logged in.
    pub fn update(&self, export: &Export) {
        if *self.state().export != *export {
            self.change(|state| {
                let has_new_secret: bool = state.export.chap != export.chap;
                state.export = Arc::new(export.clone());
                state.expel(|member| has_new_secret || !export.admits(&member.initiator));
            });
        }
    }

    /// The initiator and the port of each session.
    pub fn sessions(&self) -> Vec<(String, u8)> {
        let session = |member: &Member| (member.initiator.clone(), member.port);
        self.state().members.values().map(session).collect()
    }

    /// Closes all sessions, and admits no more: this engine no longer serves the volume.
    pub fn retire(&self) {
        self.change(|state| {
            state.is_retired = true;
            state.members.clear();
        });
    }

    /// Whether [`Self::retire`] was called, as a session does when it finds that the volume's attachment is lost.
    pub fn is_retired(&self) -> bool {
        self.state().is_retired
    }
}
