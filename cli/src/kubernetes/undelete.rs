//! `kubectl cairn undelete`: recreates PersistentVolumes and PVCs for volumes in the bin.
//!
//! A volume leaves the bin last, so an interrupted command finds it again. Its old PersistentVolume must be gone, or the provisioner
//! would delete it once more.

use cairn_backup::time_text;
use serde_json::{Value, json};

use super::kubectl::{DRIVER, Kubectl};
use super::plugin::pod::Pod;
use super::wait;
use crate::args::{GlobalArgs, UndeleteClaimsArgs};
use crate::error::{CliError, Kind};
use crate::moments::now_unix_s;
use crate::output::{Output, remark};
use crate::views::{BinEntryView, BinView};

fn claim_of(entry: &BinEntryView) -> &str {
    entry
        .claim
        .as_deref()
        .and_then(|claim| claim.split_once('/'))
        .map_or("", |(_, name)| name)
}

fn note(entry: &BinEntryView) -> &Value {
    entry.claim_manifest.as_ref().unwrap_or(&Value::Null)
}

pub(crate) fn run(global: &GlobalArgs, args: &UndeleteClaimsArgs) -> Result<(), CliError> {
    let (kubectl, namespace): (Kubectl, &str) = (Kubectl::new(global).pinned(), &args.namespace);
    let pod: Pod = Pod::find(&kubectl, "engine", true)?;
    let kubectl: Kubectl = kubectl.in_namespace(namespace);
    wait::until(
        namespace,
        "the deletion is complete",
        || Ok(()),
        || is_settled(&kubectl, args),
    )?;
    let bin: BinView = pod.json(&["bin", "list", "--claims-in", namespace])?;
    let entries: Vec<BinEntryView> = choose(bin.entries, args, now_unix_s())?;
    entries.iter().try_for_each(|entry| check(&kubectl, entry))?;
    let present: Value = kubectl.get(&["namespace", namespace])?;
    if !args.adopt {
        check_owner(&entries, &present)?;
    }
    if args.dry_run {
        return Output(global.output).show(&BinView { entries, done: None });
    }
    if present.is_null() {
        kubectl.send(&["create"], &namespace_object(&entries, namespace))?;
    }
    for entry in &entries {
        let [volume, claim]: [Value; 2] = objects(entry, namespace);
        for (kind, name, object) in [("pv", entry.volume.as_str(), volume), ("pvc", claim_of(entry), claim)] {
            if kubectl.get(&[kind, name])?.is_null() {
                kubectl.send(&["create"], &object)?;
            }
        }
        pod.json::<BinView>(&["volume", "undelete", &entry.volume, "--id", &entry.id.to_string()])?;
    }
    for claim in entries.iter().map(claim_of) {
        wait::until(
            namespace,
            &format!("PVC {claim} is bound"),
            || Ok(()),
            || Ok(kubectl.get(&["pvc", claim])?["status"]["phase"] == "Bound"),
        )?;
    }
    Output(global.output).show(&BinView {
        entries,
        done: Some("Undeleted".to_owned()),
    })
}

/// Whether no volume is still on its way to the bin.
fn is_settled(kubectl: &Kubectl, args: &UndeleteClaimsArgs) -> Result<bool, CliError> {
    let is_going = |volume: &Value| {
        let (spec, claim): (&Value, &Value) = (&volume["spec"], &volume["spec"]["claimRef"]);
        let is_meant: bool = claim["namespace"] == args.namespace
            && (args.claims.is_empty() || args.claims.iter().any(|name| claim["name"] == *name));
        is_meant
            && spec["csi"]["driver"] == DRIVER
            && spec["persistentVolumeReclaimPolicy"] == "Delete"
            && volume["status"]["phase"] == "Released"
    };
    Ok(
        kubectl.get(&["namespace", &args.namespace])?["status"]["phase"] != "Terminating"
            && !kubectl.list(&["pv"])?.iter().any(is_going),
    )
}

/// One volume for each PVC. Nothing is guessed.
fn choose(mut entries: Vec<BinEntryView>, args: &UndeleteClaimsArgs, now: u64) -> Result<Vec<BinEntryView>, CliError> {
    let is_meant = |own: &BinEntryView| {
        args.claims.iter().any(|claim| claim == claim_of(own))
            || (args.claims.is_empty() && note(own)["temporary"] != true)
    };
    entries.retain(|own| {
        own.snapshot.is_none()
            && is_meant(own)
            && args
                .since
                .is_none_or(|since| own.deleted_unix_s + since.as_secs() >= now)
    });
    let decided: Vec<Option<String>> = entries
        .iter()
        .filter(|own| args.volumes.contains(&own.volume))
        .map(|own| own.claim.clone())
        .collect();
    entries.retain(|own| args.volumes.contains(&own.volume) || !decided.contains(&own.claim));
    let missing: Option<&String> = args
        .claims
        .iter()
        .chain(&args.volumes)
        .find(|name| entries.iter().all(|own| claim_of(own) != *name && own.volume != **name));
    if missing.is_some() || entries.is_empty() {
        let what: String = missing.map_or_else(|| "PVC".to_owned(), |name| format!("'{name}'"));
        return Err(CliError::new(
            Kind::NotFound,
            format!("the bin has no {what} of namespace '{}'", args.namespace),
            "see `kubectl cairn bin list`, and `kubectl get pv` for retained volumes",
        ));
    }
    let rivals: Vec<&BinEntryView> = entries
        .iter()
        .filter(|own| {
            entries
                .iter()
                .any(|other| other.claim == own.claim && other.id != own.id)
        })
        .collect();
    if rivals.is_empty() {
        return Ok(entries);
    }
    for own in rivals {
        remark(&format!(
            "PVC {}: volume {}, deleted {}",
            claim_of(own),
            own.volume,
            time_text(own.deleted_unix_s)
        ));
    }
    Err(CliError::new(
        Kind::Conflict,
        "a PVC was deleted more than once, so nothing is undeleted",
        "choose with --volume VOLUME or --since TIME",
    ))
}

