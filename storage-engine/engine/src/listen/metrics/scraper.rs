//! Decides whether a scraper is authorised to see names.

use std::io;
use std::sync::Arc;

use axum::extract::connect_info::Connected;
use axum::http::{HeaderMap, header};
use axum::serve::{self, IncomingStream};
use cairn_tls::scrape::Connection;
use cairn_tls::{Credentials, PlainFrom, bearer};
use tokio::net::TcpListener;

use crate::access::plain_from;
use crate::config::{Config, Listener};

/// Whether a scraper's connection needs the bearer token to see names.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scraper {
    needs_token: bool,
}

impl Scraper {
    pub(super) fn has_authority(self, config: &Config, headers: &HeaderMap) -> bool {
        let shown = config
            .metrics_token_file
            .as_deref()
            .zip(headers.get(header::AUTHORIZATION));
        !self.needs_token || shown.is_some_and(|(file, header)| bearer::admits(file, header.as_bytes()))
    }
}

/// A listener that identifies each client.
pub(super) struct Scrapers {
    listener: TcpListener,
    without_token: PlainFrom,
    credentials: Option<Arc<Credentials>>,
}

impl Scrapers {
    pub(super) fn new(listener: TcpListener, config: &Config, credentials: Option<Arc<Credentials>>) -> Self {
        let without_token: PlainFrom = match config.plain(Listener::Metrics) {
            // If a token is configured, remote scrapers need it even on a trusted network, or it would protect nothing.
            PlainFrom::Everybody if config.metrics_token_file.is_some() => PlainFrom::ThisMachine,
            configured => configured,
        };
        Self {
            listener,
            without_token,
            credentials,
        }
    }
}

impl serve::Listener for Scrapers {
    type Io = Connection;
    type Addr = Scraper;

    async fn accept(&mut self) -> (Connection, Scraper) {
        let (stream, _) = serve::Listener::accept(&mut self.listener).await;
        let needs_token: bool = plain_from(self.without_token, &stream) == PlainFrom::Nobody;
        (
            Connection::new(stream, self.credentials.clone()),
            Scraper { needs_token },
        )
    }

    fn local_addr(&self) -> io::Result<Scraper> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Connected<IncomingStream<'_, Scrapers>> for Scraper {
    fn connect_info(stream: IncomingStream<'_, Scrapers>) -> Self {
        *stream.remote_addr()
    }
}
