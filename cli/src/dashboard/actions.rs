//! The CLI commands that the dashboard offers as actions. Each runs with exactly the arguments that its form shows.

use std::error::Error as _;

use cairn_api::spec::syntax::{Bandwidth, Iops, Replicas, Size, Syntax};
use clap::Parser as _;

use super::Fields;
use super::subject::{self, Examine, Subject};
use crate::args::Cli;
use crate::error::Kind;

/// The limit on a form value, which is longer than any valid name.
const VALUE_BYTES_MAX: usize = 512;

/// An input field of a form.
pub(super) struct Input {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    pub(super) kind: InputKind,
    /// Validates a value, and returns what is wrong with it.
    check: fn(&str) -> Result<(), String>,
}

pub(super) enum InputKind {
    /// A text field with this initial value, unless the action's subject supplies one.
    Text(&'static str),
    /// A current setting of the action's subject. The command includes its flag only if the user has changed it.
    Setting,
    /// Radio buttons, as values with their labels. They are shown only if the action's subject has a value for them.
    Choice(&'static [(&'static str, &'static str)]),
}

const fn text(name: &'static str, label: &'static str, hint: &'static str, preset: &'static str) -> Input {
    Input {
        name,
        label,
        hint,
        kind: InputKind::Text(preset),
        check: |_| Ok(()),
    }
}

const fn setting<S: Syntax>(name: &'static str, label: &'static str, hint: &'static str) -> Input {
    Input {
        kind: InputKind::Setting,
        check: |value| S::parse(value).map(drop),
        ..text(name, label, hint, "")
    }
}

pub(super) struct Action {
    pub(super) id: &'static str,
    pub(super) title: &'static str,
    /// The description above the form: what the action does, and what it does not.
    pub(super) about: &'static str,
    /// The arguments of `cairn`. Each `{field}` is filled from a form input or from the link's query.
    template: &'static str,
    pub(super) inputs: &'static [Input],
    /// The control API call that the user's role must be allowed to make.
    pub(super) call: &'static str,
    pub(super) examine: Examine,
    /// The action's usual kind of error, with a message for the page that mentions no CLI flags.
    pub(super) refusal: Option<(Kind, &'static str)>,
    /// Whether the action is destructive, so that the user must type its subject's name to confirm.
    pub(super) destroys: bool,
}

const SIZE: Input = setting::<Size>("size", "Size", "such as 500MiB, 10GiB or 1TB");
const NAME_HINT: &str = "of a-z, 0-9, dots, hyphens and underscores";
const NEW: Input = text("new", "Name of the new volume", NAME_HINT, "");
const POOL: Input = text("pool", "Pool", "of disks", "default");
const SNAPSHOTS: Input = Input {
    kind: InputKind::Choice(&[
        (
            "keep-snapshots",
            "Keep them. They use space, and the volume's name stays in use.",
        ),
        ("snapshots", "Delete them with the volume."),
    ]),
    ..text("snapshots", "Its snapshots", "", "")
};

const VOLUME_NAME_IN_USE: Option<(Kind, &str)> = Some((
    Kind::Conflict,
    "That name is in use, by a volume or by the snapshots of a deleted one. Choose another",
));
const SNAPSHOT_NAME_IN_USE: Option<(Kind, &str)> =
    Some((Kind::Conflict, "The volume has a snapshot of that name. Choose another"));

static ALL: [Action; 15] = [
    Action {
        id: "create",
        title: "Create a volume",
        about: "It is thin-provisioned: it uses space only as it is written. It can be expanded later, but never shrunk.",
        template: "volume create {new} --size {size} --replicas {replicas} --pool {pool}",
        inputs: &[
            NEW,
            Input {
                kind: InputKind::Text(""),
                ..SIZE
            },
            Input {
                kind: InputKind::Text("3"),
                ..setting::<Replicas>(
                    "replicas",
                    "Replicas",
                    "1, 2, 3 or 5; two also need a third node as a witness, which has a vote but no copy",
                )
            },
            POOL,
        ],
        call: "CreateVolume",
        examine: |_, _| Ok(Subject::default()),
        refusal: VOLUME_NAME_IN_USE,
        destroys: false,
    },
    Action {
        id: "grow",
        title: "Expand the volume",
        about: "It stays online, and can never be shrunk. You must expand its filesystem yourself.",
        template: "volume resize {volume} --size {size}",
        inputs: &[SIZE],
        call: "ResizeVolume",
        examine: subject::volume_size,
        refusal: None,
        destroys: false,
    },
    Action {
        id: "limit",
        title: "Set its limits",
        about: "Limits apply immediately. Requests above them are throttled.",
        template: "volume limit {volume} --iops {iops} --bandwidth {bandwidth}",
        inputs: &[
            setting::<Iops>("iops", "IOPS", "a number, or none"),
            setting::<Bandwidth>("bandwidth", "Bytes per second", "such as 100MiB, or none"),
        ],
        call: "UpdateVolume",
        examine: subject::volume_limits,
        refusal: None,
        destroys: false,
    },
    Action {
        id: "points",
        title: "Turn recovery points on",
        about: "The volume gets a recovery point every minute, to which it can be reverted. They use space as it is overwritten.",
        template: "volume protect {volume} --points on",
        inputs: &[],
        call: "UpdateVolume",
        examine: subject::volume,
        refusal: None,
        destroys: false,
    },
    Action {
        id: "snapshot",
        title: "Take a snapshot",
        about: "It contains all writes acknowledged so far, and uses space as the volume is overwritten.",
        template: "snapshot create {volume} --name {snapshot}",
        inputs: &[text("snapshot", "Name of the snapshot", "such as before-upgrade", "")],
        call: "CreateSnapshot",
        examine: subject::volume,
        refusal: SNAPSHOT_NAME_IN_USE,
        destroys: false,
    },
    Action {
        id: "restore",
        title: "Restore the snapshot",
        about: "It becomes a new volume, which can be used at once. No existing volume changes.",
        template: "volume clone {volume}@{snapshot} {new}",
        inputs: &[NEW],
        call: "CreateVolume",
        examine: subject::snapshot,
        refusal: VOLUME_NAME_IN_USE,
        destroys: false,
    },
    Action {
        id: "delete-snapshot",
        title: "Delete the snapshot",
        about: "Volumes that were restored from it stay.",
        template: "snapshot delete {volume}@{snapshot} --id {id}",
        inputs: &[],
        call: "DeleteSnapshot",
        examine: subject::snapshot_to_delete,
        refusal: None,
        destroys: true,
    },
    Action {
        id: "delete",
        title: "Delete the volume",
        about: "Its backups stay. A volume that is attached is not deleted.",
        template: "volume delete {volume} --id {id} --{snapshots}",
        inputs: &[SNAPSHOTS],
        call: "DeleteVolume",
        examine: subject::volume_to_delete,
        refusal: Some((
            Kind::Refused,
            "The volume is in use, or unavailable. Disconnect its clients, and try again once it is healthy",
        )),
        destroys: true,
    },
    Action {
        id: "undelete",
        title: "Undelete the volume",
        about: "It comes back with its data, and with the snapshots that were deleted with it.",
        template: "volume undelete {entry} --id {id} --as {new}",
        inputs: &[text("new", "Name", "another one, if its own is in use", "")],
        call: "Undelete",
        examine: subject::bin_entry,
        refusal: VOLUME_NAME_IN_USE,
        destroys: false,
    },
    Action {
        id: "undelete-snapshot",
        title: "Undelete the snapshot",
        about: "It comes back with its data.",
        template: "snapshot undelete {entry} --id {id} --as {new}",
        inputs: &[text("new", "Name", "another one, if its own is in use", "")],
        call: "Undelete",
        examine: subject::bin_entry,
        refusal: SNAPSHOT_NAME_IN_USE,
        destroys: false,
    },
    Action {
        id: "purge",
        title: "Delete it permanently",
        about: "This frees its space, and cannot be undone. A volume takes its snapshots in the bin with it.",
        template: "bin empty {entry} --id {id} --yes",
        inputs: &[],
        call: "EmptyBin",
        examine: subject::bin_entry,
        refusal: None,
        destroys: true,
    },
    Action {
        id: "drain",
        title: "Drain the node",
        about: "Leaders, and replicas needed for a quorum, move to other nodes. The node may then be offline for half an hour.",
        template: "node drain {node}",
        inputs: &[],
        call: "DrainNode",
        examine: subject::node,
        refusal: None,
        destroys: false,
    },
    Action {
        id: "return",
        title: "End the drain",
        about: "The node takes replicas again, and others may be drained. This also ends a retirement.",
        template: "node return {node}",
        inputs: &[],
        call: "ReturnNode",
        examine: subject::node,
        refusal: None,
        destroys: false,
    },
    Action {
        id: "add-disk",
        title: "Add a disk",
        about: "The device is formatted and used from now on. A device that is not empty is refused.",
        template: "disk add {node}:{path} --pool {pool}",
        inputs: &[
            text("path", "Device", "best by its name below /dev/disk/by-id", ""),
            POOL,
        ],
        call: "AddDisk",
        examine: subject::node,
        refusal: None,
        destroys: false,
    },
    Action {
        id: "replace-disk",
        title: "Replace the disk",
        about: "Its replicas move to the other disk, and it is removed permanently.",
        template: "disk replace {disk} {new}",
        inputs: &[text(
            "new",
            "Replacement disk",
            "NODE:PATH of a disk in the cluster",
            "",
        )],
        call: "ReplaceDisk",
        examine: subject::disk,
        refusal: None,
        destroys: true,
    },
];

pub(super) fn named(id: &str) -> Option<&'static Action> {
    ALL.iter().find(|action| action.id == id)
}

/// Quotes `word` for a shell, if it needs that.
fn quoted(word: &str) -> String {
    match word
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "-_./:@=,".contains(letter))
    {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

fn fields_of(template: &'static str) -> impl Iterator<Item = &'static str> {
    template.split(['{', '}']).skip(1).step_by(2)
}

impl Action {
    fn input(&self, name: &str) -> Option<&'static Input> {
        self.inputs.iter().find(|input| input.name == name)
    }

    /// The template's fields that come from the link's query instead of a form input.
    pub(super) fn given(&self) -> impl Iterator<Item = &'static str> {
        fields_of(self.template).filter(|name| self.input(name).is_none())
    }
}

/// A form with the values entered so far.
pub(super) struct Draft<'a> {
    action: &'a Action,
    subject: &'a Subject,
    /// The link's fields, and the inputs that were changed.
    pub(super) fields: Fields,
}

impl<'a> Draft<'a> {
    pub(super) fn new(action: &'a Action, subject: &'a Subject, link: &Fields, typed: &Fields) -> Self {
        let mut draft = Self {
            action,
            subject,
            fields: link.clone(),
        };
        for input in draft.inputs() {
            let value: &str = typed.get(input.name);
            if typed.0.contains_key(input.name) && value != draft.value(input.name) {
                draft.fields.0.insert(input.name.to_owned(), value.to_owned());
            }
        }
        draft
    }

