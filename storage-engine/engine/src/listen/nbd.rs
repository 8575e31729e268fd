//! NBD clients, over TCP and a unix socket: negotiation here, transmission on the thread of the disk that holds the volume's
//! local replica.

use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_api::block::{DeviceInfo, FrontendSession as _, Want};
use cairn_api::client::ClientId;
use cairn_api::units::ByteSize;
use cairn_catalogue::{Catalogue, SnapshotPhase, SnapshotRecord, VolumeRecord};
use cairn_crypto::VolumeCipher;
use cairn_nbd::{ListedExport, LookupRefusal, Question, Session, TlsPolicy};
use cairn_reactor::Opening;
use cairn_tls::{Identity, Role};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, UnixListener};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::RateLimit;
use super::nbd_tls::NbdTls;
use crate::control::attach::{self, Opener};
use crate::control::encryption;
use crate::peers::route;
use crate::state::Engine;

/// How long a negotiation may take in all, without the time that answers take: a client that only looks around ends it by itself.
const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client waits for a leader to be known. Being refused is final for most clients.
const LEADER_PATIENCE: Duration = Duration::from_secs(30);
/// How long it waits while this engine reads its disks: large ones take minutes.
const START_PATIENCE: Duration = Duration::from_secs(300);
/// The pause between two looks whether the client can be served by now.
const PAUSE: Duration = Duration::from_millis(50);
/// Bytes received at once during negotiation.
const RECEIVE_BYTES: usize = 64 << 10;
/// Between a volume's name and a snapshot's in the name of an export. Neither has one.
const SNAPSHOT_MARK: char = '@';

/// Why NBD cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum NbdError {
    /// TLS cannot be used.
    #[error("[nbd.tls] cannot be used: {0}")]
    Tls(#[from] cairn_nbd::TlsConfigError),
    /// The socket's path is taken.
    #[error("nbd.socket {}: {reason}", path.display())]
    Socket {
        /// The path.
        path: PathBuf,
        /// Why not.
        reason: String,
    },
}

/// Listens on a unix socket. A socket file that nobody listens on is left over from a crash and is replaced; anything else at
/// that path is left alone.
pub fn bind_unix(path: &Path) -> Result<UnixListener, NbdError> {
    let refuse = |reason: String| NbdError::Socket {
        path: path.to_owned(),
        reason,
    };
    if let Ok(metadata) = std::fs::symlink_metadata(path) {
        if !metadata.file_type().is_socket() {
            return Err(refuse("there is a file of that name that is no socket".to_owned()));
        }
        match std::os::unix::net::UnixStream::connect(path) {
            Ok(_) => return Err(refuse("another process listens on it".to_owned())),
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                std::fs::remove_file(path).map_err(|error| refuse(format!("cannot remove the old socket: {error}")))?;
            }
            Err(error) => return Err(refuse(format!("cannot tell whether somebody listens on it: {error}"))),
        }
    } else if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).map_err(|error| refuse(format!("cannot make its directory: {error}")))?;
    }
    let listener = UnixListener::bind(path).map_err(|error| refuse(error.to_string()))?;
    // The group may be given to clients that do not run as root; others stay out.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))
        .map_err(|error| refuse(error.to_string()))?;
    Ok(listener)
}

/// Accepts on TCP until the engine drains.
pub async fn serve_tcp(engine: Arc<Engine>, listener: TcpListener, mut tls: NbdTls) {
    let limit = Arc::new(RateLimit::new());
    while !engine.is_draining() {
        match listener.accept().await {
            Ok((stream, remote)) => {
                // Small requests wait for nothing; if the option is refused, the connection works all the same.
                let _ = stream.set_nodelay(true);
                start(
                    &engine,
                    &limit,
                    stream,
                    remote.to_string(),
                    tls.policy(),
                    super::hand_over_tcp,
                );
            }
            Err(error) => super::pause_after(&error, "nbd").await,
        }
    }
}

/// Accepts on a unix socket until the engine drains. No TLS there: the file's permissions guard it.
pub async fn serve_unix(engine: Arc<Engine>, listener: UnixListener) {
    let limit = Arc::new(RateLimit::new());
    while !engine.is_draining() {
        match listener.accept().await {
            Ok((stream, _)) => {
                start(
                    &engine,
                    &limit,
                    stream,
                    "unix socket".to_owned(),
                    TlsPolicy::Off,
                    super::hand_over_unix,
                );
            }
            Err(error) => super::pause_after(&error, "nbd socket").await,
        }
    }
}

/// Counts a connection from its acceptance until it is handed over or ends.
struct Negotiating(Arc<Engine>);

impl Negotiating {
    fn begin(engine: &Arc<Engine>) -> Option<Self> {
        let negotiating = engine.metrics.nbd_negotiating.fetch_add(1, Ordering::Relaxed) + 1;
        let this = Self(Arc::clone(engine));
        let served: u64 = engine
            .disks
            .serving()
            .iter()
            .map(|(_, thread)| thread.stats().streams)
            .sum();
        (negotiating + served <= engine.config.nbd.connections_max as u64).then_some(this)
    }
}

