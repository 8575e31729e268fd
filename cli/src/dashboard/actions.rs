//! The commands that pages offer. Each is run as a process with the words that its page shows, so that the two cannot differ.

use std::process::{Command, Output, Stdio};

use super::Fields;
use crate::args::GlobalArgs;

/// Longer than any name.
const VALUE_BYTES_MAX: usize = 512;

/// Something that a person fills in.
pub(super) struct Input {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    /// What it is at first.
    pub(super) preset: &'static str,
}

const fn input(name: &'static str, label: &'static str, hint: &'static str, preset: &'static str) -> Input {
    Input {
        name,
        label,
        hint,
        preset,
    }
}

pub(super) struct Action {
    pub(super) id: &'static str,
    pub(super) title: &'static str,
    /// What it does, and what it does not.
    pub(super) about: &'static str,
    /// The words behind `cairn`. A `{field}` is an input, or comes with the link.
    template: &'static str,
    pub(super) inputs: &'static [Input],
    /// The field whose value has to be typed first, because this destroys it.
    pub(super) destroys: Option<&'static str>,
}

const SIZE: Input = input("size", "Size", "such as 500MiB, 10GiB or 1TiB", "");
const NEW: Input = input(
    "new",
    "Name of the new volume",
    "of a-z, 0-9, dots, hyphens and underscores",
    "",
);

const ALL: [Action; 11] = [
    Action {
        id: "create",
        title: "Create a volume",
        about: "It is thin-provisioned: it uses space only as it is written. It can be expanded later, but never shrunk.",
        template: "volume create {new} --size {size} --replicas {replicas} --pool {pool}",
        inputs: &[
            NEW,
            SIZE,
            input("replicas", "Replicas", "1, 2, 3 or 5", "3"),
            input("pool", "Pool", "of disks", "default"),
        ],
        destroys: None,
    },
    Action {
        id: "grow",
        title: "Expand the volume",
        about: "It stays online, and can never be shrunk. You must expand its filesystem yourself.",
        template: "volume resize {volume} --size {size}",
        inputs: &[SIZE],
        destroys: None,
    },
    Action {
        id: "limit",
        title: "Set its limits",
        about: "Limits apply immediately. Requests above them are throttled.",
        template: "volume limit {volume} --iops {iops} --bandwidth {bandwidth}",
        inputs: &[
            input("iops", "IOPS", "a number, or none", "none"),
            input("bandwidth", "Bytes per second", "such as 100MiB, or none", "none"),
        ],
        destroys: None,
    },
    Action {
        id: "snapshot",
        title: "Take a snapshot",
        about: "It contains all writes acknowledged so far, and uses space as the volume is overwritten.",
        template: "snapshot create {volume} --name {snapshot}",
        inputs: &[input("snapshot", "Name of the snapshot", "such as before-upgrade", "")],
        destroys: None,
    },
    Action {
        id: "restore",
        title: "Restore the snapshot",
        about: "It becomes a new volume, which can be used at once. The present one stays as it is.",
        template: "volume clone {volume}@{snapshot} {new}",
        inputs: &[NEW],
        destroys: None,
    },
    Action {
        id: "delete-snapshot",
        title: "Delete the snapshot",
        about: "It goes to the bin if its volume has one. Otherwise this cannot be undone.",
        template: "snapshot delete {volume}@{snapshot}",
        inputs: &[],
        destroys: Some("snapshot"),
    },
    Action {
        id: "delete",
        title: "Delete the volume",
        about: "Snapshots and backups stay. A volume that is in use is not deleted. Unless it goes to the bin, which an encrypted one bypasses by default, this cannot be undone.",
        template: "volume delete {volume} --keep-snapshots",
        inputs: &[],
        destroys: Some("volume"),
    },
    Action {
        id: "drain",
        title: "Drain the node",
        about: "Leaders, and replicas needed for a quorum, move to other nodes. The node may then be offline for half an hour.",
        template: "node drain {node}",
        inputs: &[],
        destroys: None,
    },
    Action {
        id: "return",
        title: "End the drain",
        about: "The node takes replicas again, and others may be drained.",
        template: "node return {node}",
        inputs: &[],
        destroys: None,
    },
    Action {
        id: "add-disk",
        title: "Add a disk",
        about: "The device is formatted and used from now on. A device that is not empty is refused.",
        template: "disk add {node}:{path} --pool {pool}",
        inputs: &[
            input("path", "Device", "best by its name below /dev/disk/by-id", ""),
            input("pool", "Pool", "of disks", "default"),
        ],
        destroys: None,
    },
    Action {
        id: "replace-disk",
        title: "Replace the disk",
        about: "Its replicas move to the other disk, and it is removed permanently.",
        template: "disk replace {disk} {new}",
        inputs: &[input(
            "new",
            "Replacement disk",
            "NODE:PATH of a disk in the cluster",
            "",
        )],
        destroys: Some("disk"),
    },
];

