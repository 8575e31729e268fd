//! The whole cluster is switched off and on, with its control plane. Nodes return one by one, DNS is late, and nobody helps.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use cairn_support::progress::during;

use super::manifests::claim;
use super::recorders::Recorders;
use super::report::Report;
use super::{faults, installation, shutdown};
use crate::cluster::faults::Fault;
use crate::cluster::{CONTROL_PROGRAMS, Cluster, DNS};

/// How long the first node runs before the control plane does.
const HEAD_START: Duration = Duration::from_secs(10);
const NODE_IDS: &str = "get storagenodes -o jsonpath={.items[*].status.nodeId}";

/// After the power cut, the last node returns `minutes` after the first. After the shutdown, it takes a tenth of that.
pub(crate) fn prove(cluster: &Cluster, minutes: u32, report: &mut Report) -> Result<()> {
    let apart: Duration = Duration::from_secs(60) * minutes;
    report.install_s = installation::set_up(cluster, &[])?;
    let recorders: Recorders = during("four recorders", |_| Recorders::start(cluster))?;
    let result: Result<()> = (|| {
        let ids: String = cluster.typed(NODE_IDS)?;
        during("all nodes shut down gracefully, with their pods running", |_| {
            shutdown::shut_down(cluster, &cluster.nodes())?;
            stop_control_plane(cluster)
        })?;
        start(cluster, &recorders, apart / 10)?;
        during("the whole cluster loses power", |_| {
            stop_control_plane(cluster)?;
            cluster.inflict_on_each(Fault::PowerOff, &cluster.nodes())
        })?;
        start(cluster, &recorders, apart)?;
        ensure!(cluster.typed(NODE_IDS)? == ids, "a node has returned as a new one");
        during("all records are read", |_| recorders.read_again(cluster))
    })();
    recorders.count(&mut report.counts);
    result
}

fn stop_control_plane(cluster: &Cluster) -> Result<()> {
    let mut programs = CONTROL_PROGRAMS.into_iter().rev().chain([DNS]);
    programs.try_for_each(|program| cluster.inflict(Fault::Stop, program))
}

/// Starts the nodes at even intervals. Every pod must write before the last node and DNS are back.
fn start(cluster: &Cluster, recorders: &Recorders, apart: Duration) -> Result<()> {
    let nodes: Vec<String> = cluster.nodes();
    let [first, middle @ .., last] = &nodes[..] else {
        bail!("there are too few nodes");
    };
    let (began, interval): (Instant, Duration) = (Instant::now(), apart / u32::try_from(nodes.len() - 1)?);
    let await_turn = |turn: u32| sleep((interval * turn).saturating_sub(began.elapsed()));
    during(&format!("{first} returns, and then the control plane"), |_| {
        cluster.inflict(Fault::PowerOn, first)?;
        sleep(HEAD_START);
        cluster.inflict_on_each(Fault::Start, &CONTROL_PROGRAMS)?;
        shutdown::admit_pods(cluster, first)
    })?;
    for (turn, node) in (1..).zip(middle) {
        during(&format!("{node} returns"), |_| {
            await_turn(turn);
            cluster.inflict(Fault::PowerOn, node)?;
            shutdown::admit_pods(cluster, node)
        })?;
    }
    during(&format!("all pods write, without DNS and {last}"), |_| {
        recorders.await_all()
    })?;
    during("DNS returns, and a new PVC is used", |_| {
        cluster.inflict(Fault::Start, DNS)?;
        cluster.apply("new", &claim("new", ""))?;
        cluster.await_fields("pod/new", "{.status.phase}", "Running")?;
        cluster.delete("new")
    })?;
    during(&format!("{last} returns"), |_| {
        sleep(apart.saturating_sub(began.elapsed()));
        cluster.inflict(Fault::PowerOn, last)?;
        shutdown::admit_pods(cluster, last)
    })?;
    during("all is well", |_| {
        nodes.iter().try_for_each(|node| faults::takes_pods(cluster, node))?;
        faults::all_is_well(cluster)?;
        installation::await_ready(cluster)?;
        cluster.shows("kubectl cairn status 2>&1 || true", "All is well", 1)?;
        recorders.await_all()
    })
}
