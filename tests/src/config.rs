//! The configuration file of an engine under test.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// TLS on the NBD port.
#[derive(Debug, Clone)]
pub struct Tls {
    /// The server's certificate chain, PEM.
    pub certificate: PathBuf,
    /// Its private key, PEM.
    pub key: PathBuf,
    /// The authority that clients' certificates must come from, PEM; none if they need not show any.
    pub client_ca: Option<PathBuf>,
    /// Whether client certificates without a name may use all volumes.
    pub allow_unnamed_clients: bool,
    /// Whether clients without TLS are refused.
    pub required: bool,
}

/// Who an engine is to others.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// The folder with its certificate, key and authority.
    pub folder: PathBuf,
    /// Whether it asks programs of this machine, too.
    pub required: bool,
}

/// What an engine is told.
#[derive(Debug, Clone)]
pub struct Config {
    /// The node's name.
    pub name: String,
    /// The address that it listens on.
    pub address: IpAddr,
    /// The network namespace that it runs in, as a path; that of this process if none. Not a setting of the engine.
    pub namespace: Option<PathBuf>,
    /// Where it keeps its catalogue.
    pub data_dir: PathBuf,
    /// The control API's port.
    pub control: u16,
    /// Control addresses of engines that it asks when it knows nobody's.
    pub seeds: Vec<SocketAddr>,
    /// The peers' port.
    pub data: u16,
    /// The address of that port, if it is on a network of its own.
    pub data_address: Option<IpAddr>,
    /// What peers are told instead of its own address, for a relay in between.
    pub data_advertised: Option<SocketAddr>,
    /// The file of master keys, if encrypted volumes are used.
    pub master_keys: Option<PathBuf>,
    /// A Vault beside that file: its address, and the file with its token.
    pub vault: Option<(SocketAddr, PathBuf)>,
    /// The NBD port.
    pub nbd: u16,
    /// The iSCSI port, and the host that initiators are told. A prefix instead of a host is the storage network.
    pub iscsi: Option<(u16, &'static str)>,
    /// The NBD unix socket.
    pub socket: PathBuf,
    /// The metrics' port.
    pub metrics: u16,
    /// Disks, each a file here.
    pub disks: Vec<PathBuf>,
    /// How fast clones become whole on each disk, if that is not to be the usual rate.
    pub flatten_rate: Option<&'static str>,
    /// The I/O buffers of each disk, if not the default.
    pub buffers: Option<&'static str>,
    /// How many bytes of memory the maps of each disk take, if that is not to be as much as usual.
    pub map_memory: Option<u64>,
    /// How fast each disk is scrubbed, if not at the usual rate.
    pub scrub_rate: Option<&'static str>,
    /// After how many seconds a missing disk is lost, if that is not to be as usual.
    pub lost_after_s: Option<u64>,
    /// After how long disks are balanced, if not as usual.
    pub balance_after_s: Option<u64>,
    /// Its zone.
    pub zone: Option<&'static str>,
    /// The pool of its disks, if not the usual one.
    pub pool: Option<&'static str>,
    /// Whether leadership follows the consumer. Off for a gateway that must outlive the leader.
    pub move_leadership: bool,
    /// The engine's certificate, if it has one.
    pub credentials: Option<Credentials>,
    /// TLS for NBD clients.
    pub tls: Option<Tls>,
    /// How much it logs.
    pub log_level: &'static str,
    /// What is in its environment. Not a setting of the engine.
    pub variables: Vec<(String, String)>,
    /// Further top-level lines of TOML.
    pub settings: String,
}

impl Config {
    /// One of its ports on its address.
    pub fn at(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address, port)
    }

    /// Only an engine that loopback does not reach has one: in a network namespace, or one that asks everybody for a certificate.
    pub fn control_socket(&self) -> Option<PathBuf> {
        let is_guarded: bool = self.credentials.as_ref().is_some_and(|own| own.required);
        (self.namespace.is_some() || is_guarded).then(|| self.socket.with_extension("ctl"))
    }

    /// The file's text.
    pub fn to_toml(&self) -> String {
        let mut text = String::new();
        let _ = self.write(&mut text);
        text
    }

