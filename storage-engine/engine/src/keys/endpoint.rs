//! The address of a key service.

use std::net::IpAddr;

use hyper::Uri;

/// The host and port of a key service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Endpoint {
    /// The host's name or address, without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
}

impl Endpoint {
    /// Parses `https://HOST[:PORT]`, or `http://` for a loopback address. The error describes the valid forms.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        const RULE: &str = "write https://HOST:PORT, or http://127.0.0.1:PORT for a service on this machine";
        let uri: Uri = text.parse().map_err(|_| RULE)?;
        let is_tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(RULE),
        };
        let host = uri.host().ok_or(RULE)?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let has_path = !matches!(uri.path(), "" | "/") || uri.query().is_some();
        let has_user = uri
            .authority()
            .is_some_and(|authority| authority.as_str().contains('@'));
        let is_local = host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        if has_path || has_user || !(is_tls || is_local) {
            return Err(RULE);
        }
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        Ok(Self { host, port, is_tls })
    }

    /// `HOST:PORT` as in a URL, where an IPv6 address stands in brackets.
    pub(super) fn authority(&self) -> String {
        let Self { host, port, .. } = self;
        match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_without_tls_are_of_this_machine_only() {
        let parsed = Endpoint::parse("https://vault.example:8200").unwrap();
        assert_eq!(
            (parsed.host.as_str(), parsed.port, parsed.is_tls),
            ("vault.example", 8200, true)
        );
        assert_eq!(Endpoint::parse("https://[::1]/").unwrap().host, "::1");
        assert_eq!(Endpoint::parse("https://[::1]/").unwrap().authority(), "[::1]:443");
        assert_eq!(Endpoint::parse("http://127.0.0.1:8200").unwrap().port, 8200);
        for text in [
            "",
            "vault:8200",
            "http://vault.example:8200",
            "http://10.0.0.1",
            "ftp://127.0.0.1",
            "https://vault.example/v1",
            "https://user@vault.example",
        ] {
            assert!(Endpoint::parse(text).is_err(), "{text}");
        }
    }
}