fn last_deleted(entries: &[BinEntryView]) -> Option<&BinEntryView> {
    entries.iter().max_by_key(|entry| entry.deleted_unix_s)
}

/// Refuses volumes of another namespace than the present one of that name, or if there is none, than the one that had it last.
/// An earlier release has not noted the uid, and nothing can be said of its volumes.
fn check_owner(entries: &[BinEntryView], present: &Value) -> Result<(), CliError> {
    let uid_of = |entry: &BinEntryView| note(entry)["namespaceUid"].as_str().map(str::to_owned);
    let owner: Option<String> = match present["metadata"]["uid"].as_str() {
        Some(uid) => Some(uid.to_owned()),
        None => last_deleted(entries).and_then(uid_of),
    };
    let foreign: Vec<&str> = entries
        .iter()
        .filter(|entry| uid_of(entry).is_some_and(|uid| Some(uid) != owner))
        .map(claim_of)
        .collect();
    if foreign.is_empty() {
        return Ok(());
    }
    Err(CliError::new(
        Kind::Conflict,
        format!(
            "an earlier namespace of this name had the PVCs {}, so nothing is undeleted",
            foreign.join(", ")
        ),
        "add --adopt if the namespace's present users may have that data, or name only the other PVCs",
    ))
}

/// With the labels that it had last, such as those for Pod Security.
fn namespace_object(entries: &[BinEntryView], name: &str) -> Value {
    let labels: Option<&Value> = last_deleted(entries).map(|entry| &note(entry)["namespaceLabels"]);
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
}

fn check(kubectl: &Kubectl, entry: &BinEntryView) -> Result<(), CliError> {
    let (claim, volume): (&str, &str) = (claim_of(entry), &entry.volume);
    if !note(entry).is_object() {
        return Err(CliError::new(
            Kind::Precondition,
            format!("the operator had not yet noted the settings of PVC {claim}"),
            format!("run `kubectl cairn volume undelete {volume}`, and write a PersistentVolume for it"),
        ));
    }
    let present: Value = kubectl.get(&["pvc", claim])?;
    if !present.is_null() && present["spec"]["volumeName"] != volume {
        return Err(CliError::new(
            Kind::Conflict,
            format!("there is a new PVC {claim}, so nothing is undeleted"),
            format!("name only the other PVCs; or stop its pods, delete it, and add --volume {volume}"),
        ));
    }
    Ok(())
}

/// The PersistentVolume and the PVC, each reserved for the other.
fn objects(entry: &BinEntryView, namespace: &str) -> [Value; 2] {
    cairn_backup::claims::objects(
        note(entry),
        (namespace, claim_of(entry)),
        &entry.volume,
        entry.size_bytes,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(deleted_unix_s: u64, uid: Option<&str>) -> BinEntryView {
        BinEntryView {
            id: deleted_unix_s,
            volume: format!("v{deleted_unix_s}"),
            snapshot: None,
            size_bytes: 4096,
            deleted_unix_s,
            until_unix_s: u64::MAX,
            claim: Some(format!("shop/data-{deleted_unix_s}")),
            claim_manifest: Some(json!({"namespaceUid": uid, "namespaceLabels": {"team": uid}})),
        }
    }

    #[test]
    fn volumes_of_an_earlier_namespace_are_refused() {
        let present: Value = json!({"metadata": {"uid": "new"}});
        assert!(check_owner(&[entry(1, None), entry(2, Some("new"))], &present).is_ok());
        assert!(check_owner(&[entry(1, Some("old"))], &present).is_err());
        assert!(check_owner(&[entry(1, Some("old"))], &Value::Null).is_ok());
        let refusal: CliError = check_owner(&[entry(2, Some("new")), entry(1, Some("old"))], &Value::Null).unwrap_err();
        assert!(refusal.what.contains("PVCs data-1,"), "{}", refusal.what);
    }

    #[test]
    fn a_namespace_comes_back_with_its_last_labels() {
        let object: Value = namespace_object(&[entry(2, Some("new")), entry(1, Some("old"))], "shop");
        assert_eq!(object["metadata"], json!({"name": "shop", "labels": {"team": "new"}}));
    }
}
