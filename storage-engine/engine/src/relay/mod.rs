//! The relay (`cairn-engine --relay`): serves a node's volumes while its engine is restarted or upgraded.
//!
//! An engine needs seconds to start, and the kernel's NBD client retries the requests of a broken connection only after its timeout. So the
//! connection is kept open. The stopping engine passes the socket itself to the relay (`transfer`). The relay proxies its requests to
//! another node's engine (`forward`), and passes the socket to the new engine once that can read the volume.
//!
//! **Why no write is applied late or twice.** A connection is handed over only while it has no request in flight, together with all bytes
//! that were received but not processed. Each engine that serves it renews the client's attachment, as for a new connection, so a fenced
//! client stays fenced. The relay never retries a request: any failure closes the connection, which is what the client would see without a
//! relay.

mod forward;
pub(crate) mod transfer;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use cairn_client::{Engines, nbd, tunnel};
use cairn_nbd::wire::Agreement;
use cairn_tls::{Connector, Credentials};
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::config::{Config, Listener};
use crate::tasks::SpawnBoxed as _;
use transfer::{Connection, Inbox, Route};

/// How long one engine may take to open an export: an election, and the wait for the catalogue.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection is kept without any engine.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two tries.
const PAUSE: Duration = Duration::from_millis(250);

struct Relay {
    nbd_socket: PathBuf,
    connector: Connector,
}

/// Relays connections until `stop` ends, and returns once it has handed all of them back to the engine.
pub async fn run(config: &Config, stop: impl Future<Output = &'static str>) -> Result<()> {
    let nbd_socket: PathBuf = config
        .nbd
        .socket
        .clone()
        .context("--relay is for clients of nbd.socket, which the configuration does not set")?;
    let credentials: Option<Credentials> = config
        .tls
        .as_ref()
        .map(|tls| Credentials::load(tls.paths.clone()))
        .transpose()?;
    let connector = Connector::new(
        credentials.map(Arc::new),
        config.unprotected.contains(&Listener::Control),
    );
    cairn_listener::descriptors::raise_limit();
    let mut inbox = Inbox::open(transfer::of_relay(&nbd_socket))?;
    let relay = Arc::new(Relay { nbd_socket, connector });
    tracing::info!("the relay runs");
    let mut tasks: JoinSet<()> = JoinSet::new();
    let take = async {
        loop {
            let (connection, relay) = (inbox.next().await, Arc::clone(&relay));
            tasks.spawn_boxed(async move {
                let export: String = connection.route.export.clone();
                match relay.carry(connection).await {
                    Ok(()) => tracing::info!(export, "the engine has a connection back"),
                    Err(error) => tracing::info!(export, reason = format!("{error:#}"), "a connection has ended"),
                }
            });
            while tasks.try_join_next().is_some() {}
        }
    };
    tokio::select! {
        () = take => {}
        signal = stop => tracing::info!(signal, "stopping, once the engine has all connections back"),
    }
    drop(inbox);
    tasks.join_all().await;
    Ok(())
}

impl Relay {
    async fn carry(&self, Connection { socket, route, unread }: Connection) -> Result<()> {
        socket.set_nonblocking(true)?;
        let mut client = UnixStream::from_std(socket)?;
        let engine: UnixStream = timeout(SEARCH_TIMEOUT, self.find_engine(&route))
            .await
            .context("no engine serves it")??;
        forward::until(
            &mut client,
            &unread,
            engine,
            route.agreement.dialect,
            self.own_engine_serves(&route.export),
        )
        .await?;
        let back = Connection {
            socket: client.into_std()?,
            route,
            unread: Vec::new(),
        };
        let to: PathBuf = transfer::of_engine(&self.nbd_socket);
        Ok(tokio::task::spawn_blocking(move || back.send(&to)).await??)
    }

    /// Opens the export at another engine, or else at this machine's restarted one. Fails if the export does not exist
    /// any more.
    async fn find_engine(&self, route: &Route) -> Result<UnixStream> {
        loop {
            for address in route
                .engines
                .iter()
                .map(|address| Some(address.as_str()))
                .chain([None])
                .collect::<Vec<Option<&str>>>()
            {
                match self.open(address, &route.export, route.agreement).await {
                    Ok(stream) => {
                        tracing::info!(export = route.export, engine = address, "carrying a connection");
                        return Ok(stream);
                    }
                    Err(error) if error.downcast_ref().is_some_and(nbd::is_unknown) => return Err(error),
                    Err(error) => tracing::info!(export = route.export, engine = address, %error, "not served there"),
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Opens an export at the engine at `address`, or at this machine's engine if there is none.
    async fn open(&self, address: Option<&str>, export: &str, agreement: Agreement) -> Result<UnixStream> {
        let open = async {
            let mut stream: UnixStream = match address {
                Some(address) => {
                    let engines = Engines::new(Vec::new(), SEARCH_TIMEOUT).reached_by(self.connector.clone());
                    tunnel::open(&mut engines.client(address).await?).await?
                }
                None => UnixStream::connect(&self.nbd_socket).await?,
            };
            nbd::enter_with(&mut stream, export, agreement).await?;
            Ok(stream)
        };
        timeout(OPEN_TIMEOUT, open).await?
    }

    /// Waits until this machine's engine can read from the volume, which shows that its links are up and it knows the
    /// leader.
    async fn own_engine_serves(&self, export: &str) {
        let reader = format!("{},access=read", export.split(',').next().unwrap_or(export));
        loop {
            sleep(PAUSE).await;
            if let Ok(mut stream) = self.open(None, &reader, Agreement::default()).await
                && nbd::probe(&mut stream).await.is_ok()
            {
                return;
            }
        }
    }
}
