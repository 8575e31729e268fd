//! A disk of an earlier release may have a whole state transfer in its log. Recovery and the export read it.

use bytes::Bytes;
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId, LogIndex, ReplicaId, SnapshotId, Term};
use cairn_api::units::Lba;
use cairn_core::LOG_BASE;
use cairn_core::event::{DeviceId, GroupSpec, IoId};
use cairn_core::log::{LogTail, LogWrite, LogWriter, Record};
use cairn_format::checksum::block_crcs;
use cairn_format::entry::EntryHeader;
use cairn_format::portion::{Portion, Row, RowContent};
use cairn_format::volume_state::{StateSnapshot, VolumeState};
use cairn_history::rng::Rng;
use cairn_sim::cluster::{Cluster, Setup};
use cairn_sim::disk::SimDisk;
use cairn_sim::node::Node;

use crate::common::VOLUME;

const TERM: Term = Term(LOG_BASE + 1);
/// The entry that the replica has. No hard state says that it is committed: only the transfer's first record does.
const HAVE: LogIndex = LogIndex(LOG_BASE + 1);

fn blocks(values: &[u8]) -> Bytes {
    values.iter().flat_map(|value| [*value; 4096]).collect()
}

/// One block of a state, with its data or as one that the replica has.
fn portion(owner: u64, lba: u64, birth: LogIndex, value: Option<u8>) -> Record {
    let payload: Bytes = blocks(value.as_slice());
    let content: RowContent = value.map_or(RowContent::Kept, |_| RowContent::Data(block_crcs(&payload)));
    let portion: Portion = Portion {
        owner: LogIndex(owner),
        rows: vec![Row {
            lba: Lba(lba),
            slots: 1,
            birth,
            content,
        }],
    };
    Record::StageBlocks {
        group: VOLUME,
        portion,
        payload,
    }
}

/// The replica has three blocks. The state keeps one, has one in a snapshot only, and reuses a block of an abandoned transfer.
fn records(spec: &GroupSpec) -> Vec<Record> {
    let (group, payload): (GroupId, Bytes) = (VOLUME, blocks(&[1, 2, 3]));
    let header: Bytes = EntryHeader::Write {
        epoch: Epoch(0),
        lba: Lba(0),
        block_crcs: block_crcs(&payload),
    }
    .encode();
    let begin = |mark: u64| Record::StageBegin {
        group,
        mark: LogIndex(mark),
        term: TERM,
        have: HAVE,
    };
    let state: VolumeState = VolumeState {
        index: LogIndex(90),
        term: TERM,
        epoch: Epoch(0),
        holder: Holder::NOBODY,
        reservations: Vec::new(),
        standing: None,
        size_blocks: spec.size_blocks,
        base: None,
        filled_blocks: 0,
        snapshot_last: SnapshotId(1),
        revision: LogIndex(0),
        replica_last: ReplicaId(1),
        voters: spec.members.clone(),
        learners: Vec::new(),
        snapshots: vec![StateSnapshot {
            id: SnapshotId(1),
            at: LogIndex(50),
            size_blocks: spec.size_blocks,
        }],
    };
    vec![
        Record::GroupCreated {
            spec: spec.clone(),
            replica: ReplicaId(1),
            index: LogIndex(LOG_BASE),
            term: Term(LOG_BASE),
        },
        Record::Entry {
            group,
            term: TERM,
            index: HAVE,
            header,
            payload,
        },
        Record::HardState {
            group,
            term: TERM,
            vote: ReplicaId(0),
            commit: LogIndex(LOG_BASE),
        },
        begin(70),
        portion(0, 1, LogIndex(60), Some(4)),
        begin(90),
        portion(0, 0, HAVE, None),
        portion(0, 1, LogIndex(60), None),
        portion(50, 1, HAVE, None),
        portion(0, 3, LogIndex(80), Some(5)),
        Record::StageDone { group, state },
    ]
}

/// Starts a node on a disk with all but the last so many records, and reads the volume or a snapshot.
fn read(missing: usize, snapshot: Option<SnapshotId>) -> Bytes {
    let mut cluster: Cluster = Cluster::new(Setup::new(1).with_nodes(1));
    let spec: GroupSpec = cluster.spec(VOLUME, 4, 1);
    cluster.crash(0);
    let Node { config, disk, .. }: &mut Node = &mut cluster.nodes[0];
    *disk = SimDisk::formatted(cluster.setup.disk_bytes, config.disk);
    let mut log: LogWriter = LogWriter::new(
        config.disk,
        config.geometry,
        LogTail::empty(config.disk, &config.geometry),
    );
    records(&spec)
        .into_iter()
        .rev()
        .skip(missing)
        .rev()
        .for_each(|record| _ = log.push(record));
    let (mut writes, mut numbers): (Vec<LogWrite>, std::ops::RangeFrom<u64>) = (Vec::new(), 1..);
    while log.has_queued() {
        log.compose(&mut || IoId(numbers.next().unwrap()), &mut writes);
        for write in writes.drain(..) {
            disk.submit(write.io, write.offset, write.buffers);
            disk.complete_all(&mut Rng::new(1));
            log.completed(write.io);
        }
    }
    cluster.recover(0);
    assert_eq!(cluster.check_exports(0), 2 - missing);
    let device: DeviceId = cluster.open_as(0, &spec, spec.size_blocks, snapshot);
    cluster.read(0, device, 0, 4 * 4096)
}

#[test]
fn a_complete_one_is_installed() {
    assert!(read(0, None) == blocks(&[1, 4, 0, 5]));
    assert!(read(0, Some(SnapshotId(1))) == blocks(&[1, 2, 0, 0]));
}

#[test]
fn an_incomplete_one_is_dropped() {
    assert!(read(1, None) == blocks(&[1, 2, 3, 0]));
}
