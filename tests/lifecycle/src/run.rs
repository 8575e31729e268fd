//! Runs the seeds, and reports what they have found and covered.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_support::{product, target_dir};
use cairn_tests::Binaries;
use clap::Args;

use crate::coverage::Coverage;
use crate::examples::{self, EXAMPLES};
use crate::finding::{Finding, Rule};
use crate::shrink::shrink;
use crate::step::{Operation, Step};
use crate::trial::{self, Trial};
use crate::{absences, mutants, sequence};

/// While shrinking, a timeout only costs a longer script.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(5);

/// What `cargo xtask lifecycle` takes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cargo xtask lifecycle --seeds 200 --start 1000\n  cargo xtask lifecycle --start 41 --seeds 1"
)]
pub(crate) struct Options {
    /// How many sequences to run, each on fresh clusters.
    #[arg(long, default_value_t = 10)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    start: u64,
    /// Random steps in each, between its opening and its ending.
    #[arg(long, default_value_t = 25)]
    steps: usize,
    /// How many sequences run at once.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Leave out the steps whose outcome depends on timing, such as kills in the middle of a command.
    #[arg(long)]
    steady: bool,
    /// Run only the part of each seed in which an engine of three misses changes, and returns first.
    #[arg(long)]
    absences: bool,
    /// First replay the fixed examples.
    #[arg(long)]
    examples: bool,
    /// Build the programs with seeded mistakes, and try the seeds on each until one catches it. With --examples, a short sequence
    /// that was written for the mistake comes first.
    #[arg(long)]
    mutants: bool,
    /// With --mutants, try only the mistake of this name.
    #[arg(long, value_name = "NAME", requires = "mutants")]
    mistake: Option<String>,
    /// How many shorter sequences to try for each new kind of finding.
    #[arg(long, value_name = "RUNS", default_value_t = 40)]
    shrink: usize,
    /// After so many seconds a command counts as stuck, and a promised step as refused.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
}

impl Options {
    const fn seeds(&self) -> Range<u64> {
        self.start..self.start.saturating_add(self.seeds)
    }
}

/// What is left of a trial when its clusters are gone.
struct Ended {
    seed: u64,
    steps: Vec<Step>,
    findings: Vec<Finding>,
    coverage: Coverage,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let binaries: Binaries = product::build_development()?;
    if options.mutants {
        return catch_mutants(&binaries, options);
    }
    if options.examples {
        check_examples(&binaries, Duration::from_secs(options.timeout))?;
    }
    let mut coverage: Coverage = Coverage::default();
    let mut new: BTreeMap<(Rule, Operation), (Finding, Vec<Step>)> = BTreeMap::new();
    for ended in run_seeds(&binaries, options)? {
        coverage.merge(&ended.coverage);
        for finding in ended.findings {
            if new
                .get(&finding.kind())
                .is_none_or(|(own, _)| own.steps > finding.steps)
            {
                new.insert(finding.kind(), (finding.clone(), ended.steps[..finding.steps].to_vec()));
            }
        }
    }
    println!();
    coverage.print();
    for (finding, steps) in new.values() {
        write_script(&binaries, finding.clone(), steps.clone(), options.shrink)?;
    }
    ensure!(new.is_empty(), "new kinds of findings: {}", new.len());
    let refused: Vec<Operation> = coverage.always_refused();
    ensure!(refused.is_empty(), "these have never succeeded: {refused:?}");
    Ok(())
}

fn check_examples(binaries: &Binaries, timeout: Duration) -> Result<()> {
    for (what, example) in EXAMPLES {
        let findings: Vec<Finding> = Trial::replay(binaries, timeout, &examples::steps(example))?.findings;
        findings.iter().for_each(|finding| println!("{finding}"));
        ensure!(findings.is_empty(), "it does not hold that {what}");
        println!("holds: {what}");
    }
    Ok(())
}

