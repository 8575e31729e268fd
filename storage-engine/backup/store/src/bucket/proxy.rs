//! Connects to a host directly, or through the proxy that `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` choose for it.
//!
//! TLS passes through a tunnel. Plain requests are handed to the proxy whole, since most proxies tunnel to port 443 only.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use cairn_tls::Dialler;
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower_service::Service;

use super::credentials::filled;
use super::transfer::{AnyError, root_cause};

/// How long a connection may take, with the lookup of the name and a proxy's tunnel.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// Loopback addresses bypass the proxy, whose loopback is not this machine's.
const ALWAYS_DIRECT: &str = "localhost,127.0.0.0/8,::1";

pub(super) fn is_loopback(uri: &Uri) -> bool {
    let host: &str = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// An entry of `NO_PROXY` as the matcher takes it. Go programs such as kubectl also allow `*.DOMAIN` and `HOST:PORT`.
fn plain_host(entry: &str) -> &str {
    let entry: &str = entry.trim();
    let entry: &str = entry.strip_prefix("*.").unwrap_or(entry);
    match entry.split_once(':') {
        Some((host, port)) if !port.contains(':') => host,
        _ => entry,
    }
}

/// A connector that chooses between a direct connection and a proxy for each URL.
#[derive(Clone, Debug)]
pub(super) struct Routes {
    proxies: Arc<Matcher>,
    /// Whether requests without TLS may go to a proxy.
    proxies_plain: bool,
    dialler: Dialler,
}

impl Routes {
    pub(super) fn new(proxies: Matcher) -> Self {
        Self {
            proxies: Arc::new(proxies),
            proxies_plain: true,
            dialler: Dialler::default(),
        }
    }

    /// Uses no proxy, whatever the environment says.
    pub(super) fn direct() -> Self {
        Self::new(Matcher::builder().build_lossy())
    }

    pub(super) fn find(variable: impl Fn(&str) -> Option<String>) -> Self {
        let get = |name: &str| {
            filled(variable(name))
                .or_else(|| filled(variable(&name.to_lowercase())))
                .unwrap_or_default()
        };
        let direct: String = get("NO_PROXY")
            .split(',')
            .map(plain_host)
            .collect::<Vec<&str>>()
            .join(",");
        let proxies = Matcher::builder().no(format!("{ALWAYS_DIRECT},{direct}"));
        // The matcher applies `NO_PROXY=*` to all host names, but not to IP addresses.
        Self::new(match direct == "*" {
            true => proxies.build_lossy(),
            false => proxies.http(get("HTTP_PROXY")).https(get("HTTPS_PROXY")).build_lossy(),
        })
    }

    /// Routes that send no plain HTTP through a proxy. Metadata services use no TLS, and answer for the machine that
    /// connects, which must not be the proxy.
    pub(super) fn for_identities(&self) -> Self {
        Self {
            proxies_plain: false,
            dialler: Dialler::default(),
            ..self.clone()
        }
    }

    pub(super) fn proxy(&self, uri: &Uri) -> Option<Intercept> {
        self.proxies
            .intercept(uri)
            .filter(|_| self.proxies_plain || uri.scheme_str() == Some("https"))
    }

    async fn connect(self, uri: Uri) -> Result<Link, AnyError> {
        let mut tcp: Dialler = self.dialler.clone();
        let link = |stream: TokioIo<TcpStream>, is_proxied: bool| Link { stream, is_proxied };
        let Some(proxy) = self.proxy(&uri) else {
            return Ok(link(tcp.call(uri).await?, false));
        };
        let linked: Result<Link, AnyError> = if proxy.uri().scheme_str() != Some("http") {
            Err("only http:// proxies are supported; name one, or add the host to NO_PROXY".into())
        } else if uri.scheme_str() == Some("https") {
            let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
            if let Some(login) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(login.clone());
            }
            tunnel
                .call(uri)
                .await
                .map(|stream| link(stream, false))
                .map_err(Into::into)
        } else {
            tcp.call(proxy.uri().clone())
                .await
                .map(|stream| link(stream, true))
                .map_err(Into::into)
        };
        linked.map_err(|error| format!("the proxy {} fails: {}", proxy.uri(), root_cause(&*error)).into())
    }
}

impl Service<Uri> for Routes {
    type Response = Link;
    type Error = AnyError;
    type Future = Pin<Box<dyn Future<Output = Result<Link, AnyError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), AnyError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let routes: Self = self.clone();
        Box::pin(async move {
            let linked = timeout(CONNECT_TIME_MAX, routes.connect(uri)).await;
            linked.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
        })
    }
}

/// A connection that tells the pool whether it leads to a proxy, whose requests need absolute URLs.
pub(super) struct Link {
    stream: TokioIo<TcpStream>,
    is_proxied: bool,
}

impl Connection for Link {
    fn connected(&self) -> Connected {
        self.stream.connected().proxy(self.is_proxied)
    }
}

impl Read for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl Write for Link {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_exceptions_and_metadata_services_are_reached_directly() {
        let with = |exceptions: &'static str| {
            Routes::find(move |name| match name {
                "https_proxy" | "HTTP_PROXY" => Some("proxy.example:3128".to_owned()),
                "no_proxy" => Some(exceptions.to_owned()),
                _ => None,
            })
        };
        let is_proxied = |routes: &Routes, url: &str| routes.proxy(&url.parse().unwrap()).is_some();
        let routes: Routes = with(".inside.example, 192.0.2.0/24,*.star.example,store.example:9000");
        for (url, for_stores, for_identities) in [
            ("https://outside.example", true, true),
            ("http://outside.example", true, false),
            ("https://198.51.100.7", true, true),
            ("https://store.inside.example", false, false),
            ("https://store.star.example", false, false),
            ("https://store.example:9000", false, false),
            ("http://192.0.2.7:9000", false, false),
            ("http://localhost:9000", false, false),
            ("https://127.0.0.2", false, false),
            ("http://[::1]:9000", false, false),
        ] {
            assert_eq!(is_proxied(&routes, url), for_stores, "{url}");
            assert_eq!(is_proxied(&routes.for_identities(), url), for_identities, "{url}");
            assert!(!is_proxied(&with("*"), url), "{url}");
        }
    }
}
