//! Compares the sector sizes of both volumes, and chooses the StorageClass by the old one.
//!
//! A raw device must keep its size: partition tables count in sectors, and XFS does not mount on larger ones than it was made for. Files
//! are copied into a new filesystem, so they may get smaller sectors. With larger ones, direct I/O in the old units would fail.

use std::process::Output;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::plan;
use super::session::Session;
use crate::error::{CliError, Kind, exit_code};
use crate::kubernetes::kubectl::{cannot_run, items, name, text};

const PARAMETER: &str = "sectorSize";
/// The flag of `cairn copy` that prints [`Sizes`].
pub(super) const QUESTION: &str = "--sector-sizes";

/// The sector sizes of the old and the new volume, in bytes, where known.
pub(super) type Sizes = [Option<u32>; 2];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Fits,
    /// The requested StorageClass does not fit, but this one does.
    Class(String),
}

/// The classes that differ from `class` in nothing but the sector size.
pub(super) fn variants(class: &Value, all: Vec<Value>) -> Vec<Value> {
    let rest = |class: &Value| {
        let mut parameters: Map<String, Value> = class["parameters"].as_object().cloned().unwrap_or_default();
        parameters.remove(PARAMETER);
        let fields: [&str; 5] = [
            "provisioner",
            "volumeBindingMode",
            "mountOptions",
            "allowedTopologies",
            "allowVolumeExpansion",
        ];
        (parameters, fields.map(|field| class[field].clone()))
    };
    all.into_iter()
        .filter(|other| of_class(other) != of_class(class) && rest(other) == rest(class))
        .collect()
}

fn of_class(class: &Value) -> u32 {
    text(&class["parameters"][PARAMETER]).parse().unwrap_or(4096)
}

pub(super) fn judge(claim: &Value, sizes: Sizes, variants: &[Value]) -> Result<Verdict, CliError> {
    let is_block: bool = plan::is_block(claim);
    let [Some(old), Some(new)] = sizes else {
        // NFS has no sectors, and 512-byte sectors suit any filesystem's files.
        if !is_block && (plan::has_mode(claim, "ReadWriteMany") || sizes[1] == Some(512)) {
            return Ok(Verdict::Fits);
        }
        let remedy: &str = if is_block {
            "run the command again, or pass --ignore-sector-size if you know that they are equal"
        } else {
            "run the command again. For ZFS or Btrfs, --abort and give --class a class with sectorSize: \"512\", or pass --ignore-sector-size if its pods use no direct I/O in units under 4096 bytes"
        };
        return Err(CliError::new(
            Kind::Refused,
            format!(
                "the sector sizes of PVC '{}' and its new volume cannot be read",
                name(claim)
            ),
            remedy,
        ));
    };
    if old == new || (!is_block && new < old) {
        return Ok(Verdict::Fits);
    }
    let fits = |class: &&Value| of_class(class) == old && claim["spec"]["storageClassName"] != name(class);
    if let Some(class) = variants.iter().find(fits) {
        return Ok(Verdict::Class(name(class).to_owned()));
    }
    let what: String = format!(
        "PVC '{}' has sectors of {old} bytes, and its new volume of {new}",
        name(claim)
    );
    let exception: &str = if is_block {
        "the content suits both"
    } else {
        "its pods use no direct I/O in smaller units"
    };
    let remedy: String = format!(
        "after --abort, give --class a class with {PARAMETER}: \"{old}\", or pass --ignore-sector-size if {exception}"
    );
    Err(CliError::new(Kind::Refused, what, remedy))
}

/// For `--dry-run`, which starts no pod: judges by the class, and by what a node plugin sees of a CSI volume in use.
pub(super) fn preview(
    session: &Session,
    claim: &Value,
    users: &[Value],
    class: &Value,
    variants: &[Value],
) -> Result<(), CliError> {
    let new: u32 = of_class(class);
    // A shared filesystem, or a filesystem on 512-byte sectors, is never refused.
    let is_safe: bool = !plan::is_block(claim) && (new == 512 || plan::has_mode(claim, "ReadWriteMany"));
    if session.args.ignore_sector_size || is_safe {
        return Ok(());
    }
    let Some(old) = of_volume_in_use(session, claim, users) else {
        session.say(&format!(
            "its sector size cannot be read without the copy pod; the migration compares it with the class's {new} bytes"
        ));
        return Ok(());
    };
    if let Verdict::Class(other) = judge(claim, [Some(old), Some(new)], variants)? {
        session.say(&format!(
            "class '{other}' would be used, which has the sector size of the old volume"
        ));
    }
    Ok(())
}

/// Runs `cairn copy` with the query flag `question` in a pod. `None` if the flag is unknown there: release 0.1.0 only
/// has the one for sector sizes.
pub(super) fn ask<T: DeserializeOwned>(
    session: &Session,
    pod: &[&str],
    question: &str,
    paths: [&str; 2],
) -> Result<Option<T>, CliError> {
    let args: Vec<&str> = [&["exec"], pod, &["--", "cairn", "copy", question], &paths].concat();
    let told: Output = session
        .kubectl
        .command(&args)
        .output()
        .map_err(|error| cannot_run(&error))?;
    answer(told.status.code(), &told.stdout).map_err(|_| {
        let said: String = String::from_utf8_lossy(&told.stderr).into_owned();
        let why: &str = said.lines().last().unwrap_or("it has printed no answer");
        CliError::failed(
            format!("`cairn copy {question}` has failed in pod {}: {why}", pod[0]),
            "",
        )
    })
}

