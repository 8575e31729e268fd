//! What every frontend needs: which volume a name means, who may use it, its key, and the disk's thread that serves it.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::block::{DeviceInfo, FrontendSession};
use cairn_api::client::ClientId;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::ByteSize;
use cairn_catalogue::{Catalogue, SnapshotPhase, SnapshotRecord, VolumeRecord};
use cairn_core::event::{Admission, Command, Machine};
use cairn_crypto::VolumeCipher;
use cairn_nbd::Session;
use cairn_reactor::Opening;
use cairn_tls::{Identity, Role};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::export_name::{Opener, parse_export};
use super::history::{self, Entrant};
use super::successor;
use crate::access::calls;
use crate::control::encryption;
use crate::control::sleep;
use crate::disks::DiskThread;
use crate::keys::Keyring;
use crate::peers::{route, standing};
use crate::state::Engine;

/// How long a client waits for a leader to be known. Being refused is final for most clients.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client waits while this engine recovers its disks, or other machines boot after a power failure: both
/// take minutes.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause between two attempts to look an export up.
const PAUSE: Duration = Duration::from_millis(50);
/// Separates the volume from the snapshot in an export name. Neither name may contain it.
const SNAPSHOT_MARK: char = '@';

/// How a client has reached this engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Source {
    /// Through `nbd.socket`.
    Socket,
    /// Over TCP, from this address.
    Network(SocketAddr, Machine),
    /// Through the control API.
    Tunnel(Machine),
    /// By an iSCSI login. The target orders its initiators itself.
    Iscsi,
}

impl Source {
    /// The client's address, if it has connected over TCP.
    pub(super) const fn address(self) -> Option<IpAddr> {
        match self {
            Self::Network(address, _) => Some(address.ip()),
            Self::Socket | Self::Tunnel(_) | Self::Iscsi => None,
        }
    }

    const fn machine(self) -> Machine {
        match self {
            Self::Socket | Self::Iscsi => Machine::Own,
            Self::Network(_, machine) | Self::Tunnel(machine) => machine,
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket => f.write_str("unix socket"),
            Self::Network(address, _) => address.fmt(f),
            Self::Tunnel(_) => f.write_str("control API"),
            Self::Iscsi => f.write_str("iSCSI"),
        }
    }
}

/// An export that a client asked about.
struct LookedUp {
    /// The canonical name: `VOLUME` or `VOLUME@SNAPSHOT`. For a local reader, it includes the pin of what was opened.
    export: String,
    volume: VolumeRecord,
    /// The volume's cipher, if it is encrypted. A snapshot has its volume's key.
    cipher: Option<Arc<VolumeCipher>>,
    /// The client's name and generation, if the export name has them.
    client: Option<ClientId>,
    admission: Admission,
    /// The name under which the relay can continue the connection at another engine.
    portable: Option<String>,
}

/// Why a client is turned away.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("there is no such export")]
    Unknown,
    #[error("this engine is about to stop")]
    ShuttingDown,
    #[error("{0}")]
    Refused(String),
}

/// Why a negotiated connection cannot be handed to a disk's thread.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServeError {
    #[error("export '{0}' was entered without having been looked up")]
    NotLookedUp(String),
    #[error("no disk of this engine serves")]
    NoDisk,
    #[error("the disk's thread has just ended")]
    ThreadEnded,
}

/// Why a lookup of an export has failed.
enum Miss {
    /// A permanent refusal, which waiting would not change.
    Final(Refusal),
    /// The group's leader, or the catalogue's, is not known yet.
    NoLeader(String),
    /// Neither the volume's leader nor the meta leader has confirmed this engine's copy of the catalogue.
    Unconfirmed(String),
    /// This engine is still recovering its disks.
    Starting,
}

impl From<Refusal> for Miss {
    fn from(refusal: Refusal) -> Self {
        Self::Final(refusal)
    }
}

impl From<Status> for Miss {
    fn from(status: Status) -> Self {
        let reason = status.message().to_owned();
        match status.code() {
            Code::Unavailable | Code::DeadlineExceeded => Self::NoLeader(reason),
            _ => Self::Final(Refusal::Refused(reason)),
        }
    }
}

/// Resolves the export names of one client's negotiation, using the catalogue.
pub(super) struct Lookups<'a> {
    engine: &'a Arc<Engine>,
    pub(super) source: Source,
    /// The client's identity. `None` if it is admitted anonymously.
    pub(super) identity: Option<Identity>,
    /// Whether the client opens the export. A mere query does not recall an archived volume.
    pub(super) is_entering: bool,
    /// The result of the last lookup, which is the export that the client opens.
    last: Option<LookedUp>,
}

