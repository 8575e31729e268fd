//! A benchmark cluster of three cores, whose disk writes and messages complete instantly.

use std::collections::VecDeque;

use cairn_api::block::{BlockError, BlockOp, BlockReply, DeviceInfo, Tag};
use cairn_api::ids::{ClusterId, DiskId, GroupId, NodeId, ReplicaId, SnapshotId};
use cairn_core::Core;
use cairn_core::config::{CoreConfig, Limits, Timing};
use cairn_core::event::{Command, CommandId, DeviceId, Effect, Event, GroupSpec, Member, Report};
use cairn_core::time::Timestamp;
use cairn_format::superblock::Geometry;

use crate::disk::{MemoryDisk, Payload};
use crate::solo::Disk as _;

/// Blocks of the volume.
pub const VOLUME_BLOCKS: u64 = 1 << 18;
const CORES: u8 = 3;
const VOLUME: GroupId = GroupId(2);
const DEVICE: DeviceId = DeviceId(1);
/// Large enough for any run: nothing is stored.
const DISK_BYTES: u64 = 1 << 40;
const SEGMENT_BYTES: u64 = 64 << 20;

type Reply = (Tag, Result<BlockReply, BlockError>);

/// Three cores whose writes are durable and whose messages arrive at once. The first leads, and its gateway is used.
pub struct Instant {
    cores: Vec<Core>,
    /// Each as it was formatted, until the cores have started. Later reads find the payload everywhere.
    disks: Vec<MemoryDisk>,
    payload: Payload,
    inboxes: Vec<Vec<Event>>,
    effects: Vec<Effect>,
    replies: VecDeque<Reply>,
    now: u64,
    tag_last: u64,
    turns: u64,
}

impl Instant {
    /// A volume of three replicas, ready to be used.
    ///
    /// # Panics
    /// If it does not become ready.
    pub fn new() -> Self {
        Self::with_volumes(1)
    }

    /// A cluster of `count` volumes, all attached as pods' volumes are. Requests go to the first.
    ///
    /// # Panics
    /// As [`Self::new`].
    pub fn with_volumes(count: u64) -> Self {
        let geometry = Geometry::for_device(DISK_BYTES, SEGMENT_BYTES).expect("a valid layout");
        let core = |number: u8| {
            Core::new(CoreConfig {
                cluster: ClusterId::from_bytes([0xC1; 16]),
                node: node_id(number),
                disk: disk_id(number),
                geometry,
                seed: u64::from(number),
                timing: Timing::default(),
                limits: Limits::default(),
            })
        };
        let mut cluster = Self {
            cores: (0..CORES).map(core).collect(),
            disks: (0..CORES)
                .map(|number| MemoryDisk::formatted(geometry, disk_id(number)))
                .collect(),
            payload: Payload::default(),
            inboxes: vec![Vec::new(), Vec::new(), Vec::new()],
            effects: Vec::new(),
            replies: VecDeque::new(),
            now: 1_000_000_000,
            tag_last: 0,
            turns: 0,
        };
        for number in 0..CORES {
            let place = usize::from(number);
            let mut effects = Vec::new();
            cluster.cores[place].start(Timestamp::from_nanos(cluster.now), &mut effects);
            cluster.carry_out(number, effects);
            for peer in (0..CORES).filter(|peer| *peer != number) {
                cluster.inboxes[place].push(Event::PeerUp(disk_id(peer)));
            }
        }
        cluster.settle();
        cluster.disks.clear();
        (0..count).for_each(|number| cluster.open(GroupId(VOLUME.0 + number), DeviceId(DEVICE.0 + number)));
        (0..10).for_each(|_| cluster.tick());
        assert_eq!(cluster.take_all() as u64, count, "all volumes become ready");
        cluster
    }

    fn open(&mut self, group: GroupId, device: DeviceId) {
        let member = |number: u8| Member::data(ReplicaId(u64::from(number) + 1), node_id(number), disk_id(number));
        let spec = GroupSpec {
            base: None,
            group,
            size_blocks: VOLUME_BLOCKS,
            members: (0..CORES).map(member).collect(),
        };
        for (member, inbox) in spec.members.iter().zip(&mut self.inboxes) {
            let command = Command::CreateGroup {
                spec: spec.clone(),
                replica: member.replica,
            };
            let id = CommandId(member.replica.get());
            inbox.push(Event::Command { id, command });
        }
        let info = DeviceInfo {
            name: "bench".to_owned(),
            description: String::new(),
            size_bytes: VOLUME_BLOCKS * 4096,
            read_only: false,
            snapshot: None,
            background: false,
            shared: false,
        };
        self.inboxes[0].push(Event::OpenDevice {
            device,
            spec,
            info,
            cipher: None,
            client: None,
            admission: cairn_core::event::Admission::default(),
        });
        let op = BlockOp::Trim {
            offset: 0,
            length: 4096,
        };
        self.inboxes[0].push(Event::Device {
            device,
            tag: Tag(0),
            op,
        });
    }

