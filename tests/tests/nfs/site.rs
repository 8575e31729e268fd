//! Three nodes that can serve the volume, and a guest with the node plugins of two clients.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use cairn_tests::cluster::with_fresh;
use cairn_tests::command::system;
use cairn_tests::net::{Fabric, Relay};
use cairn_tests::node::{Node, certify, logged_ids};
use cairn_tests::vm::{Extras, Kernel, Machine};
use cairn_tests::{Cluster, ClusterOptions, Tool, debian, wait};

use crate::kubelet::Kubelet;
use crate::protocol::csi::volume_capability::access_mode::Mode;

pub(crate) const VOLUME: &str = "files";
pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);
/// By client: the guest's ports for the kubelet and for other plugins, and the address at which those reach it.
const KUBELET_PORTS: [u16; 2] = [2001, 2002];
const SHARE_PORTS: [u16; 2] = [2003, 2004];
const ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 77, 0, 2), Ipv4Addr::new(10, 77, 0, 3)];

pub(crate) struct Site<'a> {
    pub(crate) guest: Machine,
    pub(crate) nodes: Vec<Node>,
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) fabric: Arc<Fabric>,
    server_flags: Vec<String>,
}

/// The guest also has `programs`.
pub(crate) fn with_site(
    options: ClusterOptions,
    kernel: Kernel,
    programs: &[&Path],
    work: impl FnOnce(&mut Site<'_>) -> Result<()>,
) -> Result<()> {
    let (ganesha, fabric): (PathBuf, Arc<Fabric>) = (debian::ganesha()?, Arc::new(Fabric::new(3)?));
    fabric.enter()?;
    let options: ClusterOptions = ClusterOptions {
        fabric: Some(Arc::clone(&fabric)),
        ..options
    };
    with_fresh(&options, |cluster| {
        let files: PathBuf = cluster.dir().join("files");
        let certificates: PathBuf = files.join("certificates");
        certify(cluster, &["a", "b", "c", "client0", "client1"], &certificates)?;
        let extras: Extras<'_> = Extras {
            modules: &["nfsv4"],
            files: Some(&files),
            kernel,
            ports: &[KUBELET_PORTS, SHARE_PORTS].concat(),
            ..Extras::default()
        };
        let guest: Machine =
            Machine::start_with(cluster.dir(), &[programs, &[&cluster.binaries().csi]].concat(), &extras)?;
        let server_flags: Vec<String> = vec![
            "--shared-filesystems".to_owned(),
            "--device=fuse".to_owned(),
            format!("--ganesha={}", ganesha.display()),
            format!("--certificates={}", certificates.display()),
        ];
        let mut site: Site<'_> = Site {
            guest,
            nodes: Vec::new(),
            cluster,
            fabric,
            server_flags,
        };
        site.start().and_then(|()| work(&mut site)).with_context(|| site.logs())
    })
}

/// Adds or deletes the address at which servers reach a client.
pub(crate) fn change_address(verb: &str, client: usize) -> Result<()> {
    Tool::new(system("ip"))
        .args(["address", verb, &format!("{}/32", ADDRESSES[client]), "dev", "bridge"])
        .ok()
        .map(drop)
}

fn socket(client: usize) -> String {
    format!("/tmp/client{client}/plugins/csi.cairn.storage/csi.sock")
}

