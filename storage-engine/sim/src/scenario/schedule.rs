//! Draws a scenario's faults. Each seed first chooses which kinds it may have and how often, and then the faults themselves.

use cairn_history::rng::Rng;
use strum::VariantArray;

use super::draw::{MS, S, pick, signed};
use super::{Direction, Fault, Kind, Move, Planned, Scenario, Target};

/// How many faults of a kind a scenario may have, for the kinds that do not come in storms.
const fn counts_of(kind: Kind, scenario: &Scenario, (reverts, loses): (bool, bool)) -> &'static [u64] {
    match kind {
        Kind::Revert if reverts => &[2, 4, 8],
        Kind::Lose if loses => &[2, 5, 12],
        Kind::Rewrite if scenario.has_small_disks() => &[0, 1, 2],
        Kind::Rewrite | Kind::Hang | Kind::Crawl => &[0, 0, 0, 0, 1],
        Kind::Grow => &[0, 0, 1, 2, 5],
        Kind::CheckpointAmbush => &[0, 0, 2, 6, 12],
        Kind::HiddenTail => &[0, 0, 0, 1, 4],
        Kind::ChangeAmbush => &[0, 0, 0, 0, 2, 5],
        _ if scenario.planner.is_none() => &[0],
        Kind::RemoveDisk | Kind::ChangePool | Kind::Blind | Kind::AddNode => &[0, 1],
        Kind::Drain | Kind::AddVolume | Kind::ChangeVolume => &[0, 2, 5],
        _ => &[0],
    }
}

/// The faults of a scenario, in order of time. `features` says whether it has reverts, and lost blocks.
pub(super) fn draw(rng: &mut Rng, scenario: &Scenario, features: (bool, bool)) -> Vec<Planned> {
    let mut faults: Vec<Planned> = draw_storms(rng, scenario);
    for kind in Kind::VARIANTS {
        for _ in 0..pick(rng, counts_of(*kind, scenario, features)) {
            let at_us: u64 = match kind {
                // Mostly late: a bad disk stays, and a revert must end on the nodes that heal.
                Kind::Hang | Kind::Crawl => scenario.heal_at_us - some_time(rng, scenario.heal_at_us),
                Kind::Revert if rng.chance(if is_tight(scenario) { 40 } else { 15 }) => scenario.heal_at_us - 1,
                _ => rng.below(scenario.heal_at_us),
            };
            let fault: Fault = draw_fault(rng, scenario, *kind);
            if let Some(before) = prelude(rng, scenario, &fault) {
                let at_us: u64 = at_us.saturating_sub(rng.below(2 * S) + u64::from(is_tight(scenario)) * S);
                faults.push(Planned { at_us, fault: before });
            }
            faults.push(Planned { at_us, fault });
        }
    }
    // Outages that outlast the log, and the planner's wait for a lost node.
    for _ in 0..pick(rng, &[0, 0, 1, 3]) {
        let (node, down_us): (Target, u64) = (target(rng, scenario), rng.between(8 * S, 25 * S));
        let (at_us, fault): (u64, Fault) = (rng.below(scenario.heal_at_us), Fault::Crash { node, down_us });
        faults.push(Planned { at_us, fault });
    }
    faults.sort_by_key(|planned| planned.at_us);
    faults
}

/// Whether a revert may fill a witness.
fn is_tight(scenario: &Scenario) -> bool {
    scenario.has_small_disks() && scenario.volumes[0].witness
}

/// What makes a fault harder if it comes shortly before: a rewrite that a replica misses, or that a revert must undo.
fn prelude(rng: &mut Rng, scenario: &Scenario, fault: &Fault) -> Option<Fault> {
    match *fault {
        Fault::Revert { volume, .. } if rng.chance(30) || is_tight(scenario) => Some(Fault::Rewrite { volume }),
        Fault::Rewrite { volume } | Fault::Lose { volume, .. } if rng.chance(50) => Some(Fault::Crash {
            node: Target::Node(pick(rng, &scenario.volumes[volume % scenario.volumes.len()].members)),
            down_us: pick(rng, &[4 * S, 10 * S, scenario.heal_at_us]),
        }),
        _ => None,
    }
}

