//! What a sequence can show to be wrong.

use std::collections::BTreeSet;
use std::fmt;

use crate::model::State;
use crate::step::Operation;

/// The rule that was broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rule {
    /// A volume, a snapshot or an export has other data, or diverged writes are gone.
    Content,
    /// An encrypted volume's data is readable on a disk.
    Plaintext,
    /// A volume, snapshot, backup or entry in the bin is missing, or should not exist.
    Inventory,
    /// A volume has another size, replica count, encryption, attachment or tier.
    Status,
    /// A step has succeeded that cannot have had its effect, or must not.
    Accepted,
    /// A step that is promised was refused.
    Refused,
    /// A step or a volume does not come to an end.
    Stuck,
    /// A volume has other settings.
    Settings,
    /// An iSCSI export has outlived its end, or has ended early.
    Export,
    /// A dry run has succeeded, and the command has not.
    DryRun,
    /// `cairn status` does not report a problem.
    Diagnosis,
}

impl Rule {
    /// Whether the model can follow the cluster afterwards.
    pub(crate) const fn lets_go_on(self) -> bool {
        matches!(
            self,
            Self::Refused | Self::Settings | Self::Export | Self::DryRun | Self::Diagnosis
        )
    }
}

/// A broken rule.
#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) rule: Rule,
    pub(crate) message: String,
    /// A line of the script that fails as long as the rule is broken.
    pub(crate) check: String,
}

/// A violation, and the step that showed it.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) violation: Violation,
    pub(crate) operation: Operation,
    pub(crate) states: BTreeSet<State>,
    /// How many steps lead to it.
    pub(crate) steps: usize,
    pub(crate) script: Vec<String>,
}

impl Finding {
    /// Findings of one kind are taken for the same fault.
    pub(crate) const fn kind(&self) -> (Rule, Operation) {
        (self.violation.rule, self.operation)
    }

    /// A procedure that was refused half way may have left records in the bucket, which no observation shows.
    pub(crate) fn ends_sequence(&self) -> bool {
        !self.violation.rule.lets_go_on() || (self.violation.rule == Rule::Refused && self.operation.is_of_copy())
    }

    pub(crate) fn to_shell(&self) -> String {
        let (prelude, lines): (&str, String) = (include_str!("prelude.sh"), self.script.join("\n"));
        let prelude: String = match self.script.iter().any(|line| line.starts_with("leave ")) {
            true => prelude.replace(r#"[east]="0 1 2 3""#, r#"[east]="0 1 2""#),
            false => prelude.to_owned(),
        };
        let comment: String = self.to_string().replace('\n', " ");
        format!("{prelude}{lines}\n# {comment}\n{}\n", self.violation.check)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { rule, message, .. } = &self.violation;
        write!(
            f,
            "{rule:?} after {:?} in {:?}: {}",
            self.operation,
            self.states,
            message.trim()
        )
    }
}