    fn write_frontends(&self, out: &mut String) -> std::fmt::Result {
        if let Some((port, host)) = self.iscsi {
            writeln!(out, "\n[iscsi]\nlisten = \"{}\"", self.at(port))?;
            match host.contains('/') {
                true => writeln!(out, "advertise = \"overridden.invalid:1\"\nnetwork = [\"{host}\"]")?,
                false => writeln!(out, "advertise = \"{host}:{port}\"")?,
            }
        }
        writeln!(
            out,
            "[nbd]\nlisten = \"{}\"\nsocket = {:?}",
            self.at(self.nbd),
            self.socket
        )?;
        if !self.move_leadership {
            writeln!(out, "move_leadership = false")?;
        }
        if let Some(tls) = &self.tls {
            writeln!(
                out,
                "\n[nbd.tls]\ncertificate = {:?}\nkey = {:?}",
                tls.certificate, tls.key
            )?;
            writeln!(out, "required = {}", tls.required)?;
            if tls.allow_unnamed_clients {
                writeln!(out, "allow_unnamed_clients = true")?;
            }
            if let Some(client_ca) = &tls.client_ca {
                writeln!(out, "client_ca = {client_ca:?}")?;
            }
        }
        Ok(())
    }

    fn write(&self, out: &mut String) -> std::fmt::Result {
        writeln!(out, "name = {:?}", self.name)?;
        writeln!(out, "data_dir = {:?}", self.data_dir)?;
        out.write_str(&self.settings)?;
        if !self.address.is_loopback() && !self.settings.contains("allow_insecure_network") {
            writeln!(out, "allow_insecure_network = true")?;
        }
        if let Some(seconds) = self.lost_after_s {
            writeln!(out, "lost_after_s = {seconds}")?;
        }
        if let Some(seconds) = self.balance_after_s {
            writeln!(out, "balance_after_s = {seconds}")?;
        }
        if let Some(zone) = self.zone {
            writeln!(out, "zone = {zone:?}")?;
        }
        for (section, port) in [
            ("control", self.control),
            ("data", self.data),
            ("metrics", self.metrics),
        ] {
            let address: IpAddr = self.data_address.filter(|_| section == "data").unwrap_or(self.address);
            writeln!(out, "\n[{section}]\nlisten = \"{}\"", SocketAddr::new(address, port))?;
            if section == "control" && !self.seeds.is_empty() {
                let seeds: Vec<String> = self.seeds.iter().map(|seed| format!("\"{seed}\"")).collect();
                writeln!(out, "seeds = [{}]", seeds.join(", "))?;
            }
            if let ("control", Some(socket)) = (section, self.control_socket()) {
                writeln!(out, "socket = {socket:?}")?;
            }
            if let ("data", Some(told)) = (section, self.data_advertised) {
                writeln!(out, "advertise = \"{told}\"")?;
            }
        }
        writeln!(out, "\n[log]\nformat = \"human\"\nlevel = \"{}\"\n", self.log_level)?;
        self.write_frontends(out)?;
        if let Some(Credentials { folder, required }) = &self.credentials {
            writeln!(out, "\n[tls]\nrequired = {required}")?;
            for file in ["certificate", "key", "authority"] {
                writeln!(out, "{file} = {:?}", folder.join(format!("{file}.pem")))?;
            }
        }
        if let Some(path) = &self.master_keys {
            writeln!(
                out,
                "\n[encryption]\nservice = \"file\"\n[encryption.file]\npath = {path:?}"
            )?;
        }
        if let Some((address, token)) = &self.vault {
            writeln!(
                out,
                "\n[encryption.vault]\naddress = \"http://{address}\"\ntoken_file = {token:?}"
            )?;
        }
        self.write_disks(out)
    }

    fn write_disks(&self, out: &mut String) -> std::fmt::Result {
        for disk in &self.disks {
            writeln!(out, "\n[[disk]]\npath = {disk:?}")?;
            if let Some(pool) = self.pool {
                writeln!(out, "pool = {pool:?}")?;
            }
            if let Some(rate) = self.flatten_rate {
                writeln!(out, "flatten_rate = {rate:?}")?;
            }
            if let Some(buffers) = self.buffers {
                writeln!(out, "memory = {buffers:?}")?;
            }
            if let Some(bytes) = self.map_memory {
                writeln!(out, "map_memory = \"{bytes}\"")?;
            }
            if let Some(rate) = self.scrub_rate {
                writeln!(out, "scrub_rate = {rate:?}")?;
            }
        }
        Ok(())
    }
}
