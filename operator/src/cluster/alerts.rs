//! Finds the problems whose alerts are about Kubernetes' objects, of which engines know nothing.
//!
//! Objects are read untyped, so that a tenant's odd one hides no other. Only their names appear in messages.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ApiResource, DynamicObject, ListParams};
use kube::{Resource, ResourceExt as _};
use serde_json::Value;

use crate::conditions::State;
use crate::context::{Context, Error};
use crate::crds::{BackupSchedule, BackupTarget, SnapshotSchedule};

const HOUR_S: i64 = 3600;
const NAMED_MAX: usize = 3;
const SENTENCE_CHARS_MAX: usize = 1000;

/// A one-sentence description of each problem, by the id of its runbook.
pub(super) type Problems = BTreeMap<&'static str, String>;

#[derive(Default)]
struct Objects {
    drivers: Vec<DynamicObject>,
    workers: Vec<DynamicObject>,
    targets: Vec<DynamicObject>,
    backup_schedules: Vec<DynamicObject>,
    snapshot_schedules: Vec<DynamicObject>,
}

pub(super) async fn find(context: &Context) -> Result<Problems, Error> {
    let mut objects = Objects::default();
    objects
        .drivers
        .extend(get::<DaemonSet>(context, "cairn-csi-node").await?);
    objects
        .drivers
        .extend(get::<Deployment>(context, "cairn-csi-controller").await?);
    objects.snapshot_schedules = list::<SnapshotSchedule>(context).await?;
    // Without the backup pod, the operator has no permission to list backup targets and schedules.
    if let Some(worker) = get::<Deployment>(context, "cairn-backup").await? {
        objects.workers.push(worker);
        objects.targets = list::<BackupTarget>(context).await?;
        objects.backup_schedules = list::<BackupSchedule>(context).await?;
    }
    let hours: [u32; 2] = [context.args.backup_hours_max, context.args.verified_hours_max];
    let mut found: Problems = judge(&objects, hours, Timestamp::now().as_second());
    if let Some(risk) = context
        .protection
        .lock()
        .await
        .as_ref()
        .filter(|own| own.state == State::Bad)
    {
        found.insert(
            risk.reason,
            format!("Nodes are not protected: {:.SENTENCE_CHARS_MAX$}", risk.message),
        );
    }
    Ok(found)
}

async fn get<K: Resource<DynamicType = ()>>(context: &Context, name: &str) -> Result<Option<DynamicObject>, Error> {
    let kind: ApiResource = ApiResource::erase::<K>(&());
    Ok(
        Api::namespaced_with(context.client.clone(), &context.args.namespace, &kind)
            .get_opt(name)
            .await?,
    )
}

async fn list<K: Resource<DynamicType = ()>>(context: &Context) -> Result<Vec<DynamicObject>, Error> {
    let api: Api<DynamicObject> = Api::all_with(context.client.clone(), &ApiResource::erase::<K>(&()));
    Ok(api.list(&ListParams::default()).await?.items)
}

fn judge(objects: &Objects, [backup_hours, verified_hours]: [u32; 2], now_s: i64) -> Problems {
    let mut found = Problems::new();
    let mut add = |id: &'static str, what: &str, all: &[DynamicObject], holds: &dyn Fn(&DynamicObject) -> bool| {
        let title =
            |own: &DynamicObject| own.namespace().map(|space| space + "/").unwrap_or_default() + &own.name_any();
        let mut names: Vec<String> = all.iter().filter(|own| holds(own)).map(title).collect();
        if names.len() > NAMED_MAX {
            let more: usize = names.split_off(NAMED_MAX).len();
            names.push(format!("and {more} more"));
        }
        found.extend((!names.is_empty()).then(|| (id, format!("{what}: {}", names.join(", ")))));
    };
    add(
        "CsiDriverDown",
        "Pods of the CSI driver are not ready",
        &objects.drivers,
        &lacks_pods,
    );
    add(
        "BackupWorkerDown",
        "The backup worker is not ready",
        &objects.workers,
        &lacks_pods,
    );
    add(
        "BackupTargetNotReady",
        "Backup targets are not ready",
        &objects.targets,
        &|own| condition(own, "Ready")["status"] != "True",
    );
    add(
        "SnapshotsOverdue",
        "Scheduled snapshots are overdue",
        &objects.snapshot_schedules,
        &|own| matches!(condition(own, "Recent")["reason"].as_str(), Some("Overdue" | "Failed")),
    );
    for (id, what, field, hours) in [
        (
            "BackupOverdue",
            "Schedules have no recent backup",
            "lastSuccess",
            backup_hours,
        ),
        (
            "BackupUnverified",
            "Schedules have no recent verified backup",
            "lastVerified",
            verified_hours,
        ),
    ] {
        add(id, what, &objects.backup_schedules, &|own| {
            now_s > due_s(own, field, hours)
        });
    }
    found
}

/// Whether a DaemonSet or Deployment has unavailable pods, or no ready one.
fn lacks_pods(workload: &DynamicObject) -> bool {
    let count = |field: &str| workload.data["status"][field].as_u64().unwrap_or(0);
    count("numberUnavailable") + count("unavailableReplicas") > 0 || count("numberReady") + count("readyReplicas") == 0
}

fn condition<'a>(object: &'a DynamicObject, kind: &str) -> &'a Value {
    let mut all = object.data["status"]["conditions"].as_array().into_iter().flatten();
    all.find(|own| own["type"] == kind).unwrap_or(&Value::Null)
}

/// When a schedule becomes overdue. For one without any backup, the alert fires an hour after its creation.
fn due_s(schedule: &DynamicObject, field: &str, hours: u32) -> i64 {
    match schedule.data["status"][field]
        .as_str()
        .and_then(|text| text.parse::<Timestamp>().ok())
    {
        Some(last) => last.as_second() + i64::from(hours) * HOUR_S,
        None => schedule.creation_timestamp().map_or(0, |time| time.0.as_second()) + HOUR_S * 3 / 4,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn with(status: &Value) -> Vec<DynamicObject> {
        let metadata = json!({"name": "db", "namespace": "shop", "creationTimestamp": "1970-01-01T00:00:00Z"});
        vec![serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap()]
    }

    #[test]
    fn each_kind_of_object_has_its_problems() {
        let healthy = Objects {
            drivers: with(&json!({"numberReady": 3})),
            workers: with(&json!({"readyReplicas": 1})),
            targets: with(&json!({"conditions": [{"type": "Ready", "status": "True"}]})),
            backup_schedules: with(&json!({"lastSuccess": "1970-01-01T00:00:00Z"})),
            snapshot_schedules: with(&Value::Null),
        };
        let ids = |objects: &Objects, now_s: i64| Vec::from_iter(judge(objects, [2, 9], now_s).into_keys()).join(" ");
        assert_eq!(
            [0, 1, 3].map(|hour| ids(&healthy, hour * HOUR_S)),
            ["", "BackupUnverified", "BackupOverdue BackupUnverified"]
        );
        let broken = Objects {
            drivers: with(&json!({"numberReady": 2, "numberUnavailable": 1})),
            workers: with(&Value::Null),
            targets: with(&Value::Null),
            snapshot_schedules: with(&json!({"conditions": [{"type": "Recent", "reason": "Overdue"}]})),
            ..healthy
        };
        assert_eq!(
            ids(&broken, 0),
            "BackupTargetNotReady BackupWorkerDown CsiDriverDown SnapshotsOverdue"
        );
        assert_eq!(
            judge(&broken, [2, 9], 0)["SnapshotsOverdue"],
            "Scheduled snapshots are overdue: shop/db"
        );
    }
}
