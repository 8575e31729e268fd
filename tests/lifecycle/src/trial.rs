//! Takes steps on the real clusters, and keeps the models that agree with all that was seen.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cairn_tests::Binaries;

use crate::absences;
use crate::coverage::Coverage;
use crate::finding::{Finding, Rule, Violation};
use crate::image::{Image, SECRET};
use crate::model::{Content, Holder, Model, State};
use crate::observation::{self, Observation};
use crate::step::{Absence, Name, Operation, SNAPSHOTS, Site, Step, VOLUMES};
use crate::world::{Outcome, World, items};

/// Of the east, unless the sequence has absences.
pub(crate) const ENGINES: usize = 4;
/// A request that needs the backup or a round waits for a worker, and none runs.
const FILLING_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// One sequence on fresh clusters.
pub(crate) struct Trial {
    pub(crate) world: World,
    /// Never empty.
    models: BTreeSet<Model>,
    /// The states that the last step has met.
    states: BTreeSet<State>,
    /// Whether steps are left out whose outcome depends on timing.
    pub(crate) is_steady: bool,
    pub(crate) steps: Vec<Step>,
    pub(crate) findings: Vec<Finding>,
    pub(crate) coverage: Coverage,
}

fn after(models: &BTreeSet<Model>, step: &Step) -> BTreeSet<Model> {
    models.iter().flat_map(|model| model.after(step)).collect()
}

impl Trial {
    /// `timeout` bounds each command, and the time for which a promised step is repeated.
    pub(crate) fn start(binaries: &Binaries, engines: usize, timeout: Duration) -> Result<Self> {
        Ok(Self {
            world: World::start(binaries, engines, timeout)?,
            models: [Model::default()].into(),
            states: BTreeSet::new(),
            is_steady: false,
            steps: Vec::new(),
            findings: Vec::new(),
            coverage: Coverage::default(),
        })
    }

    /// Takes all steps, unless a finding ends the sequence.
    pub(crate) fn replay(binaries: &Binaries, timeout: Duration, steps: &[Step]) -> Result<Self> {
        let has_absence: bool = steps.iter().any(|step| step.absence.is_some());
        let mut trial: Self = Self::start(binaries, if has_absence { absences::ENGINES } else { ENGINES }, timeout)?;
        steps.iter().try_for_each(|step| trial.take(*step))?;
        trial.search_plaintext()?;
        Ok(trial)
    }

    /// One of those that are possible.
    pub(crate) fn model(&self) -> Result<&Model> {
        self.models.first().context("no model is left")
    }

    pub(crate) fn is_over(&self) -> bool {
        self.findings.iter().any(Finding::ends_sequence)
    }

    /// Nothing is promised while an engine is absent.
    fn is_promised(&self, step: &Step) -> bool {
        !self.world.has_absent() && self.models.iter().all(|model| model.promises(step))
    }

    pub(crate) fn take_if_it_changes(&mut self, step: Step) -> Result<()> {
        match self.model()?.is_changed_by(&step) {
            true => self.take(step),
            false => Ok(()),
        }
    }

    pub(crate) fn take(&mut self, mut step: Step) -> Result<()> {
        let is_left_out =
            |model: &Model| model.waits_for_lease(&step) || (self.is_steady && model.depends_on_timing(&step));
        if self.is_over() || self.models.iter().any(is_left_out) {
            return Ok(());
        }
        self.steps.push(step);
        self.states = self.model()?.states(&step);
        let asked: Operation = step.operation;
        // A round with nothing to download ends like any other.
        if asked == Operation::StalledRound && self.models.iter().any(|model| model.after(&step).is_empty()) {
            step.operation = Operation::Round;
        }
        let is_promised: bool = self.is_promised(&step);
        let (outcome, may_be_done): (Outcome, bool) = self.repeat(&step, is_promised)?;
        self.coverage.add(asked, &self.states, outcome == Outcome::Done);
        let mut before: BTreeSet<Model> = self.models.clone();
        if may_be_done {
            // A promised step may be refused only because it was done.
            before.retain(|_| !is_promised || outcome == Outcome::Done);
            before.extend(after(&self.models, &step));
        }
        let next: BTreeSet<Model> = match &outcome {
            Outcome::Done => after(&before, &step),
            Outcome::Unknown(_) if !matches!(step.operation, Operation::Write | Operation::Trim) => BTreeSet::new(),
            Outcome::Refused(_) if !may_be_done => before,
            // A refusal may follow an attempt that was interrupted.
            Outcome::Refused(_) | Outcome::Failed(_) | Outcome::Unknown(_) => {
                before.iter().flat_map(|model| model.after_failure(&step)).collect()
            }
        };
        match (&outcome, next.is_empty()) {
            (Outcome::Done, true) => self.report(Rule::Accepted, "it has succeeded", "[ $status != 0 ]"),
            (Outcome::Unknown(said), true) => self.report(Rule::Stuck, said, "[ $status != 5 ]"),
            (Outcome::Refused(said) | Outcome::Failed(said) | Outcome::Unknown(said), _)
                if is_promised && !may_be_done =>
            {
                self.report(Rule::Refused, said, "[ $status = 0 ]");
            }
            _ => {}
        }
        if next.is_empty() {
            return Ok(());
        }
        self.models = next;
        if self.world.has_absent() {
            return observation::await_departures(&self.world, step.site);
        }
        self.observe(step.site);
        self.check_diagnosis(&step)
    }

