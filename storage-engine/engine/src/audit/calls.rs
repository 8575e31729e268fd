//! Decodes the request of a mutating call for the audit log.

use cairn_api::control as api;
use prost::Message;
use serde::Serialize;
use serde_json::Value;

/// The request as JSON, without fields that have their default. `None` if the call is unknown or does not decode.
pub(super) fn asked(call: &str, message: &[u8]) -> Option<Value> {
    match call {
        "AddDisk" => told::<api::AddDiskRequest>(message),
        "AttachReader" | "AttachVolume" | "ShareVolume" => told::<api::AttachVolumeRequest>(message),
        "CancelRevert" => told::<api::CancelRevertRequest>(message),
        "CreateJoinToken" => told::<api::CreateJoinTokenRequest>(message),
        "CreatePoint" => told::<api::CreatePointRequest>(message),
        "CreateSnapshot" | "KeepPoint" => told::<api::CreateSnapshotRequest>(message),
        "CreateSnapshotsTogether" => told::<api::CreateSnapshotsTogetherRequest>(message),
        "CreateVolume" => told::<api::CreateVolumeRequest>(message),
        "DeleteSnapshot" => told::<api::DeleteSnapshotRequest>(message),
        "DeleteVolume" | "BinVolume" => told::<api::DeleteVolumeRequest>(message),
        "DetachVolume" => told::<api::DetachVolumeRequest>(message),
        "DrainNode" => told::<api::DrainNodeRequest>(message),
        "EmptyBin" => told::<api::BinEntries>(message),
        "ExportVolume" => {
            let mut request: api::ExportVolumeRequest = Message::decode(message).ok()?;
            request
                .chap
                .iter_mut()
                .chain(&mut request.mutual_chap)
                .for_each(|chap| chap.secret.clear());
            told::<api::ExportVolumeRequest>(&request.encode_to_vec())
        }
        "FenceMount" => told::<api::FenceMountRequest>(message),
        "InitCluster" => told::<api::InitClusterRequest>(message),
        "JoinCluster" => told::<api::JoinClusterRequest>(message),
        "LimitVolume" => told::<api::LimitVolumeRequest>(message),
        "LocateNode" => told::<api::LocateNodeRequest>(message),
        "MarkLost" => told::<api::MarkLostRequest>(message),
        "MoveVolume" => told::<api::MoveVolumeRequest>(message),
        "ProtectVolume" => told::<api::ProtectVolumeRequest>(message),
        "ReportBackups" => told::<api::ReportBackupsRequest>(message),
        "LeaveCopy" => told::<api::LeaveCopyRequest>(message),
        "ReportProblems" => told::<api::ReportProblemsRequest>(message),
        "SetQuota" => told::<api::SetQuotaRequest>(message),
        "SetRebuilds" => told::<api::SetRebuildsRequest>(message),
        "SetTerms" => told::<api::SetTermsRequest>(message),
        "SleepVolume" => told::<api::SleepVolumeRequest>(message),
        "WakeVolume" => told::<api::GetVolumeRequest>(message),
        "RemoveDisk" => told::<api::RemoveDiskRequest>(message),
        "RemoveNode" => told::<api::RemoveNodeRequest>(message),
        "RepairVolume" => {
            let mut request: api::RepairVolumeRequest = Message::decode(message).ok()?;
            request.pieces.iter_mut().for_each(|piece| piece.data.clear());
            told::<api::RepairVolumeRequest>(&request.encode_to_vec())
        }
        "ReplaceDisk" => told::<api::ReplaceDiskRequest>(message),
        "ResizeVolume" => told::<api::ResizeVolumeRequest>(message),
        "ReturnNode" => told::<api::ReturnNodeRequest>(message),
        "RevertVolume" => told::<api::RevertVolumeRequest>(message),
        "RewrapVolume" => told::<api::RewrapVolumeRequest>(message),
        "SalvageCluster" => told::<api::SalvageClusterRequest>(message),
        "SalvageVolume" => told::<api::SalvageVolumeRequest>(message),
        "ScrubDisk" => told::<api::ScrubDiskRequest>(message),
        "SetReplicas" => told::<api::SetReplicasRequest>(message),
        "Undelete" => told::<api::UndeleteRequest>(message),
        "UndeleteVolumes" => told::<api::UndeleteVolumesRequest>(message),
        "UpdateVolume" => told::<api::UpdateVolumeRequest>(message),
        "VerifyVolume" => told::<api::VerifyVolumeRequest>(message),
        _ => None,
    }
}

fn told<M: Message + Default + Serialize>(message: &[u8]) -> Option<Value> {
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
        let request: api::RepairVolumeRequest = api::RepairVolumeRequest {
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