impl<'a> Lookups<'a> {
    pub(super) const fn new(engine: &'a Arc<Engine>, source: Source) -> Self {
        Self {
            engine,
            source,
            identity: None,
            is_entering: true,
            last: None,
        }
    }

    /// Hands a connection to a disk's thread, once it has opened the export that was looked up last.
    pub(super) fn serve(
        self,
        socket: OwnedFd,
        session: Session,
        info: DeviceInfo,
        counted: Option<Arc<()>>,
    ) -> Result<(), ServeError> {
        let engine: &Arc<Engine> = self.engine;
        let LookedUp {
            volume,
            cipher,
            client,
            admission,
            portable,
            ..
        } = self
            .last
            .filter(|looked_up| looked_up.export == info.name)
            .ok_or_else(|| ServeError::NotLookedUp(info.name.clone()))?;
        let disk = engine.disk_for(&volume).ok_or(ServeError::NoDisk)?;
        let thread = engine.disks.thread_of(disk).ok_or(ServeError::ThreadEnded)?;
        tracing::info!(remote = self.source.to_string(), export = info.name, %disk, "a client");
        let opening = Opening {
            info,
            spec: volume.present_spec(),
            cipher,
            client,
            admission,
            successor: portable.map(|export| successor::relay(engine, volume.group, export, session.agreement())),
            counted,
        };
        adopt(engine, &*thread, socket, Box::new(session), opening, volume.update());
        Ok(())
    }

    /// The volume that was looked up last, its cipher, and the connection's admission to it.
    pub(super) fn into_volume(self) -> Option<(VolumeRecord, Option<Arc<VolumeCipher>>, Admission)> {
        self.last.map(|last| (last.volume, last.cipher, last.admission))
    }

