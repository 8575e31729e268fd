//! The problems that a diagnosis collects.

use cairn_api::control::Volume;
use cairn_api::notes::{CLAIM, ORPHANED};
use cairn_api::units::counted;
use serde::Serialize;

use crate::problems::{self, Severity};
use crate::words;

/// The most volumes that one problem's sentence names.
pub(super) const NAMED_MAX: usize = 3;

/// Something that is wrong now.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The id of the problem's runbook.
    pub id: &'static str,
    /// How urgent it is.
    pub severity: Severity,
    /// A sentence that names the problem and the affected objects.
    pub sentence: String,
    /// The first command that the user should run.
    pub command: String,
}

#[derive(Default)]
pub(super) struct Found(pub(super) Vec<Problem>);

impl Found {
    /// Adds a problem. `places` maps the placeholders in its runbook's command to their values.
    pub(super) fn add(&mut self, id: &str, sentence: String, places: &[(&str, &str)]) {
        let Some(runbook) = problems::named(id) else {
            unreachable!("{id} is not in the catalogue")
        };
        let word = |word| {
            places
                .iter()
                .find(|(place, _)| *place == word)
                .map_or(word, |(_, name)| *name)
        };
        let words = runbook
            .command
            .split(' ')
            .map(|part| Vec::from_iter(part.split('/').map(word)).join("/"));
        self.0.push(Problem {
            id: &runbook.id,
            severity: runbook.severity,
            sentence,
            command: Vec::from_iter(words).join(" "),
        });
    }

    /// Adds one problem for all of these volumes, if there are any. `verb` has the singular and the plural.
    pub(super) fn add_volumes<'a>(&mut self, id: &str, verb: [&str; 2], volumes: impl Iterator<Item = &'a Volume>) {
        self.add_volumes_with(id, verb, volumes, |_| String::new());
    }

    /// Like [`Self::add_volumes`], with a remark after each volume's name.
    pub(super) fn add_volumes_with<'a>(
        &mut self,
        id: &str,
        verb: [&str; 2],
        volumes: impl Iterator<Item = &'a Volume>,
        remark: impl Fn(&Volume) -> String,
    ) {
        let mut all: Vec<&Volume> = volumes.collect();
        all.sort_by_key(|volume| &volume.name);
        let Some(first) = all.first() else { return };
        let title = |volume: &&Volume| words::claim_of(volume).unwrap_or_else(|| volume.name.clone()) + &remark(volume);
        let mut names: String = Vec::from_iter(all.iter().take(NAMED_MAX).map(title)).join(", ");
        if all.len() > NAMED_MAX {
            names += &format!(" and {} more", all.len() - NAMED_MAX);
        }
        let verb: &str = verb[usize::from(all.len() > 1)];
        let sentence = format!("{} {verb}: {names}", counted(all.len(), "volume"));
        self.add(id, sentence, &[("VOLUME", argument(first))]);
    }
}

pub(super) fn argument(volume: &Volume) -> &str {
    let claim: Option<&str> = CLAIM.text(&volume.labels);
    words::argument(&volume.name, claim, ORPHANED.is_set(&volume.labels))
}
