//! The steps that take more than one command.

use std::fs;
use std::path::PathBuf;
use std::process::Child;

use anyhow::{Result, ensure};
use cairn_tests::{Tool, wait};
use nix::sys::stat::Mode;
use serde_json::Value;

use super::{Outcome, TIMEOUT, World, items};
use crate::image::Image;
use crate::observation::{is_filling, text};
use crate::step::{Name, SNAPSHOTS, Site, Step};

impl World {
    /// Takes the volume's quorum away first, if the meta group can keep its own. The other replicas return afterwards.
    pub(crate) fn salvage(&mut self, step: &Step) -> Result<Outcome> {
        let (site, volume): (Site, Name) = (step.site, step.volume);
        let status: Value = self.ask(site, "cluster status")?;
        let is_member =
            |name: &String| items(&status["nodes"]).any(|node| node["name"] == **name && node["meta_member"] == true);
        let mut nodes: Vec<String> = self.nodes_of(site, volume)?;
        nodes.sort_by_key(is_member);
        if nodes.len() != 3 || is_member(&nodes[0]) {
            return Ok(self.run(site, &step.words()));
        }
        wait::until("all replicas are level", TIMEOUT, || {
            let shown: Value = self.ask(site, &format!("volume show {volume}"))?;
            ensure!(
                items(&shown["replicas"]).all(|own| own["applied"] == shown["replicas"][0]["last"]),
                "{shown}"
            );
            Ok(())
        })?;
        let mut killed: String = String::new();
        for (index, engine) in self.clusters[site as usize].engines.iter_mut().enumerate() {
            if nodes[..2].contains(&engine.config.name) {
                killed += &format!(" {index}");
                engine.kill()?;
            }
        }
        self.script.push(format!("stop{killed}; sleep 10"));
        let salvaged: Result<()> = wait::until("it is salvaged", self.timeout, || {
            let outcome: Outcome = self.run(site, &step.words());
            ensure!(outcome == Outcome::Done, "{outcome:?}");
            Ok(())
        });
        self.script.push(format!("start{killed}; settle {site}"));
        self.start_engines(site)?;
        wait::until("it has three replicas again", TIMEOUT, || {
            ensure!(self.nodes_of(site, volume)?.len() == 3, "it has not");
            Ok(())
        })?;
        Ok(salvaged.map_or_else(|error| Outcome::Refused(error.to_string()), |()| Outcome::Done))
    }

    /// The script numbers the engines of both sites in one sequence.
    fn number_of(&self, site: Site, engine: usize) -> usize {
        engine + site as usize * self.at(Site::East).engines.len()
    }

    /// Exports a volume from the disk of an engine that is down meanwhile.
    pub(crate) fn export_disk(&mut self, step: &Step) -> Result<(Outcome, Option<Image>)> {
        let (site, engine): (Site, usize) = (step.site, self.engine_of(step)?);
        let words = |disk: &str, keys: &str| {
            let words: String = step.words().replace("{file}", "exported");
            words
                .replace("{device}", &format!("{disk}.disk"))
                .replace("{keys}", keys)
        };
        let (number, node): (String, String) = (
            self.number_of(site, engine).to_string(),
            self.at(site).engines[engine].config.name.clone(),
        );
        self.script.push(format!(
            "stop {number}; at {site} {}; start {number}; settle {site}",
            words(&number, "keys")
        ));
        self.clusters[site as usize].engines[engine].kill()?;
        let outcome: Outcome = Outcome::of(self.cairn(site, &words(&node, "master-keys")).run());
        self.start_engines(site)?;
        let read = || fs::read(self.at(site).dir().join("exported"));
        let bytes: Option<Vec<u8>> = (outcome == Outcome::Done).then(read).transpose()?;
        Ok((outcome, bytes.as_deref().map(Image::parse)))
    }

    pub(crate) fn scrub(&mut self, step: &Step) -> Result<Outcome> {
        let (site, engine): (Site, usize) = (step.site, self.engine_of(step)?);
        let node: &str = &self.at(site).engines[engine].config.name;
        let disk: String = format!("{node}:$work/{}.disk", self.number_of(site, engine));
        self.script
            .push(format!("at {site} {}", step.words().replace("{disk}", &disk)));
        let words: String = step.words().replace("{disk}", &self.at(site).disk_id(engine)?);
        Ok(Outcome::of(self.cairn(site, &words).run()))
    }