/// Faults come in storms, or nothing would ever be served that the next one could spoil.
fn draw_storms(rng: &mut Rng, scenario: &Scenario) -> Vec<Planned> {
    // Damage stays, so that there is little of it; in most runs none.
    let has_damage: bool = rng.chance(40);
    let mut kinds: Vec<Kind> = Vec::new();
    for kind in Kind::VARIANTS
        .iter()
        .copied()
        .take_while(|kind| *kind <= Kind::TornAmbush)
    {
        let weights: &[usize] = match kind {
            Kind::Wipe if scenario.planner.is_some() => &[0, 2, 4],
            Kind::Rot | Kind::BadSectors if has_damage => &[0, 1, 2, 6],
            kind if kind.is_damage() && has_damage => &[0, 0, 1, 2],
            kind if kind.is_damage() => &[0],
            Kind::Hang | Kind::Crawl | Kind::Grow => &[0],
            Kind::Replace if scenario.planner.is_some() => &[3, 6, 20],
            Kind::Replace => &[0, 1, 3, 6],
            _ => &[0, 0, 1, 2, 6],
        };
        kinds.extend(std::iter::repeat_n(kind, pick(rng, weights)));
    }
    let (gap, calm): (u64, u64) = pick(
        rng,
        &[(100 * MS, 4 * S), (400 * MS, 4 * S), (400 * MS, 8 * S), (2 * S, 3 * S)],
    );
    let (mut faults, mut at_us): (Vec<Planned>, u64) = (Vec::new(), rng.below(calm));
    while at_us < scenario.heal_at_us && !kinds.is_empty() {
        let kind: Kind = pick(rng, &kinds);
        let fault: Fault = draw_fault(rng, scenario, kind);
        faults.push(Planned { at_us, fault });
        at_us += if rng.chance(70) {
            rng.below(2 * gap)
        } else {
            rng.between(S, 2 * calm)
        };
    }
    faults
}

/// Somebody: often whoever leads or uses a volume, since most that can go wrong goes wrong there.
fn target(rng: &mut Rng, scenario: &Scenario) -> Target {
    match rng.below(10) {
        0 if scenario.planner.is_some() => Target::MetaLeader,
        0..5 => Target::Node(rng.pick(scenario.nodes)),
        5..9 => Target::Leader(any_volume(rng, scenario)),
        _ => Target::User(any_volume(rng, scenario)),
    }
}

/// Often the first, in which the features meet. The number after the last names a clone, once there is one.
fn any_volume(rng: &mut Rng, scenario: &Scenario) -> usize {
    rng.pick(scenario.volumes.len() + 2).saturating_sub(1)
}

/// From short to long, rather short: a fault is at its worst when it ends in the middle of the recovery from another.
fn some_time(rng: &mut Rng, max_us: u64) -> u64 {
    let scale = pick(rng, &[100, 10, 3, 1]);
    rng.between(MS, (max_us / scale).max(2 * MS))
}