    /// The names and descriptions of the exports that the client may use.
    pub(super) async fn list(&self) -> Vec<(String, String)> {
        let begun = Instant::now();
        let catalogue = loop {
            match route::catalogue_soon(self.engine).await {
                Ok(catalogue) => break catalogue,
                Err(status) if status.code() == Code::Unavailable && begun.elapsed() < LEADER_TIMEOUT => {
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
            exports.push((volume.name.clone(), describe(volume)));
            let snapshots = catalogue.snapshots_of(volume.group);
            let ready = snapshots.filter(|snapshot| snapshot.phase == SnapshotPhase::Ready && !snapshot.hidden);
            let name = |snapshot: &SnapshotRecord| format!("{}{SNAPSHOT_MARK}{}", volume.name, snapshot.name);
            exports.extend(ready.map(|snapshot| (name(snapshot), describe_snapshot(snapshot))));
        }
        exports
    }

    /// Looks an export up, and waits for what is not there yet: an engine that has just started listens before it can serve.
    pub(super) async fn lookup(&mut self, export: &str) -> Result<DeviceInfo, Refusal> {
        let begun = Instant::now();
        loop {
            let (time_limit, reason) = match self.try_lookup(export).await {
                Ok(info) => return Ok(info),
                Err(Miss::Final(refusal)) => return Err(refusal),
                Err(Miss::NoLeader(reason)) => (LEADER_TIMEOUT, reason),
                Err(Miss::Unconfirmed(reason)) => (START_TIMEOUT, reason),
                Err(Miss::Starting) => (START_TIMEOUT, "this engine still reads its disks".to_owned()),
            };
            if begun.elapsed() >= time_limit {
                return Err(Refusal::Refused(reason));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// A catalogue that is known to be current about the volume or snapshot with this name.
    async fn catalogue_for(&self, name: &str, opener: Opener) -> Result<Arc<Catalogue>, Miss> {
        if self.engine.signals.is_draining() {
            return Err(Refusal::ShuttingDown.into());
        }
        if self.engine.cluster().is_none() {
            return Err(Refusal::Refused("this engine is in no cluster yet".to_owned()).into());
        }
        if self.engine.disks.is_starting() {
            return Err(Miss::Starting);
        }
        let has = |known: &Catalogue| find(known, name, None).is_ok_and(|(volume, _)| is_admitted(volume, opener));
        if opener == Opener::Unconfirmed {
            return Ok(route::catalogue_with(self.engine, has).await?);
        }
        let known: route::Known = standing::find(self.engine, has).await?;
        match name.split_once(SNAPSHOT_MARK) {
            None => standing::confirm(self.engine, known, name, &[])
                .await
                .map_err(|status| Miss::Unconfirmed(status.message().to_owned())),
            Some((volume, snapshot)) => standing::confirm(self.engine, known, volume, &[snapshot])
                .await
                .map_err(|status| {
                    Miss::NoLeader(format!(
                        "{}. To read the snapshot that this engine knows by that name, open '{name},catalogue=local'",
                        status.message()
                    ))
                }),
        }
    }

    async fn try_lookup(&mut self, export: &str) -> Result<DeviceInfo, Miss> {
        self.last = None;
        let (name, opener) = parse_export(export).map_err(|error| Refusal::Refused(error.to_string()))?;
        let catalogue: Arc<Catalogue> = self.catalogue_for(name, opener).await?;
        let (volume, snapshot) = find(&catalogue, name, self.identity.as_ref())?;
        let snapshot_id: Option<SnapshotId> = snapshot.map(|snapshot| snapshot.id);
        if !is_admitted(volume, opener) {
            return Err(Refusal::Refused(format!("'{export}' was detached, or attached again")).into());
        }
        check_opener(name, opener, snapshot_id)?;
        if let Opener::Returning(pin) = opener
            && history::is_outdated(self.engine, &catalogue, pin, volume, snapshot_id).await
        {
            return Err(Refusal::Unknown.into());
        }
        if self.engine.disk_for(volume).is_none() {
            return Err(Refusal::Refused("no disk of this engine serves now".to_owned()).into());
        }
        let cipher = current_cipher(self.engine, &catalogue, volume).await?;
        let client: Option<ClientId> = match opener {
            Opener::Client(named) | Opener::Sharer(named) => Some(named),
            _ => None,
        };
        // This comes last, so that a refused client recalls no archived volume. A named client's attachment has
        // recalled it already.
        if snapshot.is_none()
            && self.is_entering
            && client.is_none()
            && sleep::wake_for_use(self.engine, name, &catalogue)
                .await?
                .is_some_and(|group| group != volume.group)
        {
            return Err(Miss::NoLeader("the volume is waking up".to_owned()));
        }
        let entrant = Entrant {
            export,
            opener,
            volume,
            snapshot: snapshot_id,
            may_be_relayed: self.is_entering && self.source == Source::Socket,
        };
        let (since, portable) = history::bind(self.engine, &catalogue, entrant).await?;
        let is_reader: bool = matches!(opener, Opener::Reader | Opener::Returning(_));
        let canonical: String = portable
            .clone()
            .filter(|_| is_reader)
            .unwrap_or_else(|| name.to_owned());
        self.last = Some(LookedUp {
            export: canonical.clone(),
            volume: volume.clone(),
            cipher,
            client,
            admission: Admission {
                machine: self.source.machine(),
                since,
            },
            portable,
        });
        Ok(DeviceInfo {
            name: canonical,
            description: snapshot.map_or_else(|| describe(volume), describe_snapshot),
            size_bytes: snapshot.map_or(volume.size_bytes, |snapshot| snapshot.size_bytes),
            read_only: snapshot.is_some() || is_reader || (client.is_none() && volume.sharing.is_active()),
            snapshot: snapshot_id,
            background: opener == Opener::Background,
            shared: matches!(opener, Opener::Sharer(_)),
        })
    }
}

/// A client that shares the volume is let in only while it is attached.
fn is_admitted(volume: &VolumeRecord, opener: Opener) -> bool {
    !matches!(opener, Opener::Sharer(id) if volume.sharing.client(id).is_none())
}

/// Refuses options that do not fit the kind of export: some are only for snapshots, and some only for volumes.
fn check_opener(name: &str, opener: Opener, snapshot: Option<SnapshotId>) -> Result<(), Refusal> {
    let only_snapshots =
        |option: &str| format!("'{option}' is for snapshots, and '{name}' is a volume: read '{name}@SNAPSHOT'");
    Err(Refusal::Refused(match (opener, snapshot) {
        (Opener::Background, None) => only_snapshots("priority=background"),
        (Opener::Unconfirmed, None) => only_snapshots("catalogue=local"),
        (Opener::Client(_) | Opener::Sharer(_), Some(_)) => "a snapshot is read without naming oneself".to_owned(),
        _ => return Ok(()),
    }))
}

/// Gives a connection to a disk's thread, with the `update` that was current when its volume was looked up.
pub(super) fn adopt(
    engine: &Engine,
    thread: &dyn DiskThread,
    socket: OwnedFd,
    session: Box<dyn FrontendSession>,
    opening: Opening,
    update: Command,
) {
    let (group, is_shared): (GroupId, bool) = (opening.spec.group, opening.info.shared);
    thread.adopt_stream(socket, session, opening);
    // The volume may have changed during the negotiation. Later changes reach the connection like all others.
    let current: Option<Command> = engine.meta.view().volumes.get(&group).map(VolumeRecord::update);
    for update in is_shared.then_some(update).into_iter().chain(current) {
        thread.command(update, Box::new(|_| {}));
    }
}

/// The volume of an export, and the snapshot if it is one.
fn find<'a>(
    catalogue: &'a Catalogue,
    export: &str,
    identity: Option<&Identity>,
) -> Result<(&'a VolumeRecord, Option<&'a SnapshotRecord>), Refusal> {
    let (volume, of): (Option<&VolumeRecord>, Option<&str>) = match export.split_once(SNAPSHOT_MARK) {
        None => (catalogue.volume_by_name(export), None),
        Some((volume, snapshot)) => (catalogue.volume_or_kept(volume), Some(snapshot)),
    };
    let volume: &VolumeRecord = volume.ok_or(Refusal::Unknown)?;
    if !may_use(identity, &volume.name) {
        let who: String = identity.map(ToString::to_string).unwrap_or_default();
        return Err(Refusal::Refused(format!("{who} may not use volume '{}'", volume.name)));
    }
    if volume.deleting {
        return Err(Refusal::Refused(format!("volume '{}' is being deleted", volume.name)));
    }
    Ok((volume, of.map(|of| find_snapshot(catalogue, volume, of)).transpose()?))
}

/// Whether a client may use a volume. One that is admitted without a name may use all.
fn may_use(identity: Option<&Identity>, volume: &str) -> bool {
    identity.is_none_or(|identity| match identity.role {
        Role::Volume => identity.name == volume,
        // A role that may tunnel NBD through the control API can reach the same data that way.
        role => calls::nature("OpenNbd").is_for(role),
    })
}

/// The volume's cipher. The local catalogue may be stale: the key may have been rewrapped, and its old master key
/// removed. So a failure is retried with the meta leader's catalogue before the client is refused.
async fn current_cipher(
    engine: &Arc<Engine>,
    known: &Catalogue,
    volume: &VolumeRecord,
) -> Result<Option<Arc<VolumeCipher>>, Miss> {
    let refusal = match cipher_of(&engine.keys, known, volume).await {
        Ok(cipher) => return Ok(cipher),
        Err(refusal) => refusal,
    };
    let current = route::current_catalogue(engine).await?;
    match current.volumes.get(&volume.group) {
        Some(now) if now.encryption != volume.encryption => Ok(cipher_of(&engine.keys, &current, now).await?),
        _ => Err(refusal.into()),
    }
}

/// Unwraps the key of an encrypted volume. An unreachable key service affects only volumes that are not open yet.
async fn cipher_of(
    keys: &Keyring,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
) -> Result<Option<Arc<VolumeCipher>>, Refusal> {
    let Some(key) = &volume.encryption else { return Ok(None) };
    let refuse = |reason: String| Refusal::Refused(format!("volume '{}' cannot be decrypted: {reason}", volume.name));
    let owner = encryption::owner(catalogue, volume.group).map_err(|status| refuse(status.message().to_owned()))?;
    match keys.open(owner, key).await {
        Ok(cipher) => Ok(Some(cipher)),
        Err(error) => {
            tracing::warn!(volume = volume.name, %error, "an encrypted volume is not opened");
            Err(refuse(error.to_string()))
        }
    }
}

/// Finds a snapshot by name, and refuses one that is still being created or is being deleted.
fn find_snapshot<'a>(
    catalogue: &'a Catalogue,
    volume: &VolumeRecord,
    name: &str,
) -> Result<&'a SnapshotRecord, Refusal> {
    let snapshot = catalogue.snapshot_by_name(volume.group, name).ok_or(Refusal::Unknown)?;
    let refuse = |how: &str| {
        let words = format!("snapshot '{name}' of volume '{}' is {how}", volume.name);
        Err(Refusal::Refused(words))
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
    let replicas: usize = volume.shape().data;
    let plural = if replicas == 1 { "replica" } else { "replicas" };
    format!("{replicas} {plural}, {}", ByteSize(volume.size_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_roles_that_may_tunnel_nbd_may_use_all_volumes() {
        for (role, may_use_own, may_use_other) in [
            (Role::Engine, true, true),
            (Role::Administrator, true, true),
            (Role::CsiController, true, true),
            (Role::Volume, true, false),
            (Role::Operator, false, false),
            (Role::CsiNode, false, false),
            (Role::Viewer, false, false),
        ] {
            let identity = Identity {
                cluster: "prod".to_owned(),
                role,
                name: "own".to_owned(),
            };
            let found: [bool; 2] = ["own", "other"].map(|volume| may_use(Some(&identity), volume));
            assert_eq!(found, [may_use_own, may_use_other], "{identity}");
        }
    }
}
