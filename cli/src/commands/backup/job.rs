//! The state and the error conversion that the backup commands share.

use cairn_api::reason::Reason;
use cairn_backup::restore::TargetSource;
use cairn_backup::{Cluster, Error, Repository, Target};
use tokio::runtime::Handle;

use super::known::KnownTargets;
use crate::args::GlobalArgs;
use crate::context::Context;
use crate::contexts;
use crate::error::{CliError, Kind};
use crate::output::Output;

pub(super) struct Job<'a> {
    pub(super) global: &'a GlobalArgs,
    pub(super) runtime: &'a Handle,
    pub(super) targets: KnownTargets,
    /// The connection to the cluster, or why it failed. Not all commands need the cluster.
    cluster: Result<Cluster, CliError>,
    pub(super) output: Output,
}

impl<'a> Job<'a> {
    pub(super) fn new(global: &'a GlobalArgs, runtime: &'a Handle) -> Result<Self, CliError> {
        let cluster: Result<Cluster, CliError> =
            Cluster::connect(&Context::new(global)?.engines, runtime).map_err(to_cli_error);
        let targets = KnownTargets::new(
            contexts::path()?.with_file_name("backup-targets"),
            cluster.as_ref().ok().map(Cluster::id),
        );
        Ok(Self {
            global,
            runtime,
            targets,
            cluster,
            output: Output(global.output),
        })
    }

    pub(super) fn target(&self, name: &str) -> Result<Target, CliError> {
        self.targets
            .find(name)
            .map_err(|error| to_cli_error(error).with_remedy("`cairn backup target add --help` says how to add one"))
    }

    pub(super) fn open(&self, target: &str) -> Result<Repository, CliError> {
        self.target(target)?
            .open(self.runtime, self.global.timeout)
            .map_err(to_cli_error)
    }

    pub(super) fn cluster(&self) -> Result<Cluster, CliError> {
        self.cluster.clone()
    }
}

impl TargetSource for KnownTargets {
    fn is_empty(&self) -> bool {
        self.names().is_empty()
    }

    fn find(&self, name: &str) -> Result<Target, Error> {
        self.holder(name)?.load(name)
    }
}

/// Appends the `changes` already made to an error, and marks it as incomplete, since a refusal would imply that nothing
/// changed. An outage keeps its exit code, which makes no such promise.
pub(super) fn after_changes(mut error: CliError, changes: &[String]) -> CliError {
    if !changes.is_empty() {
        error.what = format!("{}. The command has already {}", error.what, changes.join(", "));
        if error.kind != Kind::Unavailable {
            error.kind = Kind::Incomplete;
        }
    }
    error
}

/// Converts an error of the backup library, and chooses its exit code.
pub(super) fn to_cli_error(error: Error) -> CliError {
    let (kind, what): (Kind, String) = match error {
        Error::Damaged { .. } => {
            let remedy: &str = "recover a copy of that object, or take another backup (`cairn backup list`); the volume's next backup does not depend on it";
            return CliError::failed(format!("the backup is not intact: {error}"), remedy);
        }
        Error::NotFound(what) => (Kind::NotFound, what),
        Error::Invalid(what) => (Kind::Usage, what),
        Error::Conflict(what) => (Kind::Conflict, what),
        Error::Locked(what) | Error::Refused(Reason::NeedsForce, what) => (Kind::Refused, what),
        Error::Unavailable(what) => (Kind::Unavailable, what),
        Error::Refused(_, what) | Error::Failed(what) => (Kind::Failed, what),
    };
    CliError::new(kind, what, "")
}
