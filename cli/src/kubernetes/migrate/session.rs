//! State shared by all steps of one PVC's migration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use super::plan;
use crate::args::MigrateArgs;
use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::{Kubectl, items, name};
use crate::kubernetes::wait;
use crate::output::remark;

pub(super) struct Session {
    pub(super) kubectl: Kubectl,
    pub(super) namespace: String,
    pub(super) claim: String,
    pub(super) args: MigrateArgs,
    pub(super) is_interrupted: Arc<AtomicBool>,
}

impl Session {
    pub(super) fn say(&self, what: &str) {
        remark(&format!("{}: {what}", self.claim));
    }

    pub(super) fn go_on(&self) -> Result<(), CliError> {
        if self.is_interrupted.load(Ordering::Relaxed) {
            Err(CliError::failed("interrupted", ""))
        } else {
            Ok(())
        }
    }

    pub(super) fn require(&self, kind: &str, name: &str) -> Result<Value, CliError> {
        Some(self.kubectl.get(&[kind, name])?)
            .filter(|object| !object.is_null())
            .ok_or_else(|| {
                CliError::new(
                    Kind::NotFound,
                    format!("there is no {kind} '{name}'"),
                    format!("kubectl get {kind} --namespace {}", self.namespace),
                )
            })
    }

    /// The pods that use the PVC, except the copy pod.
    pub(super) fn users(&self, claim: &Value) -> Result<Vec<Value>, CliError> {
        let (mut pods, own): (Vec<Value>, String) = (self.kubectl.list(&["pods"])?, plan::temporary_name(claim));
        pods.retain(|pod| {
            name(pod) != own
                && items(&pod["spec"]["volumes"])
                    .iter()
                    .any(|volume| volume["persistentVolumeClaim"]["claimName"] == self.claim)
        });
        Ok(pods)
    }

    pub(super) fn remove(&self, kind: &str, name: &str) -> Result<(), CliError> {
        self.kubectl.delete(kind, name)?;
        self.until(&format!("{kind} {name} is gone"), || {
            Ok(self.kubectl.get(&[kind, name])?.is_null())
        })
    }

    /// Polls `probe` until it returns true. An error counts as "not yet", and is shown.
    pub(super) fn until(&self, what: &str, probe: impl FnMut() -> Result<bool, CliError>) -> Result<(), CliError> {
        wait::until(&self.namespace, what, || self.go_on(), probe)
    }
}
