//! PERSISTENT RESERVE OUT: how each service action changes the reservation table, and which sessions are notified.

use super::table::{Kind, Nexus, Table};
use crate::limits::REGISTRATIONS_MAX;
use crate::scsi::step::{number, require};
use crate::scsi::{Outcome, Request, Sense, Step};

const REGISTER: u8 = 0;
const RESERVE: u8 = 1;
const RELEASE: u8 = 2;
const CLEAR: u8 = 3;
const PREEMPT_AND_ABORT: u8 = 5;
const REGISTER_IGNORING_KEY: u8 = 6;

/// The parameters of a PERSISTENT RESERVE OUT command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    action: u8,
    kind: Kind,
    key: u64,
    action_key: u64,
}

/// A unit attention for another session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Notice {
    pub(crate) nexus: Nexus,
    pub(crate) sense: Sense,
    /// Whether that session's tasks are aborted too (PREEMPT AND ABORT).
    pub(crate) aborts: bool,
}

pub(in crate::scsi) fn change(request: &Request<'_>) -> Result<Step, Sense> {
    const SPEC_I_PT: u8 = 0x08;
    const ALL_TG_PT: u8 = 0x04;
    let (action, kind): (u8, Kind) = (request.cdb[1] & 0x1f, Kind(request.cdb[2]));
    let is_for_one_port: bool =
        matches!(action, REGISTER | REGISTER_IGNORING_KEY) && !request.export.portals.is_empty();
    request.parameters(5..9, move |list| {
        let flags: u8 = list.get(20).copied().unwrap_or(0);
        if flags & SPEC_I_PT != 0 || (flags & ALL_TG_PT != 0 && is_for_one_port) {
            return Err(Sense::INVALID_PARAMETER);
        }
        if list.len() != 24 {
            return Err(Sense::PARAMETER_LENGTH);
        }
        let (key, action_key): (u64, u64) = (number(&list[..8]), number(&list[8..16]));
        Ok(Step::Change(Change {
            action,
            kind,
            key,
            action_key,
        }))
    })
}

impl Change {
    /// Applies the command from `nexus`. Returns the new table, and the unit attentions to raise once it is stored.
    pub(crate) fn apply(self, before: &Table, nexus: Nexus) -> Result<(Table, Vec<Notice>), Outcome> {
        let has_key: bool = match self.action {
            REGISTER_IGNORING_KEY => true,
            REGISTER => before.key_of(nexus).unwrap_or(0) == self.key,
            _ => before.key_of(nexus) == Some(self.key),
        };
        if !has_key {
            return Err(Outcome::ReservationConflict);
        }
        let mut table: Table = before.clone();
        match (self.action, before.held_by(nexus)) {
            (REGISTER | REGISTER_IGNORING_KEY, _) => self.register(&mut table, nexus)?,
            (RESERVE, _) if before.reservation.is_none() => self.reserve(&mut table, nexus)?,
            (RESERVE, held) if held != Some(self.kind) => return Err(Outcome::ReservationConflict),
            (RESERVE, _) | (RELEASE, None) => {}
            (RELEASE, Some(kind)) if kind == self.kind => table.reservation = None,
            (RELEASE, _) => return Err(Sense::INVALID_RELEASE.into()),
            (CLEAR, _) => table = Table::default(),
            _ => self.preempt(&mut table, nexus)?,
        }
        table.generation = before
            .generation
            .wrapping_add((!matches!(self.action, RESERVE | RELEASE)).into());
        let others = before.registrations.iter().filter(|(other, _)| *other != nexus);
        let notices: Vec<Notice> = others
            .filter_map(|(other, _)| self.notice(before, &table, *other))
            .collect();
        Ok((table, notices))
    }

    fn reserve(self, table: &mut Table, nexus: Nexus) -> Result<(), Sense> {
        table.reservation = Some((self.kind, nexus));
        require(self.kind.is_valid())
    }

    fn register(self, table: &mut Table, nexus: Nexus) -> Result<(), Sense> {
        match (
            table.registrations.iter().position(|(own, _)| *own == nexus),
            self.action_key,
        ) {
            (None, 0) => {}
            (None, _) if table.registrations.len() >= REGISTRATIONS_MAX => return Err(Sense::TOO_MANY_REGISTRATIONS),
            (None, key) => table.registrations.push((nexus, key)),
            (Some(index), 0) => {
                table.registrations.remove(index);
                if !table
                    .registrations
                    .iter()
                    .any(|(other, _)| table.held_by(*other).is_some())
                {
                    table.reservation = None;
                }
            }
            (Some(index), key) => table.registrations[index].1 = key,
        }
        Ok(())
    }

    /// Removes the other registrations with the key, and takes the reservation if that is the holder's key.
    fn preempt(self, table: &mut Table, nexus: Nexus) -> Result<(), Outcome> {
        let takes_reservation: bool = table
            .reservation
            .is_some_and(|(kind, holder)| match kind.is_held_by_all() {
                true => self.action_key == 0,
                false => table.key_of(holder) == Some(self.action_key),
            });
        if takes_reservation {
            self.reserve(table, nexus)?;
        } else if self.action_key == 0 {
            return Err(Sense::INVALID_PARAMETER.into());
        } else if !table.registrations.iter().any(|(_, key)| *key == self.action_key) {
            return Err(Outcome::ReservationConflict);
        }
        table
            .registrations
            .retain(|(own, key)| *own == nexus || ![0, *key].contains(&self.action_key));
        Ok(())
    }

    fn notice(self, before: &Table, after: &Table, nexus: Nexus) -> Option<Notice> {
        let is_removed: bool = after.key_of(nexus).is_none();
        let sense: Sense = match (before.reservation, after.reservation) {
            _ if self.action == CLEAR => Sense::RESERVATIONS_PREEMPTED,
            _ if is_removed => Sense::REGISTRATIONS_PREEMPTED,
            (Some((old, _)), None) if old.admits_registrants() => Sense::RESERVATIONS_RELEASED,
            (Some((old, _)), Some((new, _))) if old != new => Sense::RESERVATIONS_RELEASED,
            _ => return None,
        };
        let aborts: bool = is_removed && self.action == PREEMPT_AND_ABORT;
        Some(Notice { nexus, sense, aborts })
    }
}
