//! Drives an initiator's login and its discovery sessions, and decides who may log in.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::Want;
use cairn_api::iscsi::{Export, Portal};
use cairn_catalogue::Catalogue;
use cairn_iscsi::limits::{LOGIN_TIME_MAX, SEGMENT_BYTES_MAX, TICK};
use cairn_iscsi::wire::{Digests, Pdu, Reader};
use cairn_iscsi::{Access, Discovery, Established, ListedTarget, Login, Next, Refusal};
use cairn_listener::{Busy, Slot};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::Failure;
use super::forward::Tunnel;
use super::serve::{self, Local, Place, exported};
use crate::config::Config;
use crate::config::Listener;
use crate::listen::sessions::Sessions;
use crate::peers::{portal, route};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

const ELECTION_TIME_MAX: Duration = Duration::from_secs(4);

/// How a connection is served after its login. A session comes with the reference that counts it.
enum Admission {
    Discovery(Vec<ListedTarget>),
    Local(Box<Local>, Arc<()>),
    Forward(Box<Tunnel>, Arc<()>),
    Redirect(String),
}

pub(super) async fn run(
    engine: &Arc<Engine>,
    sessions: &Sessions,
    slot: &Slot,
    mut stream: TcpStream,
) -> Result<(), Failure> {
    cairn_reactor::enable_keepalive(&stream).map_err(Failure::unavailable)?;
    let mut random: [u8; 17] = [0; 17];
    getrandom::fill(&mut random).map_err(Failure::unavailable)?;
    let mut login = Login::new(random);
    let late = |_| Failure::unavailable(format!("it took more than {} s", LOGIN_TIME_MAX.as_secs()));
    // A load balancer's health check connects and sends nothing.
    if timeout(LOGIN_TIME_MAX, stream.peek(&mut [0]))
        .await
        .map_err(late)?
        .unwrap_or(0)
        == 0
    {
        return Ok(());
    }
    let admission: Result<Admission, Failure> = timeout(
        LOGIN_TIME_MAX,
        Box::pin(negotiate(engine, sessions, slot, &mut stream, &mut login)),
    )
    .await
    .map_err(late)
    .flatten();
    match &admission {
        Ok(Admission::Redirect(address)) => login.redirect(address),
        Ok(_) => login.accept(),
        Err(Failure(refusal, _)) => login.refuse(*refusal),
    }
    let sent = timeout(LOGIN_TIME_MAX, send(&mut stream, &mut login)).await;
    let admission: Admission = admission?;
    sent.map_err(late)??;
    match admission {
        // Some initiators end a discovery session without a logout.
        Admission::Discovery(targets) => {
            drop(timeout(LOGIN_TIME_MAX, discover(stream, login.established(), targets)).await);
        }
        Admission::Local(local, counted) => local.adopt(engine, crate::listen::hand_over_tcp(stream)?, counted),
        Admission::Forward(tunnel, counted) => drop(spawn_boxed(tunnel.carry(Arc::clone(engine), stream, counted))),
        Admission::Redirect(_) => {}
    }
    Ok(())
}

async fn negotiate(
    engine: &Arc<Engine>,
    sessions: &Sessions,
    slot: &Slot,
    stream: &mut TcpStream,
    login: &mut Login,
) -> Result<Admission, Failure> {
    let is_loopback: bool = stream.peer_addr()?.ip().to_canonical().is_loopback();
    let is_trusted: bool =
        is_loopback && crate::access::is_own_user(stream) || engine.config.unprotected.contains(&Listener::Iscsi);
    let mut reader = Reader::new(Digests::default(), SEGMENT_BYTES_MAX);
    let (mut next, mut exports): (Next, Vec<Export>) = (Next::Receive, Vec::new());
    loop {
        next = match next {
            Next::Receive => {
                send(stream, login).await?;
                login.receive(&receive(stream, &mut reader).await?)
            }
            Next::Lookup => {
                exports = permitted(engine, login.established(), is_trusted).await?;
                login.grant(access(&engine.config, login.established(), &exports)?)
            }
            Next::Refuse(refusal, reason) => return Err(Failure(refusal, reason.to_owned())),
            Next::Admit => break,
        };
    }
    let login: &Established = login.established();
    if login.target.is_empty() {
        return Ok(Admission::Discovery(listed(engine, exports).await));
    }
    let _busy: Busy = slot.busy();
    let begun = sessions.begin(Some(stream.peer_addr()?.ip()), &login.target);
    let counted: Arc<()> = begun.map_err(|full| Failure(Refusal::OutOfResources, full.to_string()))?;
    let place: Place = tokio::select! {
        placed = serve::place(engine, login) => placed?,
        () = without_quorum(engine) => return Err(Failure::unavailable("this engine knows no leader of the meta group")),
    };
    let admission: Admission = match place {
        Place::Here(local) => Admission::Local(local, counted),
        Place::Elsewhere(_, serving) if exports.iter().all(|export| export.portals.is_empty()) => {
            return Ok(Admission::Redirect(serving.portal));
        }
        Place::Elsewhere(group, serving) => Admission::Forward(
            Box::new(Tunnel::open(engine, serving.control_address, group, login).await?),
            counted,
        ),
    };
    // Changing the CHAP secret ends only existing sessions, so a change during this login must be caught here.
    let current: Vec<Export> = permitted(engine, login, is_trusted).await?;
    if current.first().map(|export| &export.chap) != exports.first().map(|export| &export.chap) {
        return Err(Failure::unavailable("the export's secret has changed during the login"));
    }
    Ok(admission)
}