/// Parses the answer. Only a usage error, whose exit code kubectl passes on, means an old release. A broken connection
/// must not be mistaken for that, which would skip the check.
fn answer<T: DeserializeOwned>(code: Option<i32>, printed: &[u8]) -> serde_json::Result<Option<T>> {
    if code == Some(i32::from(exit_code(Kind::Usage))) {
        return Ok(None);
    }
    serde_json::from_slice(printed).map(Some)
}

/// The sector size of a CSI volume that a pod uses.
pub(super) fn of_volume_in_use(session: &Session, claim: &Value, users: &[Value]) -> Option<u32> {
    ask_of_volume_in_use::<Sizes>(session, claim, users, QUESTION)?[0]
}

/// Runs a query on a `ReadWriteOncePod` PVC. No second pod can mount it, so the query runs in the CSI node plugin on
/// its node.
pub(super) fn ask_of_volume_in_use<T: DeserializeOwned>(
    session: &Session,
    claim: &Value,
    users: &[Value],
    question: &str,
) -> Option<T> {
    let user: &Value = users.iter().find(|pod| pod["status"]["phase"] == "Running")?;
    let plugins: Vec<Value> = session.kubectl.pods_of("csi-node").ok()?;
    let plugin: &Value = plugins
        .iter()
        .find(|pod| pod["spec"]["nodeName"] == user["spec"]["nodeName"])?;
    let path: String = published_path(claim, user, plugin)?;
    let pod: [&str; 4] = [
        name(plugin),
        "--container=driver",
        "--namespace",
        text(&plugin["metadata"]["namespace"]),
    ];
    ask(session, &pod, question, [&path, &path]).ok().flatten()
}

/// Where the kubelet publishes a CSI volume. No other kind can be `ReadWriteOncePod`.
fn published_path(claim: &Value, user: &Value, plugin: &Value) -> Option<String> {
    let command: &[Value] = items(&plugin["spec"]["containers"][0]["command"]);
    let dir: &str = command
        .iter()
        .find_map(|word| text(word).strip_prefix("--kubelet-dir="))?;
    let (pod, volume): (&str, &str) = (text(&user["metadata"]["uid"]), text(&claim["spec"]["volumeName"]));
    Some(if plan::is_block(claim) {
        format!("{dir}/plugins/kubernetes.io/csi/volumeDevices/publish/{volume}/{pod}")
    } else {
        format!("{dir}/pods/{pod}/volumes/kubernetes.io~csi/{volume}/mount")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kubernetes::kubectl::DRIVER;

    #[test]
    fn only_a_command_that_lacks_the_flag_may_give_no_answer() {
        assert_eq!(answer::<bool>(Some(0), b"true\n").unwrap(), Some(true));
        assert_eq!(answer::<bool>(Some(2), b"").unwrap(), None);
        for code in [Some(0), Some(1), None] {
            assert!(answer::<bool>(code, b"").is_err(), "{code:?}");
        }
    }

    #[test]
    fn the_class_follows_the_source_or_the_migration_is_refused() {
        let class = |name: &str, parameters: Value| json!({"metadata": {"name": name}, "provisioner": DRIVER, "parameters": parameters});
        let asked: Value = class("cairn", json!({"encrypted": "true"}));
        let all: Vec<Value> = vec![
            asked.clone(),
            class("plain-512", json!({"sectorSize": "512"})),
            class("cairn-512", json!({"encrypted": "true", "sectorSize": "512"})),
        ];
        let variants: Vec<Value> = variants(&asked, all);
        let [raw, files] =
            ["Block", "Filesystem"].map(|mode| json!({"metadata": {"name": "db"}, "spec": {"volumeMode": mode}}));
        let (larger, smaller): (Sizes, Sizes) = ([Some(512), Some(4096)], [Some(4096), Some(512)]);
        for claim in [&raw, &files] {
            assert_eq!(
                judge(claim, larger, &variants).unwrap(),
                Verdict::Class("cairn-512".to_owned())
            );
            assert_eq!(judge(claim, [Some(512); 2], &variants).unwrap(), Verdict::Fits);
        }
        let refused: CliError = judge(&raw, larger, &[]).unwrap_err();
        assert_eq!(
            refused.what,
            "PVC 'db' has sectors of 512 bytes, and its new volume of 4096"
        );
        assert!(judge(&raw, smaller, &variants).is_err());
        assert_eq!(judge(&files, smaller, &[]).unwrap(), Verdict::Fits);
        assert_eq!(judge(&files, larger, &[]).unwrap_err().what, refused.what);
        for unknown in [[None, Some(4096)], [None, None]] {
            assert!(judge(&raw, unknown, &[]).is_err() && judge(&files, unknown, &[]).is_err());
        }
        assert_eq!(judge(&files, [None, Some(512)], &[]).unwrap(), Verdict::Fits);
    }
}
