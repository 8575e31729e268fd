//! Determinism: the same seed gives the same digest of effects.

use std::time::Duration;

use cairn_sim::cluster::{MILLISECOND, SECOND, Setup};

use crate::common::{VOLUME, under_load};

fn traced(seed: u64) -> (u64, u64) {
    let (mut cluster, mut load) = under_load(Setup::new(seed), 500, 3, 1, 500 * MILLISECOND);
    let leader = cluster.leader(VOLUME).unwrap();
    cluster.crash(leader);
    load.drop_crashed(&cluster);
    load.ensure_client(&mut cluster, (leader + 1) % 3);
    load.run(&mut cluster, SECOND);
    cluster.start(leader);
    load.run(&mut cluster, 4 * SECOND);
    cluster.run(Duration::from_secs(1));
    cluster.trace.digest()
}

#[test]
fn one_seed_gives_one_trace() {
    for seed in 600..603 {
        let (first, second) = (traced(seed), traced(seed));
        assert_eq!(first, second, "seed {seed}");
        assert!(first.1 > 5_000, "only {} effects", first.1);
    }
    assert_ne!(traced(600), traced(601), "the trace does not depend on the seed");
}