    /// Repeats a step whose outcome is unknown, and with `insists` one that is refused. Also returns whether an attempt that did not
    /// end in success may have had its effect.
    fn repeat(&mut self, step: &Step, insists: bool) -> Result<(Outcome, bool)> {
        let mut may_be_done: bool = false;
        if let Some(after_ms) = step.kill_after_ms {
            let words: String = self.words(step)?;
            self.world.interrupt(step.site, &words, after_ms)?;
            may_be_done = true;
        }
        let (begun, mut refusals): (Instant, u32) = (Instant::now(), 0);
        let mut has_failed: bool = false;
        loop {
            let outcome: Outcome = match self.attempt(step)? {
                // What an earlier attempt has changed stays.
                Outcome::Refused(said) if has_failed => Outcome::Failed(said),
                outcome => outcome,
            };
            has_failed |= matches!(outcome, Outcome::Failed(_));
            let again: bool = match outcome {
                Outcome::Done => false,
                // After an interruption the refusal may be for having succeeded, so it is not awaited for long.
                Outcome::Refused(_) | Outcome::Failed(_) => insists && (!may_be_done || refusals < 15),
                Outcome::Unknown(_) => step.operation.is_repeatable(),
            };
            may_be_done |= matches!(outcome, Outcome::Unknown(_));
            if !again || begun.elapsed() > self.world.timeout {
                return Ok((outcome, may_be_done));
            }
            refusals += 1;
            thread::sleep(RETRY_PAUSE);
        }
    }

    fn words(&self, step: &Step) -> Result<String> {
        let mut words: String = step.words();
        if step.operation == Operation::Move {
            words = words.replace("{node}", &self.world.node_of(step)?);
        }
        // The absent engine cannot drop its replica.
        if words.starts_with("volume delete") && self.world.has_absent() {
            words += " --no-wait";
        }
        let copied: String = self.model()?.at(step.site).copied().join(" ");
        Ok(words.replace("{copied}", if copied.is_empty() { step.volume } else { &copied }))
    }

    fn attempt(&mut self, step: &Step) -> Result<Outcome> {
        let words: String = self.words(step)?;
        Ok(match step.operation {
            _ if let Some(Absence::Begins(engine)) = step.absence => {
                self.world.leave(engine).map(|()| Outcome::Done)?
            }
            Operation::Write if step.absence.is_some() => self.world.return_to_write(step)?,
            _ if step.absence.is_some() => self.return_to_read()?,
            Operation::Write | Operation::Trim => {
                let volume = self.model()?.volume(step);
                let is_secret: bool = volume.is_some_and(|own| own.data.is_encrypted);
                // A takeover from the named client must end within its step.
                let is_awaited: bool =
                    volume.is_none_or(|own| own.content == Content::Whole || own.holder == Holder::Client);
                let timeout: Duration = if is_awaited {
                    self.world.timeout
                } else {
                    FILLING_TIMEOUT
                };
                self.world.write(step, is_secret, timeout)
            }
            Operation::FillLabels => self.world.fill_labels(step.site, step.volume),
            Operation::Restart => self.world.restart(step.site)?,
            Operation::Salvage => self.world.salvage(step)?,
            Operation::Release => self.release(step.site, &words)?,
            Operation::Drain => self.world.drain(step)?,
            Operation::Scrub => self.world.scrub(step)?,
            Operation::Serve => self.world.serve(step)?,
            Operation::StalledRound => self.world.stall(step)?,
            Operation::RemoveTarget => self.world.replace_target(step)?,
            Operation::DeleteKeep => self.world.delete_keeping_snapshots(step, &words)?,
            _ if self.model()?.waits_for_round(step) => self.run_briefly(step.site, &words),
            Operation::DiskExport => self.export_disk(step)?,
            Operation::Revert if step.kill_after_ms.is_none() => self.revert(step, &words),
            _ => self.world.run(step.site, &words),
        })
    }

