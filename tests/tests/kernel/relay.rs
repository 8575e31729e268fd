//! The whole I/O path of a Kubernetes node in one guest: the kernel's driver, the keeper, the node's engine and its relay.
//!
//! The guest's engine has no disk, and the replicas are with three engines on this machine. Every engine has the same loopback address on
//! both sides, by way of `socat`.

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::vm::{HOST, Machine};
use cairn_tests::{Binaries, Cluster, ClusterOptions, MIB, wait};

use crate::guest::{DRIVER, TIMEOUT, forward, log, retry, serve_driver, start_driver};
use crate::kubelet::Kubelet;
use crate::pressure::Pressure;
use crate::{Way, start_writer, stop_writer, wait_for_more};

/// The guest's ports that lead to its engine's control API and peer listener.
const PORTS: [u16; 2] = [2002, 2003];
/// `PF_MEMALLOC_NOIO | PF_LOCAL_THROTTLE`, which `PR_SET_IO_FLUSHER` sets.
const IO_FLUSHER: u64 = 0x0018_0000;
/// The `oom_score_adj` that a kubelet gives to pods of the priority class `system-node-critical`, as Cairn's are.
const CRITICAL: i32 = -997;

/// A guest that is a member of the cluster.
struct Node<'a> {
    guest: &'a Machine,
    way: Way,
    /// Its engine's control address.
    control: String,
}

impl<'a> Node<'a> {
    fn join(cluster: &Cluster, guest: &'a Machine, way: Way) -> Result<Self> {
        for port in cluster
            .engines
            .iter()
            .flat_map(|own| [own.config.control, own.config.data])
        {
            forward(
                guest,
                &format!("TCP-LISTEN:{port},bind=127.0.0.1,nodelay"),
                &format!("TCP:{HOST}:{port},nodelay"),
            )?;
        }
        let mut addresses: Vec<String> = Vec::new();
        for port in PORTS {
            let address: String = format!("127.0.0.1:{}", guest.port(port)?);
            forward(
                guest,
                &format!("TCP-LISTEN:{port},nodelay"),
                &format!("TCP:{address},nodelay"),
            )?;
            addresses.push(address);
        }
        let (control, data): (&str, &str) = (&addresses[0], &addresses[1]);
        // An engine needs direct I/O, which the tmpfs of older kernels lacks.
        guest.run(
            "mkdir -p /tmp/engine /run/cairn && mkfs.ext4 -q /tmp/state 256M && mount -o loop /tmp/state /tmp/engine",
        )?;
        guest.run(&format!(
            r#"cat >/tmp/engine.toml <<END
name = "guest"
data_dir = "/tmp/engine"
control = {{listen = "{control}"}}
data = {{listen = "{data}"}}
nbd = {{socket = "/run/cairn/nbd.sock"}}
END"#
        ))?;
        let node: Self = Self {
            guest,
            way,
            control: control.to_owned(),
        };
        node.start_engine()?;
        wait::until("the guest has joined", TIMEOUT, || {
            cluster.cairn().args(["cluster", "add", control]).ok()
        })?;
        node.start_relay()?;
        Ok(node)
    }

    fn start_engine(&self) -> Result<()> {
        self.guest
            .background("engine", "cairn-engine --config /tmp/engine.toml")
    }

    fn start_relay(&self) -> Result<()> {
        self.guest.run("rm -f /tmp/relay.log")?;
        self.guest
            .background("relay", "cairn-engine --config /tmp/engine.toml --relay")?;
        retry(self.guest, "grep 'the relay runs' /tmp/relay.log").map(drop)
    }

    /// Stops a program as a kubelet does.
    fn terminate(&self, name: &str) -> Result<()> {
        self.end(name, "TERM")
    }

    fn end(&self, name: &str, signal: &str) -> Result<()> {
        self.guest.run(&format!("kill -{signal} $(cat /tmp/{name}.pid)"))?;
        let gone: String = format!("! grep -qs VmRSS /proc/$(cat /tmp/{name}.pid)/status");
        retry(self.guest, &gone).map(drop)
    }