    /// Drains or retires a node, and returns it. The only node of a cluster would wait in vain for an approval.
    pub(crate) fn drain(&mut self, step: &Step) -> Result<Outcome> {
        let (site, node): (Site, String) = (step.site, self.node_of(step)?);
        let flag: &str = if site == Site::West { " --no-wait" } else { "" };
        let outcome: Outcome = self.run(site, &(step.words().replace("{node}", &node) + flag));
        self.run_aside(site, &format!("node return {node}"))?;
        Ok(outcome)
    }

    /// A command that must succeed, and does not count as the step's status.
    fn run_aside(&mut self, site: Site, words: &str) -> Result<()> {
        self.script.push(format!("quiet {site} {words}"));
        self.cairn(site, words).ok().map(drop)
    }

    /// Removes the target, and adds it again.
    pub(crate) fn replace_target(&mut self, step: &Step) -> Result<Outcome> {
        let outcome: Outcome = self.run(step.site, &step.words());
        if outcome == Outcome::Done {
            self.script.push(format!("add_target {}", step.site));
            self.add_target(step.site)?;
        }
        Ok(outcome)
    }

    /// Keeps only the user's snapshots, as the CSI driver does.
    pub(crate) fn delete_keeping_snapshots(&mut self, step: &Step, words: &str) -> Result<Outcome> {
        let outcome: Outcome = self.run(step.site, words);
        if self.nodes_of(step.site, step.volume)?.is_empty() {
            let listed: Value = self.ask(step.site, "snapshot list")?;
            self.script.push(format!("delete_others {} {}", step.site, step.volume));
            let own = items(&listed["snapshots"]).filter(|own| own["volume"] == step.volume);
            for name in own
                .map(|own| text(&own["name"]))
                .filter(|name| !SNAPSHOTS.contains(name))
            {
                self.cairn(step.site, &format!("snapshot delete {}@{name} --now", step.volume))
                    .run()?;
            }
        }
        Ok(outcome)
    }

    /// Runs a command until a condition holds, and then kills it.
    fn run_until<T>(&self, step: &Step, what: &str, probe: impl FnMut() -> Result<T>) -> Result<Outcome> {
        let mut command: Child = self.cairn(step.site, &step.words()).start()?;
        let reached: Result<T> = wait::until(what, self.timeout, probe);
        command.kill().and_then(|()| command.wait())?;
        Ok(reached.map_or_else(|error| Outcome::Refused(format!("{error:#}")), |_| Outcome::Done))
    }

    /// Lets a worker fill all volumes that wake or are being restored.
    pub(crate) fn serve(&mut self, step: &Step) -> Result<Outcome> {
        self.script.push(format!("briefly 10 {} {}", step.site, step.words()));
        self.run_until(step, "all volumes are restored", || {
            let listed: Value = self.ask(step.site, "volume list")?;
            ensure!(!items(&listed["volumes"]).any(is_filling), "{listed}");
            Ok(())
        })
    }

    /// Kills a worker once it has begun to rewrite a volume. It cannot finish: every pack is a pipe meanwhile, whose reader blocks.
    pub(crate) fn stall(&mut self, step: &Step) -> Result<Outcome> {
        self.script.push(format!("stall {} {}", step.site, step.words()));
        let found: Tool = Tool::new("find").arg(self.vault().join("packs")).args(["-type", "f"]);
        let packs: Vec<PathBuf> = found.ok()?.stdout.lines().map(PathBuf::from).collect();
        let aside = |index: usize| self.vault().with_extension(index.to_string());
        for (index, pack) in packs.iter().enumerate() {
            fs::rename(pack, aside(index))?;
            nix::unistd::mkfifo(pack, Mode::S_IRWXU)?;
        }
        // A worker soon deletes the snapshot by which it begins, but the audit log keeps the name.
        let partial = || -> Result<Vec<String>> {
            let log: String = self.ask(step.site, "audit --all")?.to_string();
            Ok(log
                .split(['"', '\\'])
                .filter(|word| word.ends_with(".partial"))
                .map(str::to_owned)
                .collect())
        };
        let before: Vec<String> = partial()?;
        let outcome: Outcome = self.run_until(step, "the round has begun", || {
            ensure!(
                partial()?.iter().any(|name| !before.contains(name)),
                "it has no new partial snapshot"
            );
            Ok(())
        })?;
        for (index, pack) in packs.iter().enumerate() {
            fs::rename(aside(index), pack)?;
        }
        Ok(outcome)
    }
}