    /// The action's inputs that apply to this subject.
    pub(super) fn inputs(&self) -> Vec<&'static Input> {
        let is_offered =
            |own: &&Input| !matches!(own.kind, InputKind::Choice(_)) || self.subject.present.contains_key(own.name);
        self.action.inputs.iter().filter(is_offered).collect()
    }

    pub(super) fn value(&self, name: &str) -> &str {
        match (
            self.fields.0.get(name).or(self.subject.present.get(name)),
            self.action.input(name),
        ) {
            (Some(value), _) => value,
            (
                None,
                Some(Input {
                    kind: InputKind::Text(preset),
                    ..
                }),
            ) => preset,
            (None, _) => "",
        }
    }

    /// Whether the form has setting inputs, none of which was changed.
    fn changes_nothing(&self) -> bool {
        let settings = || {
            self.action
                .inputs
                .iter()
                .filter(|own| matches!(own.kind, InputKind::Setting))
        };
        settings().next().is_some() && settings().all(|own| !self.fields.0.contains_key(own.name))
    }

    /// The command's arguments. A missing value appears as its field's name in capitals.
    fn words(&self) -> Vec<String> {
        let part = |(index, part): (usize, &str)| match (index % 2, self.value(part)) {
            (0, _) => part.to_owned(),
            (_, "") => part.to_uppercase(),
            (_, value) => value.to_owned(),
        };
        let mut words: Vec<String> = Vec::new();
        for word in self.action.template.split(' ') {
            let input: Option<&Input> = fields_of(word).find_map(|name| self.action.input(name));
            match input.map(|own| (&own.kind, own.name)) {
                // An unchanged setting is left out, and so is its flag, the preceding word.
                Some((InputKind::Setting, name)) if !self.fields.0.contains_key(name) && !self.changes_nothing() => {
                    words.pop();
                }
                Some((InputKind::Choice(_), name)) if !self.subject.present.contains_key(name) => {}
                _ => words.push(word.split(['{', '}']).enumerate().map(part).collect()),
            }
        }
        words.extend(self.subject.flags.iter().map(|flag| (*flag).to_owned()));
        words
    }

