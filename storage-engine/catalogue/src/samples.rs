//! Catalogues and commands for tests, here and in crates that keep a catalogue.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "only tests call this, and it is made to succeed"
)]

use cairn_api::history::Point;
use cairn_api::ids::{ClusterId, DiskId, GroupId, LogIndex, NodeId, ReplicaId, SnapshotId};
use cairn_api::limits::VolumeLimits;
use cairn_core::event::Member;
use proptest::prelude::*;

use crate::catalogue::Catalogue;
use crate::change::{Outcome, Refusal, carry_out};
use crate::command::{
    Command, LimitChange, Made, MaintenanceCommand, PlacementCommand, PlannedEncryption, SnapshotCommand, Source,
};
use crate::decide::decide;
use crate::member_changes::MoveStep;
use crate::names::DEFAULT_POOL;
use crate::policy::{Domain, DrainRequest, PolicyChange};
use crate::records::{DiskRecord, NodeRecord, ServiceKind, WrappedKey};
use crate::{Binned, Item, Protection, UndoCommand};
use crate::{Counter, Quota, Reading, Sample, Sleep, TenancyCommand};

/// The id of the node of this number.
pub fn node(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16])
}

/// The id of the disk of the node with this number.
pub fn disk(number: u8) -> DiskId {
    DiskId::from_bytes([number ^ 0x80; 16])
}

/// The record of the node with this number, which has one disk of 8 GiB.
pub fn record(number: u8) -> NodeRecord {
    NodeRecord {
        id: node(number),
        name: format!("n{number}"),
        control_address: format!("127.0.0.1:{}", 7000 + u16::from(number) * 10),
        data_address: format!("127.0.0.1:{}", 7001 + u16::from(number) * 10),
        nbd_address: String::new(),
        disks: vec![DiskRecord {
            id: disk(number),
            path: format!("/dev/d{number}"),
            size_bytes: 8 << 30,
            pool: DEFAULT_POOL.to_owned(),
        }],
        ..NodeRecord::default()
    }
}

/// The command that founds a cluster of `nodes` nodes.
pub fn found(nodes: u8) -> Command {
    let members = (1..=nodes.min(3))
        .map(|number| Member::data(ReplicaId(u64::from(number)), node(number), disk(number)))
        .collect();
    Command::FoundCluster {
        id: ClusterId::from_bytes([9; 16]),
        name: "test".to_owned(),
        nodes: (1..=nodes).map(record).collect(),
        members,
    }
}

/// Decides on a command and carries it out.
pub fn run(catalogue: &mut Catalogue, command: &Command) -> Result<Outcome, Refusal> {
    let (outcome, changes) = decide(catalogue, command)?;
    let index = catalogue.applied.next();
    carry_out(catalogue, index, &changes);
    Ok(outcome)
}

/// A catalogue of `nodes` nodes, each with one disk of 8 GiB.
pub fn sample(nodes: u8) -> Catalogue {
    let mut catalogue = Catalogue::default();
    run(&mut catalogue, &found(nodes)).unwrap();
    catalogue
}

/// Makes a volume on the disks of these nodes.
pub fn add_volume(catalogue: &mut Catalogue, name: &str, size_bytes: u64, places: &[u8]) -> GroupId {
    let places = places.iter().map(|number| (node(*number), disk(*number))).collect();
    match run(
        catalogue,
        &Command::CreateVolume {
            name: name.to_owned(),
            size_bytes,
            places,
            limits: VolumeLimits::default(),
            encryption: None,
            source: None,
        },
    )
    .unwrap()
    {
        Outcome::Volume(group) => group,
        Outcome::Done | Outcome::Snapshot(_) => panic!("a created volume has a number"),
    }
}

/// A dummy data key for a volume, labelled as wrapped by this version of a master key.
pub fn planned(volume: u64, version: u8) -> PlannedEncryption {
    let key = WrappedKey {
        service: ServiceKind::File,
        key_name: "main".to_owned(),
        version: version.into(),
        bytes: vec![version; 5],
    };
    let volume = GroupId(volume);
    PlannedEncryption { volume, key }
}