fn draw_fault(rng: &mut Rng, scenario: &Scenario, kind: Kind) -> Fault {
    let (volume, node, to): (usize, Target, usize) = (
        any_volume(rng, scenario),
        target(rng, scenario),
        rng.pick(scenario.nodes),
    );
    match kind {
        Kind::Partition | Kind::OneWay | Kind::Clog | Kind::BreakLink | Kind::Garble => {
            draw_network_fault(rng, scenario, kind)
        }
        Kind::SlowDisk
        | Kind::Stall
        | Kind::WriteError
        | Kind::ReadErrors
        | Kind::Misreads
        | Kind::Hang
        | Kind::Crawl
        | Kind::HiddenTail => draw_disk_fault(rng, node, kind),
        kind if kind.is_damage() => draw_damage(rng, node, kind),
        Kind::Crash
        | Kind::Kill
        | Kind::PowerCut
        | Kind::Pause
        | Kind::HandOver
        | Kind::ClockJump
        | Kind::ClockRate => draw_node_fault(rng, node, kind),
        Kind::Transfer => Fault::Transfer { volume, to },
        Kind::Replace => Fault::Replace { volume, node, to },
        Kind::Rewrite => Fault::Rewrite { volume },
        Kind::Burst => Fault::Burst {
            volume,
            for_us: some_time(rng, S),
        },
        Kind::TrimStorm => Fault::TrimStorm {
            volume,
            for_us: some_time(rng, 3 * S),
        },
        Kind::Grow => Fault::Grow {
            volume,
            blocks: pick(rng, &[1, 7, 40, 300, 1_100]),
        },
        Kind::Move => Fault::Move {
            volume,
            client: rng.pick(4),
            to,
            how: pick(rng, &[Move::Orderly, Move::Contending, Move::Detached, Move::Forced]),
        },
        Kind::Revert => {
            let then: Kind = pick(rng, &[Kind::PowerCut, Kind::Crash, Kind::Partition, Kind::LeaderAmbush]);
            let then: Option<Box<Fault>> = rng.chance(60).then(|| draw_fault(rng, scenario, then).into());
            Fault::Revert {
                volume: if is_tight(scenario) { 0 } else { volume },
                is_cancelled: rng.chance(20),
                then,
            }
        }
        Kind::Lose => Fault::Lose {
            volume,
            first: rng.below(1 << 14) * u64::from(rng.chance(80)),
            blocks: rng.between(1, 3),
            spared: rng.chance(35).then_some(node),
            is_unreadable: rng.chance(40),
        },
        _ => draw_operation(rng, node, kind).unwrap_or_else(|| draw_ambush(rng, (volume, node, to), kind)),
    }
}

/// What an operator asks of the planner.
fn draw_operation(rng: &mut Rng, node: Target, kind: Kind) -> Option<Fault> {
    Some(match kind {
        Kind::RemoveDisk => Fault::RemoveDisk { node },
        Kind::ChangePool => Fault::ChangePool { node },
        Kind::Blind => Fault::Blind { node },
        Kind::Drain => Fault::Drain {
            node,
            retires: rng.chance(20),
        },
        Kind::AddNode => Fault::AddNode,
        Kind::AddVolume => Fault::AddVolume,
        Kind::ChangeVolume => Fault::ChangeVolume,
        _ => return None,
    })
}

fn draw_ambush(rng: &mut Rng, (volume, node, to): (usize, Target, usize), kind: Kind) -> Fault {
    match kind {
        Kind::CheckpointAmbush => Fault::CheckpointAmbush {
            node,
            writes: rng.between(1, 12),
            down_us: some_time(rng, 2 * S),
        },
        Kind::ChangeAmbush => Fault::ChangeAmbush {
            volume,
            for_us: 8 * S,
            strikes: rng.between(1, 4),
        },
        Kind::VoteAmbush => Fault::VoteAmbush {
            for_us: 4 * S,
            down_us: rng.between(MS, 400 * MS),
            cut_us: some_time(rng, 6 * S),
        },
        Kind::RestartTrap => Fault::RestartTrap {
            volume,
            apart_us: rng.between(S, 3 * S),
            for_us: rng.between(2 * S, 5 * S),
            down_us: rng.between(MS, 100 * MS),
        },
        Kind::TransferTrap => Fault::TransferTrap {
            volume,
            to,
            for_us: rng.between(S, 5 * S),
        },
        Kind::LeaseTrap => Fault::LeaseTrap {
            volume,
            for_us: rng.between(2 * S, 5 * S),
        },
        Kind::ResendTrap => Fault::ResendTrap {
            volume,
            delay_us: rng.between(10 * MS, 150 * MS),
        },
        Kind::LateAmbush => Fault::LateAmbush {
            node,
            for_us: 10 * S,
            down_us: rng.between(MS, 100 * MS),
        },
        Kind::TornAmbush => Fault::TornAmbush {
            node,
            for_us: 10 * S,
            down_us: some_time(rng, 2 * S),
        },
        _ => Fault::LeaderAmbush {
            volume,
            for_us: 2 * S,
            down_us: some_time(rng, 4 * S),
        },
    }
}

