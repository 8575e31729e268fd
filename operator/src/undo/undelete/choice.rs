//! Chooses one deleted volume for each PVC. Nothing is guessed.

use std::collections::BTreeSet;

use cairn_api::claims::PROVISIONED_FOR;
use cairn_backup::parse_instant;
use cairn_client::Kind;
use serde_json::{Value, json};

use crate::context::Error;
use crate::crds::{DeletedVolume, Deletions};
use crate::undo::request::refusal;

/// The key that marks the PVC note of a volume that `replace` has moved to the bin. Without it, repeating the request
/// would swap the two volumes back.
pub(super) const REPLACED: &str = "replaced";
/// The annotation of a namespace with the uid of the request that has created it again.
pub(super) const CREATED_FOR: &str = "cairn.storage/undeleted-by";

/// The PVC's settings that the operator has recorded on the volume; `Null` if there are none.
pub(super) fn note(own: &DeletedVolume) -> Value {
    serde_json::from_str(&own.manifest).unwrap_or_default()
}

fn instant(time: Option<&String>) -> Result<Option<u64>, Error> {
    let read = |time: &String| {
        parse_instant(time).map_err(|_| refusal(Kind::Usage, format!("'{time}' is no time"), "write 2026-03-01T11:59Z"))
    };
    time.map(read).transpose()
}

/// All deleted volumes that the request selects, possibly several for one PVC.
pub(super) fn matching(
    all: &[DeletedVolume],
    wanted: &Deletions,
    namespace: &str,
) -> Result<Vec<DeletedVolume>, Error> {
    let times: std::ops::Range<u64> =
        instant(wanted.since.as_ref())?.unwrap_or(0)..instant(wanted.before.as_ref())?.unwrap_or(u64::MAX);
    let is_named = |own: &DeletedVolume| wanted.volumes.contains(&own.volume);
    let is_meant = |own: &&DeletedVolume| {
        let is_hidden: bool =
            (wanted.claims.is_empty() && note(own)["temporary"] == true) || note(own)[REPLACED] == true;
        wanted.includes(&own.claim) && times.contains(&own.deleted) && (is_named(own) || !is_hidden)
    };
    let mut found: Vec<DeletedVolume> = all.iter().filter(is_meant).cloned().collect();
    let decided: BTreeSet<String> = found
        .iter()
        .filter(|own| is_named(own))
        .map(|own| own.claim.clone())
        .collect();
    found.retain(|own| is_named(own) || !decided.contains(&own.claim));
    let mut names = wanted.claims.iter().chain(&wanted.volumes);
    let missing: Option<&String> =
        names.find(|name| found.iter().all(|own| own.claim != **name && own.volume != **name));
    if missing.is_none() && !found.is_empty() {
        return Ok(found);
    }
    let what: String = missing.map_or_else(|| "PVC".to_owned(), |name| format!("'{name}'"));
    Err(refusal(
        Kind::NotFound,
        format!("the bin has no {what} of namespace '{namespace}'"),
        "an administrator sees more with `kubectl cairn bin list`, and retained volumes with `kubectl get pv`",
    ))
}

/// The PVC names that more than one of these volumes had.
pub(super) fn ambiguous(found: &[DeletedVolume]) -> BTreeSet<&str> {
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    found
        .iter()
        .map(|own| own.claim.as_str())
        .filter(|claim| !seen.insert(claim))
        .collect()
}

