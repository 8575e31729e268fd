//! Runs one command in a container. Its output is dropped, since it may hold secrets.

use anyhow::{Context as _, Result, bail};
use futures::FutureExt as _;
use futures::future::{BoxFuture, ok};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, AttachParams, AttachedProcess};
use tokio::time::timeout;

use super::spec::Spec;

/// A running command. It yields `Some(reason)` if the command has failed. After an `Err`, it may not have run at all.
pub(super) type Running = BoxFuture<'static, Result<Option<String>>>;

pub(super) async fn start(pods: &Api<Pod>, pod: &str, spec: &Spec, command: &[String]) -> Result<Running> {
    if command.is_empty() {
        return Ok(ok(None).boxed());
    }
    let params: AttachParams = AttachParams::default().container(&spec.container).stderr(false);
    let started = timeout(super::ANSWER_TIME_MAX, pods.exec(pod, command, &params)).await;
    Ok(finish(started.context("its node does not answer")??).boxed())
}

async fn finish(mut process: AttachedProcess) -> Result<Option<String>> {
    let (mut output, status) = process
        .stdout()
        .zip(process.take_status())
        .context("the command has no streams")?;
    let drain = async {
        // A read error is ignored, because a lost connection also shows in the missing exit status.
        let _ = tokio::io::copy(&mut output, &mut tokio::io::sink()).await;
        std::future::pending().await
    };
    let status = tokio::select! {
        status = status => status.context("the connection to the pod was lost")?,
        never = drain => never,
    };
    match (status.status.as_deref(), status.reason.as_deref()) {
        (Some("Success"), _) => Ok(None),
        (_, Some("NonZeroExitCode")) => {
            let code: Option<String> = status.details.and_then(|details| details.causes?.pop()?.message);
            Ok(Some(format!("exit code {}", code.unwrap_or_default())))
        }
        _ => bail!("{}", status.message.unwrap_or_default()),
    }
}