fn snapshot_commands() -> impl Strategy<Value = Command> {
    let name = prop::sample::select(vec!["s", "t", "Bad"]);
    let snap = (2_u64..5, name, 0..9_u64).prop_map(|(group, name, created_unix_s)| SnapshotCommand::Create {
        group: GroupId(group),
        name: name.to_owned(),
        created_unix_s,
    });
    let made = prop::option::of((1..9_u64, 1..9_u64).prop_map(|(index, size)| (LogIndex(index), size)));
    let snapped = (2_u64..5, 1_u64..6, made).prop_map(|(group, snapshot, made)| SnapshotCommand::Report {
        group: GroupId(group),
        snapshot: SnapshotId(snapshot),
        made,
    });
    let unsnap = (2_u64..5, 1_u64..6).prop_map(|(group, snapshot)| SnapshotCommand::Delete {
        group: GroupId(group),
        snapshot: SnapshotId(snapshot),
    });
    let groups = || prop::collection::vec((2_u64..5).prop_map(GroupId), 0..4);
    let name = prop::sample::select(vec!["s", "t"]);
    let together = (groups(), name, 0..4_u64).prop_map(|(groups, name, token)| SnapshotCommand::CreateTogether {
        groups,
        name: name.to_owned(),
        created_unix_s: 3,
        token,
    });
    let made = (2_u64..5, 1_u64..6).prop_map(|(group, snapshot)| Made {
        group: GroupId(group),
        snapshot: SnapshotId(snapshot),
        index: LogIndex(5),
        size_bytes: 4096,
    });
    let made = prop::collection::vec(made, 0..4);
    let complete = (0..4_u64, made).prop_map(|(token, made)| SnapshotCommand::CompleteTogether { token, made });
    let abort = (0..4_u64, groups()).prop_map(|(token, groups)| SnapshotCommand::AbortTogether { token, groups });
    let several = prop_oneof![2 => together, 1 => complete, 1 => abort];
    prop_oneof![3 => snap, 2 => snapped, 1 => unsnap, 3 => several].prop_map(Command::Snapshot)
}

/// Commands that change an existing volume's size, limits or replicas.
fn settings() -> impl Strategy<Value = Command> {
    let limit = (2_u64..8, 0_u64..30, 0_u32..3).prop_map(|(group, iops, burst)| Command::LimitVolume {
        group: GroupId(group),
        change: LimitChange {
            iops: (iops > 5).then(|| (iops > 8).then_some(iops)),
            bytes_per_s: (iops < 9).then_some(None),
            burst_ms: (burst > 0).then_some(burst * 25_000),
            is_explicit: iops.is_multiple_of(2),
        },
    });
    let coming = prop::collection::vec(1_u8..5, 0..3);
    let count = (2_u64..8, coming, prop::collection::vec(3_u64..20, 0..3));
    let count = count.prop_map(|(group, coming, going)| Command::SetReplicas {
        group: GroupId(group),
        coming: coming.into_iter().map(|number| (node(number), disk(number))).collect(),
        going: going.into_iter().map(ReplicaId).collect(),
    });
    let resize = (2_u64..8, 0_u64..6).prop_map(|(group, blocks)| Command::ResizeVolume {
        group: GroupId(group),
        size_bytes: blocks * 4096,
    });
    prop_oneof![2 => resize, 2 => limit, 4 => count]
}

/// Commands that declare disks lost, reinstate them, and move their replicas.
fn losses() -> impl Strategy<Value = Command> {
    let lost = (1_u8..7, any::<bool>()).prop_map(|(number, is_back)| match is_back {
        true => Command::KeepDisk(disk(number)),
        false => Command::GiveUpDisk(disk(number)),
    });
    let relocate = (1_u64..8, 3_u64..24, 1_u8..7).prop_map(|(group, replica, number)| Command::MoveReplica {
        group: GroupId(group),
        replica: ReplicaId(replica),
        place: (node(number), disk(number)),
    });
    prop_oneof![2 => lost, 3 => relocate]
}

/// Commands for drains, policies, and the cancellation of moves.
fn maintenance() -> impl Strategy<Value = Command> {
    let word = prop::sample::select(vec!["", "a", "b"]).prop_map(str::to_owned);
    let parts = (0..8, 1_u8..6, 1_u64..5, 1_u64..16, word, any::<bool>());
    parts.prop_map(|(kind, number, group, replica, word, flag)| {
        let (node, group, replica) = (node(number), GroupId(group), ReplicaId(replica));
        Command::from(match kind {
            0 => MaintenanceCommand::CancelMove {
                group,
                joining: replica,
            },
            1 => MaintenanceCommand::SetDrain {
                node,
                holder: word,
                request: flag.then_some(DrainRequest {
                    retires: number > 3,
                    valid_s: 60,
                }),
            },
            2 => MaintenanceCommand::GrantPermit {
                node,
                beside: vec![self::node(1)],
            },
            3 => MaintenanceCommand::LocateNode {
                node,
                domain: Domain {
                    zone: word,
                    rack: "r".to_owned(),
                },
            },
            4 => MaintenanceCommand::SetPolicy {
                group,
                change: PolicyChange {
                    pool: Some(word.clone()),
                    is_strict: Some(flag),
                    home: flag.then_some(node),
                    labels: [("key".to_owned(), word)].into(),
                },
            },
            5 => MaintenanceCommand::EndPoolMove { group, pool: word },
            6 => MaintenanceCommand::SetRebuilds {
                bytes_per_s: (number > 1).then(|| u64::from(number - 2) << 19),
                is_paused: (!word.is_empty()).then_some(flag),
            },
            _ => MaintenanceCommand::SetMetaMembers {
                coming: Vec::from_iter(flag.then_some((node, disk(number)))),
                going: Vec::from_iter((!flag).then_some(replica)),
            },
        })
    })
}

