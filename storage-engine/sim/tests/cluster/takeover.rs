//! Takeovers of a shared volume, decided by the real catalogue, while nodes crash, links break and control messages come late.
//!
//! Each client writes rising values to one block, the later client higher ones, and no client ever stops trying. So the history is
//! linearizable, and no former writer follows its successor, exactly if no read returns less than was acknowledged or read before it.

use std::time::Duration;

use cairn_api::block::{BlockError, BlockOp, Tag};
use cairn_api::holder::HolderKind;
use cairn_catalogue::samples::{add_volume, run, sample};
use cairn_catalogue::{Catalogue, Sharer, Sharing, SharingChange};
use cairn_core::event::{AttachmentChange, Command, DeviceId, GroupSpec};
use cairn_history::rng::Rng;
use cairn_sim::cluster::{Cluster, MILLISECOND, SECOND, Setup, commands, ops, read_bytes};

use crate::common::{VOLUME, with_volume};

const NODES: usize = 4;
const MIGRATIONS: usize = 6;

struct Client {
    sharer: Sharer,
    node: usize,
    /// `None` after its node has crashed.
    device: Option<DeviceId>,
    value: u64,
    write: Option<Tag>,
    /// With the least value that it may return.
    read: Option<(Tag, u64)>,
    has_written: bool,
}

struct World {
    cluster: Cluster,
    spec: GroupSpec,
    catalogue: Catalogue,
    rng: Rng,
    clients: Vec<Client>,
    /// Commands on their way: when they arrive, and where.
    late: Vec<(u64, usize, Command)>,
    highest: u64,
    /// The seeded mistake: a grant takes the volume from whoever has it when it arrives.
    grants_on_arrival: bool,
}

impl World {
    fn sharing(&self) -> &Sharing {
        &self.catalogue.volumes[&VOLUME].sharing
    }

    fn change(&mut self, change: SharingChange) -> bool {
        run(&mut self.catalogue, &cairn_catalogue::Command::Share(VOLUME, change)).is_ok()
    }

    /// It arrives soon, and once more after seconds.
    fn send(&mut self, node: usize, command: &Command) {
        for delay in [50 * MILLISECOND, 5 * SECOND] {
            self.late
                .push((self.cluster.now + self.rng.below(delay), node, command.clone()));
        }
    }

    fn fence(&mut self) {
        let command: Command = commands::attach(&self.spec, self.sharing().fence());
        let node: usize = self.rng.pick(NODES);
        self.send(node, &command);
    }

    /// Detaches the former writer, and attaches a successor.
    fn migrate(&mut self) {
        if let Some(former) = self.sharing().other.clone() {
            assert!(self.change(SharingChange::Detach(Some(former))));
            self.fence();
        }
        let number: usize = self.clients.len();
        let sharer: Sharer = Sharer {
            name: format!("host-{number}"),
            generation: 1,
        };
        assert!(self.change(SharingChange::Attach {
            client: sharer.clone(),
            instead_of: 0
        }));
        self.clients.push(Client {
            sharer,
            node: self.rng.pick(NODES),
            device: None,
            value: (number as u64) << 32,
            write: None,
            read: None,
            has_written: false,
        });
    }

    /// What engines do: they answer gateways, and connect clients.
    fn control(&mut self) {
        for node in 0..NODES {
            for id in std::mem::take(&mut self.cluster.nodes[node].takeovers) {
                let asking: Option<Sharer> = self.sharing().client(id).cloned();
                let answer: Command = match asking.is_some_and(|sharer| self.change(SharingChange::TakeOver(sharer))) {
                    true => self.catalogue.volumes[&VOLUME].update(),
                    false => Command::RefuseTakeover {
                        group: VOLUME,
                        client: id,
                        error: BlockError::Fenced { current: 0 },
                    },
                };
                self.send(node, &answer);
            }
        }
        for (at, node, mut command) in Vec::from_iter(self.late.extract_if(.., |(at, ..)| *at <= self.cluster.now)) {
            if let (Command::UpdateVolume { writer, .. }, true) = (&mut command, self.grants_on_arrival) {
                writer.term = at;
            }
            if self.cluster.nodes[node].recovered.is_some() {
                self.cluster.start_command(node, command);
            }
        }
        for index in 0..self.clients.len() {
            let Client {
                node,
                device,
                ref sharer,
                ..
            } = self.clients[index];
            let (instead_of, client): (u64, Sharer) = (
                sharer.generation,
                Sharer {
                    generation: sharer.generation + 1,
                    ..sharer.clone()
                },
            );
            let connects: bool = device.is_none() && self.cluster.nodes[node].recovered.is_some();
            if connects
                && self.change(SharingChange::Attach {
                    client: client.clone(),
                    instead_of,
                })
            {
                self.clients[index].device = Some(self.cluster.open_shared(node, &self.spec, client.id().unwrap()));
                self.clients[index].sharer = client;
                self.fence();
            }
        }
    }