impl Site<'_> {
    fn start(&mut self) -> Result<()> {
        // A client has no replica, and so never runs it.
        self.guest
            .run("mkdir -p /opt/ganesha/usr/bin && : >/opt/ganesha/usr/bin/ganesha.nfsd")?;
        for client in 0..2 {
            change_address("add", client)?;
            let inner: SocketAddr = (Ipv4Addr::LOCALHOST, self.guest.port(SHARE_PORTS[client])?).into();
            let outer: SocketAddr = Relay::start_on(ADDRESSES[client].into(), inner)?.address();
            self.server_flags.push(format!("--share-peer=client{client}={outer}"));
            self.guest.background(
                "socat",
                &format!(
                    "socat TCP-LISTEN:{},fork UNIX-CONNECT:{}",
                    KUBELET_PORTS[client],
                    socket(client)
                ),
            )?;
            self.start_client(client, "cairn-csi")?;
        }
        for engine in &self.cluster.engines {
            self.nodes.push(Node::new(
                self.cluster.binaries(),
                self.cluster.dir(),
                &engine.config.name,
                engine,
            )?);
        }
        (0..3).try_for_each(|node| self.start_plugin(node))
    }

    pub(crate) fn start_plugin(&mut self, node: usize) -> Result<()> {
        self.nodes[node].start_driver(&Vec::from_iter(self.server_flags.iter().map(String::as_str)))
    }

    pub(crate) fn start_client(&self, client: usize, program: &str) -> Result<()> {
        let (name, engine): (String, String) = (
            format!("client{client}"),
            self.cluster.engines[client].control_address(),
        );
        let mut command: String = format!(
            "{program} node --name {name} --engine {engine} --kubelet-dir /tmp/{name} --health 127.0.0.1:0 --shared-filesystems \
             --certificates /certificates --share-listen 0.0.0.0:{}",
            SHARE_PORTS[client]
        );
        for server in self.cluster.engines.iter().map(|engine| &engine.config) {
            command.push_str(&format!(" --share-peer {}={}:7413", server.name, server.address));
        }
        self.guest
            .run(&format!("mkdir -p /tmp/{name}/pods; rm -f {}", socket(client)))?;
        self.guest.background(&name, &command)?;
        wait::until("the plugin listens", TIMEOUT, || {
            self.guest.run(&format!("sleep 0.1; test -S {}", socket(client)))
        })
        .map(drop)
    }

    /// Ends a client's plugin with this signal.
    pub(crate) fn signal_client(&self, client: usize, signal: &str) -> Result<()> {
        self.end(&format!("$(cat /tmp/client{client}.pid)"), signal)
    }

    /// Ends its plugin and that one's stand-in.
    pub(crate) fn kill_client(&self, client: usize) -> Result<()> {
        self.signal_client(client, "KILL")?;
        self.end(&self.stand_in(client)?, "KILL")
    }

    /// The process id of the last stand-in that the client has started.
    pub(crate) fn stand_in(&self, client: usize) -> Result<String> {
        let log: String = self.guest.run(&format!("cat /tmp/client{client}.log"))?;
        Ok(logged_ids(&log, "the stand-in is ready")
            .pop()
            .context("no stand-in")?
            .to_string())
    }

    /// Signals a process of the guest, and waits for its end. Signal 0 only waits.
    pub(crate) fn end(&self, process: &str, signal: &str) -> Result<()> {
        let script: String = format!("p={process}; kill -{signal} $p; while [ -e /proc/$p/root ]; do sleep 0.1; done");
        self.guest.run(&script).map(drop)
    }

    /// How many file servers have been started.
    pub(crate) fn starts(&self) -> usize {
        self.nodes.iter().map(|node| node.file_servers().len()).sum()
    }

    /// For a pod with a ReadWriteMany PVC.
    pub(crate) fn kubelet(&self, client: usize, volume: &str, filesystem: &'static str) -> Result<Kubelet> {
        let driver: String = format!("http://127.0.0.1:{}", self.guest.port(KUBELET_PORTS[client])?);
        let mut kubelet: Kubelet =
            Kubelet::new(driver, Path::new(&format!("/tmp/client{client}")), volume, filesystem)?;
        kubelet.mode = Mode::MultiNodeMultiWriter;
        Ok(kubelet)
    }

    /// Runs a script in the pod's volume.
    pub(crate) fn run(&self, pod: &Kubelet, script: &str) -> Result<String> {
        self.guest
            .run(&format!("(set -e; cd {}; {script})", pod.target().display()))
    }

    /// The node of the file server.
    pub(crate) fn server(&self) -> Result<usize> {
        wait::until("a file server has the volume", TIMEOUT, || {
            let holder: serde_json::Value = self.cluster.volume(VOLUME)?["attached_to"].take();
            let mut names = self
                .cluster
                .engines
                .iter()
                .map(|engine| format!("file-server.{}", engine.config.name));
            names
                .position(|name| holder == name)
                .with_context(|| holder.to_string())
        })
    }

    fn logs(&self) -> String {
        let tail = |log: String| Vec::from_iter(log.lines().skip(log.lines().count().saturating_sub(25))).join("\n");
        let guest: String = self
            .guest
            .run("tail -n 20 /tmp/*.log /tmp/client?/plugins/*/shares/stand-in/log; dmesg | tail")
            .unwrap_or_else(|_| self.guest.console());
        Vec::from_iter(self.nodes.iter().map(Node::log).map(tail).chain([guest])).join("\n---\n")
    }
}

/// Starts a pod, and repeats what a kubelet would.
pub(crate) fn start_pod(pod: &Kubelet) -> Result<()> {
    wait::until("the pod starts", TIMEOUT, || match pod.start() {
        Err(error) if format!("{error:#}").contains("Unavailable") => Err(error),
        other => Ok(other),
    })?
}
