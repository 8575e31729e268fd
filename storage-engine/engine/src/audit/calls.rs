//! Decodes the request of a mutating call for the audit log.

use cairn_api::control as api;
use prost::Message;
use serde::Serialize;
use serde_json::Value;

/// The request as JSON, without fields that have their default. `None` if the call is unknown or does not decode.
pub(super) fn asked(call: &str, message: &[u8]) -> Option<Value> {
    match call {
        "AddDisk" => to_json::<api::AddDiskRequest>(message),
        "AttachReader" | "AttachVolume" | "ShareVolume" => to_json::<api::AttachVolumeRequest>(message),
        "CancelRevert" => to_json::<api::CancelRevertRequest>(message),
        "CreateJoinToken" => to_json::<api::CreateJoinTokenRequest>(message),
        "CreatePoint" => to_json::<api::CreatePointRequest>(message),
        "CreateSnapshot" | "KeepPoint" => to_json::<api::CreateSnapshotRequest>(message),
        "CreateSnapshotsTogether" => to_json::<api::CreateSnapshotsTogetherRequest>(message),
        "CreateVolume" => to_json::<api::CreateVolumeRequest>(message),
        "DeleteSnapshot" => to_json::<api::DeleteSnapshotRequest>(message),
        "DeleteVolume" | "BinVolume" => to_json::<api::DeleteVolumeRequest>(message),
        "DetachVolume" => to_json::<api::DetachVolumeRequest>(message),
        "DrainNode" => to_json::<api::DrainNodeRequest>(message),
        "EmptyBin" => to_json::<api::BinEntries>(message),
        "ExportVolume" => {
            let mut request: api::ExportVolumeRequest = Message::decode(message).ok()?;
            request
                .chap
                .iter_mut()
                .chain(&mut request.mutual_chap)
                .for_each(|chap| chap.secret.clear());
            to_json::<api::ExportVolumeRequest>(&request.encode_to_vec())
        }
        "FenceMount" => to_json::<api::FenceMountRequest>(message),
        "InitCluster" => to_json::<api::InitClusterRequest>(message),
        "JoinCluster" => to_json::<api::JoinClusterRequest>(message),
        "LimitVolume" => to_json::<api::LimitVolumeRequest>(message),
        "LocateNode" => to_json::<api::LocateNodeRequest>(message),
        "MarkLost" => to_json::<api::MarkLostRequest>(message),
        "MoveVolume" => to_json::<api::MoveVolumeRequest>(message),
        "ProtectVolume" => to_json::<api::ProtectVolumeRequest>(message),
        "ReportBackups" => to_json::<api::ReportBackupsRequest>(message),
        "LeaveCopy" => to_json::<api::LeaveCopyRequest>(message),
        "ReportProblems" => to_json::<api::ReportProblemsRequest>(message),
        "SetQuota" => to_json::<api::SetQuotaRequest>(message),
        "SetRebuilds" => to_json::<api::SetRebuildsRequest>(message),
        "SetTerms" => to_json::<api::SetTermsRequest>(message),
        "SleepVolume" => to_json::<api::SleepVolumeRequest>(message),
        "WakeVolume" => to_json::<api::GetVolumeRequest>(message),
        "RemoveDisk" => to_json::<api::RemoveDiskRequest>(message),
        "RemoveNode" => to_json::<api::RemoveNodeRequest>(message),
        "RepairVolume" => {
            let mut request: api::RepairVolumeRequest = Message::decode(message).ok()?;
            request.pieces.iter_mut().for_each(|piece| piece.data.clear());
            to_json::<api::RepairVolumeRequest>(&request.encode_to_vec())
        }
        "ReplaceDisk" => to_json::<api::ReplaceDiskRequest>(message),
        "ResizeVolume" => to_json::<api::ResizeVolumeRequest>(message),
        "ReturnNode" => to_json::<api::ReturnNodeRequest>(message),
        "RevertVolume" => to_json::<api::RevertVolumeRequest>(message),
        "RewrapVolume" => to_json::<api::RewrapVolumeRequest>(message),
        "SalvageCluster" => to_json::<api::SalvageClusterRequest>(message),
        "SalvageVolume" => to_json::<api::SalvageVolumeRequest>(message),
        "ScrubDisk" => to_json::<api::ScrubDiskRequest>(message),
        "SetReplicas" => to_json::<api::SetReplicasRequest>(message),
        "Undelete" => to_json::<api::UndeleteRequest>(message),
        "UndeleteVolumes" => to_json::<api::UndeleteVolumesRequest>(message),
        "UpdateVolume" => to_json::<api::UpdateVolumeRequest>(message),
        "VerifyVolume" => to_json::<api::VerifyVolumeRequest>(message),
        _ => None,
    }
}

fn to_json<M: Message + Default + Serialize>(message: &[u8]) -> Option<Value> {
    let mut value = serde_json::to_value(M::decode(message).ok()?).ok()?;
    if let Value::Object(fields) = &mut value {
        fields.retain(|_, field| !is_default(field));
    }
    Some(value)
}

fn is_default(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::calls::{CALLS, Nature, STREAMS};

    #[test]
    fn what_every_call_asks_for_can_be_told() {
        for (call, nature) in CALLS {
            let is_told = asked(call, &[]).is_some();
            assert_eq!(
                is_told,
                matches!(nature, Nature::Changes(_)) && !STREAMS.contains(&call),
                "{call}"
            );
        }
    }

    #[test]
    fn chap_secrets_stay_out_of_the_log() {
        let chap: Option<api::ChapCredential> = Some(api::ChapCredential {
            user: "host".to_owned(),
            secret: "twelve-bytes".to_owned(),
        });
        let request = api::ExportVolumeRequest {
            chap: chap.clone(),
            mutual_chap: chap,
            ..api::ExportVolumeRequest::default()
        };
        let told: String = asked("ExportVolume", &request.encode_to_vec()).unwrap().to_string();
        assert!(told.contains("host") && !told.contains("twelve"), "{told}");
    }

    #[test]
    fn the_data_of_a_repair_stays_out_of_the_log() {
        let request = api::RepairVolumeRequest {
            pieces: vec![api::RestoredPiece {
                block: 9,
                blocks: 1,
                data: vec![77; 4096],
            }],
            ..api::RepairVolumeRequest::default()
        };
        let told: String = asked("RepairVolume", &request.encode_to_vec()).unwrap().to_string();
        assert!(told.contains('9') && !told.contains("77"), "{told}");
    }

    #[test]
    fn what_was_left_at_its_default_is_left_out() {
        let request = api::DeleteVolumeRequest {
            name: "data".to_owned(),
            ..api::DeleteVolumeRequest::default()
        };
        let told = asked("DeleteVolume", &request.encode_to_vec());
        assert_eq!(told, Some(serde_json::json!({"name": "data"})));
        assert_eq!(asked("DeleteVolume", b"\xff\xff"), None);
    }
}