pub(super) fn named(id: &str) -> Option<&'static Action> {
    ALL.iter().find(|action| action.id == id)
}

/// As a shell takes it for one word.
fn quoted(word: &str) -> String {
    match word
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "-_./:@=,".contains(letter))
    {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

impl Action {
    /// The fields of its template.
    pub(super) fn fields(&self) -> impl Iterator<Item = &'static str> {
        self.template.split(['{', '}']).skip(1).step_by(2)
    }

    pub(super) fn value<'a>(&self, name: &str, fields: &'a Fields) -> &'a str {
        let preset = self
            .inputs
            .iter()
            .find(|input| input.name == name && !fields.0.contains_key(name));
        preset.map_or_else(|| fields.get(name), |input| input.preset)
    }

    /// What is missing stands in capitals.
    fn words(&self, fields: &Fields) -> Vec<String> {
        let part = |(index, part): (usize, &str)| match (index % 2, self.value(part, fields)) {
            (0, _) => part.to_owned(),
            (_, "") => part.to_uppercase(),
            (_, value) => value.to_owned(),
        };
        let word = |word: &str| word.split(['{', '}']).enumerate().map(part).collect();
        self.template.split(' ').map(word).collect()
    }

    /// The command, to be pasted into a shell.
    pub(super) fn line(&self, fields: &Fields) -> String {
        self.words(fields)
            .iter()
            .fold("cairn".to_owned(), |line, word| format!("{line} {}", quoted(word)))
    }

    /// The words to run, or what the person has to correct. `confirmation` is what has to be typed.
    pub(super) fn check(&self, fields: &Fields, confirmation: Option<&str>) -> Result<Vec<String>, String> {
        for name in self.fields() {
            let label: &str = self
                .inputs
                .iter()
                .find(|input| input.name == name)
                .map_or(name, |input| input.label);
            match self.value(name, fields) {
                "" => return Err(format!("Fill in: {label}.")),
                // It would be taken for a flag.
                value
                    if value.starts_with('-') || value.len() > VALUE_BYTES_MAX || value.contains(char::is_control) =>
                {
                    return Err(format!(
                        "{label}: at most {VALUE_BYTES_MAX} bytes in one line, and no hyphen at the beginning."
                    ));
                }
                _ => {}
            }
        }
        match confirmation {
            Some(name) if fields.get("confirm") != name => Err(format!("Nothing was done: type {name} to confirm.")),
            _ => Ok(self.words(fields)),
        }
    }
}

/// Runs commands on the cluster that the pages show.
pub(super) struct Runner(Vec<String>);

impl Runner {
    pub(super) fn new(global: &GlobalArgs) -> Self {
        Self(global.flags())
    }

    /// What it has printed, whether it succeeded or not.
    pub(super) fn run(&self, words: &[String]) -> Result<String, String> {
        let ran = std::env::current_exe().and_then(|program| {
            Command::new(program)
                .args(&self.0)
                .args(words)
                .stdin(Stdio::null())
                .output()
        });
        let Output { status, stdout, stderr } =
            ran.map_err(|error| format!("The command cannot be started: {error}"))?;
        let text: String = String::from_utf8_lossy(&[stdout, stderr].concat())
            .trim_end()
            .to_owned();
        if status.success() { Ok(text) } else { Err(text) }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn each_action_is_a_command() {
        let fields = Fields::parse(b"volume=v&new=n&size=1GiB&snapshot=s&node=a&path=/dev/x&disk=d");
        for action in &ALL {
            let words: Vec<String> = action.check(&fields, None).unwrap();
            assert!(
                Cli::try_parse_from(["cairn".to_owned()].iter().chain(&words)).is_ok(),
                "{words:?}"
            );
            assert_eq!(action.line(&fields), format!("cairn {}", words.join(" ")));
        }
    }

    #[test]
    fn what_is_typed_stays_one_value() {
        let (grow, delete) = (named("grow").unwrap(), named("delete").unwrap());
        let odd = Fields::parse(b"volume=a+--force%27%3B{size}");
        assert_eq!(
            grow.line(&odd),
            r"cairn volume resize 'a --force'\'';{size}' --size SIZE"
        );
        assert_eq!(delete.check(&odd, None).unwrap().len(), 4);
        assert!(grow.check(&odd, None).is_err() && delete.check(&Fields::parse(b"volume=--force"), None).is_err());
        assert!(delete.check(&Fields::parse(b"volume=v&confirm=V"), Some("v")).is_err());
    }
}
