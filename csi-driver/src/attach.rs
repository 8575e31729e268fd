//! Attaches, detaches and fences volumes. The engines' attachment alone decides who may write, and only this module knows export names.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cairn_api::client::FILE_SERVER_PREFIX;
use cairn_api::control as api;
use cairn_api::features::is_unsupported;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::capability::Role;
use crate::engine::{Client, Engines};

/// How often a volume is asked for again that a living holder has not let go.
const PAUSE: Duration = Duration::from_millis(500);
/// A generation that is newer than all that clients count.
const GENERATION_MAX: u64 = (1 << 61) - 1;

/// The generation of those that only read. Clients count from 1.
const READER: u64 = 0;

/// A volume, and the node that wants it.
#[derive(Debug, Clone)]
pub(crate) struct Claim {
    engines: Engines,
    volume: String,
    client: String,
    is_shared: bool,
}

/// A volume that this node may use: until somebody else is given it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attachment {
    /// The NBD export to connect to.
    pub(crate) export: String,
    /// The count of this client's connections: those of older generations have ended.
    pub(crate) generation: u64,
    pub(crate) size_bytes: u64,
}

impl Attachment {
    /// Whether it is one to read only.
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
    /// `client` is the node's name.
    pub(crate) fn new(engines: &Engines, volume: &str, client: &str) -> Self {
        Self {
            engines: engines.clone(),
            volume: volume.to_owned(),
            client: client.to_owned(),
            is_shared: false,
        }
    }

    /// For a node in this role.
    pub(crate) fn with_role(self, role: Role) -> Self {
        Self {
            is_shared: role == Role::Sharer,
            ..self
        }
    }

    /// Takes the volume, and ends all older connections of this client.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if a living client has it, who is named.
    pub(crate) async fn take(&self) -> Result<Attachment, Status> {
        self.take_again(next_generation(0), 0).await
    }

    /// Takes the volume under `generation` if this client has it still, under `instead_of`: to connect anew after a break. Who gets no
    /// answer asks again for the same.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if this client is fenced: it must not connect again.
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

    /// Takes the volume, and waits for as long as `patience` says while a living client has not let go.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub(crate) async fn take_when_free(&self, timeout: Duration) -> Result<Attachment, Status> {
        self.when_free(timeout, || self.take()).await
    }

    /// Keeps writers out until the volume is released, and waits for as long as `patience` says while there is one.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if a writer has the volume, who is named.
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

    /// Gives the volume back, if this client has it under this generation or an older one.
    pub(crate) async fn release(&self, generation: u64) -> Result<(), Status> {
        detach(&self.engines, &self.volume, &self.client, generation).await
    }
}

/// For one that only reads. It takes the volume from nobody, and without [`Claim::exclude_writers`] a writer may change what it sees.
/// A revert, a copy's round or a salvage ends it.
///
/// # Errors
/// `NOT_FOUND` if there is no such volume.
pub(crate) async fn as_reader(engines: &Engines, volume: &str) -> Result<Attachment, Status> {
    let there = engines.volume(volume).await?;
    Ok(Attachment {
        export: reader_export(volume),
        generation: READER,
        size_bytes: there.size_bytes,
    })
}

/// The NBD export through which the volume is only read.
pub(crate) fn reader_export(volume: &str) -> String {
    format!("{volume},access=read")
}

/// Takes the volume from `node`, or from whoever has it if that is empty, alive or not. Nothing that it writes from then on lands.
///
/// # Errors
/// `UNAVAILABLE` while there is no majority to say so.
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

/// The time in milliseconds, and more than the last one whatever the clock does.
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
