//! State and helpers shared by all parts of the backup pod.

use std::fmt::Debug;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use anyhow::Result;
use cairn_backup::Cluster;
use cairn_client::Engines;
use cairn_tls::{Credentials, Paths};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use kube::runtime::events::Recorder;
use kube::{Client, Resource};
use serde_json::json;
use tokio::runtime::Handle;

use crate::args::BackupArgs;
use crate::conditions::{Finding, conditions, transitions};
use crate::context::emit_events;
use crate::hooks::Hooks;

pub(super) const MANAGER: &str = "cairn-backup";
/// How long a job waits for unreachable engines or an unreachable backup store.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(super) struct Pod {
    pub(super) client: Client,
    pub(super) namespace: String,
    pub(super) hooks: Hooks,
    pub(super) has_copies: bool,
    /// The files that describe the backup targets to the `cairn` command in this pod.
    pub(super) files: cairn_backup::Targets,
    engines: Engines,
    recorder: Recorder,
}

impl Pod {
    pub(super) async fn new(client: Client, args: BackupArgs) -> Result<Self> {
        let context = format!(
            "current = \"here\"\n[contexts.here]\nengines = {}\nidentity = {}\n",
            json!([args.engines]),
            json!(args.identity)
        );
        std::fs::write(&args.config, context)?;
        Ok(Self {
            recorder: Recorder::new(client.clone(), MANAGER.into()),
            client,
            namespace: args.namespace,
            hooks: Hooks::new("backups", &args.hooks).await?,
            has_copies: args.copies,
            files: cairn_backup::Targets(args.config.with_file_name("backup-targets")),
            engines: Engines::new(vec![args.engines], TIMEOUT)
                .known_by(Some(Credentials::load(Paths::in_folder(&args.identity))?)),
        })
    }

    /// Copies data into volumes that are being restored, in the background, until the returned handle is dropped.
    pub(super) fn attend_restores(&self) -> SyncSender<()> {
        cairn_backup::restore::attend(self.engines.clone(), self.files.clone(), Handle::current(), |text| {
            tracing::warn!("{text}");
        })
    }

    pub(super) async fn cluster(&self) -> Result<Cluster> {
        let engines: Engines = self.engines.clone();
        blocking(move |runtime| Cluster::connect(&engines, runtime)).await
    }

    /// Emits an event for each finding that has changed, and returns the conditions to write.
    pub(super) async fn judge<K: Resource<DynamicType = ()> + Debug>(
        &self,
        object: &K,
        old: &[Condition],
        findings: &[Finding],
    ) -> Vec<Condition> {
        emit_events(&self.recorder, object, &transitions(old, findings)).await;
        conditions(old, findings, object.meta().generation.unwrap_or_default())
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce(&Handle) -> cairn_backup::Result<T> + Send + 'static,
) -> Result<T> {
    Ok(tokio::task::spawn_blocking(|| work(&Handle::current())).await??)
}

pub(super) fn time(unix_s: u64) -> Time {
    Time(Timestamp::from_second(unix_s.cast_signed()).unwrap_or_default())
}
