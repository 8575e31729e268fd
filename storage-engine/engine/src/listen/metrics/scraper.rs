//! Decides whether a scraper is authorised to see names.

use axum::http::{HeaderMap, header};
use cairn_tls::{PlainFrom, bearer};
use tokio::net::TcpStream;

use crate::access::plain_from;
use crate::config::{Config, Listener};

/// Whether a scraper's connection needs the bearer token to see names.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scraper {
    needs_token: bool,
}

impl Scraper {
    /// Identifies the client of a connection.
    pub(super) fn of(stream: &TcpStream, config: &Config) -> Self {
        let without_token: PlainFrom = match config.plain(Listener::Metrics) {
            // If a token is configured, remote scrapers need it even on a trusted network, or it would protect nothing.
            PlainFrom::Everybody if config.metrics_token_file.is_some() => PlainFrom::ThisMachine,
            configured => configured,
        };
        Self {
            needs_token: plain_from(without_token, stream) == PlainFrom::Nobody,
        }
    }

    pub(super) fn has_authority(self, config: &Config, headers: &HeaderMap) -> bool {
        let shown = config
            .metrics_token_file
            .as_deref()
            .zip(headers.get(header::AUTHORIZATION));
        !self.needs_token || shown.is_some_and(|(file, header)| bearer::admits(file, header.as_bytes()))
    }
}
