//! How to attach a volume.

use cairn_api::control;
use cairn_api::notes::SECTOR_SIZE;
use serde::Serialize;

use super::table::Table;
use super::{NodeView, View, or_nothing};

/// The recommended options of `nbd-client`: four connections, and a timeout of 30 s. `-persist` is left out, because
/// requests fail while it reconnects. Like other plain clients, it fails once its engine is gone; the CSI driver's
/// client does not.
const KERNEL_OPTIONS: &str = "-C 4 -t 30   # as root: a kernel device, for as long as this engine runs";

/// The URI scheme of an engine that requires TLS.
const ENCRYPTED: &str = "nbds://";

/// The NBD addresses at which one engine serves a volume.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ExportView {
    pub(crate) node: String,
    pub(crate) reachable: bool,
    /// Whether the node has the volume's leader, which makes it the shortest path.
    pub(crate) leader: bool,
    /// Whether the node has a data replica of the volume.
    pub(crate) replica: bool,
    /// The URI for NBD over TCP, if the engine serves that.
    pub(crate) uri: Option<String>,
    /// The URI for NBD over a Unix socket, if the engine has one.
    pub(crate) socket_uri: Option<String>,
}

/// The NBD addresses of a volume on all engines.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ExportListView {
    /// The volume's name, which is also the NBD export's name.
    pub(crate) volume: String,
    pub(crate) size_bytes: u64,
    /// The logical sector size that the volume's content was formatted for.
    #[serde(skip)]
    pub(crate) sector_bytes: u32,
    /// The best first: reachable engines, and among those the leader, then other replicas.
    pub(crate) exports: Vec<ExportView>,
}

impl ExportListView {
    pub(crate) fn new(volume: &control::Volume, nodes: &[NodeView]) -> Self {
        let mut exports: Vec<ExportView> = nodes
            .iter()
            .map(|node| ExportView {
                node: node.name.clone(),
                reachable: node.reachable,
                leader: !volume.leader.is_empty() && node.name == volume.leader,
                replica: volume.data_replicas().any(|replica| replica.node_id == node.node_id),
                uri: node.nbd_address.as_ref().map(|address| {
                    let is_encrypted = node.nbd_tls.as_deref() == Some("required");
                    let scheme = if is_encrypted { ENCRYPTED } else { "nbd://" };
                    format!("{scheme}{address}/{}", volume.name)
                }),
                socket_uri: node
                    .nbd_socket
                    .as_ref()
                    .map(|path| format!("nbd+unix:///{}?socket={}", volume.name, escape(path))),
            })
            .filter(|export| export.uri.is_some() || export.socket_uri.is_some())
            .collect();
        exports.sort_by_key(|export| (!export.reachable, !export.leader, !export.replica));
        Self {
            volume: volume.name.clone(),
            size_bytes: volume.size_bytes,
            sector_bytes: SECTOR_SIZE.read(&volume.labels).unwrap_or(4096),
            exports,
        }
    }

    /// Example commands that use the best address.
    fn examples(&self) -> String {
        let Some(uri) = self
            .exports
            .iter()
            .find_map(|export| export.uri.as_ref().or(export.socket_uri.as_ref()))
        else {
            return String::new();
        };
        if let Some((address, _)) = uri.strip_prefix(ENCRYPTED).and_then(|rest| rest.split_once('/')) {
            return self.encrypted_examples(uri, address);
        }
        let mut lines = vec![
            format!("nbdinfo '{uri}'"),
            format!("qemu-img info '{uri}'"),
            format!("nbdcopy --progress image.raw '{uri}'"),
        ];
        let tcp = uri
            .strip_prefix("nbd://")
            .and_then(|rest| rest.split('/').next())
            .and_then(|address| address.rsplit_once(':'));
        let place = match tcp {
            Some((host, port)) => format!("{host} {port}"),
            None => format!("-unix {}", uri.rsplit_once("socket=").map_or("", |(_, path)| path)),
        };
        lines.push(format!("fio --name=try --ioengine=nbd --uri='{uri}' --rw=randwrite --bs=4k --iodepth=32 --size=64m   # overwrites data"));
        let (name, sector_bytes): (&str, u32) = (&self.volume, self.sector_bytes);
        format!(
            "Try:\n  {}\n\nFor a kernel device, name its client, so that no write from an earlier connection can land late:\n  \
             cairn volume attach {name} --client NAME   # prints the generation N\n  \
             nbd-client {place} /dev/nbd0 -name {name},client=NAME,generation=N -b {sector_bytes} {KERNEL_OPTIONS}",
            lines.join("\n  ")
        )
    }

    /// Example commands for an engine that requires TLS.
    fn encrypted_examples(&self, uri: &str, address: &str) -> String {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let name = &self.volume;
        let lines = [
            format!("nbdinfo '{uri}?tls-certificates=DIR'"),
            format!("nbdcopy --progress image.raw '{uri}?tls-certificates=DIR'"),
            format!(
                "qemu-img info --object tls-creds-x509,id=tls,dir=DIR,endpoint=client --image-opts \
                 driver=nbd,host={host},port={port},export={name},tls-creds=tls"
            ),
        ];
        format!(
            "These engines require TLS. DIR is a folder with ca-cert.pem (the CA of the server's certificate), \
             client-cert.pem and client-key.pem:\n`cairn authority issue volume/{name}` makes them. Try:\n  {}",
            lines.join("\n  ")
        )
    }
}

/// Percent-encodes a path for the query of a URI.
fn escape(path: &str) -> String {
    let mut escaped = String::with_capacity(path.len());
    for byte in path.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'/' | b'.' | b'-' | b'_' | b'~') {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}

impl View for ExportListView {
    fn table(&self) -> String {
        let role = |export: &ExportView| match (export.leader, export.replica) {
            (true, _) => "leader",
            (false, true) => "yes",
            (false, false) => "no",
        };
        let table: String = Table::of(&self.exports)
            .words("NODE", |export| &export.node)
            .words("REACHABLE", |export| if export.reachable { "yes" } else { "no" })
            .words("REPLICA", role)
            .words("TCP", |export| or_nothing(export.uri.as_deref()))
            .words("UNIX SOCKET, ON THE NODE ITSELF", |export| {
                or_nothing(export.socket_uri.as_deref())
            })
            .render();
        format!("{table}\n\n{}", self.examples())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_path_is_escaped_for_the_uri() {
        assert_eq!(escape("/run/cairn/nbd.sock"), "/run/cairn/nbd.sock");
        assert_eq!(escape("/tmp/a b&c"), "/tmp/a%20b%26c");
    }
}
