//! A disk that avoids leadership leads only if no other replica can.

use std::time::Duration;

use cairn_api::block::BlockReply;
use cairn_core::event::{Command, DeviceId};
use cairn_sim::cluster::{Cluster, Setup};

use super::VOLUME;
use crate::common::{with_device, write_block};

fn avoid(cluster: &mut Cluster, node: usize, avoids: bool) {
    cluster.execute(node, Command::AvoidLeading(avoids));
    cluster.run(Duration::from_millis(400));
}

/// Node 0 writes for eight seconds, without a stall. Gives who leads then, and in which term.
fn write(cluster: &mut Cluster, device: DeviceId) -> (usize, u64) {
    for _ in 0..80 {
        let reply = cluster.call_within(0, device, write_block(0, 1), Duration::from_millis(300));
        assert_eq!(reply, Some(Ok(BlockReply::Done)));
        cluster.run(Duration::from_millis(100));
    }
    (cluster.leader(VOLUME).unwrap(), cluster.status(0, VOLUME).term.get())
}

#[test]
fn who_avoids_leading_leads_only_where_nobody_else_would() {
    let (mut cluster, _, device) = with_device(Setup::new(970), 16, 3);
    let (leader, term) = write(&mut cluster, device);
    assert_eq!(leader, 0);
    avoid(&mut cluster, 2, true);
    avoid(&mut cluster, 0, true);
    assert_eq!(write(&mut cluster, device), (1, term + 1), "in one step, and for good");
    avoid(&mut cluster, 1, true);
    assert_eq!(write(&mut cluster, device), (1, term + 1), "all avoid it");
    cluster.crash(1);
    cluster.run(Duration::from_secs(5));
    assert_eq!(
        write(&mut cluster, device),
        write(&mut cluster, device),
        "one is elected, and stays"
    );
    avoid(&mut cluster, 0, false);
    assert_eq!(write(&mut cluster, device).0, 0);
}