/// Returns once no meta leader has been known for longer than an election takes. No volume can be claimed then, so the
/// initiator should try another portal.
async fn without_quorum(engine: &Engine) {
    let mut waited: Duration = Duration::ZERO;
    while waited < ELECTION_TIME_MAX {
        sleep(TICK).await;
        waited = match engine.meta.has_leader() {
            true => Duration::ZERO,
            false => waited + TICK,
        };
    }
}

/// The export that a login names, or all that a discovery session may see.
async fn permitted(engine: &Arc<Engine>, login: &Established, is_trusted: bool) -> Result<Vec<Export>, Failure> {
    let Established { initiator, target, .. } = login;
    let catalogue: Arc<Catalogue> =
        route::catalogue_with(engine, |known| exported(known, target).next().is_some()).await?;
    let mut failure = Failure(Refusal::NotFound, format!("there is no target {target:?}"));
    let mut exports: Vec<Export> = Vec::new();
    for (volume, export) in exported(&catalogue, target) {
        let reason: &str = match (export.admits(initiator), export.chap.is_some() || is_trusted) {
            (false, _) => "the export does not name it",
            (_, false) => "the export has no CHAP secret, so only root and the engine's user may, over loopback",
            _ => {
                exports.push(export.clone());
                continue;
            }
        };
        failure = Failure(
            Refusal::AuthorizationFailure,
            format!("{initiator:?} may not log in to volume '{}': {reason}", volume.name),
        );
    }
    if exports.is_empty() && !target.is_empty() {
        Err(failure)
    } else {
        Ok(exports)
    }
}

fn access(config: &Config, login: &Established, exports: &[Export]) -> Result<Access, Failure> {
    let named: Option<&Export> = exports.first().filter(|_| !login.target.is_empty());
    let port: Option<u8> = named.map_or(Some(1), |export| export.port_of(&config.name));
    Ok(Access {
        port: port.ok_or_else(|| {
            Failure(
                Refusal::NotFound,
                format!("this engine is not a portal of {}", login.target),
            )
        })?,
        credentials: exports
            .iter()
            .filter_map(|export| Some((export.chap.clone()?, export.mutual_chap.clone())))
            .collect(),
        requires_chap: named.is_some_and(|export| export.chap.is_some()),
    })
}

/// The targets for a discovery session, with their portals' current addresses. An unreachable portal keeps its stored
/// address, and one that is gone is left out.
async fn listed(engine: &Engine, exports: Vec<Export>) -> Vec<ListedTarget> {
    let portals = exports.iter().flat_map(|export| &export.portals);
    let nodes: BTreeSet<&str> = portals.map(|portal| portal.node.as_str()).collect();
    let current: BTreeMap<String, String> = portal::addresses(engine, &engine.meta.view(), nodes).await;
    let address = |portal: Portal| {
        let address: String = current.get(&portal.node).cloned().unwrap_or(portal.address);
        (!address.is_empty()).then_some((address, portal.port))
    };
    let target = |export: Export| ListedTarget {
        name: export.target,
        portals: export.portals.into_iter().filter_map(address).collect(),
    };
    exports.into_iter().map(target).collect()
}

async fn discover(mut stream: TcpStream, login: &Established, mut targets: Vec<ListedTarget>) -> io::Result<()> {
    // The address that was dialled may be a floating one, which outlives this engine.
    let mut dialled: std::net::SocketAddr = stream.local_addr()?;
    dialled.set_ip(dialled.ip().to_canonical());
    for target in targets.iter_mut().filter(|target| target.portals.is_empty()) {
        target.portals.push((dialled.to_string(), 1));
    }
    let mut reader = Reader::new(login.digests, SEGMENT_BYTES_MAX);
    let mut discovery = Discovery::new(login, targets);
    loop {
        let mut output: Vec<Bytes> = Vec::new();
        let goes_on: bool = discovery.receive(&receive(&mut stream, &mut reader).await?, &mut output);
        stream.write_all(&output.concat()).await?;
        if !goes_on {
            return Ok(());
        }
    }
}

async fn send(stream: &mut TcpStream, login: &mut Login) -> io::Result<()> {
    let mut output: Vec<Bytes> = Vec::new();
    login.take_output(&mut output);
    stream.write_all(&output.concat()).await
}

/// Reads exactly one PDU, so that the socket can be handed on after it.
async fn receive(stream: &mut TcpStream, reader: &mut Reader) -> io::Result<Pdu> {
    loop {
        let want: Want = reader.want();
        let (Want::Bytes(length) | Want::Payload { length, .. }) = want else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let mut bytes: Vec<u8> = vec![0; length];
        stream.read_exact(&mut bytes).await?;
        let read = if want == Want::Bytes(length) {
            reader.received(&bytes)
        } else {
            reader.received_payload(bytes.into())
        };
        if let Some(pdu) = read.map_err(io::Error::other)? {
            return Ok(pdu);
        }
    }
}