    /// The returning engine may refuse a name. What it serves must be what the name means now.
    fn return_to_read(&mut self) -> Result<Outcome> {
        // A reader would wake these.
        let is_whole = |name: &Name| {
            let mut volumes = self
                .models
                .iter()
                .filter_map(|model| model.at(Site::East).volumes.get(name));
            volumes.all(|volume| volume.content == Content::Whole)
        };
        let volumes = VOLUMES.into_iter().filter(is_whole).map(|volume| (volume, None));
        let snapshots = VOLUMES
            .into_iter()
            .flat_map(|volume| SNAPSHOTS.map(|snapshot| (volume, Some(snapshot))));
        let names: Vec<(Name, Option<Name>)> = volumes.chain(snapshots).collect();
        let export = |(volume, snapshot): &(Name, Option<Name>)| {
            snapshot.map_or_else(|| (*volume).to_owned(), |snapshot| format!("{volume}@{snapshot}"))
        };
        let exports: Vec<String> = names.iter().map(export).collect();
        let served: Vec<Option<Image>> = self.world.return_to_read(&exports)?;
        for (((volume, snapshot), export), image) in names.into_iter().zip(exports).zip(served) {
            let meant = |model: &Model| -> Option<Image> {
                let cluster = model.at(Site::East);
                match snapshot {
                    None => Some(cluster.volumes.get(volume)?.data.image.clone()),
                    Some(snapshot) => cluster.owners().get(volume)?.snapshots.get(snapshot).cloned(),
                }
            };
            let expected: Vec<Image> = self.models.iter().filter_map(meant).collect();
            if let Some(image) = image.filter(|image| !expected.contains(image)) {
                let right: String = expected
                    .first()
                    .map_or_else(|| "a refusal".to_owned(), Image::to_string);
                self.report(
                    Rule::Content,
                    &format!("the returning engine serves {export} as {image} instead of {right}"),
                    &format!("[ ! -e 'first.{export}' ] || expect '{right}' \"$(describe 'first.{export}')\""),
                );
            }
        }
        Ok(Outcome::Done)
    }

    /// Follows the remedy for volumes that have different rounds.
    fn release(&mut self, site: Site, words: &str) -> Result<Outcome> {
        let (together, names): (Outcome, Vec<Name>) = (self.world.run(site, words), self.model()?.at(site).copied());
        if together == Outcome::Done || names.len() < 2 {
            return Ok(together);
        }
        let mut each = names
            .iter()
            .map(|name| self.world.run(site, &format!("copy release {name} --yes")));
        Ok(each.find(|outcome| *outcome != Outcome::Done).unwrap_or(Outcome::Done))
    }

    /// For a command that waits in vain, so that its timeout is its refusal.
    fn run_briefly(&mut self, site: Site, words: &str) -> Outcome {
        let usual: Duration = std::mem::replace(&mut self.world.timeout, FILLING_TIMEOUT);
        let outcome: Outcome = self.world.run(site, words);
        self.world.timeout = usual;
        match outcome {
            Outcome::Unknown(said) => Outcome::Refused(said),
            outcome => outcome,
        }
    }

