//! All engines restart with new addresses at once, as pods and DHCP clients do. No quorum exists to record the addresses before they are
//! needed.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cairn_tests::Stopwatch;
use cairn_tests::cluster::with_fresh;
use cairn_tests::load::Load;

use crate::scene::{self, VOLUME};

/// The longest that the cluster may take to find itself.
const FOUND_MAX: Duration = Duration::from_secs(20);

#[test]
fn a_cluster_finds_itself_at_new_addresses() -> Result<()> {
    move_cluster(0)
}

/// Asking them one after the other takes several times the limit.
#[test]
fn no_election_waits_for_engines_that_do_not_answer() -> Result<()> {
    move_cluster(40)
}

/// So many further seeds accept connections and never answer.
fn move_cluster(silent_seeds: usize) -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        let stopwatch: Stopwatch = Stopwatch::with_disk(cluster.dir())?;
        let load = scene::load_through_gateway(cluster)?;
        let ledger = load.stop_clean()?.ledger;
        for engine in &mut cluster.engines {
            scene::terminate(engine, &stopwatch)?;
            engine.config.address = [127, 0, 0, 3].into();
        }
        let silent: Vec<TcpListener> = (0..silent_seeds)
            .map(|_| TcpListener::bind("127.0.0.4:0"))
            .collect::<Result<_, _>>()?;
        let seeds: Vec<_> = cluster
            .engines
            .iter()
            .map(|engine| engine.config.at(engine.config.control))
            .chain(silent.iter().flat_map(TcpListener::local_addr))
            .collect();
        for engine in &mut cluster.engines {
            engine.config.seeds.clone_from(&seeds);
        }
        let at = Instant::now();
        cluster.start_engines()?;
        scene::healthy(cluster)?;
        let took: Duration = stopwatch.since(at);
        ensure!(took < FOUND_MAX, "the volume is healthy only after {took:?}");
        eprintln!("healthy {:?} after the start", at.elapsed());
        // A leader that is lost again would show.
        let gateway = &cluster.engines[scene::GATEWAY];
        let load = Load::start(&gateway.nbd_tcp(), VOLUME, ledger, scene::plan())?;
        scene::run_for(6);
        let mut ledger = load.stop_clean()?.ledger;
        (0..3).try_for_each(|engine| scene::read_back(cluster, engine, &mut ledger))
    })
}