    fn use_volume(&mut self) -> Result<(), String> {
        let newest: usize = self.clients.len() - 1;
        for (index, client) in self.clients.iter_mut().enumerate() {
            let (node, Some(device)) = (client.node, client.device) else {
                continue;
            };
            if let Some(reply) = client.write.and_then(|tag| self.cluster.take_reply(node, device, tag)) {
                client.write = None;
                match reply {
                    Ok(_) => (self.highest, client.has_written) = (self.highest.max(client.value), true),
                    Err(error) if index == newest && !self.grants_on_arrival => {
                        return Err(format!("the successor fails: {error}"));
                    }
                    Err(_) => {}
                }
            }
            if let Some((tag, least)) = client.read
                && let Some(reply) = self.cluster.take_reply(node, device, tag)
            {
                let value: u64 = u64::from_be_bytes(read_bytes(reply)[..8].try_into().unwrap());
                if value < least {
                    return Err(format!("read {value:#x} after {least:#x}"));
                }
                (self.highest, client.read) = (self.highest.max(value), None);
            }
            if client.write.is_none() && self.rng.chance(40) {
                client.value += 1;
                let data: bytes::Bytes = client.value.to_be_bytes().repeat([64, 512][self.rng.pick(2)]).into();
                client.write = Some(self.cluster.submit(node, device, BlockOp::Write { offset: 0, data }));
            }
            if client.read.is_none() {
                client.read = Some((self.cluster.submit(node, device, ops::read(0, 512)), self.highest));
            }
        }
        Ok(())
    }

    fn inject(&mut self) {
        let node: usize = self.rng.pick(NODES);
        match self.rng.below(300) {
            0 => self.cluster.isolate(node),
            1 => self
                .cluster
                .break_link(node, (node + 1 + self.rng.pick(NODES - 1)) % NODES),
            2 => self.cluster.pause(node, self.rng.below(2 * SECOND)),
            3 => {
                self.cluster.crash(node);
                self.cluster.start(node);
                for client in self.clients.iter_mut().filter(|client| client.node == node) {
                    (client.device, client.write, client.read) = (None, None, None);
                }
            }
            4..7 => self.cluster.heal(),
            _ => {}
        }
    }
}

fn simulate(seed: u64, grants_on_arrival: bool) -> Result<(), String> {
    let (mut cluster, spec) = with_volume(Setup::new(seed).with_nodes(NODES), 16, 3);
    let mut catalogue: Catalogue = sample(3);
    assert_eq!(add_volume(&mut catalogue, "vm", 16 << 12, &[1, 2, 3]), VOLUME);
    let change: AttachmentChange = AttachmentChange::take(HolderKind::Shared(1), false);
    cluster.demand(0, commands::attach(&spec, change));
    // An anonymous reader is in nobody's way.
    cluster.open(1, &spec);
    let mut world: World = World {
        cluster,
        spec,
        catalogue,
        rng: Rng::new(seed),
        clients: Vec::new(),
        late: Vec::new(),
        highest: 0,
        grants_on_arrival,
    };
    for _ in 0..=MIGRATIONS {
        world.migrate();
        let start: u64 = world.cluster.now;
        while !(world.clients.last().unwrap().has_written && world.rng.chance(3)) {
            match (world.cluster.now - start) / SECOND {
                ..5 => world.inject(),
                5..30 => world.cluster.heal(),
                _ => return Err("the successor does not get the volume".to_owned()),
            }
            world.control();
            world.use_volume()?;
            world
                .cluster
                .run(Duration::from_micros([300, 20_000][world.rng.pick(2)]));
        }
    }
    Ok(())
}

#[test]
fn no_write_of_a_former_writer_follows_its_successors_first() {
    let seeds: u64 = std::env::var("CAIRN_TAKEOVER_SEEDS").map_or(100, |count| count.parse().unwrap());
    for seed in 1..=seeds {
        assert_eq!(simulate(seed, false), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_grant_that_is_valid_whenever_it_arrives_is_caught() {
    assert!((1..=20).any(|seed| simulate(seed, true).is_err_and(|found| found.starts_with("read"))));
}
