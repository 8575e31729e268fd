//! The exports that NBD clients ask for: looked up in the catalogue, and opened on a disk's thread.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::block::DeviceInfo;
use cairn_api::client::ClientId;
use cairn_api::units::ByteSize;
use cairn_catalogue::{Catalogue, SnapshotPhase, SnapshotRecord, VolumeRecord};
use cairn_crypto::VolumeCipher;
use cairn_nbd::{ListedExport, LookupRefusal, Session};
use cairn_reactor::Opening;
use cairn_tls::{Identity, Role};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::successor;
use crate::control::attach::{self, Opener};
use crate::control::encryption;
use crate::peers::route;
use crate::state::Engine;

/// Where a client of `nbd.socket` is.
pub(super) const LOCAL: &str = "unix socket";
/// How long a client waits for a leader to be known. Being refused is final for most clients.
const LEADER_PATIENCE: Duration = Duration::from_secs(30);
/// How long it waits while this engine reads its disks: large ones take minutes.
const START_PATIENCE: Duration = Duration::from_secs(300);
/// The pause between two looks whether the client can be served by now.
const PAUSE: Duration = Duration::from_millis(50);
/// Between a volume's name and a snapshot's in the name of an export. Neither has one.
const SNAPSHOT_MARK: char = '@';

/// An export that a client asked about.
struct LookedUp {
    /// The name that it was asked for by: the volume's, or `VOLUME@SNAPSHOT`.
    export: String,
    volume: VolumeRecord,
    /// What the volume is encrypted with; a snapshot keeps its volume's key.
    cipher: Option<Arc<VolumeCipher>>,
    /// Who asked, if it named itself.
    client: Option<ClientId>,
    /// The whole name that was asked for, if it means the same at every engine: one without a client stands for this node.
    portable: Option<String>,
}

/// Why an export cannot be entered.
enum Miss {
    /// It cannot be had, whatever the client waits for.
    Final(LookupRefusal),
    /// The group's leader, or the catalogue's, is not known yet.
    NoLeader(String),
    /// This engine still reads its disks.
    Starting,
}

impl From<LookupRefusal> for Miss {
    fn from(refusal: LookupRefusal) -> Self {
        Self::Final(refusal)
    }
}

impl From<Status> for Miss {
    fn from(status: Status) -> Self {
        let reason = status.message().to_owned();
        match status.code() {
            Code::Unavailable | Code::DeadlineExceeded => Self::NoLeader(reason),
            _ => Self::Final(LookupRefusal::Refused(reason)),
        }
    }
}

/// Answers a negotiation's questions from the catalogue.
pub(super) struct Lookups<'a> {
    engine: &'a Arc<Engine>,
    /// Who the client is, if its certificate says that in the cluster's terms.
    pub(super) identity: Option<Identity>,
    /// What was looked up last: the export that is entered, if one is.
    last: Option<LookedUp>,
}

impl<'a> Lookups<'a> {
    pub(super) const fn new(engine: &'a Arc<Engine>) -> Self {
        Self {
            engine,
            identity: None,
            last: None,
        }
    }

    /// Gives a connection that has entered the last export to a disk's thread.
    pub(super) fn serve(self, socket: OwnedFd, session: Session, info: DeviceInfo, remote: &str) -> Result<(), String> {
        let engine: &Arc<Engine> = self.engine;
        let LookedUp {
            volume,
            cipher,
            client,
            portable,
            ..
        } = self
            .last
            .filter(|looked_up| looked_up.export == info.name)
            .ok_or_else(|| format!("export '{}' was entered without having been looked up", info.name))?;
        let disk = engine.disk_for(&volume).ok_or("no disk of this engine serves")?;
        let thread = engine.disks.thread_of(disk).ok_or("the disk's thread has just ended")?;
        tracing::info!(remote, export = info.name, %disk, tls = session.is_encrypted(), "an NBD client");
        let opening = Opening {
            info,
            spec: volume.present_spec(),
            cipher,
            client,
            successor: portable
                .filter(|_| remote == LOCAL)
                .map(|export| successor::relay(engine, volume.group, export)),
        };
        thread.adopt_stream(socket, Box::new(session), opening);
        // What changed while the client negotiated: whatever changes from here on everybody is told who is there by now.
        if let Some(volume) = engine.meta.view().volumes.get(&volume.group) {
            thread.command(volume.update(), Box::new(|_| {}));
        }
        Ok(())
    }