    /// The command, to be pasted into a shell.
    pub(super) fn line(&self) -> String {
        self.words()
            .iter()
            .fold("cairn".to_owned(), |line, word| format!("{line} {}", quoted(word)))
    }

    /// Validates the form. Returns the command's arguments, or what the user has to correct.
    pub(super) fn check(&self, confirmation: &str) -> Result<Vec<String>, String> {
        if let Some(obstacle) = &self.subject.obstacle {
            return Err(obstacle.clone());
        }
        for name in self.action.given() {
            check_word(self.value(name)).map_err(|why| format!("{name}: {why}"))?;
        }
        for input in self.inputs() {
            let value: &str = self.value(input.name);
            let checked: Result<(), String> = match input.kind {
                _ if value.is_empty() => Err("fill it in".to_owned()),
                InputKind::Choice(all) if all.iter().all(|(own, _)| *own != value) => Err("choose one".to_owned()),
                _ => (input.check)(value).and_then(|()| check_word(value)),
            };
            checked.map_err(|why| format!("{}: {why}", input.label))?;
        }
        if self.changes_nothing() {
            return Err("Enter a new value first".to_owned());
        }
        if self.action.destroys && confirmation != self.subject.name {
            return Err(format!("Type {} to confirm", self.subject.name));
        }
        let words: Vec<String> = self.words();
        match Cli::try_parse_from(["cairn".to_owned()].iter().chain(&words)) {
            Ok(_) => Ok(words),
            // clap's own message names flags, which the form does not show, so its cause is preferred.
            Err(error) => Err(error
                .source()
                .map_or_else(|| error.kind().to_string(), ToString::to_string)),
        }
    }
}

