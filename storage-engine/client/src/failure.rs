//! The error of a failed request to the engines: what happened, and what to do about it.

use cairn_api::features::is_unsupported;
use cairn_api::reason::Reason;
use tonic::{Code, Status};

/// Kinds of failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Anything that has no kind of its own.
    Failed,
    /// The request or a value of it is wrong.
    Usage,
    /// The thing named does not exist.
    NotFound,
    /// The name is taken, or the state is in conflict with what was asked.
    Conflict,
    /// No engine answered, the cluster has no quorum, or the deadline passed.
    Unavailable,
    /// The cluster's state does not allow the request: no cluster yet, too few nodes, or a disk that does not serve.
    Precondition,
    /// It would destroy or disturb something, unless it is forced.
    Refused,
    /// It was admitted and has changed something, and a later step has failed.
    Incomplete,
}

impl Kind {
    /// The kind of an engine's refusal.
    pub const fn of_code(code: Code) -> Self {
        match code {
            Code::InvalidArgument | Code::OutOfRange => Self::Usage,
            Code::NotFound => Self::NotFound,
            Code::AlreadyExists | Code::Aborted => Self::Conflict,
            // Tonic reports an expired deadline of its own as cancelled.
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => Self::Unavailable,
            Code::FailedPrecondition => Self::Precondition,
            _ => Self::Failed,
        }
    }
}

/// A failure, ready to be shown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what}")]
pub struct Failure {
    /// The kind of failure, which decides the exit code.
    pub kind: Kind,
    /// What happened, naming the thing it happened to.
    pub what: String,
    /// What somebody at the command line can do about it; empty if `what` says it already.
    pub remedy: String,
    /// The gRPC status code, if an engine refused the request.
    pub code: Option<Code>,
    /// The typed reason of that refusal, if it has one.
    pub reason: Option<Reason>,
}

/// The process's exit code for each kind of failure: scripts can rely on it.
pub const fn exit_code(kind: Kind) -> u8 {
    match kind {
        Kind::Failed | Kind::Precondition => 1,
        Kind::Usage => 2,
        Kind::NotFound => 3,
        Kind::Conflict => 4,
        Kind::Unavailable => 5,
        Kind::Refused => 6,
        Kind::Incomplete => 7,
    }
}

/// Formats a failure and its remedy for stderr.
pub fn report(error: &Failure) -> String {
    let text: String = if error.remedy.is_empty() {
        format!("error: {}", error.what)
    } else {
        format!("error: {}\n  try: {}", error.what, error.remedy)
    };
    crate::words::printable_lines(&text)
}

impl Failure {
    /// A failure of `kind`.
    pub fn new(kind: Kind, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            kind,
            what: what.into(),
            remedy: remedy.into(),
            code: None,
            reason: None,
        }
    }

    /// A failure without a kind of its own.
    pub fn failed(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Kind::Failed, what, remedy)
    }

    /// Converts an engine's refusal. Engines write whole sentences that include the remedy, so one is added only if it
    /// concerns the command line itself.
    pub fn of_status(doing: &str, status: &Status) -> Self {
        let message = match status.message() {
            "" => format!("the engine answered {:?} and gave no reason", status.code()),
            message => message.to_owned(),
        };
        let remedy = match status.code() {
            Code::Unauthenticated => {
                "run this as root on the engine's machine, or log in: `cairn login NAME --token TOKEN`; `cairn authority token ROLE/NAME` on an engine's machine makes one"
            }
            code if is_unsupported(code) => "the engine is older than this command: upgrade it",
            Code::Internal | Code::Unknown | Code::DataLoss => "the engine's log says more",
            _ => "",
        };
        let reason: Option<Reason> = Reason::of(status);
        let kind: Kind = match reason {
            Some(Reason::NeedsForce | Reason::HasSnapshots) => Kind::Refused,
            _ => Kind::of_code(status.code()),
        };
        Self {
            code: Some(status.code()),
            reason,
            ..Self::new(kind, format!("{doing}: {message}"), remedy)
        }
    }

    /// Replaces the remedy.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = remedy.into();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_that_a_flag_overrides_exits_with_6() {
        let exit = |status: Status| exit_code(Failure::of_status("cannot do it", &status).kind);
        assert_eq!(exit(Reason::NeedsForce.refusal("it would lose data")), 6);
        assert_eq!(exit(Reason::HasSnapshots.refusal("it has snapshots")), 6);
        assert_eq!(exit(Status::failed_precondition("there is no cluster")), 1);
    }

    #[test]
    fn an_engine_that_gives_no_reason_is_not_left_silent() {
        let error = Failure::of_status("cannot list volumes", &Status::new(Code::Internal, ""));
        assert_eq!(
            error.what,
            "cannot list volumes: the engine answered Internal and gave no reason"
        );
        assert_eq!(error.remedy, "the engine's log says more");
        assert_eq!(error.code, Some(Code::Internal));
    }
}