    pub(super) async fn list(&self) -> Vec<ListedExport> {
        let begun = Instant::now();
        let catalogue = loop {
            match route::catalogue_soon(self.engine).await {
                Ok(catalogue) => break catalogue,
                Err(status) if status.code() == Code::Unavailable && begun.elapsed() < LEADER_PATIENCE => {
                    tokio::time::sleep(PAUSE).await;
                }
                Err(_) => return Vec::new(),
            }
        };
        let volumes = catalogue
            .visible_volumes()
            .filter(|volume| !volume.deleting && may_use(self.identity.as_ref(), &volume.name));
        let mut exports = Vec::new();
        for volume in volumes {
            exports.push(ListedExport {
                name: volume.name.clone(),
                description: describe(volume),
            });
            let snapshots = catalogue.snapshots_of(volume.group);
            let ready = snapshots.filter(|snapshot| snapshot.phase == SnapshotPhase::Ready && !snapshot.hidden);
            exports.extend(ready.map(|snapshot| ListedExport {
                name: format!("{}{SNAPSHOT_MARK}{}", volume.name, snapshot.name),
                description: describe_snapshot(snapshot),
            }));
        }
        exports
    }

    /// Looks an export up, and waits for what is not there yet: an engine that has just started listens before it can serve.
    pub(super) async fn lookup(&mut self, export: &str) -> Result<DeviceInfo, LookupRefusal> {
        let begun = Instant::now();
        loop {
            let (patience, reason) = match self.look(export).await {
                Ok(info) => return Ok(info),
                Err(Miss::Final(refusal)) => return Err(refusal),
                Err(Miss::NoLeader(reason)) => (LEADER_PATIENCE, reason),
                Err(Miss::Starting) => (START_PATIENCE, "this engine still reads its disks".to_owned()),
            };
            if begun.elapsed() >= patience {
                return Err(LookupRefusal::Refused(reason));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn look(&mut self, export: &str) -> Result<DeviceInfo, Miss> {
        self.last = None;
        let (name, opener) = attach::parse_export(export).map_err(LookupRefusal::Refused)?;
        if self.engine.is_draining() {
            return Err(LookupRefusal::ShuttingDown.into());
        }
        if self.engine.cluster().is_none() {
            return Err(LookupRefusal::Refused("this engine is in no cluster yet".to_owned()).into());
        }
        if self.engine.disks.is_starting() {
            return Err(Miss::Starting);
        }
        let catalogue = route::catalogue_with(self.engine, |known| find(known, name, None).is_ok()).await?;
        let (volume, snapshot) = find(&catalogue, name, self.identity.as_ref())?;
        if self.engine.disk_for(volume).is_none() {
            return Err(LookupRefusal::Refused("no disk of this engine serves now".to_owned()).into());
        }
        let cipher = current_cipher(self.engine, &catalogue, volume).await?;
        if opener == Opener::Background && snapshot.is_none() {
            let reason: String =
                format!("'priority=background' is for snapshots, and '{name}' is a volume: read '{name}@SNAPSHOT'");
            return Err(LookupRefusal::Refused(reason).into());
        }
        let mut client = None;
        if let Opener::Client(named) = opener {
            client = Some(named);
            if snapshot.is_some() {
                let reason = "a snapshot is read without naming oneself";
                return Err(LookupRefusal::Refused(reason.to_owned()).into());
            }
            attach::renew(self.engine, volume, named, export).await?;
        }
        self.last = Some(LookedUp {
            export: name.to_owned(),
            volume: volume.clone(),
            cipher,
            client,
            portable: matches!(opener, Opener::Client(_) | Opener::Reader).then(|| export.to_owned()),
        });
        Ok(match snapshot {
            Some(snapshot) => DeviceInfo {
                name: name.to_owned(),
                description: describe_snapshot(snapshot),
                size_bytes: snapshot.size_bytes,
                read_only: true,
                snapshot: Some(snapshot.id),
                background: opener == Opener::Background,
            },
            None => DeviceInfo {
                name: volume.name.clone(),
                description: describe(volume),
                size_bytes: volume.size_bytes,
                read_only: opener == Opener::Reader,
                snapshot: None,
                background: false,
            },
        })
    }
}

/// The volume of an export, and the snapshot if it is one.
fn find<'a>(
    catalogue: &'a Catalogue,
    export: &str,
    identity: Option<&Identity>,
) -> Result<(&'a VolumeRecord, Option<&'a SnapshotRecord>), LookupRefusal> {
    let (volume, of): (Option<&VolumeRecord>, Option<&str>) = match export.split_once(SNAPSHOT_MARK) {
        None => (catalogue.volume_by_name(export), None),
        Some((volume, snapshot)) => (catalogue.volume_or_kept(volume), Some(snapshot)),
    };
    let volume: &VolumeRecord = volume.ok_or(LookupRefusal::Unknown)?;
    if !may_use(identity, &volume.name) {
        let who: String = identity.map(ToString::to_string).unwrap_or_default();
        return Err(LookupRefusal::Refused(format!(
            "{who} may not use volume '{}'",
            volume.name
        )));
    }
    if volume.deleting {
        return Err(LookupRefusal::Refused(format!(
            "volume '{}' is being deleted",
            volume.name
        )));
    }
    Ok((volume, of.map(|of| find_snapshot(catalogue, volume, of)).transpose()?))
}

/// Whether a client may use a volume. One whose certificate is from another authority than the cluster's own, or that need not show any, may use all.
fn may_use(identity: Option<&Identity>, volume: &str) -> bool {
    identity.is_none_or(|identity| match identity.role {
        Role::Volume => identity.name == volume,
        Role::Viewer => false,
        Role::Engine | Role::Administrator | Role::Operator | Role::CsiController | Role::CsiNode => true,
    })
}

/// The cipher of a volume, by a catalogue that may be old: its key may have been wrapped anew since, and the master key of the old wrapping be gone. So
/// nobody is refused before the leader has said what it is now.
async fn current_cipher(
    engine: &Arc<Engine>,
    known: &Catalogue,
    volume: &VolumeRecord,
) -> Result<Option<Arc<VolumeCipher>>, Miss> {
    let refusal = match cipher_of(engine, known, volume).await {
        Ok(cipher) => return Ok(cipher),
        Err(refusal) => refusal,
    };
    let current = route::current_catalogue(engine).await?;
    match current.volumes.get(&volume.group) {
        Some(now) if now.encryption != volume.encryption => Ok(cipher_of(engine, &current, now).await?),
        _ => Err(refusal.into()),
    }
}

/// Unwraps the key of an encrypted volume. A key service that is away keeps a volume from being opened, not those that are.
async fn cipher_of(
    engine: &Engine,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
) -> Result<Option<Arc<VolumeCipher>>, LookupRefusal> {
    let Some(key) = &volume.encryption else { return Ok(None) };
    let refuse =
        |reason: String| LookupRefusal::Refused(format!("volume '{}' cannot be decrypted: {reason}", volume.name));
    let owner = encryption::owner(catalogue, volume.group).map_err(|status| refuse(status.message().to_owned()))?;
    match engine.keys.open(owner, key).await {
        Ok(cipher) => Ok(Some(cipher)),
        Err(error) => {
            tracing::warn!(volume = volume.name, %error, "an encrypted volume is not opened");
            Err(refuse(error.to_string()))
        }
    }
}

/// A snapshot that can be read.
fn find_snapshot<'a>(
    catalogue: &'a Catalogue,
    volume: &VolumeRecord,
    name: &str,
) -> Result<&'a SnapshotRecord, LookupRefusal> {
    let snapshot = catalogue
        .snapshot_by_name(volume.group, name)
        .ok_or(LookupRefusal::Unknown)?;
    let refuse = |how: &str| {
        let words = format!("snapshot '{name}' of volume '{}' is {how}", volume.name);
        Err(LookupRefusal::Refused(words))
    };
    match snapshot.phase {
        SnapshotPhase::Ready => Ok(snapshot),
        SnapshotPhase::Creating => refuse("not made yet"),
        SnapshotPhase::Deleting => refuse("being deleted"),
    }
}

fn describe_snapshot(snapshot: &SnapshotRecord) -> String {
    format!("snapshot, read-only, {}", ByteSize(snapshot.size_bytes))
}

fn describe(volume: &VolumeRecord) -> String {
    let replicas = volume.replicas.len();
    let plural = if replicas == 1 { "replica" } else { "replicas" };
    format!("{replicas} {plural}, {}", ByteSize(volume.size_bytes))
}
