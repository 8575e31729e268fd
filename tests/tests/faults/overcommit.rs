//! The overcommit limit, against requests that arrive together.

use std::thread;

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{Cluster, ClusterOptions};

use crate::life::cairn;

#[test]
fn no_request_takes_a_pool_past_its_limit() -> Result<()> {
    // Each disk holds about 200 MiB, so there is capacity for two volumes of 400 MiB with three replicas.
    let options = ClusterOptions::default()
        .with_disks(256 << 20)
        .with_settings("overcommit_percent = 500\n");
    with_fresh(&options, |cluster| {
        let cluster: &Cluster = cluster;
        let create = |number: usize| cairn(cluster, &format!("volume create v{number} --size 400MiB")).map(|_| number);
        let results: Vec<Result<usize>> = thread::scope(|scope| {
            let all: Vec<_> = (0..6).map(|number| scope.spawn(move || create(number))).collect();
            all.into_iter().filter_map(|one| one.join().ok()).collect()
        });
        let made: Vec<usize> = results.iter().flatten().copied().collect();
        ensure!(made.len() == 2, "{results:?}");
        cairn(
            cluster,
            &format!("volume create v{} --size 400MiB --keep-existing", made[0]),
        )?;
        let limit: &str = "overcommit limit of pool 'default'";
        cluster.refused(&format!("volume resize v{} --size 800MiB", made[0]), limit)?;
        cluster.refused(&format!("volume clone v{} copy", made[0]), limit)?;
        cairn(cluster, "volume create single --size 400MiB --replicas 1")?;
        cluster.refused("volume replicas single --count 3", limit)?;
        cairn(cluster, &format!("volume delete v{}", made[1]))?;
        cairn(cluster, "volume replicas single --count 3")?;
        cluster.refused(&format!("volume undelete v{}", made[1]), limit)?;
        cairn(cluster, "volume delete single")?;
        cairn(cluster, &format!("volume undelete v{}", made[1])).map(drop)
    })
}
