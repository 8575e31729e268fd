//! Compaction of the meta group's log: it frees disk space, and members that need discarded entries still catch up.

use std::time::Duration;

use cairn_api::ids::{GroupId, LogIndex, ReplicaId};
use cairn_core::event::{Command, CommandError, CommandReply, GroupSpec, MemberChange};
use cairn_sim::cluster::{Cluster, Setup, commands};

use crate::members::newcomer;

const META: GroupId = GroupId::META;

/// Node 0 leads three replicas on disks of 48 MiB, and a fourth node has none.
fn cluster() -> (Cluster, GroupSpec) {
    let mut cluster: Cluster = Cluster::new(Setup::new(51).with_nodes(4).with_small_disks(48));
    let spec = cluster.create_group(META, 0, 3);
    assert_eq!(replay(&mut cluster, 0), (None, 0));
    (cluster, spec)
}

/// What a node hands to an empty store: the end of the gap, and how many commands.
fn replay(cluster: &mut Cluster, node: usize) -> (Option<LogIndex>, usize) {
    cluster.run(Duration::from_secs(4));
    cluster.execute(node, commands::start_apply(LogIndex(0)));
    cluster.run(Duration::from_secs(1));
    (
        cluster.nodes[node].skipped.get(&0).copied(),
        cluster.nodes[node].applied.len(),
    )
}

/// Commits so many commands of 256 KiB; gives the last.
fn propose(cluster: &mut Cluster, count: usize) -> LogIndex {
    let command = commands::propose(vec![7; 256 << 10]);
    for _ in 0..count {
        cluster.demand(0, command.clone());
        cluster.run(Duration::from_millis(200));
    }
    cluster.status(0, META).applied
}

fn cut(cluster: &mut Cluster, node: usize, behind: LogIndex) -> Result<CommandReply, CommandError> {
    cluster.command(
        node,
        Command::CutLog {
            group: META,
            behind,
            complete: behind.next(),
        },
    )
}

#[test]
fn a_log_that_is_cut_takes_more_commands_than_its_disks_hold() {
    let (mut cluster, _) = cluster();
    let mut last: LogIndex = propose(&mut cluster, 1);
    assert!(cut(&mut cluster, 0, last).is_err(), "nothing holds its state");
    for round in 0..10 {
        let behind: LogIndex = std::mem::replace(&mut last, propose(&mut cluster, 36));
        for node in 0..3 {
            assert_eq!(cut(&mut cluster, node, behind), Ok(CommandReply::Done));
            assert!(cluster.space_of(node).live_blocks <= 36 * 64, "round {round}");
        }
        cluster.run(Duration::from_secs(1));
        cluster.crash(1);
        cluster.start(1);
        assert_eq!(replay(&mut cluster, 1), (Some(behind), 36));
    }
}

#[test]
fn who_was_away_or_came_later_begins_at_the_cut_whenever_the_power_fails() {
    for moment in 0..5 {
        let (mut cluster, spec) = cluster();
        propose(&mut cluster, 40);
        assert!(
            cluster.space_of(2).live_blocks > 0,
            "entries are kept in front of the disk's log"
        );
        cluster.crash(2);
        let behind: LogIndex = propose(&mut cluster, 2);
        propose(&mut cluster, 3);
        assert_eq!(cut(&mut cluster, 0, behind), Ok(CommandReply::Done));
        cluster.make_replica(3, &spec, ReplicaId(4)).unwrap();
        for node in [2, 3] {
            if node == 2 {
                cluster.start(2);
            } else {
                let change = MemberChange::AddLearner(newcomer(4, 3));
                cluster.demand(0, Command::ChangeMembers { group: META, change });
            }
            assert!((0..500_000).any(|_| cluster.status(node, META).first > behind));
            cluster.run(Duration::from_micros(400 * moment));
            cluster.crash(node);
            cluster.start(node);
            assert_eq!(replay(&mut cluster, node), (Some(behind), 3), "moment {moment}");
            assert_eq!(cluster.space_of(node).live_blocks, 0);
            assert_eq!(
                cluster.status(node, META).membership,
                cluster.status(0, META).membership
            );
        }
    }
}
