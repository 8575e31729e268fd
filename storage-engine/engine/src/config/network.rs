//! The listeners on TCP, and which of them other machines may reach.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::file::Allowed;
use super::value::invalid;
use super::{Config, ConfigError, TlsConfig};

/// What an engine listens for on TCP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Listener {
    /// Calls of the control API.
    Control,
    /// Replication links from other engines.
    Data,
    /// NBD clients.
    Nbd,
    /// iSCSI initiators.
    Iscsi,
    /// Metrics and probes.
    Metrics,
}

impl Listener {
    const ALL: [Self; 5] = [Self::Control, Self::Data, Self::Nbd, Self::Iscsi, Self::Metrics];

    /// The listener's section in the configuration file, and its name in `allow_insecure_network`.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Data => "data",
            Self::Nbd => "nbd",
            Self::Iscsi => "iscsi",
            Self::Metrics => "metrics",
        }
    }

    /// The configuration key of the listener's address.
    pub(crate) fn key(self) -> String {
        format!("{}.listen", self.name())
    }

    /// Advice on enabling authentication, as the first alternative in an error message; empty if there is none.
    pub(super) const fn remedy(self) -> &'static str {
        match self {
            Self::Control | Self::Data => {
                "give the engine a certificate (`cairn-engine --new-authority NAME` on the first machine, `--join TOKEN` on the others), "
            }
            Self::Nbd => "ask clients for certificates with `client_ca` and `required` in [nbd.tls], ",
            Self::Metrics => "set `metrics.token_file`, ",
            Self::Iscsi => "",
        }
    }

    /// Whether the listener authenticates all remote clients.
    fn authenticates(self, config: &Config) -> bool {
        let asks_clients = |tls: &TlsConfig| tls.required && tls.client_ca.is_some();
        match self {
            Self::Control | Self::Data => config.tls.is_some(),
            Self::Nbd => config.nbd.tls.as_ref().is_some_and(asks_clients),
            // An export without CHAP refuses other machines.
            Self::Iscsi => true,
            Self::Metrics => config.metrics_token_file.is_some(),
        }
    }

    /// Whether the listener has an address to advertise, or needs none.
    const fn is_advertised(self, config: &Config) -> bool {
        config.host.is_some()
            || match self {
                Self::Control => config.control.advertise.is_some(),
                Self::Data => config.data.advertise.is_some() || !config.data.network.is_empty(),
                Self::Nbd => config.nbd.advertise.is_some(),
                Self::Iscsi => config.iscsi.advertise.is_some() || !config.iscsi.network.is_empty(),
                Self::Metrics => true,
            }
    }
}

/// The listeners that `allow_insecure_network` exempts from authentication.
pub(super) fn unprotected(allowed: Allowed) -> Result<Vec<Listener>, ConfigError> {
    let names = match allowed {
        Allowed::Whether(true) => return Ok(Listener::ALL.to_vec()),
        Allowed::Whether(false) => return Ok(Vec::new()),
        Allowed::These(names) => names,
    };
    let named = |name: String| {
        let known = Listener::ALL.into_iter().find(|listener| listener.name() == name);
        let rule = "write true, false, or a list of \"control\", \"data\", \"nbd\", \"iscsi\" and \"metrics\"";
        known.ok_or_else(|| invalid("allow_insecure_network", name, rule))
    };
    names.into_iter().map(named).collect()
}

/// Refuses two listeners on one port, since the second could not bind.
pub(super) fn check_ports(config: &Config) -> Result<(), ConfigError> {
    let listeners = config.listeners();
    for (place, (listener, address)) in listeners.iter().enumerate() {
        let is_shared = |other: &SocketAddr| {
            let is_same_host =
                other.ip() == address.ip() || other.ip().is_unspecified() || address.ip().is_unspecified();
            address.port() != 0 && other.port() == address.port() && is_same_host
        };
        if let Some((other, _)) = listeners[..place].iter().find(|(_, other)| is_shared(other)) {
            let rule = format!("`{}` has that port: choose another", other.key());
            return Err(invalid(listener.key(), address, rule));
        }
    }
    Ok(())
}

/// Refuses a remotely reachable listener without authentication, unless `allow_insecure_network` exempts it.
pub(super) fn check_network(config: &Config) -> Result<(), ConfigError> {
    for (listener, address) in config.listeners() {
        let may_be_reached = listener.authenticates(config) || config.unprotected.contains(&listener);
        if !address.ip().is_loopback() && !may_be_reached {
            return Err(ConfigError::InsecureNetwork { listener, address });
        }
        if address.ip().is_unspecified() && !listener.is_advertised(config) {
            let rule = format!(
                "others cannot dial it: write `{}.advertise` with the address that they can, or `host` for all listeners",
                listener.name()
            );
            return Err(invalid(listener.key(), address, rule));
        }
    }
    Ok(())
}

pub(super) fn prefixes(key: &str, texts: Vec<String>) -> Result<Vec<IpNet>, ConfigError> {
    texts
        .into_iter()
        .map(|text| {
            text.parse()
                .map_err(|_| invalid(key, text, "write a prefix such as 10.1.0.0/24 or fd00:1::/64"))
        })
        .collect()
}

impl Config {
    /// This machine's address in the replication network, if one is set.
    pub(crate) fn replication_address(&self) -> Result<Option<IpAddr>, ConfigError> {
        (!self.data.network.is_empty())
            .then(|| address_in("data.network", &self.data.network, self.data.listen.ip()))
            .transpose()
    }

    /// This machine's address in the storage network, if it serves iSCSI in one.
    pub(crate) fn portal_address(&self) -> Result<Option<IpAddr>, ConfigError> {
        let listen: Option<SocketAddr> = self.iscsi.listen.filter(|_| !self.iscsi.network.is_empty());
        listen
            .map(|listen| address_in("iscsi.network", &self.iscsi.network, listen.ip()))
            .transpose()
    }
}

/// This machine's first address in these networks that reaches a listener on `listen`. The error names the setting
/// `key`.
pub fn address_in(key: &str, networks: &[IpNet], listen: IpAddr) -> Result<IpAddr, ConfigError> {
    let addresses = nix::ifaddrs::getifaddrs()
        .into_iter()
        .flatten()
        .filter_map(|interface| interface.address);
    let own: Vec<IpAddr> = addresses
        .filter_map(|own| {
            own.as_sockaddr_in()
                .map(|own| own.ip().into())
                .or_else(|| Some(own.as_sockaddr_in6()?.ip().into()))
        })
        .collect();

    let is_heard = |own: &&IpAddr| **own == listen || (listen.is_unspecified() && (listen.is_ipv6() || own.is_ipv4()));
    let found: Option<&IpAddr> = networks
        .iter()
        .find_map(|prefix| own.iter().filter(is_heard).find(|own| prefix.contains(*own)));
    found.copied().ok_or_else(|| {
            invalid(key, format!("{networks:?}"), format!("this machine has the addresses {own:?} and listens on {listen}: give it an address in that network, or correct the prefix"))
        })
}