/// The PVCs that belonged to an earlier namespace of this name than the present one, or than the last one if none
/// exists. Volumes whose note is from an earlier release have no namespace uid, and never count. Nor has a note by the
/// CSI driver, so it is judged by the deletion time.
pub(super) fn foreign<'a>(found: &'a [DeletedVolume], present: &Value) -> BTreeSet<&'a str> {
    let owner_of = |own: &DeletedVolume| note(own)["namespaceUid"].as_str().map(str::to_owned);
    let owner: Option<String> = present["metadata"]["uid"]
        .as_str()
        .map(str::to_owned)
        .or_else(|| owner_of(found.last()?));
    let created: Option<u64> = present["metadata"]["creationTimestamp"]
        .as_str()
        .and_then(|time| parse_instant(time).ok());
    let is_earlier = |own: &DeletedVolume| note(own)[PROVISIONED_FOR].is_string() && created >= Some(own.deleted);
    let others = found
        .iter()
        .filter(|own| is_earlier(own) || owner_of(own).is_some_and(|uid| Some(uid) != owner));
    others.map(|own| own.claim.as_str()).collect()
}

/// The manifest that recreates a namespace, with its last labels, such as those for Pod Security, and OpenShift's
/// annotations for its user ids.
pub(super) fn namespace_object(found: &[DeletedVolume], name: &str, request: &str) -> Value {
    let last: Value = found.last().map(note).unwrap_or_default();
    let mut annotations = json!(last["namespaceAnnotations"].as_object());
    annotations[CREATED_FOR] = json!(request);
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": last["namespaceLabels"], "annotations": annotations}})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(deleted: u64, claim: &str, uid: Option<&str>) -> DeletedVolume {
        DeletedVolume {
            claim: claim.to_owned(),
            volume: format!("v{deleted}"),
            deleted,
            manifest: json!({"namespaceUid": uid, "namespaceLabels": {"team": uid}, "namespaceAnnotations": {"range": uid}, "temporary": claim == "tmp", REPLACED: deleted == 5}).to_string(),
            ..DeletedVolume::default()
        }
    }

    #[test]
    fn times_and_names_choose_among_several_deletions() {
        let all: Vec<DeletedVolume> = (1..)
            .zip(["data", "wal", "data", "tmp", "wal"])
            .map(|(at, claim)| entry(at, claim, None))
            .collect();
        for (wanted, expected) in [
            (json!({}), "v1v2v3"),
            (json!({"before": "1970-01-01T00:00:03Z"}), "v1v2"),
            (json!({"since": "1970-01-01T00:00:03Z"}), "v3"),
            (json!({"volumes": ["v3", "v5"]}), "v3v5"),
            (json!({"claims": ["tmp", "wal"]}), "v2v4"),
            (json!({"claims": ["wal", "typo"]}), ""),
            (json!({"since": "noon"}), ""),
        ] {
            let found: Vec<DeletedVolume> =
                matching(&all, &serde_json::from_value(wanted).unwrap(), "shop").unwrap_or_default();
            assert_eq!(String::from_iter(found.into_iter().map(|own| own.volume)), expected);
        }
        assert_eq!(ambiguous(&all[..4]), ["data"].into());
    }

    #[test]
    fn a_namespace_is_its_uid_and_comes_back_with_its_last_labels() {
        let all: [DeletedVolume; 3] = [
            entry(1, "a", None),
            entry(2, "b", Some("old")),
            entry(3, "c", Some("new")),
        ];
        assert_eq!(
            foreign(&all, &json!({"metadata": {"uid": "newest"}})),
            ["b", "c"].into()
        );
        assert_eq!(foreign(&all, &Value::Null), ["b"].into());
        let unseen = [(1, "old"), (9, "new")].map(|(deleted, claim)| DeletedVolume {
            manifest: json!({PROVISIONED_FOR: claim}).to_string(),
            ..entry(deleted, claim, None)
        });
        let present = json!({"metadata": {"uid": "it", "creationTimestamp": "1970-01-01T00:00:05Z"}});
        assert_eq!(foreign(&unseen, &present), ["old"].into());
        assert_eq!(
            namespace_object(&all, "shop", "it")["metadata"]["annotations"],
            json!({"range": "new", CREATED_FOR: "it"})
        );
        assert_eq!(
            namespace_object(&all, "shop", "")["metadata"]["labels"],
            json!({"team": "new"})
        );
    }
}
