//! A workload's revisions, and the one that a rollback goes to by default.
//!
//! People try other remedies first. A restart adds a revision that runs the same program, so it is passed over. `kubectl rollout undo`,
//! `helm rollback` and a revert in Git bring an older program back, so the previous revision is then the bad one.

use serde_json::Value;

use crate::crds::WorkloadRollbackSpec;
use crate::objects::{items, name, text, uid};

const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

pub(super) struct Revision {
    /// The revision's number, which rises when it is deployed again.
    pub(super) number: u64,
    /// The revision's name, as in the label of its pods.
    pub(super) name: String,
    pub(super) uid: String,
    /// When the revision was first deployed.
    created: String,
    pub(super) template: Value,
}

pub(super) fn images(template: &Value) -> Vec<String> {
    let containers = ["initContainers", "containers"]
        .into_iter()
        .flat_map(|kind| items(&template["spec"][kind]));
    containers
        .map(|container| text(&container["image"]).to_owned())
        .collect()
}

impl Revision {
    /// Reads a revision from a ControllerRevision or a ReplicaSet.
    pub(super) fn read(own: &Value) -> Option<Self> {
        let mut template: Value = own.get("data").unwrap_or(own)["spec"]["template"].clone();
        template.as_object_mut()?.remove("$patch");
        let hash: Option<Value> = template
            .pointer_mut("/metadata/labels")?
            .as_object_mut()?
            .remove("pod-template-hash");
        let annotated = || {
            text(&own["metadata"]["annotations"]["deployment.kubernetes.io/revision"])
                .parse()
                .ok()
        };
        Some(Self {
            number: own["revision"].as_u64().or_else(annotated)?,
            name: hash.as_ref().map_or_else(|| name(own), text).to_owned(),
            uid: uid(own).to_owned(),
            created: text(&own["metadata"]["creationTimestamp"]).to_owned(),
            template,
        })
    }

    /// Whether two revisions differ at most by a `kubectl rollout restart`.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let [one, other] = [self, other].map(|own| {
            let annotations = own.template["metadata"]["annotations"]
                .as_object()
                .into_iter()
                .flatten();
            (
                &own.template["spec"],
                &own.template["metadata"]["labels"],
                Vec::from_iter(annotations.filter(|(key, _)| *key != RESTARTED_AT)),
            )
        });
        one == other
    }
}

/// The last revision before the current one, which is the last of `all`, skipping restarts of the current one.
pub(super) fn previous(all: &[Revision]) -> Option<&Revision> {
    let (current, earlier): (&Revision, &[Revision]) = all.split_last()?;
    earlier.iter().rfind(|own| !own.is_like(current)).or(earlier.last())
}

/// If the workload was already rolled back to a program that ran before the previous revision's, the revision to
/// restore for it.
pub(super) fn returned_to(all: &[Revision]) -> Option<&Revision> {
    let (current, previous): (&Revision, &Revision) = (all.last()?, previous(all)?);
    let is_program_changed: bool = previous.template["spec"] != current.template["spec"];
    let is_same = |one: &Revision, other: &Revision| match is_program_changed {
        true => one.template["spec"] == other.template["spec"],
        false => one.is_like(other),
    };
    let first_bad: &String = all
        .iter()
        .filter(|own| is_same(own, previous))
        .map(|own| &own.created)
        .min()?;
    let older: &Revision = all
        .iter()
        .rfind(|own| own.created < *first_bad && is_same(own, current))?;
    Some(if older.is_like(current) { current } else { older })
}

/// The revision that a request rolls back to. `None` if there is no such revision, or if only the data is reverted.
pub(super) fn wanted<'a>(all: &'a [Revision], spec: &WorkloadRollbackSpec) -> Option<&'a Revision> {
    match spec.revision.as_str() {
        "" if !spec.to.is_empty() => None,
        "" => returned_to(all).filter(|_| !spec.force).or_else(|| previous(all)),
        word => all
            .iter()
            .find(|own| own.name == word || word.parse() == Ok(own.number)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each word is deployed in turn. Its letter is the image. A `'` marks a restart, and a `+` another label.
    fn deployed(words: &str) -> Vec<Revision> {
        let mut all: Vec<Revision> = Vec::new();
        for (number, word) in (1..).zip(words.split(' ')) {
            let known: Option<Revision> = all.iter().position(|own| own.name == word).map(|at| all.remove(at));
            let annotations: Option<Value> = word.contains('\'').then(|| json!({RESTARTED_AT: word}));
            all.push(Revision {
                number,
                name: word.to_owned(),
                uid: String::new(),
                created: known.map_or_else(|| number.to_string(), |own| own.created),
                template: json!({"spec": word[..1], "metadata": {"annotations": annotations, "labels": word.contains('+')}}),
            });
        }
        all
    }

    #[test]
    fn what_was_tried_first_does_not_make_the_bad_revision_the_target() {
        for (words, target) in [
            ("a b", "a"),
            ("x a b", "a"),
            ("a b a", "a"),
            ("a b b'", "a"),
            ("a b b' b", "a"),
            ("a b a a'", "a'"),
            ("a b a+", "a"),
            ("a b a b", "a"),
            ("a b a b a", "a"),
            ("a b a+ b+", "a+"),
            ("a a'", "a"),
            ("x a a+", "a"),
            ("a a+ a", "a"),
        ] {
            let all: Vec<Revision> = deployed(words);
            assert_eq!(returned_to(&all).or(previous(&all)).unwrap().name, target, "{words}");
        }
        assert!(previous(&deployed("a")).is_none());
    }
}