/// A finding counts only if the right programs pass the same steps.
fn catch_mutants(right: &Binaries, options: &Options) -> Result<()> {
    let catch = |(name, wrong, known): mutants::Built| -> Result<Option<&str>> {
        for seed in options
            .examples
            .then_some(None)
            .into_iter()
            .chain(options.seeds().map(Some))
        {
            let (by, trial): (String, Trial) = match seed {
                None => (
                    "its example".to_owned(),
                    Trial::replay(&wrong, Duration::from_secs(options.timeout), &known)?,
                ),
                Some(seed) => (format!("seed {seed}"), try_seed(&wrong, options, seed)?),
            };
            if let Some(finding) = trial.findings.first()
                && Trial::replay(right, trial.world.timeout, &trial.steps[..finding.steps])?
                    .findings
                    .is_empty()
            {
                println!("{name} is caught by {by}: {finding}");
                return Ok(None);
            }
        }
        Ok(Some(name))
    };
    let results: Vec<Option<&str>> = in_parallel(
        options.jobs,
        mutants::build(options.mistake.as_deref())?.into_iter(),
        catch,
    )?;
    let missed: Vec<&str> = results.iter().flatten().copied().collect();
    println!(
        "seeded mistakes caught: {} of {}",
        results.len() - missed.len(),
        results.len()
    );
    ensure!(missed.is_empty(), "not caught: {}", missed.join(", "));
    Ok(())
}

fn run_seeds(binaries: &Binaries, options: &Options) -> Result<Vec<Ended>> {
    let mut all: Vec<Ended> = in_parallel(options.jobs, options.seeds(), |seed| run_seed(binaries, options, seed))?;
    all.sort_by_key(|ended| ended.seed);
    Ok(all)
}

fn in_parallel<T, R: Send>(
    jobs: u8,
    inputs: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let (inputs, work) = (&Mutex::new(inputs), &work);
    let (sender, results) = mpsc::channel::<Result<R>>();
    thread::scope(|scope| {
        for _ in 0..jobs {
            let sender: Sender<Result<R>> = sender.clone();
            scope.spawn(move || {
                let next = || inputs.lock().ok()?.next();
                // After an error nobody receives any more.
                std::iter::from_fn(next).try_for_each(|input| sender.send(work(input)).ok())
            });
        }
        drop(sender);
        results.into_iter().collect()
    })
}

/// A seed has two sequences, each on clusters of its own. Returns the first if that has findings, and else the last.
fn try_seed(binaries: &Binaries, options: &Options, seed: u64) -> Result<Trial> {
    let attempt = |engines: usize, sequence: &dyn Fn(&mut Trial) -> Result<()>| -> Result<Trial> {
        let mut trial: Trial = Trial::start(binaries, engines, Duration::from_secs(options.timeout))?;
        trial.is_steady = options.steady;
        // Such as an engine that does not start again. The other seeds go on.
        if let Err(error) = sequence(&mut trial) {
            trial.report(Rule::Stuck, &format!("{error:#}"), "is_settled east && is_settled west");
        }
        Ok(trial)
    };
    let first: Trial = attempt(absences::ENGINES, &|trial| absences::run(trial, seed))?;
    if options.absences || !first.findings.is_empty() {
        return Ok(first);
    }
    drop(first);
    attempt(trial::ENGINES, &|trial| sequence::run(trial, seed, options.steps))
}

fn run_seed(binaries: &Binaries, options: &Options, seed: u64) -> Result<Ended> {
    let mut trial: Trial = try_seed(binaries, options, seed).with_context(|| format!("seed {seed}"))?;
    let new: Vec<String> = trial.findings.iter().map(|own| format!("\n    {own}")).collect();
    let files: String = match new.is_empty() {
        true => String::new(),
        false => format!("\n    the files are in {}", trial.world.keep_files()?),
    };
    println!("seed {seed}: {} steps{}{files}", trial.steps.len(), new.concat());
    Ok(Ended {
        seed,
        steps: trial.steps,
        findings: trial.findings,
        coverage: trial.coverage,
    })
}

fn write_script(binaries: &Binaries, mut finding: Finding, steps: Vec<Step>, runs: usize) -> Result<()> {
    let (rule, operation): (Rule, Operation) = finding.kind();
    shrink(steps, runs, |fewer| {
        let findings: Vec<Finding> = Trial::replay(binaries, SHRINK_TIMEOUT, fewer)?.findings;
        let again: Option<Finding> = findings.into_iter().find(|own| own.kind() == (rule, operation));
        Ok(again.map(|again| finding = again).is_some())
    })?;
    let dir: PathBuf = target_dir().join("lifecycle");
    let path: PathBuf = dir.join(format!("{rule:?}-{operation:?}.sh").to_lowercase());
    fs::create_dir_all(&dir)?;
    fs::write(&path, finding.to_shell())?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    println!(
        "\n{finding}\n    {}\nthe script is {}",
        finding.script.join("\n    "),
        path.display()
    );
    Ok(())
}
