//! Attaches, detaches and fences volumes. The engines' attachment alone decides who may write, and only this module knows export names.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cairn_api::client::{FILE_SERVER_PREFIX, GENERATION_MAX};
use cairn_api::control as api;
use cairn_api::features::is_unsupported;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::capability::Role;
use crate::engine::{Client, Engines};

/// The pause between attempts to attach a volume that another live client still has attached.
const PAUSE: Duration = Duration::from_millis(500);

/// The attachment generation that marks a read-only client. Writers' generations start at 1.
const READER: u64 = 0;

/// A node's handle for attaching and detaching one volume.
#[derive(Debug, Clone)]
pub(crate) struct Claim {
    engines: Engines,
    volume: String,
    client: String,
    is_shared: bool,
}

/// This node's right to use a volume, which lasts until the volume is detached or attached to another client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attachment {
    /// The NBD export to connect to.
    pub(crate) export: String,
    /// Increases whenever this client attaches again. The engine ends the connections of older generations.
    pub(crate) generation: u64,
    pub(crate) size_bytes: u64,
}

impl Attachment {
    pub(crate) const fn is_reader(&self) -> bool {
        self.generation == READER
    }

    pub(crate) fn role(&self) -> Role {
        match self.export.contains(",shared=") {
            true => Role::Sharer,
            false if self.is_reader() => Role::Reader,
            false => Role::Writer,
        }
    }
}

impl Claim {
    /// `client` is the name under which the engines know this node.
    pub(crate) fn new(engines: &Engines, volume: &str, client: &str) -> Self {
        Self {
            engines: engines.clone(),
            volume: volume.to_owned(),
            client: client.to_owned(),
            is_shared: false,
        }
    }

    /// Makes the attachment a shared one if `role` is [`Role::Sharer`].
    pub(crate) fn with_role(self, role: Role) -> Self {
        Self {
            is_shared: role == Role::Sharer,
            ..self
        }
    }

    /// Attaches the volume, which ends all older connections of this client. Fails with `FAILED_PRECONDITION`, naming
    /// the holder, if another live client has it attached.
    pub(crate) async fn take(&self) -> Result<Attachment, Status> {
        self.take_again(next_generation(0), 0).await
    }

    /// Attaches the volume under `generation`. To reconnect, pass the current generation as `instead_of`: the call then
    /// succeeds only if this client still holds that attachment. After a lost reply, repeat the same arguments.
    ///
    /// After `FAILED_PRECONDITION` on a reconnection, this client is fenced and must not connect again.
    pub(crate) async fn take_again(&self, generation: u64, instead_of: u64) -> Result<Attachment, Status> {
        let request = api::AttachVolumeRequest {
            name: self.volume.clone(),
            client: self.client.clone(),
            generation,
            instead_of,
            force: false,
            admits_mounts: self.client.starts_with(FILE_SERVER_PREFIX),
        };
        let is_shared: bool = self.is_shared;
        let send = |client: Client| {
            cairn_client::attach_from(request.clone(), move |request| {
                let mut client = client.clone();
                async move {
                    match is_shared {
                        true => client.share_volume(request).await,
                        false => client.attach_volume(request).await,
                    }
                }
            })
        };
        let given = self.engines.ask(send).await?;
        Ok(Attachment {
            export: given.export,
            generation: given.generation,
            size_bytes: given.size_bytes,
        })
    }

    /// Like [`Self::take`], but waits up to `timeout` for another live client to detach the volume.
    pub(crate) async fn take_when_free(&self, timeout: Duration) -> Result<Attachment, Status> {
        self.when_free(timeout, || self.take()).await
    }

    /// Attaches the volume read-only, which keeps writers out until it is released. Waits up to `timeout` for a current
    /// writer to detach, and then fails with `FAILED_PRECONDITION`, naming that writer.
    pub(crate) async fn exclude_writers(&self, timeout: Duration) -> Result<(), Status> {
        self.when_free(timeout, || self.attach_reader()).await
    }

    async fn attach_reader(&self) -> Result<(), Status> {
        let request = api::AttachVolumeRequest {
            name: self.volume.clone(),
            client: self.client.clone(),
            generation: next_generation(0),
            ..api::AttachVolumeRequest::default()
        };
        match self.engines.call(request, Client::attach_reader).await {
            // Until all engines are upgraded, only a writer that is there already can be noticed.
            Err(status) if is_unsupported(status.code()) => match self.engines.volume(&self.volume).await?.attached() {
                [] => Ok(()),
                [writer, ..] => Err(Status::failed_precondition(format!(
                    "volume {} is attached for writing to {writer}",
                    self.volume
                ))),
            },
            attached => attached.map(drop),
        }
    }

    async fn when_free<T, F: Future<Output = Result<T, Status>>>(
        &self,
        timeout: Duration,
        attempt: impl Fn() -> F,
    ) -> Result<T, Status> {
        let deadline = Instant::now() + timeout;
        let mut is_told = false;
        loop {
            match attempt().await {
                Err(status) if status.code() == Code::FailedPrecondition && Instant::now() + PAUSE < deadline => {
                    if !std::mem::replace(&mut is_told, true) {
                        tracing::info!(volume = %self.volume, reason = %status.message(), "waiting for the volume");
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                taken => return taken,
            }
        }
    }

    /// Detaches the volume, if this client has it attached under `generation` or an older one.
    pub(crate) async fn release(&self, generation: u64) -> Result<(), Status> {
        detach(&self.engines, &self.volume, &self.client, generation).await
    }
}

/// Describes read-only access to a volume without attaching it. Unless [`Claim::exclude_writers`] is called too, a
/// writer may change what the reader sees. A revert, a sync cycle of asynchronous replication or a salvage ends the
/// access.
pub(crate) async fn as_reader(engines: &Engines, volume: &str) -> Result<Attachment, Status> {
    let there = engines.volume(volume).await?;
    Ok(Attachment {
        export: reader_export(volume),
        generation: READER,
        size_bytes: there.size_bytes,
    })
}

/// The name of the volume's read-only NBD export.
pub(crate) fn reader_export(volume: &str) -> String {
    format!("{volume},access=read")
}

/// Forcibly detaches the volume from `node`, or from any holder if `node` is empty, so that no later write of that node
/// is accepted. Fails with `UNAVAILABLE` while there is no quorum.
pub(crate) async fn fence(engines: &Engines, volume: &str, node: &str) -> Result<(), Status> {
    detach(engines, volume, node, GENERATION_MAX).await
}

async fn detach(engines: &Engines, volume: &str, client: &str, generation: u64) -> Result<(), Status> {
    let request = api::DetachVolumeRequest {
        name: volume.to_owned(),
        force: true,
        client: client.to_owned(),
        generation: if client.is_empty() { 0 } else { generation },
    };
    engines.call(request, Client::detach_volume).await.map(|_| ())
}

/// A new attachment generation: the Unix time in milliseconds, but above `last` even if the clock has gone back.
pub(crate) fn next_generation(last: u64) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(now.as_millis()).unwrap_or(0);
    now.max(last + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_rise_though_the_clock_goes_back() {
        let now = next_generation(0);
        assert!(now > 1_600_000_000_000 && now < GENERATION_MAX);
        assert_eq!(next_generation(now + 1_000_000), now + 1_000_001);
    }
}