    /// Replaces the engine, and then the pod with the relay and the driver. Writes must go on while the node has no engine.
    fn upgrade(&self) -> Result<()> {
        self.terminate("engine")?;
        retry(self.guest, "grep 'carrying a connection' /tmp/relay.log")?;
        wait_for_more(self.guest, TIMEOUT).context("while the node has no engine")?;
        self.start_engine()?;
        // It ends once the engine has all connections back.
        self.terminate("relay")?;
        self.guest.run("grep 'has a connection back' /tmp/relay.log")?;
        self.terminate("driver")?;
        self.start_relay()?;
        start_driver(self.guest, &self.control, self.way.name())
    }

    fn check_io_flushers(&self) -> Result<()> {
        let keeper: &str = "$(grep -las 'kee[p]' /proc/[0-9]*/cmdline | cut -d/ -f3)";
        for pid in ["$(cat /tmp/engine.pid)", "$(cat /tmp/relay.pid)", keeper] {
            let threads: String = self.guest.run(&format!("cat /proc/{pid}/task/*/stat"))?;
            for thread in threads.lines() {
                let flags: Option<&str> = thread.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(6));
                let flags: u64 = flags.with_context(|| format!("no flags in {thread:?}"))?.parse()?;
                ensure!(flags & IO_FLUSHER == IO_FLUSHER, "no I/O flusher: {thread}");
            }
        }
        Ok(())
    }

    /// Replaces the engine as an upgrade does, and then kills it. After the kill no relay takes over, so no dirty page can be written until
    /// the next engine has found the memory to start.
    fn restart_under_pressure(&self, dir: &str) -> Result<()> {
        let mut pressure: Pressure<'_> = Pressure::begin(self.guest, dir)?;
        for signal in ["TERM", "KILL"] {
            pressure
                .withstand(|| self.end("engine", signal).and_then(|()| self.start_engine()))
                .context(signal)?;
        }
        pressure.end()
    }
}

/// What happens to a node, given the folder of its volume.
type Event = fn(&Node<'_>, &str) -> Result<()>;

fn live(cluster: &Cluster, guest: &Machine, way: Way, event: Event) -> Result<()> {
    // Everything inherits it from the server of the guest's shells.
    guest.run(&format!("echo {CRITICAL} >/proc/$PPID/oom_score_adj"))?;
    let node: Node<'_> = Node::join(cluster, guest, way)?;
    cluster.create_volume("volume", 256 * MIB)?;
    let kubelet: Kubelet = serve_driver(guest, &node.control, way.name())?;
    wait::until("the pod has its volume", TIMEOUT, || kubelet.start())?;
    let dir: String = kubelet.target().display().to_string();
    guest.run(&format!("grep {dir} /proc/mounts | grep /dev/{}", way.name()))?;
    node.check_io_flushers()?;
    start_writer(guest, &dir)?;
    event(&node, &dir)?;
    wait_for_more(guest, TIMEOUT).context("afterwards")?;
    stop_writer(guest, &dir)?;
    wait::until("the pod ends", TIMEOUT, || kubelet.stop())
}

fn prove(way: Way, event: Event) -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let Binaries { csi, engine, .. } = cluster.binaries();
        let guest: Machine = Machine::start(
            cluster.dir(),
            way.kernel(),
            &[csi, engine],
            &[DRIVER, PORTS[0], PORTS[1]],
        )?;
        live(cluster, &guest, way, event).with_context(|| log(&guest))
    })
}

#[test]
fn an_nbd_device_is_served_through_an_upgrade() -> Result<()> {
    prove(Way::Nbd, |node, _| node.upgrade())
}

#[test]
fn a_ublk_device_is_served_through_an_upgrade() -> Result<()> {
    prove(Way::Ublk, |node, _| node.upgrade())
}

#[test]
#[ignore = "too long for a landing: `cargo test --workspace --test kernel -- --ignored relay::`"]
fn an_nbd_device_is_served_under_memory_pressure() -> Result<()> {
    prove(Way::Nbd, |node, dir| node.restart_under_pressure(dir))
}

#[test]
#[ignore = "too long for a landing: `cargo test --workspace --test kernel -- --ignored relay::`"]
fn a_ublk_device_is_served_under_memory_pressure() -> Result<()> {
    prove(Way::Ublk, |node, dir| node.restart_under_pressure(dir))
}
