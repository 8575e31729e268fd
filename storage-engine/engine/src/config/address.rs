//! Advertised addresses: `HOST:PORT`, where the host may be a name. The configuration keeps the name, which is resolved when it is used.

use std::net::{IpAddr, SocketAddr};

const HOST_BYTES_MAX: usize = 253;

/// Splits `HOST:PORT`, or returns `None` if it is malformed. The brackets of an IPv6 address are removed.
pub(crate) fn split(text: &str) -> Option<(&str, u16)> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        let host = text.rsplit_once(':')?.0;
        return Some((host.trim_start_matches('[').trim_end_matches(']'), address.port()));
    }
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port > 0)?;
    is_host_name(host).then_some((host, port))
}

/// Whether `host` is a valid DNS name, as opposed to an IP address.
fn is_host_name(host: &str) -> bool {
    let is_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let labels = host.strip_suffix('.').unwrap_or(host).split('.');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_byte);
    let last = labels.clone().next_back().unwrap_or_default();
    // A numeric last label means a mistyped IP address, not a name.
    host.len() <= HOST_BYTES_MAX && labels.clone().all(is_label) && !last.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether `host` is an IP address or a DNS name, without a port.
pub(super) fn is_host(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok() || is_host_name(host)
}

/// Formats `HOST:PORT`, with brackets around an IPv6 address.
pub(crate) fn join(host: &str, port: u16) -> String {
    match host.parse::<IpAddr>() {
        Ok(address) => SocketAddr::new(address, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_names_come_apart_and_together() {
        for (text, host, port) in [
            ("10.0.0.1:7400", "10.0.0.1", 7400),
            ("[::1]:7401", "::1", 7401),
            (
                "a-0.engines.cairn-system.svc:7400",
                "a-0.engines.cairn-system.svc",
                7400,
            ),
            ("node_7:1", "node_7", 1),
        ] {
            assert_eq!(split(text), Some((host, port)), "{text}");
            assert_eq!(join(host, port), text);
        }
        for text in [
            "",
            ":1",
            "a",
            "a:",
            "a:0",
            "a:70000",
            "::1:7400",
            "10.0.0:1",
            "10.0.0.1.2:1",
            "a b:1",
            "a..b:1",
            "http://a:1",
        ] {
            assert_eq!(split(text), None, "{text}");
        }
    }
}
