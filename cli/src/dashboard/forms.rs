//! One-time forms. Each form that is shown is stored under a random token, with the state of its subject (the volume,
//! snapshot, node or disk) at that time.
//!
//! Only the first request with a token runs the command. Any other waits for that outcome, and is redirected to the
//! same page. An unknown token, whether expired or from an earlier process, runs nothing.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use super::actions::{Action, Draft};
use super::runner::{Complaint, Outcome, Runner};
use super::source::Source;
use super::subject::Subject;
use super::{Fields, access};
use crate::error::{CliError, Kind};

/// How many forms are remembered; far more than users have open at once.
const FORMS_MAX: usize = 512;

pub(super) struct Form {
    pub(super) token: String,
    pub(super) action: &'static Action,
    /// The query fields that identify the form's subject, including its ID.
    pub(super) link: Fields,
    pub(super) subject: Subject,
    pub(super) sent: OnceLock<Sent>,
}

pub(super) struct Sent {
    /// The form's link, and the inputs that were changed.
    pub(super) fields: Fields,
    pub(super) outcome: Outcome,
}

/// Looks up the action's subject. Fails if the link has the ID of an earlier object with the same name.
fn examine(source: &Arc<Source>, action: &Action, link: &Fields) -> Result<Subject, CliError> {
    let subject: Subject = (action.examine)(source, link)?;
    if [subject.id.as_str(), ""].contains(&link.get("id")) {
        return Ok(subject);
    }
    let what: String = format!(
        "this form is for an earlier {0}, and the present {0} is another one",
        subject.name
    );
    Err(CliError::new(Kind::Conflict, what, ""))
}

impl Form {
    /// Fills in the form with `typed`. Fields other than the action's inputs are ignored.
    pub(super) fn draft(&self, typed: &Fields) -> Draft<'_> {
        Draft::new(self.action, &self.subject, &self.link, typed)
    }

    /// Runs the form's command, at most once. Returns whether this was the first submission.
    pub(super) fn send(&self, source: &Arc<Source>, runner: &Runner, typed: &Fields) -> bool {
        let mut is_first: bool = false;
        self.sent.get_or_init(|| {
            is_first = true;
            let draft: Draft<'_> = self.draft(typed);
            let outcome: Outcome = match self.check(source, &draft, typed.get("confirm")) {
                Ok(words) => runner.run(&words, self.action.refusal),
                Err(why) => Outcome::Refused(Complaint::new(&why)),
            };
            if !matches!(outcome, Outcome::Refused(_)) {
                source.refresh_now();
            }
            Sent {
                fields: draft.fields,
                outcome,
            }
        });
        is_first
    }

    fn check(&self, source: &Arc<Source>, draft: &Draft<'_>, confirmation: &str) -> Result<Vec<String>, String> {
        let words: Vec<String> = draft.check(confirmation)?;
        let now: Subject = examine(source, self.action, &self.link).map_err(|error| error.what)?;
        if !now.agrees_with(&self.subject) {
            return Err("It has changed since the form was opened. Check the form, and send it again".to_owned());
        }
        Ok(words)
    }
}

/// The most recently opened forms, the newest last.
#[derive(Default)]
pub(super) struct Forms(Mutex<VecDeque<Arc<Form>>>);

impl Forms {
    pub(super) fn open(
        &self,
        source: &Arc<Source>,
        action: &'static Action,
        query: &Fields,
    ) -> Result<Arc<Form>, CliError> {
        let subject: Subject = examine(source, action, query)?;
        let named = action.given().map(|name| (name, query.get(name)));
        let link = named.chain([("id", subject.id.as_str())]);
        let form = Arc::new(Form {
            token: access::secret()?,
            action,
            link: Fields(link.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()),
            subject,
            sent: OnceLock::new(),
        });
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() == FORMS_MAX {
            all.pop_front();
        }
        all.push_back(Arc::clone(&form));
        Ok(form)
    }

    /// The form whose token is in the field `form`.
    pub(super) fn find(&self, fields: &Fields) -> Option<Arc<Form>> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().find(|form| form.token == fields.get("form")).cloned()
    }
}
