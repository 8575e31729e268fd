//! Every way in which a file server ends, under writers that hold locks.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::ClusterOptions;
use cairn_tests::net::{End, Weather};
use cairn_tests::vm::Kernel;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::kubelet::Kubelet;
use crate::site::{Site, TIMEOUT, VOLUME, start_pod, with_site};
use crate::writer::{self, longest_ms};

/// The environment variables with the number of failovers and the filesystem, for the long form.
const FAILOVERS: &str = "CAIRN_FAILOVERS";
const FILESYSTEM: &str = "CAIRN_FILESYSTEM";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    PluginStopped,
    PluginKilled,
    GaneshaKilled,
    ForcedDetach,
    EngineKilled,
    /// The old server lives on, and its network returns.
    Partition,
    PowerLoss,
    /// It takes a minute, and so comes only once.
    GaneshaHung,
}

const FAULTS: [Fault; 7] = [
    Fault::PluginKilled,
    Fault::PowerLoss,
    Fault::ForcedDetach,
    Fault::PluginStopped,
    Fault::GaneshaKilled,
    Fault::Partition,
    Fault::EngineKilled,
];

fn signal_ganesha(site: &Site<'_>, node: usize, signal: Signal) -> Result<()> {
    let pid: u32 = site.nodes[node].file_servers().pop().context("no file server")?;
    Ok(kill(Pid::from_raw(pid.try_into()?), signal)?)
}

fn isolate(site: &Site<'_>, node: usize) -> Result<()> {
    let mut weather: Weather = Weather::default();
    for other in [End::Clients, End::Engine((node + 1) % 3), End::Engine((node + 2) % 3)] {
        weather.cut_both(End::Engine(node), other);
    }
    site.fabric.set(&weather)
}

fn inflict(site: &mut Site<'_>, fault: Fault, node: usize) -> Result<()> {
    match fault {
        Fault::PluginStopped => site.nodes[node].stop_driver(),
        Fault::PluginKilled => site.nodes[node].kill_driver(),
        Fault::GaneshaKilled => signal_ganesha(site, node, Signal::SIGKILL),
        Fault::GaneshaHung => signal_ganesha(site, node, Signal::SIGSTOP),
        Fault::ForcedDetach => site.cluster.json(&["volume", "detach", VOLUME, "--force"]).map(drop),
        Fault::EngineKilled => site.cluster.engines[node].kill(),
        Fault::Partition => isolate(site, node),
        Fault::PowerLoss => {
            isolate(site, node)?;
            site.cluster.engines[node].kill()?;
            site.nodes[node].kill_driver_and_keepers()
        }
    }
}

fn repair(site: &mut Site<'_>, node: usize) -> Result<()> {
    site.fabric.set(&Weather::default())?;
    if !site.cluster.engines[node].is_running()? {
        site.cluster.engines[node].start()?;
    }
    if site.nodes[node].has_driver_ended()? {
        site.start_plugin(node)?;
    }
    site.cluster
        .await_volume(VOLUME, TIMEOUT, |volume| volume["health"] == "healthy")
}

#[test]
fn locks_handles_and_data_survive_failovers() -> Result<()> {
    let rounds: usize = std::env::var(FAILOVERS).map_or(Ok(4), |count| count.parse())?;
    // File handles of XFS are the ones that could depend on the device.
    let filesystem: &str = std::env::var(FILESYSTEM).map_or("xfs", |name| name.leak());
    with_site(ClusterOptions::default(), Kernel::Newer, &[writer::program()], |site| {
        site.cluster.create_volume(VOLUME, 320 << 20)?;
        let pods: [Kubelet; 2] = [
            site.kubelet(0, VOLUME, filesystem)?,
            site.kubelet(1, VOLUME, filesystem)?,
        ];
        pods.iter().try_for_each(start_pod)?;
        writer::start(site, &pods)?;
        let (mut waits, mut opens): (BTreeMap<Fault, Vec<u32>>, Vec<u32>) = Default::default();
        for (round, fault) in FAULTS
            .into_iter()
            .chain([Fault::GaneshaHung])
            .chain(FAULTS.into_iter().cycle())
            .take(rounds)
            .enumerate()
        {
            let (node, before): (usize, usize) = (site.server()?, site.starts());
            inflict(site, fault, node)?;
            waits
                .entry(fault)
                .or_default()
                .push(longest_ms(site, "write").with_context(|| format!("round {round}: {fault:?}"))?);
            ensure!(site.starts() > before, "{fault:?} caused no failover");
            repair(site, node)?;
            // One failover in three comes during the grace period of the one before.
            if round % 3 != 1 {
                let longest: u32 = longest_ms(site, "open").with_context(|| format!("round {round}: {fault:?}"))?;
                opens.extend((round % 3 == 0).then_some(longest));
            }
        }
        site.signal_client(0, "KILL")?;
        site.start_client(0, "cairn-csi")?;
        let restart: u32 = longest_ms(site, "write")?;
        longest_ms(site, "open")?;
        println!("{rounds} failovers on {filesystem}: no lost lock, no stale handle, no wrong byte");
        let rows = waits
            .into_iter()
            .map(|(fault, waits)| (format!("open files, {fault:?}"), waits));
        for (what, mut waits) in rows.chain([
            ("new opens".to_owned(), opens),
            ("a client's plugin killed".to_owned(), vec![restart]),
        ]) {
            waits.sort_unstable();
            let [median, longest]: [f64; 2] =
                [waits.len() / 2, waits.len() - 1].map(|index| f64::from(waits[index]) / 1e3);
            println!(
                "{what}: median {median:.1} s, longest {longest:.1} s, of {}",
                waits.len()
            );
        }
        Ok(())
    })
}
