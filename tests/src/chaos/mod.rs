//! Faults on real processes: real engines with real io_uring, each in a network of its own, under a recorded load.
//!
//! # What is done
//! A run is made of rounds, each with a seed of its own: a new cluster of three engines, two volumes under load by several
//! NBD clients at once (writers through one engine, readers through every engine), a plan of faults drawn from the seed,
//! and a last check. Engines are killed, stopped, restarted; cut off from peers or clients, both ways or one way; links lose
//! packets or clog; disks are filled and corrupted; volumes change hands with requests in flight.
//!
//! Beside that load, a bystander volume writes 1 MiB requests throughout. The seed also draws the round's features: a witness, clones,
//! reverts, nearly full disks, clients that stall, and volumes without a quorum (see `neighbours`).
//!
//! # What is checked
//! - Every answer that any client ever got goes through the history that also judges the simulator: per sector, no
//!   acknowledged write is lost, no value is seen that could not be there, none is seen and then gone.
//! - No engine exits unexpectedly. One whose log was corrupted refuses its disk by name, and stays out.
//! - Once everything is healed each volume serves again in bounded time, and no request stays without an answer.
//! - In the end every replica, as the leader of its volume, returns exactly what the history says, and all the same.
//! - The bystander is served while other volumes are blocked. Every snapshot, clone and revert ends, with the content that was acknowledged.
//!
//! # What is not
//! The plan follows from the seed, but real time does not: the same seed does the same things to the engines, yet not at the
//! same instruction. What a power failure does to a disk's volatile cache is the simulator's affair: a killed process
//! loses nothing that the kernel has.

mod client;
mod damage;
mod director;
mod features;
mod figures;
mod filler;
mod finale;
mod load;
mod neighbours;
pub mod pauses;
mod plan;
mod recorder;
mod round;
mod stage;
mod storm;

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

pub use figures::{Figures, OfKind};
pub use plan::Kind;

use crate::binaries::Binaries;
use crate::net::Fabric;

/// What to run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The first round's seed; each further round has the next.
    pub seed: u64,
    /// How many rounds; as many as end in `time` if that is set.
    pub rounds: u64,
    /// How long to go on instead. At least one round is run, and none is begun that could not end in time.
    pub time: Option<Duration>,
    /// How long each round has its blockade and then its faults. The faults get at least two thirds of it.
    pub round: Duration,
    /// For how long volumes stay without a quorum at most, besides the time that it takes to see the others served.
    pub outage_max: Duration,
    /// Whether what happened is told of rounds in which nothing was wrong, too.
    pub story: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            seed: 1,
            rounds: 3,
            time: None,
            round: Duration::from_secs(45),
            outage_max: Duration::ZERO,
            story: false,
        }
    }
}

/// Runs the rounds, or until something is wrong. `tell` is given a line of progress now and then.
pub fn run(binaries: &Binaries, options: &Options, mut tell: impl FnMut(&str) + Send) -> Result<Figures> {
    let start = Instant::now();
    let mut figures = Figures::default();
    let mut slowest = Duration::ZERO;
    let mut seed = options.seed;
    let is_next = |rounds: u64, slowest: Duration| match options.time {
        None => rounds < options.rounds,
        Some(time) => rounds == 0 || start.elapsed() + slowest < time,
    };
    while is_next(figures.rounds, slowest) {
        let began = Instant::now();
        thread::scope(|scope| {
            let work = || {
                let fabric = Arc::new(Fabric::new(round::ENGINES)?);
                // This thread only: whoever called stays where he is.
                fabric.enter()?;
                round::run(binaries, &fabric, seed, options, &mut figures, &mut tell)
            };
            let done = scope.spawn(work).join();
            done.map_err(|_| anyhow!("the round's thread panicked"))?
        })
        .with_context(|| format!("seed {seed}"))?;
        slowest = slowest.max(began.elapsed());
        seed += 1;
    }
    figures.took = start.elapsed();
    Ok(figures)
}