/// Stored pools and counts, rebuilds and cancellations.
fn placement() -> impl Strategy<Value = Command> {
    (0_u8..6, 1_u64..5, 3_u64..20, 1_u8..6, any::<bool>()).prop_map(|(kind, group, replica, number, flag)| {
        let (group, replica, place) = (GroupId(group), ReplicaId(replica), (node(number), disk(number)));
        let count: Option<u32> = flag.then_some(number.into());
        Command::Placement(match kind {
            0 => PlacementCommand::Record {
                group,
                pool: "cold".to_owned(),
                replicas: count,
                restore_bytes: number.into(),
            },
            1 => PlacementCommand::SetCount {
                group,
                from: count,
                to: 3,
                coming: Vec::from_iter(flag.then_some(place)),
                going: Vec::from_iter((number == 1).then_some(replica)),
            },
            2 if replica.get().is_multiple_of(2) => PlacementCommand::OptionalMove { group, replica, place },
            2 => PlacementCommand::Rebuild { group, replica, place },
            3 => PlacementCommand::CancelMoves {
                group,
                joining: replica,
            },
            4 => PlacementCommand::CancelPoolMove(group),
            _ => PlacementCommand::CancelReplacement {
                disk: place.1,
                stays_lost: flag,
            },
        })
    })
}

/// Any commands, most of which make sense after [`found`].
pub fn commands() -> impl Strategy<Value = Vec<Command>> {
    let name = prop::sample::select(vec!["a", "b", "c", "Bad"]);
    let places = prop::collection::vec(1_u8..5, 1..4);
    let key = || prop::option::of((2_u64..8, 0_u8..3).prop_map(|(volume, byte)| planned(volume, byte)));
    let source = prop::option::of((2_u64..8, 0_u64..6).prop_map(|(group, snapshot)| Source {
        backup: (group == 7).then(|| ("s3/v@monday".to_owned(), "handle".to_owned())),
        group: GroupId(group),
        snapshot: (snapshot > 0).then_some(SnapshotId(snapshot)),
        created_unix_s: 3,
    }));
    let create = (name, 1_u64..4, places, key(), source);
    let create = create.prop_map(|(name, blocks, places, encryption, source)| Command::CreateVolume {
        name: name.to_owned(),
        size_bytes: blocks * 4096,
        places: places.into_iter().map(|number| (node(number), disk(number))).collect(),
        limits: VolumeLimits {
            iops: (blocks == 3).then_some(500),
            ..VolumeLimits::default()
        },
        encryption,
        source,
    });
    let whole = (2_u64..8, 3_u64..20).prop_map(|(group, replica)| Command::ReportWhole {
        group: GroupId(group),
        replica: ReplicaId(replica),
    });
    let rewrap = (2_u64..8, 0_u8..3, 0_u8..3).prop_map(|(group, old, new)| Command::RewrapVolume {
        group: GroupId(group),
        replaces: vec![old; 5],
        key: planned(group, new).key,
    });
    let report = (2_u64..8, 3_u64..20, any::<bool>()).prop_map(|(group, replica, dropped)| Command::ReportReplica {
        group: GroupId(group),
        replica: ReplicaId(replica),
        dropped,
    });
    let delete = (2_u64..8, any::<bool>(), any::<bool>());
    let delete = delete.prop_map(|(group, snapshots, keep_snapshots)| Command::DeleteVolume {
        group: GroupId(group),
        snapshots,
        keep_snapshots,
    });
    let replica_move = (1_u8..7, 1_u8..7).prop_map(|(old, new)| Command::ReplaceDisk {
        old: disk(old),
        new: disk(new),
    });
    let step = prop::sample::select(vec![
        MoveStep::Join,
        MoveStep::CatchUp,
        MoveStep::Switch,
        MoveStep::Settled,
        MoveStep::Joined,
    ]);
    let advance = (1_u64..8, 3_u64..24, step).prop_map(|(group, replica, step)| Command::AdvanceMove {
        group: GroupId(group),
        joining: ReplicaId(replica),
        step,
        revision: LogIndex(replica),
    });
    let register = (1_u8..6).prop_map(|number| Command::RegisterNode(record(number)));
    let any_command = prop_oneof![
        4 => create, 3 => placement(), 2 => rewrap, 4 => report, 2 => delete, 2 => replica_move, 5 => advance, 2 => register, 1 => Just(found(3)),
        8 => settings(), 5 => snapshot_commands(), 2 => whole, 5 => losses(), 5 => maintenance(),
        6 => undo_commands(),
        5 => tenancy_commands(),
    ];
    prop::collection::vec(any_command, 1..40)
}

