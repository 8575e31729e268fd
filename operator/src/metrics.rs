//! The operator's Prometheus endpoint, `/metrics`. Only the leading replica exports metrics about objects.
//!
//! Only a scraper with [the token](crate::pki::scrape_token) gets the names of namespaces, schedules, copies and targets.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context as _;
use axum::Router;
use axum::http::{HeaderMap, header};
use axum::routing::get;
use cairn_listener::http;
use cairn_tls::{Credentials, scrape};
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The port on which engines serve their metrics.
pub(crate) const METRICS_PORT: u16 = 7402;

/// The path at which the chart mounts the scrapers' bearer token.
const TOKEN_FILE: &str = "/etc/cairn-metrics/token";

/// A page without metrics.
const NOTHING: &str = "# EOF\n";

type Page = Arc<dyn Fn() -> String + Send + Sync>;

/// The metrics pages of the controllers that run while this replica is the leader, by controller.
#[derive(Clone, Default)]
pub(crate) struct Metrics(Arc<Mutex<BTreeMap<&'static str, Page>>>);

/// Removes a controller's metrics when it is dropped, since the next leader exports them from then on.
pub(crate) struct Export<'a>(&'a Metrics, &'static str);

impl Drop for Export<'_> {
    fn drop(&mut self) {
        self.0.pages().remove(self.1);
    }
}

impl Metrics {
    fn pages(&self) -> MutexGuard<'_, BTreeMap<&'static str, Page>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a controller's page to the exported metrics, until the returned guard is dropped.
    pub(crate) fn export(&self, who: &'static str, page: impl Fn() -> String + Send + Sync + 'static) -> Export<'_> {
        self.pages().insert(who, Arc::new(page));
        Export(self, who)
    }

    pub(crate) fn text(&self) -> String {
        let pages: Vec<Page> = self.pages().values().cloned().collect();
        let texts = pages.iter().map(|page| page().trim_end_matches(NOTHING).to_owned());
        texts.collect::<String>() + NOTHING
    }
}

/// The metrics of a registry, as a page for Prometheus.
pub(crate) fn encoded(registry: &Registry) -> String {
    let mut text = String::new();
    // Writing to a `String` cannot fail.
    let _ = encode(&mut text, registry);
    text
}

/// Serves `/metrics` and `/healthz` forever. Fails if the address cannot be bound.
pub(crate) async fn serve(
    address: SocketAddr,
    credentials: Arc<Credentials>,
    text: impl Fn() -> String + Clone + Send + Sync + 'static,
) -> anyhow::Result<()> {
    let told = move |headers: HeaderMap| async move {
        let page: String = match headers.get(header::AUTHORIZATION) {
            Some(shown) if cairn_tls::bearer::admits(TOKEN_FILE.as_ref(), shown.as_bytes()) => text(),
            _ => cairn_telemetry::without_names(&text(), |_| None),
        };
        ([(header::CONTENT_TYPE, OPENMETRICS)], page)
    };
    let router: Router = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/metrics", get(told));
    let mut listener = TcpListener::bind(address).await;
    if listener.is_err() && address.ip() == Ipv6Addr::UNSPECIFIED {
        listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await;
    }
    let listener = listener.with_context(|| format!("cannot listen on {address} (--metrics)"))?;
    cairn_listener::serve(listener, http::limits("metrics"), move |(stream, _), slot| {
        let (greeting, router) = (scrape::greet(stream, Some(Arc::clone(&credentials))), router.clone());
        async move {
            if let Ok(connection) = greeting.await {
                http::answer(connection, slot, router).await;
            }
        }
    })
    .await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_leads_no_more_tells_nothing() {
        let metrics = Metrics::default();
        let first: Export<'_> = metrics.export("a", || format!("a 1\n{NOTHING}"));
        let other: Export<'_> = metrics.export("b", || format!("b 2\n{NOTHING}"));
        assert_eq!(metrics.text(), "a 1\nb 2\n# EOF\n");
        drop((first, other));
        assert_eq!(metrics.text(), NOTHING);
    }
}