    /// A dry run is for the time before the client is stopped. It has to know every other obstacle.
    fn revert(&mut self, step: &Step, words: &str) -> Outcome {
        let dry: String = format!("volume revert {} --to {} --dry-run", step.volume, step.snapshot());
        let dry: Outcome = self.world.run(step.site, &dry);
        self.world.script.push("dry=$status".to_owned());
        let outcome: Outcome = self.world.run(step.site, words);
        let is_in_use: bool = self.states.contains(&State::Attached) || self.states.contains(&State::Exported);
        // Such a step is repeated, and a lasting refusal is a finding of its own.
        let is_promised: bool = self.is_promised(step);
        // The dry run is not told the name of the undo snapshot.
        let is_name_taken: bool = self
            .models
            .iter()
            .filter_map(|model| model.volume(step))
            .any(|own| own.snapshots.contains_key(step.undo()));
        if let (Outcome::Done, Outcome::Refused(said), false) =
            (dry, &outcome, is_in_use || is_name_taken || is_promised)
        {
            self.report(Rule::DryRun, said, "[ $dry != 0 ] || [ $status = 0 ]");
        }
        outcome
    }

    fn export_disk(&mut self, step: &Step) -> Result<Outcome> {
        let (outcome, image): (Outcome, Option<Image>) = self.world.export_disk(step)?;
        let volumes = self.models.iter().filter_map(|model| model.volume(step));
        let expected: Vec<Image> = volumes.map(|volume| volume.data.image.clone()).collect();
        if let Some((image, first)) = image.filter(|image| !expected.contains(image)).zip(expected.first()) {
            let check: String = format!("[ $status != 0 ] || expect '{first}' \"$(describe exported)\"");
            self.report(
                Rule::Content,
                &format!("the export has {image} instead of {first}"),
                &check,
            );
        }
        Ok(outcome)
    }

    /// Keeps the models that agree with the cluster. If none does, the closest one says what is wrong.
    fn observe(&mut self, site: Site) {
        let seen: Observation = match Observation::take(&self.world, site) {
            Ok(seen) => seen,
            Err(error) => {
                return self.report(
                    Rule::Stuck,
                    &format!("{error:#}"),
                    &format!("settle {site}; is_settled {site}"),
                );
            }
        };
        let distance = |found: &[Violation]| (found.iter().filter(|own| !own.rule.lets_go_on()).count(), found.len());
        let mut judged: Vec<(Model, Vec<Violation>)> = Vec::new();
        for model in std::mem::take(&mut self.models) {
            let found: Vec<Violation> = seen.differences(&model);
            judged.push((model, found));
        }
        judged.sort_by_key(|(_, found)| distance(found));
        let closest: Vec<Violation> = judged.first().map(|(_, found)| found.clone()).unwrap_or_default();
        for (mut model, _) in judged
            .into_iter()
            .filter(|(_, found)| distance(found) == distance(&closest))
        {
            seen.correct(&mut model);
            self.models.insert(model);
        }
        let mut rules: BTreeSet<Rule> = BTreeSet::new();
        for Violation { rule, message, check } in closest.iter().filter(|own| rules.insert(own.rule)) {
            self.report(*rule, message, check);
        }
    }

    /// An exhausted quota raises an alert, so `cairn status` must have a problem.
    fn check_diagnosis(&mut self, step: &Step) -> Result<()> {
        let cluster = self.model()?.at(step.site);
        if step.operation == Operation::SetQuota
            && cluster.volumes.values().any(|volume| cluster.limits(volume))
            && items(&self.world.ask(step.site, "status")?["problems"]).all(|own| own["id"] != "QuotaNearlyUsed")
        {
            let filter: &str = r#"any(.problems[]; .id == "QuotaNearlyUsed")"#;
            let check: String = format!("expect true \"$(shown {} status '{filter}')\"", step.site);
            self.report(
                Rule::Diagnosis,
                "a tenant is over its quota, and status does not say so",
                &check,
            );
        }
        Ok(())
    }

    pub(crate) fn search_plaintext(&mut self) -> Result<()> {
        if self.world.has_plaintext()? {
            let check: String = format!("! grep -rlF {SECRET} ./*.disk ./*.d vault");
            self.report(Rule::Plaintext, "an encrypted volume's data is on a disk", &check);
        }
        Ok(())
    }

    pub(crate) fn report(&mut self, rule: Rule, message: &str, check: &str) {
        self.findings.extend(self.steps.last().map(|step| Finding {
            violation: Violation {
                rule,
                message: message.to_owned(),
                check: check.to_owned(),
            },
            operation: step.operation,
            states: self.states.clone(),
            steps: self.steps.len(),
            script: self.world.script.clone(),
        }));
    }
}