    /// Makes a snapshot.
    pub fn snapshot(&mut self, snapshot: SnapshotId) {
        let command = Command::CreateSnapshot {
            group: VOLUME,
            snapshot,
        };
        self.inboxes[0].push(Event::Command {
            id: CommandId(0),
            command,
        });
        self.settle();
    }

    /// Lets a tick pass.
    pub fn tick(&mut self) {
        self.now += 50_000_000;
        self.inboxes.iter_mut().for_each(|inbox| inbox.push(Event::Tick));
        self.settle();
    }

    /// Turns of all cores so far.
    pub fn turns(&self) -> u64 {
        self.turns
    }

    /// Hands a request over without working on it.
    pub fn submit(&mut self, op: BlockOp) -> Tag {
        self.tag_last += 1;
        let tag = Tag(self.tag_last);
        self.inboxes[0].push(Event::Device {
            device: DEVICE,
            tag,
            op,
        });
        tag
    }

    /// Works until nothing is left to do but to let time pass.
    pub fn settle(&mut self) {
        loop {
            let Some(number) = (0..CORES).find(|number| !self.inboxes[usize::from(*number)].is_empty()) else {
                return;
            };
            let place = usize::from(number);
            // A tenth of a microsecond a turn, so that time never stands still.
            self.now += 100;
            let now = Timestamp::from_nanos(self.now);
            let mut effects = std::mem::take(&mut self.effects);
            for event in self.inboxes[place].drain(..) {
                self.cores[place].handle(now, event, &mut effects);
            }
            self.cores[place].poll(now, &mut effects);
            std::hint::black_box(self.cores[place].next_deadline());
            self.turns += 1;
            self.carry_out(number, effects);
        }
    }

    fn carry_out(&mut self, number: u8, mut effects: Vec<Effect>) {
        let place = usize::from(number);
        for effect in effects.drain(..) {
            match effect {
                Effect::Send { to, message } => {
                    let target = (0..CORES).find(|peer| disk_id(*peer) == to).expect("one of three");
                    let (from, bytes) = (disk_id(number), cairn_core::message_bytes(&message));
                    self.inboxes[usize::from(target)].push(Event::Peer {
                        from,
                        messages: vec![message],
                    });
                    self.inboxes[place].push(Event::PeerDrained { to, bytes });
                }
                Effect::Write { io, .. } => self.inboxes[place].push(Event::Written { io, result: Ok(()) }),
                Effect::Read { io, offset, length } => {
                    let result = Ok(match self.disks.get_mut(place) {
                        Some(disk) => disk.read(offset, length),
                        None => self.payload.of(length as usize),
                    });
                    self.inboxes[place].push(Event::Read { io, result });
                }
                Effect::DeviceReply { tag, result, .. } => self.replies.push_back((tag, result)),
                Effect::Decrypt { tag, read, .. } => self.replies.push_back((tag, read.finish())),
                Effect::Report(Report::DiskFailed(reason)) => panic!("core {number}: {reason}"),
                Effect::CommandReply { result: Err(error), .. } => panic!("core {number}: {error}"),
                _ => {}
            }
        }
        self.effects = effects;
    }

    /// Takes all replies, and returns how many succeeded.
    pub fn take_all(&mut self) -> usize {
        self.replies.drain(..).filter(|(_, result)| result.is_ok()).count()
    }
}

impl Default for Instant {
    fn default() -> Self {
        Self::new()
    }
}

fn node_id(number: u8) -> NodeId {
    NodeId::from_bytes([0xA0 + number; 16])
}

fn disk_id(number: u8) -> DiskId {
    DiskId::from_bytes([0xD0 + number; 16])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The benchmarks themselves are not part of the tests.
    #[test]
    fn three_cores_carry_out_writes() {
        let mut cluster = Instant::new();
        for round in 1..=10 {
            for block in 0..32 {
                let data = bytes::Bytes::from(vec![round; 4096]);
                let offset = block * 4096;
                cluster.submit(BlockOp::Write { offset, data });
            }
            cluster.settle();
            assert_eq!(cluster.take_all(), 32);
        }
    }
}
