//! Connections between node plugins: mutual TLS with the engines' certificates, one request and one answer in JSON, and then NFS.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_tls::{BulkLink, Credentials, Identity, Paths, Role};
use nix::sys::socket::{setsockopt, sockopt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Status;

use super::spec::Spec;
use crate::engine::Engines;
use crate::settings::Sharing;

/// The timeout of a TCP connection to another plugin, which allows for one lost SYN.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(1500);
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// A connection is closed after its peer was silent for this long. A false alarm costs only a reconnection.
const SILENCE_MS_MAX: u32 = 3000;
pub(super) const SILENCE_MAX: Duration = Duration::from_millis(SILENCE_MS_MAX as u64);

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Serve the volume over this connection.
    Serve {
        spec: Spec,
        /// Plugins that have just refused a connection, or whose file server has failed. The new server may fence them.
        refusing: Vec<Peer>,
        /// The generation of the sending node's last fence before it mounted the volume. A later fence revokes the
        /// mount.
        generation: u64,
    },
    /// Asks whether the receiver's file server for this volume has stopped because of a fault.
    HasGivenUp { volume: String },
    /// Expand the filesystem to its volume's size.
    Expand { volume: String },
    /// Asks under which NFS client hostname, if any, the receiver's node mounts the volume.
    IsMounted { volume: String },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Serving,
    Expanded {
        size_bytes: u64,
    },
    Mounted(Option<String>),
    Refused(String),
    /// The mount must never be served again.
    Fenced,
    /// The file server has stopped for this reason, and may be unable to detach the volume. Its successor can fence it.
    GaveUp(String),
}

/// Another node's plugin.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Peer {
    pub(super) name: String,
    /// The host part of the address of that node's engine.
    host: String,
    pub(super) is_engine_up: bool,
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

#[derive(Debug)]
pub(super) struct Peers {
    pub(super) engines: Engines,
    port: u16,
    /// Plugin addresses by node name, for plugins that are not on their engine's host.
    overrides: BTreeMap<String, String>,
    paths: Paths,
    /// Loaded on first use, because on a new node the certificate files appear after this program has started.
    credentials: OnceLock<Credentials>,
}

impl Peers {
    pub(super) fn new(node: &str, engines: Engines, settings: &Sharing) -> Arc<Self> {
        let overrides = settings.share_peer.iter().filter_map(|pair| pair.split_once('='));
        Arc::new(Self {
            engines,
            port: settings.share_listen.port(),
            overrides: overrides
                .map(|(name, address)| (name.to_owned(), address.to_owned()))
                .collect(),
            paths: Paths {
                certificate: settings.certificates.join(format!("{node}.certificate.pem")),
                key: settings.certificates.join(format!("{node}.key.pem")),
                authority: settings.certificates.join("authority.pem"),
            },
            credentials: OnceLock::new(),
        })
    }

    fn credentials(&self) -> io::Result<&Credentials> {
        if let Some(loaded) = self.credentials.get() {
            return Ok(loaded);
        }
        let loaded: Credentials = Credentials::load(self.paths.clone()).map_err(io::Error::other)?;
        Ok(self.credentials.get_or_init(|| loaded))
    }

    /// The cluster's nodes.
    pub(super) async fn all(&self) -> Result<Vec<Peer>, Status> {
        let members = self.engines.nodes().await?.into_iter().filter_map(|node| {
            let host: String = node.spec.as_ref()?.control_address.rsplit_once(':')?.0.to_owned();
            Some(Peer {
                name: node.spec?.name,
                host,
                is_engine_up: node.reachable,
            })
        });
        let others = self.overrides.keys().map(|name| Peer {
            name: name.clone(),
            host: String::new(),
            is_engine_up: false,
        });
        Ok(members.chain(others).collect())
    }

    pub(super) fn address(&self, peer: &Peer) -> String {
        self.overrides
            .get(&peer.name)
            .cloned()
            .unwrap_or_else(|| format!("{}:{}", peer.host, self.port))
    }

    /// Connects to a peer's plugin. `ConnectionRefused` means that the node runs and its plugin does not.
    async fn dial(&self, peer: &Peer) -> io::Result<TcpStream> {
        timeout(CONNECT_TIME_MAX, cairn_tls::dial(&self.address(peer))).await?
    }

    /// Sends a request to a peer. The answer has no timeout while TCP keepalives succeed, since the peer may have to
    /// check a filesystem first.
    pub(super) async fn ask(&self, peer: &Peer, request: &Request) -> io::Result<(Answer, Box<dyn Stream>)> {
        let socket: TcpStream = tuned(self.dial(peer).await?)?;
        let linked = timeout(
            HANDSHAKE_TIME_MAX,
            self.credentials()?.current().bulk_link(&peer.name, socket),
        )
        .await;
        let mut stream: Box<dyn Stream> =
            Box::new(linked.map_err(|_| io::Error::other("the TLS handshake timed out"))??);
        send(&mut stream, request).await?;
        match receive(&mut stream).await? {
            Answer::Refused(reason) => Err(io::Error::other(reason)),
            answer => Ok((answer, stream)),
        }
    }

    /// Accepts a connection and reads its request. The peer must have an engine's certificate, which already gives
    /// access to every volume. Also returns the certificate's node name.
    pub(super) async fn admit(&self, socket: TcpStream) -> io::Result<(String, Request, BulkLink)> {
        let admit = async {
            let (engine, mut stream): (Identity, BulkLink) =
                self.credentials()?.current().accept_bulk_link(tuned(socket)?).await?;
            if engine.role != Role::Engine {
                return Err(io::Error::other("its certificate is not an engine's"));
            }
            Ok((engine.name, receive(&mut stream).await?, stream))
        };
        timeout(HANDSHAKE_TIME_MAX, admit).await?
    }
}

fn tuned(socket: TcpStream) -> io::Result<TcpStream> {
    socket.set_nodelay(true)?;
    setsockopt(&socket, sockopt::KeepAlive, &true)?;
    setsockopt(&socket, sockopt::TcpKeepIdle, &1)?;
    setsockopt(&socket, sockopt::TcpKeepInterval, &1)?;
    setsockopt(&socket, sockopt::TcpUserTimeout, &SILENCE_MS_MAX)?;
    Ok(socket)
}

pub(super) async fn send(stream: &mut impl Stream, message: &(impl Serialize + Sync)) -> io::Result<()> {
    let json: Vec<u8> = serde_json::to_vec(message)?;
    stream
        .write_u16(u16::try_from(json.len()).map_err(io::Error::other)?)
        .await?;
    stream.write_all(&json).await?;
    stream.flush().await
}

async fn receive<T: DeserializeOwned>(stream: &mut impl Stream) -> io::Result<T> {
    let mut json: Vec<u8> = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}