fn check_word(value: &str) -> Result<(), String> {
    match value {
        // The command would parse such a value as a flag.
        _ if value.starts_with('-') => Err("it cannot begin with a hyphen".to_owned()),
        _ if value.contains(char::is_control) => Err("it cannot contain control characters".to_owned()),
        _ if value.len() > VALUE_BYTES_MAX => Err(format!("it has more than {VALUE_BYTES_MAX} bytes")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use cairn_client::calls::CALLS;

    use super::*;

    fn subject(present: &[(&'static str, &str)]) -> Subject {
        Subject {
            name: "v".to_owned(),
            present: present
                .iter()
                .map(|(name, value)| (*name, (*value).to_owned()))
                .collect(),
            ..Subject::default()
        }
    }

    fn draft<'a>(id: &str, subject: &'a Subject, typed: &str) -> Draft<'a> {
        Draft::new(
            named(id).unwrap(),
            subject,
            &Fields::parse(b"volume=v&id=7"),
            &Fields::parse(typed.as_bytes()),
        )
    }

    #[test]
    fn each_action_is_a_command_with_a_known_call() {
        let link = Fields::parse(b"volume=v&snapshot=s&node=a&disk=d&entry=v&id=1");
        let typed = Fields::parse(b"new=n&size=1GiB&path=/dev/x&iops=50");
        let subject: Subject = subject(&[("bandwidth", "none"), ("snapshots", "snapshots")]);
        for action in &ALL {
            let draft = Draft::new(action, &subject, &link, &typed);
            assert_eq!(draft.line(), format!("cairn {}", draft.check("v").unwrap().join(" ")));
            assert!(CALLS.iter().any(|(call, _)| *call == action.call), "{}", action.call);
        }
    }

    #[test]
    fn only_a_setting_that_was_changed_is_named() {
        let subject: Subject = subject(&[("iops", "500"), ("bandwidth", "20MiB")]);
        let run = |typed: &str| draft("limit", &subject, typed).check("").map(|words| words.join(" "));
        assert_eq!(run("iops=100&bandwidth=20MiB").unwrap(), "volume limit v --iops 100");
        assert_eq!(
            run("iops=500&bandwidth=none").unwrap(),
            "volume limit v --bandwidth none"
        );
        assert_eq!(run("iops=500&bandwidth=20MiB").unwrap_err(), "Enter a new value first");
    }

    #[test]
    fn what_is_typed_stays_one_value_and_names_no_other_subject() {
        let (plain, with_snapshots) = (subject(&[]), subject(&[("snapshots", "keep-snapshots")]));
        let odd: Draft<'_> = draft("snapshot", &plain, "volume=w&snapshot=a+--force%27%3B{size}");
        assert_eq!(odd.line(), r"cairn snapshot create v --name 'a --force'\'';{size}'");
        assert_eq!(
            draft("delete", &plain, "snapshots=force").check("v").unwrap(),
            ["volume", "delete", "v", "--id", "7"]
        );
        for (draft, confirmation, why) in [
            (
                draft("delete", &with_snapshots, "snapshots=force"),
                "v",
                "Its snapshots: choose one",
            ),
            (draft("delete", &plain, ""), "V", "Type v to confirm"),
            (draft("grow", &plain, "size=-5"), "", "Size: '-5' is not a size"),
            (
                draft("create", &plain, "new=--force&size=1GiB"),
                "",
                "Name of the new volume: it cannot begin",
            ),
        ] {
            let told: String = draft.check(confirmation).unwrap_err();
            assert!(told.starts_with(why), "{told}");
        }
    }
}