impl Drop for Negotiating {
    fn drop(&mut self) {
        self.0.metrics.nbd_negotiating.fetch_sub(1, Ordering::Relaxed);
    }
}

fn start<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    engine: &Arc<Engine>,
    limit: &Arc<RateLimit>,
    stream: S,
    remote: String,
    policy: TlsPolicy,
    hand_over: fn(S) -> std::io::Result<OwnedFd>,
) {
    let Some(counted) = Negotiating::begin(engine) else {
        report(
            engine,
            limit,
            &remote,
            &format!("{} connections are open already", engine.config.nbd.connections_max),
        );
        return;
    };
    let (engine, limit) = (Arc::clone(engine), Arc::clone(limit));
    tokio::spawn(async move {
        if let Err(problem) = serve_one(&engine, stream, &remote, policy, hand_over).await {
            report(&engine, &limit, &remote, &problem);
        }
        drop(counted);
    });
}

fn report(engine: &Engine, limit: &RateLimit, remote: &str, problem: &str) {
    engine.metrics.nbd_refused.fetch_add(1, Ordering::Relaxed);
    if let Some(suppressed) = limit.allow() {
        tracing::warn!(
            remote,
            suppressed,
            problem,
            "an NBD connection ended before its transmission"
        );
    }
}

async fn serve_one<S: AsyncRead + AsyncWrite + Unpin>(
    engine: &Arc<Engine>,
    mut stream: S,
    remote: &str,
    policy: TlsPolicy,
    hand_over: fn(S) -> std::io::Result<OwnedFd>,
) -> Result<(), String> {
    let mut session = Session::new(policy);
    let mut lookups = Lookups {
        engine,
        identity: None,
        last: None,
    };
    let negotiation = negotiate(&mut stream, &mut session, &mut lookups).await;
    negotiation.map_err(|error| error.to_string())?;
    let Some(info) = session.export().cloned() else {
        return match session.close_reason() {
            Some(reason) if reason.is_fault() => Err(reason.to_string()),
            _ => Ok(()),
        };
    };
    let LookedUp {
        volume, cipher, client, ..
    } = lookups
        .last
        .filter(|looked_up| looked_up.export == info.name)
        .ok_or_else(|| format!("export '{}' was entered without having been looked up", info.name))?;
    let disk = engine.disk_for(&volume).ok_or("no disk of this engine serves")?;
    let thread = engine.disks.thread_of(disk).ok_or("the disk's thread has just ended")?;
    let socket = hand_over(stream).map_err(|error| error.to_string())?;
    tracing::info!(remote, export = info.name, %disk, tls = session.is_encrypted(), "an NBD client");
    let opening = Opening {
        info,
        spec: volume.present_spec(),
        cipher,
        client,
    };
    thread.adopt_stream(socket, Box::new(session), opening);
    // What changed while the client negotiated: whatever changes from here on everybody is told who is there by now.
    if let Some(volume) = engine.meta.view().volumes.get(&volume.group) {
        thread.command(volume.update(), Box::new(|_| {}));
    }
    Ok(())
}

async fn negotiate<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    session: &mut Session,
    lookups: &mut Lookups<'_>,
) -> std::io::Result<()> {
    let mut deadline = Instant::now() + NEGOTIATION_TIMEOUT;
    // What the client sent while it waited for an answer.
    let mut ahead = Vec::new();
    let mut output = Vec::new();
    loop {
        let asked = Instant::now();
        lookups.identity = session
            .client_certificate()
            .and_then(|certificate| Identity::of(certificate).ok());
        match session.question().cloned() {
            Some(Question::List) => {
                let exports = while_there(stream, &mut ahead, lookups.list()).await?;
                session.answer_list(&exports);
            }
            Some(Question::Lookup(name)) => {
                let found = while_there(stream, &mut ahead, lookups.lookup(&name)).await?;
                session.answer_lookup(found);
            }
            None => {}
        }
        deadline += asked.elapsed();
        session.take_output(&mut output);
        let sent = async {
            for piece in output.drain(..) {
                stream.write_all(&piece).await?;
            }
            stream.flush().await
        };
        in_time(deadline, sent).await?;
        if session.is_finished() {
            return Ok(());
        }
        if !session.is_negotiating() {
            return if ahead.is_empty() {
                Ok(())
            } else {
                Err(std::io::Error::other("the client sent requests before it was let in"))
            };
        }
        if session.question().is_some() {
            continue;
        }
        match session.want() {
            Want::Bytes(count) if !ahead.is_empty() => {
                let rest = ahead.split_off(count.min(ahead.len()));
                session.received(&ahead);
                ahead = rest;
            }
            Want::Bytes(count) => {
                let mut buffer = vec![0; count.min(RECEIVE_BYTES)];
                match in_time(deadline, stream.read(&mut buffer)).await? {
                    0 => session.received_end(),
                    count => session.received(&buffer[..count]),
                }
            }
            // Nothing is wanted only while something is to be answered or sent, and both are done.
            Want::Payload { .. } | Want::Nothing => {
                return Err(std::io::Error::other(
                    "the negotiation wants nothing and is not finished",
                ));
            }
        }
    }
}

