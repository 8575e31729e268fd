//! Protobuf encoding of [`TenancyCommand`]. Some of them wrap another command.

use cairn_api::ids::GroupId;

use crate::codec::commands::{self, create_from_wire, planned_from_wire, planned_to_wire};
use crate::codec::maintenance::{policy_from_wire, policy_to_wire};
use crate::codec::wire::tenancy::Kind;
use crate::codec::{CodecError, place_to_wire, places_from_wire, wire};
use crate::command::{Sleep, TenancyCommand};

pub(super) fn command_to_wire(command: TenancyCommand) -> wire::Tenancy {
    let (group, kind): (GroupId, Kind) = match command {
        TenancyCommand::Create(create, policy) => {
            let volume: Option<wire::CreateVolume> = match commands::command_to_wire(create) {
                wire::command::Kind::CreateVolume(volume) => Some(volume),
                _ => None,
            };
            (
                GroupId(0),
                Kind::Create(wire::Creation {
                    volume,
                    policy: policy_to_wire(*policy),
                }),
            )
        }
        TenancyCommand::SetTerms(group, from, to) => (
            group,
            Kind::SetTerms(wire::TermsChange {
                from: Some(from),
                to: Some(to),
            }),
        ),
        TenancyCommand::SetQuota(tenant, quota) => (GroupId(0), Kind::SetQuota(wire::QuotaChange { tenant, quota })),
        TenancyCommand::Sample(sample) => (GroupId(0), Kind::Sample(sample)),
        TenancyCommand::ReportBackups(report) => (GroupId(0), Kind::ReportBackups(report)),
        TenancyCommand::SetCold(group, is_cold) => (group, Kind::SetCold(is_cold)),
        TenancyCommand::BeginSleep(group, attempt) => (group, Kind::BeginSleep(attempt)),
        TenancyCommand::Sleep(group, sleep) => (group, Kind::Sleep(sleep_to_wire(sleep))),
        TenancyCommand::Wake(group) => (group, Kind::Wake(true)),
    };
    wire::Tenancy {
        group: group.get(),
        kind: Some(kind),
    }
}

fn sleep_to_wire(sleep: Sleep) -> wire::Sleep {
    wire::Sleep {
        attempt: sleep.attempt,
        backup_name: sleep.backup.0,
        backup: sleep.backup.1,
        restore_bytes: sleep.restore_bytes,
        keeps_provenance: sleep.keeps_provenance,
        encryption: sleep.encryption.map(planned_to_wire),
        places: sleep.places.into_iter().map(place_to_wire).collect(),
    }
}

pub(super) fn command_from_wire(message: wire::Tenancy) -> Result<TenancyCommand, CodecError> {
    let group = GroupId(message.group);
    Ok(match message.kind.ok_or(CodecError::UnknownKind)? {
        Kind::Create(create) => TenancyCommand::Create(
            create_from_wire(create.volume.ok_or(CodecError::Field("volume"))?)?,
            policy_from_wire(create.policy)?.into(),
        ),
        Kind::SetTerms(change) => {
            TenancyCommand::SetTerms(group, change.from.unwrap_or_default(), change.to.unwrap_or_default())
        }
        Kind::SetQuota(change) => TenancyCommand::SetQuota(change.tenant, change.quota),
        Kind::Sample(sample) => TenancyCommand::Sample(sample),
        Kind::ReportBackups(report) => TenancyCommand::ReportBackups(report),
        Kind::SetCold(is_cold) => TenancyCommand::SetCold(group, is_cold),
        Kind::BeginSleep(attempt) => TenancyCommand::BeginSleep(group, attempt),
        Kind::Sleep(sleep) => TenancyCommand::Sleep(
            group,
            Sleep {
                attempt: sleep.attempt,
                backup: (sleep.backup_name, sleep.backup),
                restore_bytes: sleep.restore_bytes,
                keeps_provenance: sleep.keeps_provenance,
                encryption: sleep.encryption.map(planned_from_wire).transpose()?,
                places: places_from_wire(&sleep.places)?,
            },
        ),
        Kind::Wake(_) => TenancyCommand::Wake(group),
    })
}