/// Commands of the bin and of reverts, mostly about what exists.
pub fn undo_commands() -> impl Strategy<Value = Command> {
    let name = prop::sample::select(vec!["a", "b"]);
    (
        0..12,
        2_u64..5,
        prop::option::of(1_u64..4),
        1_u64..3,
        name,
        any::<Option<bool>>(),
    )
        .prop_map(|(kind, group, snapshot, unix_s, name, flag)| {
            let item = Item {
                group: GroupId(group),
                snapshot: snapshot.map(SnapshotId),
            };
            Command::Undo(match kind {
                0..=2 => UndoCommand::Bin {
                    item,
                    binned: Binned {
                        deleted_unix_s: unix_s,
                        until_unix_s: 9,
                    },
                    with_snapshots: flag,
                },
                3 | 4 => UndoCommand::Undelete(item, name.to_owned()),
                5 => UndoCommand::Purge(item, unix_s),
                6 => UndoCommand::Protect(
                    item.group,
                    Protection {
                        rewrite: snapshot.map(|next_snapshot| crate::Rewrite {
                            gaps: vec![crate::Gap {
                                from_unix_s: 1,
                                until_unix_s: unix_s,
                            }],
                            next_snapshot,
                        }),
                        bin_s: snapshot,
                        points: flag,
                        claim: flag.map(|_| name.to_owned()),
                        temporary: flag,
                        ..operator_notes(name, unix_s)
                    },
                ),
                7 => UndoCommand::Keep(item.group, Point { unix_s, tag: 0 }.id()),
                8 => UndoCommand::Cancel(item.group, SnapshotId(unix_s)),
                9 => UndoCommand::Frozen(item.group, SnapshotId(unix_s)),
                10 if flag.is_none() => UndoCommand::Disown(item.group, SnapshotId(unix_s)),
                10 => UndoCommand::SetKept(item.group, SnapshotId(unix_s), flag == Some(true)),
                _ => UndoCommand::Revert {
                    reverted_epoch: unix_s,
                    group: item.group,
                    target: SnapshotId(unix_s),
                    name: name.to_owned(),
                    unix_s,
                },
            })
        })
}

fn tenancy_commands() -> impl Strategy<Value = Command> {
    (0_u8..8, 2_u64..6, 0_u64..3).prop_map(|(kind, number, small)| {
        let group = GroupId(number);
        let reading = Reading {
            stored_bytes: Some(4096),
            counters: [(
                "n".to_owned(),
                Counter {
                    process: 1,
                    requests: small,
                    bytes: 9,
                },
            )]
            .into(),
            ..Reading::default()
        };
        Command::from(match kind {
            0 | 1 => TenancyCommand::SetCold(group, kind == 0),
            2 => TenancyCommand::BeginSleep(group, 1),
            3 => TenancyCommand::Sleep(
                group,
                Sleep {
                    keeps_provenance: small > 0,
                    places: Vec::new(),
                    attempt: 1,
                    backup: ("s3/v@asleep.1".to_owned(), "hold".to_owned()),
                    restore_bytes: 4096,
                    encryption: None,
                },
            ),
            4 => TenancyCommand::Wake(group),
            5 => TenancyCommand::SetQuota(
                "other".to_owned(),
                (small > 0).then(|| Quota {
                    limits: [("volumes".to_owned(), small)].into(),
                    ..Quota::default()
                }),
            ),
            _ => TenancyCommand::Sample(Sample {
                after_unix_s: small,
                unix_s: small + 1,
                seconds: 1,
                month: 202_612,
                has_all_engines: true,
                is_last: kind == 6,
                by_labels: false,
                readings: [(number, reading)].into(),
            }),
        })
    })
}

fn operator_notes(name: &str, number: u64) -> Protection {
    Protection {
        revision_changes: vec![crate::RevisionChange {
            point: number,
            to: name.to_owned(),
            ..Default::default()
        }],
        reverts: vec![crate::RevertRecord {
            uid: name.to_owned(),
            stage: (number % 4).try_into().unwrap_or(0),
            ..Default::default()
        }],
        ..Protection::default()
    }
}

/// A report by the volume's first replica that the replicas at these positions differ from it.
pub fn set_aside(catalogue: &Catalogue, group: GroupId, places: &[usize]) -> Command {
    let volume = &catalogue.volumes[&group];
    Command::SetAside(crate::DifferenceReport {
        group,
        by: volume.replicas[0].member().replica,
        difference: cairn_core::event::Difference {
            generation: volume.member_changes.generation(),
            set_aside: places
                .iter()
                .map(|place| volume.replicas[*place].member().replica)
                .collect(),
        },
        found_unix_s: 7,
    })
}
