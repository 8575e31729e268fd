//! PERSISTENT RESERVE IN. It reads the table from the volume, so that an engine that was replaced cannot confirm a lost reservation.

use bytes::BufMut;
use cairn_api::block::BlockOp;

use super::table::{Kind, Nexus, Table};
use crate::scsi::step::{padded, with_length};
use crate::scsi::{Request, Sense, Step, bytes_of};
use crate::wire::text::hex;

const READ_KEYS: u8 = 0;
const READ_RESERVATION: u8 = 1;
const REPORT_CAPABILITIES: u8 = 2;

pub(in crate::scsi) fn report(request: &Request<'_>) -> Result<Step, Sense> {
    let (action, allocation, export): (u8, u64, u64) = (request.cdb[1] & 0x1f, request.field(7..9), request.export.id);
    if action == REPORT_CAPABILITIES {
        // Compatible handling of RESERVE, persistence through power loss, and all six types.
        return Ok(Step::data(vec![0, 8, 0x11, 0x81, 0xea, 0x01, 0, 0], allocation));
    }
    let names: Vec<String> = [request.export.initiators.clone(), (request.initiators)()].concat();
    Ok(Step::io(BlockOp::Reservations { replace: None }, move |reply| {
        let table = Table::decode(&bytes_of(&reply), export).ok_or(Sense::INTERNAL_FAILURE)?;
        let registrations = table.registrations.iter();
        let body: Vec<u8> = match action {
            READ_KEYS => registrations.flat_map(|(_, key)| key.to_be_bytes()).collect(),
            READ_RESERVATION => table.reservation.map_or_else(Vec::new, |(kind, holder)| {
                let key: u64 = table.key_of(holder).filter(|_| !kind.is_held_by_all()).unwrap_or(0);
                [key.to_be_bytes(), [0, 0, 0, 0, 0, kind.0, 0, 0]].concat()
            }),
            _ => registrations
                .flat_map(|(nexus, key)| full_status(*nexus, *key, table.held_by(*nexus), &names))
                .collect(),
        };
        Ok(Step::data(
            with_length(&table.generation.to_be_bytes(), 4, &body),
            allocation,
        ))
    }))
}

/// One descriptor of READ FULL STATUS. The table stores only a hash of each initiator's name. An initiator that is
/// neither listed in the export nor logged in is reported by that hash.
fn full_status(nexus: Nexus, key: u64, held: Option<Kind>, names: &[String]) -> Vec<u8> {
    let known: Option<&String> = names
        .iter()
        .find(|name| Nexus::new(name, nexus.isid, nexus.port) == nexus);
    let name: String = known.cloned().unwrap_or_else(|| format!("eui.{:016x}", nexus.name));
    let transport: Vec<u8> = with_length(&[0x45, 0], 2, &padded(&format!("{name},i,{}", hex(&nexus.isid))));
    let mut head: Vec<u8> = key.to_be_bytes().into();
    head.put_slice(&[0, 0, 0, 0, held.is_some().into(), held.map_or(0, |kind| kind.0)]);
    head.put_uint(nexus.port.into(), 6);
    with_length(&head, 4, &transport)
}