/// What the client is waited for, unless it takes too long in all.
async fn in_time<T>(deadline: Instant, step: impl Future<Output = std::io::Result<T>>) -> std::io::Result<T> {
    tokio::time::timeout_at(deadline, step).await.unwrap_or_else(|_| {
        let patience = NEGOTIATION_TIMEOUT.as_secs();
        Err(std::io::Error::other(format!(
            "the client took more than {patience} s to negotiate"
        )))
    })
}

/// The answer to a client, unless it leaves before there is one. What it sends meanwhile is kept.
async fn while_there<S: AsyncRead + Unpin, T>(
    stream: &mut S,
    ahead: &mut Vec<u8>,
    answer: impl Future<Output = T>,
) -> std::io::Result<T> {
    let mut answer = std::pin::pin!(answer);
    let mut buffer = [0; 4096];
    loop {
        tokio::select! {
            biased;
            answer = &mut answer => return Ok(answer),
            received = stream.read(&mut buffer), if ahead.len() < RECEIVE_BYTES => match received? {
                0 => return Err(std::io::Error::other("the client left before it could be served")),
                count => ahead.extend_from_slice(&buffer[..count]),
            },
        }
    }
}

/// An export that a client asked about.
struct LookedUp {
    /// The name that it was asked for by: the volume's, or `VOLUME@SNAPSHOT`.
    export: String,
    volume: VolumeRecord,
    /// What the volume is encrypted with; a snapshot keeps its volume's key.
    cipher: Option<Arc<VolumeCipher>>,
    /// Who asked, if it named itself.
    client: Option<ClientId>,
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
struct Lookups<'a> {
    engine: &'a Arc<Engine>,
    /// Who the client is, if its certificate says that in the cluster's terms.
    identity: Option<Identity>,
    /// What was looked up last: the export that is entered, if one is.
    last: Option<LookedUp>,
}

impl Lookups<'_> {
    async fn list(&self) -> Vec<ListedExport> {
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
    async fn lookup(&mut self, export: &str) -> Result<DeviceInfo, LookupRefusal> {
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
        let catalogue = route::catalogue_soon(self.engine).await?;
        let (volume, of) = name
            .split_once(SNAPSHOT_MARK)
            .map_or((name, None), |(volume, snapshot)| (volume, Some(snapshot)));
        let volume = match of {
            None => catalogue.volume_by_name(volume),
            Some(_) => catalogue.volume_or_kept(volume),
        };
        let volume = volume.ok_or(LookupRefusal::Unknown)?;
        if !may_use(self.identity.as_ref(), &volume.name) {
            let who = self.identity.as_ref().map(ToString::to_string).unwrap_or_default();
            let reason = format!("{who} may not use volume '{}'", volume.name);
            return Err(LookupRefusal::Refused(reason).into());
        }
        if volume.deleting {
            let reason = format!("volume '{}' is being deleted", volume.name);
            return Err(LookupRefusal::Refused(reason).into());
        }
        let snapshot = match of {
            Some(of) => Some(find_snapshot(&catalogue, volume, of)?),
            None => None,
        };
        if self.engine.disk_for(volume).is_none() {
            return Err(LookupRefusal::Refused("no disk of this engine serves now".to_owned()).into());
        }
        let cipher = current_cipher(self.engine, &catalogue, volume).await?;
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
        });
        Ok(match snapshot {
            Some(snapshot) => DeviceInfo {
                name: name.to_owned(),
                description: describe_snapshot(snapshot),
                size_bytes: snapshot.size_bytes,
                read_only: true,
                snapshot: Some(snapshot.id),
            },
            None => DeviceInfo {
                name: volume.name.clone(),
                description: describe(volume),
                size_bytes: volume.size_bytes,
                read_only: opener == Opener::Reader,
                snapshot: None,
            },
        })
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stale_socket_is_replaced_and_a_live_one_or_a_file_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("deep/nbd.sock");
        let first = bind_unix(&path).unwrap();
        assert!(
            bind_unix(&path)
                .unwrap_err()
                .to_string()
                .contains("another process listens")
        );
        drop(first);
        drop(bind_unix(&path).unwrap());
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "data").unwrap();
        assert!(bind_unix(&path).unwrap_err().to_string().contains("no socket"));
        assert_eq!(std::fs::read(&path).unwrap(), b"data");
    }
}
