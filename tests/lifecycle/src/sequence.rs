//! Makes a seed's sequence: its [probes], an opening that reaches a deep state, random steps, and an ending that must get all data back.

use anyhow::Result;
use cairn_history::rng::Rng;

use crate::model::{Content, Holder, Model};
use crate::probes;
use crate::step::Operation::{self, *};
use crate::step::{Name, Site, Step, VOLUMES};
use crate::trial::Trial;

/// Random steps that compete for each place.
const CANDIDATES: usize = 3;
const KILL_PERCENT: u64 = 8;
/// Most commands have ended by then.
const KILL_AFTER_MS_MAX: u64 = 500;

struct Generator {
    rng: Rng,
    /// The last number that a write or a backup has got.
    serial: u32,
}

pub(crate) fn run(trial: &mut Trial, seed: u64, steps: usize) -> Result<()> {
    let mut generator: Generator = Generator {
        rng: Rng::new(seed),
        serial: 6,
    };
    probes::run(trial, seed)?;
    generator.opening().into_iter().try_for_each(|step| trial.take(step))?;
    for _ in 0..steps {
        let step: Step = generator.choose(trial)?;
        trial.take(step)?;
    }
    Site::ALL.into_iter().try_for_each(|site| end(trial, site))?;
    trial.search_plaintext()
}

/// Follows the manual's remedies until every volume can be read, also those in the bin. Then deletes everything.
fn end(trial: &mut Trial, site: Site) -> Result<()> {
    let take = |trial: &mut Trial, operation: Operation, volume: Name| {
        let step: Step = Step::new(site, operation, volume, 0);
        match trial.model()?.promises(&step) {
            true => trial.take(step),
            false => Ok(()),
        }
    };
    take(trial, DeleteQuota, "v")?;
    for _ in ["the live volumes", "those from the bin"] {
        take(trial, Release, "v")?;
        for volume in VOLUMES {
            [Wake, DeleteNow, Undelete]
                .into_iter()
                .try_for_each(|operation| take(trial, operation, volume))?;
        }
    }
    [EmptyBin, Collect]
        .into_iter()
        .try_for_each(|operation| take(trial, operation, "v"))
}

impl Generator {
    fn any<T: Copy>(&mut self, all: &[T]) -> Option<T> {
        all.get(self.rng.pick(all.len())).copied()
    }

    /// Often a failover, with quotas and labels at their limits on both sides.
    fn opening(&mut self) -> Vec<Step> {
        let here: Site = Site::ALL[self.rng.pick(2)];
        let there: Site = here.other();
        let create: Operation = [Create, CreateEncrypted, CreateReplicated][self.rng.pick(3 - here as usize)];
        let mut operations: Vec<(Site, Operation)> = vec![(here, create), (here, Write)];
        let mut some = |rng: &mut Rng, percent: u64, all: &[(Site, Operation)]| {
            operations.extend(all.iter().filter(|_| rng.chance(percent)));
        };
        let rng: &mut Rng = &mut self.rng;
        let settings: [Operation; 6] = [SetTenant, SetLabel, Limit, ProtectBin, ProtectPoints, BackUp];
        some(rng, 40, &settings.map(|operation| (here, operation)));
        if rng.chance(35) {
            some(
                rng,
                70,
                &[Snapshot, Write, Revert, Write].map(|operation| (here, operation)),
            );
            some(
                rng,
                30,
                &[FillLabels, SetQuota, Sleep].map(|operation| (here, operation)),
            );
        } else {
            some(
                rng,
                100,
                &[(here, CopyCreate), (here, Round), (there, Round), (here, Write)],
            );
            some(
                rng,
                30,
                &[
                    (here, SetQuota),
                    (here, FillLabels),
                    (there, FillLabels),
                    (here, Export),
                ],
            );
            let failovers: [&[(Site, Operation)]; 5] = [
                &[],
                &[(here, Round), (there, StalledRound)],
                &[(here, Demote), (here, Promote)],
                &[
                    (here, Demote),
                    (there, Promote),
                    (there, Write),
                    (there, Round),
                    (here, Round),
                ],
                &[(there, ForcePromote), (there, Write), (there, Round), (here, Round)],
            ];
            let failover: &[(Site, Operation)] = failovers[rng.pick(failovers.len())];
            some(rng, 90, failover);
        }
        let mut steps: Vec<Step> = Vec::new();
        for (site, operation) in operations {
            let number: u32 = match operation {
                Write | BackUp => self.next_serial(),
                CopyCreate => self.rng.chance(60).into(),
                _ => 0,
            };
            steps.push(Step::new(site, operation, "v", number));
        }
        steps
    }

    const fn next_serial(&mut self) -> u32 {
        self.serial += 1;
        self.serial
    }

    /// Prefers steps that can succeed, and cells that this sequence has not met.
    fn choose(&mut self, trial: &Trial) -> Result<Step> {
        let model: &Model = trial.model()?;
        let mut best: (u64, Step) = (0, self.draw(model));
        for _ in 0..CANDIDATES {
            let step: Step = self.draw(model);
            let changes: bool = model.is_changed_by(&step);
            let is_new: bool = trial.coverage.lacks(step.operation, &model.states(&step));
            let score: u64 = 2 * u64::from(changes) + 2 * u64::from(is_new) + self.rng.between(1, 5);
            if score > best.0 {
                best = (score, step);
            }
        }
        Ok(best.1)
    }

    fn draw_operation(&mut self) -> Operation {
        let lots = Operation::ALL
            .iter()
            .flat_map(|operation| (0..operation.weight()).map(|_| *operation));
        let lots: Vec<Operation> = lots.collect();
        lots[self.rng.pick(lots.len())]
    }

    /// Its arguments mostly name something that exists.
    fn draw(&mut self, model: &Model) -> Step {
        let operation: Operation = self.draw_operation();
        let site: Site = Site::ALL[self.rng.pick(2)];
        let cluster = model.at(site);
        let mut names: Vec<Name> = match operation {
            Undelete | UndeleteAs => cluster.bin().collect(),
            Create | CreateReplicated | CreateEncrypted => VOLUMES.into(),
            _ => cluster.owners().into_keys().collect(),
        };
        // States that last only until their remedy is drawn get a second lot.
        let is_rare = |own: &crate::model::Volume| own.content != Content::Whole || own.holder != Holder::Nobody;
        names.extend(
            cluster
                .volumes
                .iter()
                .filter(|(_, own)| is_rare(own))
                .map(|(name, _)| *name),
        );
        names.extend(self.rng.chance(25).then(|| VOLUMES[self.rng.pick(3)]));
        let volume: Name = self.any(&names).unwrap_or("v");
        let number: u32 = self.any(&[0, 0, 0, 1, 2, 3, 4, 5]).unwrap_or(0);
        let mut step: Step = Step::new(site, operation, volume, number).to(VOLUMES[self.rng.pick(3)]);
        match operation {
            Write | Trim | BackUp => step.number = self.next_serial(),
            Verify | Restore | RestoreNoWait | DeleteBackup | Repair => {
                let backups: Vec<(Name, u32)> = model.backups.keys().copied().collect();
                (step.volume, step.number) = self.any(&backups).unwrap_or((volume, 0));
            }
            _ => {}
        }
        let after_ms: u64 = self.rng.between(10, KILL_AFTER_MS_MAX);
        let is_killed: bool = self.rng.chance(KILL_PERCENT) && operation.is_repeatable();
        step.kill_after_ms = is_killed.then_some(after_ms);
        step
    }
}