fn draw_node_fault(rng: &mut Rng, node: Target, kind: Kind) -> Fault {
    match kind {
        Kind::Crash => Fault::Crash {
            node,
            down_us: some_time(rng, 8 * S),
        },
        Kind::Kill => Fault::Kill {
            node,
            down_us: some_time(rng, 8 * S),
        },
        Kind::PowerCut => Fault::PowerCut {
            down_us: some_time(rng, 3 * S),
            spread_us: some_time(rng, 3 * S),
        },
        Kind::ClockJump => Fault::ClockJump {
            node,
            by_us: some_time(rng, 20 * S),
        },
        Kind::ClockRate => Fault::ClockRate {
            node,
            ppm: signed(rng, 40_000),
            for_us: some_time(rng, 20 * S),
        },
        Kind::HandOver => Fault::HandOver {
            node,
            down_us: some_time(rng, 3 * S),
        },
        _ => Fault::Pause {
            node,
            for_us: some_time(rng, 8 * S),
        },
    }
}

fn draw_network_fault(rng: &mut Rng, scenario: &Scenario, kind: Kind) -> Fault {
    let (from, to) = (target(rng, scenario), target(rng, scenario));
    match kind {
        Kind::Partition => Fault::Partition {
            nodes: if scenario.nodes >= 5 && rng.chance(50) {
                vec![from, to]
            } else {
                vec![from]
            },
            direction: pick(rng, &[Direction::Both, Direction::Both, Direction::In, Direction::Out]),
            for_us: some_time(rng, 10 * S),
        },
        Kind::OneWay => Fault::OneWay {
            from,
            to,
            for_us: some_time(rng, 10 * S),
        },
        Kind::Clog => Fault::Clog {
            from,
            to,
            delay_us: some_time(rng, 2 * S),
            for_us: some_time(rng, 10 * S),
        },
        Kind::Garble => {
            let payload = rng.chance(70);
            // Payload goes from leaders to followers and readers.
            let leader = Target::Leader(rng.pick(scenario.volumes.len()));
            Fault::Garble {
                from: if payload { leader } else { from },
                to,
                payload,
            }
        }
        _ => Fault::BreakLink { from, to },
    }
}

fn draw_disk_fault(rng: &mut Rng, node: Target, kind: Kind) -> Fault {
    match kind {
        Kind::SlowDisk => Fault::SlowDisk {
            node,
            latency_us: some_time(rng, 400 * MS),
            for_us: some_time(rng, 10 * S),
        },
        Kind::Hang => Fault::Hang {
            node,
            with_reads: rng.chance(50),
        },
        Kind::Crawl => Fault::Crawl { node },
        Kind::HiddenTail => Fault::HiddenTail {
            node,
            frames: pick(rng, &[1, 2, 5]),
            down_us: some_time(rng, 2 * S),
        },
        Kind::Stall => Fault::Stall {
            node,
            for_us: some_time(rng, 6 * S),
        },
        Kind::WriteError => Fault::WriteError {
            node,
            down_us: some_time(rng, 5 * S),
        },
        Kind::Misreads => Fault::Misreads {
            node,
            everywhere: rng.chance(30),
            percent: pick(rng, &[1, 10, 40]),
            for_us: some_time(rng, 5 * S),
        },
        _ => Fault::ReadErrors {
            node,
            percent: pick(rng, &[5, 50, 100]),
            for_us: some_time(rng, 5 * S),
        },
    }
}

fn draw_damage(rng: &mut Rng, node: Target, kind: Kind) -> Fault {
    // Damage to headers ends a disk with its next recovery; damage to what they hold can be lived with.
    let headers = rng.chance(15);
    let places = (0..rng.between(1, 6)).map(|_| rng.draw() >> 16).collect();
    match kind {
        Kind::Rot => Fault::Rot { node, headers, places },
        Kind::BadSectors => Fault::BadSectors { node, headers, places },
        Kind::Phantom => Fault::Phantom { node },
        Kind::Misdirected => Fault::Misdirected {
            node,
            by: pick(rng, &[-64, -3, -1, 1, 2, 40, 600]),
        },
        Kind::Shrink => Fault::Shrink {
            node,
            down_us: some_time(rng, 5 * S),
        },
        _ => Fault::Wipe { node },
    }
}
