//! Two machines whose clients have no name are two writers, also at one gateway.

use std::time::Duration;

use cairn_api::block::{BlockError, BlockReply};
use cairn_core::event::{Admission, DeviceId, GroupSpec, Machine};
use cairn_sim::cluster::{Cluster, Setup, commands};

use crate::common::{with_volume, write_block};

fn cluster(seed: u64) -> (Cluster, GroupSpec) {
    with_volume(Setup::new(seed), 256, 3)
}

fn open(cluster: &mut Cluster, spec: &GroupSpec, host: u8) -> DeviceId {
    let machine = Machine::At([192, 0, 2, host].into());
    cluster.open_admitted(
        0,
        spec,
        Admission {
            machine,
            ..Admission::default()
        },
    )
}

fn is_refused_for(cluster: &mut Cluster, device: DeviceId, host: u8) -> bool {
    cluster.call(0, device, write_block(0, 9))
        == Err(BlockError::Busy {
            holder: format!("192.0.2.{host}"),
        })
}

#[test]
fn a_second_machine_reads_and_writes_only_once_all_connections_of_the_first_have_ended() {
    let (mut cluster, spec) = cluster(1);
    let [first, sibling, rival] = [1, 1, 2].map(|host| open(&mut cluster, &spec, host));
    cluster.call(0, first, write_block(0, 1)).unwrap();
    assert!(is_refused_for(&mut cluster, rival, 1));
    let late = open(&mut cluster, &spec, 1);
    cluster.call(0, late, write_block(0, 2)).unwrap();
    [first, late].into_iter().for_each(|device| cluster.close(0, device));
    assert!(
        is_refused_for(&mut cluster, rival, 1),
        "a connection that has not written yet counts"
    );
    cluster.assert_filled(0, rival, 0, 4096, 2);

    let waiting = cluster.submit(0, rival, write_block(0, 4));
    cluster.run(Duration::from_secs(1));
    cluster.submit(0, sibling, write_block(0, 3));
    cluster.close(0, sibling);
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.take_reply(0, rival, waiting), Some(Ok(BlockReply::Done)));
    cluster.assert_filled(0, rival, 0, 4096, 4);
    let back = open(&mut cluster, &spec, 1);
    assert!(is_refused_for(&mut cluster, back, 2));
}

#[test]
fn a_forced_detach_gives_the_volume_to_one_other_machine() {
    let (mut cluster, spec) = cluster(2);
    let first = open(&mut cluster, &spec, 1);
    cluster.call(0, first, write_block(0, 1)).unwrap();
    cluster.demand(1, commands::detach(&spec, true));
    cluster.run(Duration::from_secs(1));
    let [second, third] = [2, 3].map(|host| open(&mut cluster, &spec, host));
    cluster.call(0, second, write_block(0, 2)).unwrap();
    let reply = cluster.call(0, first, write_block(0, 9));
    assert!(matches!(reply, Err(BlockError::Fenced { .. })), "{reply:?}");
    assert!(is_refused_for(&mut cluster, third, 2));
}

#[test]
fn a_machine_that_never_got_the_volume_keeps_nobody_out() {
    let (mut cluster, spec) = cluster(3);
    let elsewhere = cluster.open(1, &spec);
    cluster.call(1, elsewhere, write_block(0, 1)).unwrap();
    let [first, second] = [1, 2].map(|host| open(&mut cluster, &spec, host));
    let reply = cluster.call(0, first, write_block(0, 9));
    assert!(matches!(reply, Err(BlockError::Busy { .. })), "{reply:?}");
    cluster.close(1, elsewhere);
    cluster.perform(0, second, write_block(0, 2));
}
