//! The registrations and the reservation, whom they admit, and how they are stored.
//!
//! The stored form is big-endian: version 1, the export's id (8 bytes), the generation (4), the type (1; 0 for none) and the holder's
//! index (1). Each registration follows as its key (8), the CRC32C of the initiator's name (4), the ISID (6) and the target port (1).

use bytes::{Buf, BufMut};
use cairn_api::block::RESERVATIONS_BYTES_MAX;

use crate::limits::REGISTRATIONS_MAX;
use crate::scsi::Class;

const VERSION: u8 = 1;
const HEAD_BYTES: usize = 15;
const REGISTRATION_BYTES: usize = 19;
const _: () = assert!(HEAD_BYTES + REGISTRATIONS_MAX * REGISTRATION_BYTES <= RESERVATIONS_BYTES_MAX);

/// An I_T nexus: an initiator port and a target port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Nexus {
    pub(super) name: u32,
    pub(super) isid: [u8; 6],
    pub(super) port: u8,
}

impl Nexus {
    pub(crate) fn new(initiator: &str, isid: [u8; 6], port: u8) -> Self {
        let name: u32 = crc32c::crc32c(initiator.as_bytes());
        Self { name, isid, port }
    }
}

/// A reservation's type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Kind(pub(super) u8);

impl Kind {
    pub(super) const fn is_valid(self) -> bool {
        matches!(self.0, 1 | 3 | 5..=8)
    }

    pub(super) const fn admits_registrants(self) -> bool {
        self.0 >= 5
    }

    pub(super) const fn is_held_by_all(self) -> bool {
        self.0 >= 7
    }

    const fn excludes_readers(self) -> bool {
        matches!(self.0, 3 | 6 | 8)
    }
}

/// The persistent reservation state of a volume: its registrants with their keys, and the current reservation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Table {
    pub(super) generation: u32,
    pub(super) registrations: Vec<(Nexus, u64)>,
    /// The reservation's type and holder. The holder is ignored for the all-registrants types.
    pub(super) reservation: Option<(Kind, Nexus)>,
}

impl Table {
    pub(crate) const fn has_registrations(&self) -> bool {
        !self.registrations.is_empty()
    }

    pub(super) fn key_of(&self, nexus: Nexus) -> Option<u64> {
        self.registrations
            .iter()
            .find(|(own, _)| *own == nexus)
            .map(|(_, key)| *key)
    }

    /// The reservation's type, if this registrant holds it.
    pub(super) fn held_by(&self, nexus: Nexus) -> Option<Kind> {
        let (kind, holder) = self.reservation?;
        (kind.is_held_by_all() || holder == nexus).then_some(kind)
    }

    /// Whether there is a reservation under which this nexus may write.
    pub(crate) fn is_reserved_for(&self, nexus: Nexus) -> bool {
        self.reservation
            .is_some_and(|(kind, holder)| match kind.admits_registrants() {
                true => self.key_of(nexus).is_some(),
                false => holder == nexus,
            })
    }

    pub(crate) fn admits(&self, nexus: Nexus, class: Class) -> bool {
        self.reservation.is_none_or(|(kind, _)| {
            let restricted: Class = if kind.excludes_readers() {
                Class::Read
            } else {
                Class::Write
            };
            class < restricted || self.is_reserved_for(nexus)
        })
    }

    pub(crate) fn encode(&self, export: u64) -> Vec<u8> {
        let mut bytes: Vec<u8> = vec![VERSION];
        bytes.put_u64(export);
        bytes.put_u32(self.generation);
        bytes.put_u8(self.reservation.map_or(0, |(kind, _)| kind.0));
        let holder: Option<usize> = self
            .registrations
            .iter()
            .position(|(nexus, _)| self.held_by(*nexus).is_some());
        bytes.put_uint(holder.unwrap_or(0) as u64, 1);
        for (nexus, key) in &self.registrations {
            bytes.put_u64(*key);
            bytes.put_u32(nexus.name);
            bytes.put_slice(&nexus.isid);
            bytes.put_u8(nexus.port);
        }
        bytes
    }

    /// Decodes a stored table. One that was stored for another export counts as empty. `None` if the bytes are not
    /// understood.
    pub(crate) fn decode(bytes: &[u8], export: u64) -> Option<Self> {
        let Some((mut head, rest)) = bytes.split_at_checked(HEAD_BYTES) else {
            return bytes.is_empty().then(Self::default);
        };
        if head.get_u8() != VERSION || rest.len() % REGISTRATION_BYTES != 0 {
            return None;
        }
        if head.get_u64() != export {
            return Some(Self::default());
        }
        let registration = |mut bytes: &[u8]| -> (Nexus, u64) {
            let (key, name): (u64, u32) = (bytes.get_u64(), bytes.get_u32());
            let isid: [u8; 6] = std::array::from_fn(|index| bytes[index]);
            let port: u8 = bytes[6];
            (Nexus { name, isid, port }, key)
        };
        let registrations: Vec<(Nexus, u64)> = rest
            .as_chunks::<REGISTRATION_BYTES>()
            .0
            .iter()
            .map(|bytes| registration(bytes))
            .collect();
        Some(Self {
            generation: head.get_u32(),
            reservation: match head.get_u8() {
                0 => None,
                kind => Some((Kind(kind), registrations.get(usize::from(head.get_u8()))?.0)),
            },
            registrations,
        })
    }
}
