//! A connection pool for other engines' control APIs: one gRPC channel per peer, connected on first use and then kept.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use cairn_api::control::control_client::ControlClient;
use cairn_tls::{Connector, Dialler};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::mutex::locked;

/// The connect timeout. It is short, since peers are on a nearby network.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a call may take in all; longer than the longest wait of a request (a volume's creation).
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A peer that answers no ping for this long counts as gone, even if its connection is still open.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// The longest message: the status of a hundred thousand volumes.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// A client of another engine's control API. Its calls join the trace of the call that is being served.
pub type Client = ControlClient;

/// The pool of connections to other engines.
#[derive(Debug)]
pub struct Channels {
    connector: Connector,
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl Channels {
    /// Creates an empty pool.
    pub const fn new(connector: Connector) -> Self {
        Self {
            connector,
            channels: Mutex::new(BTreeMap::new()),
        }
    }

    /// A client with a connection of its own, for bulk data whose flow control must not delay other calls.
    pub fn dedicated(&self, address: &str) -> Result<Client, Status> {
        Self::new(self.connector.clone()).client(address)
    }

    /// A client of the engine at `address` (`host:port`).
    pub fn client(&self, address: &str) -> Result<Client, Status> {
        let mut channels = locked(&self.channels);
        let channel = match channels.get(address) {
            Some(channel) => channel.clone(),
            None => {
                let channel = Endpoint::from_shared(format!("http://{address}"))
                    .map_err(|error| Status::internal(format!("'{address}' is not a control address: {error}")))?
                    .connect_timeout(CONNECT_TIMEOUT)
                    .timeout(CALL_TIMEOUT)
                    .http2_keep_alive_interval(KEEP_ALIVE)
                    .keep_alive_timeout(KEEP_ALIVE)
                    .connect_with_connector_lazy(self.connector.with_dialler(Dialler::default()));
                channels.insert(address.to_owned(), channel.clone());
                channel
            }
        };
        Ok(ControlClient::with_interceptor(channel, cairn_telemetry::asking)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }
}
