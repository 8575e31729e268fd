//! INQUIRY and the vital product data pages (SPC-4, sections 6.6 and 7.8; SBC-3, section 6.6).
//!
//! Initiators recognise a disk and its paths by these identifiers, so they depend on the target's name and the stored type
//! alone, and must never change.

use bytes::BufMut;
use cairn_api::iscsi::Export;
use sha2::{Digest as _, Sha256};

use super::medium::ATOMIC_BYTES_MAX;
use super::provisioning::{UNMAP_RANGES_MAX, UNMAP_SECTORS_MAX, WRITE_SAME_SECTORS_MAX};
use super::step::{number, padded, with_length};
use super::{Request, Sense, Step};
use crate::limits::{BURST_BYTES_MAX, TRANSFER_BYTES_MAX};

pub(super) fn inquiry(request: &Request<'_>) -> Result<Step, Sense> {
    let mut data: Vec<u8> = match (request.cdb[1] & 3, request.cdb[2]) {
        (0, 0) => standard(request),
        (1, _) if !request.is_lun_0 => return Err(Sense::NO_SUCH_LUN),
        (1, code) => with_length(&[0, code], 2, &page(request, code)?),
        _ => return Err(Sense::INVALID_FIELD),
    };
    if !request.is_lun_0 {
        data[0] = 0x7f;
    }
    Ok(Step::data(data, request.field(3..5)))
}

fn standard(request: &Request<'_>) -> Vec<u8> {
    // With several portals, set TPGS (implicit ALUA) and MULTIP, both 0x10 in their byte. The third byte is CMDQUE.
    let multipath: u8 = if request.export.portals.is_empty() { 0 } else { 0x10 };
    let mut body: Vec<u8> = vec![multipath, multipath, 0x02];
    body.put_slice(b"CAIRN   VOLUME          0001");
    body.put_bytes(0, 22);
    // SAM-5, iSCSI, SPC-4, SBC-3.
    for standard in [0x00a0, 0x0960, 0x0460, 0x04c0] {
        body.put_u16(standard);
    }
    body.put_bytes(0, 30);
    with_length(&[0, 0, 0x06, 0x12], 1, &body)
}

/// A locally assigned NAA identifier.
pub(super) fn naa(target: &str) -> u64 {
    3 << 60 | number(&Sha256::digest(target)[..8]) >> 4
}

/// An NAA identifier of type 6 (IEEE Registered Extended), which Windows clusters require. The company id is a locally
/// administered one.
fn naa6(target: &str) -> Vec<u8> {
    let digest = Sha256::digest(target);
    [&[0x60, 0x2c, 0xa1, 0xe0 | digest[0] >> 4][..], &digest[1..13]].concat()
}

fn page(request: &Request<'_>, code: u8) -> Result<Vec<u8>, Sense> {
    Ok(match code {
        0x00 => vec![0x00, 0x80, 0x83, 0xb0, 0xb1, 0xb2],
        0x80 => format!("{:016x}", naa(&request.export.target)).into_bytes(),
        0x83 => identification(request.export, request.port),
        0xb0 => block_limits(),
        // The medium does not rotate.
        0xb1 => [&[0, 1][..], &[0; 58]].concat(),
        // UNMAP and both WRITE SAME commands unmap, unmapped sectors read as zeros, and the disk is thin.
        0xb2 => vec![0, 0xe4, 0x02, 0],
        _ => return Err(Sense::INVALID_FIELD),
    })
}

fn identification(export: &Export, port: u8) -> Vec<u8> {
    let target: &str = &export.target;
    let disk: Vec<u8> = match export.has_naa6 {
        true => naa6(target),
        false => naa(target).to_be_bytes().into(),
    };
    let designator = |code_set: u8, kind: u8, value: &[u8]| with_length(&[code_set, kind, 0], 1, value);
    [
        // Designators of the logical unit: NAA, and T10 vendor id.
        designator(0x01, 0x03, &disk),
        designator(0x02, 0x01, format!("CAIRN   {:016x}", naa(target)).as_bytes()),
        // Designators of the target port: relative port id, port group, and name.
        designator(0x51, 0x94, &[0, 0, 0, port]),
        designator(0x51, 0x95, &[0, 0, 0, port]),
        designator(0x53, 0x98, &padded(&format!("{target},t,0x{port:04x}"))),
        // The name of the target device.
        designator(0x53, 0xa8, &padded(target)),
    ]
    .concat()
}

fn block_limits() -> Vec<u8> {
    const BLOCK_SECTORS: u8 = 8;
    const ALIGNED_AT_ZERO: u32 = 1 << 31;
    // WSNZ (WRITE SAME needs a length), the maximum COMPARE AND WRITE length, and the optimal transfer granularity.
    let mut body: Vec<u8> = vec![1, 255, 0, BLOCK_SECTORS];
    let transfers: [u32; 3] = [TRANSFER_BYTES_MAX / 512, BURST_BYTES_MAX / 512, 0];
    let unmapping: [u32; 4] = [
        UNMAP_SECTORS_MAX,
        UNMAP_RANGES_MAX,
        BLOCK_SECTORS.into(),
        ALIGNED_AT_ZERO,
    ];
    body.extend(transfers.into_iter().chain(unmapping).flat_map(u32::to_be_bytes));
    body.put_u64(WRITE_SAME_SECTORS_MAX);
    body.put_u32(ATOMIC_BYTES_MAX / 512);
    body.resize(60, 0);
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_identifiers_of_a_target_never_change() {
        let first = |has_naa6: bool| -> String {
            let export = Export {
                target: "abc".to_owned(),
                has_naa6,
                ..Export::default()
            };
            let page: Vec<u8> = identification(&export, 1);
            Vec::from_iter(page[4..][..page[3].into()].iter().map(|byte| format!("{byte:02x}"))).concat()
        };
        assert_eq!(first(false), "3ba7816bf8f01cfe");
        assert_eq!(first(true), "602ca1eb7816bf8f01cfea414140de5d");
    }
}
