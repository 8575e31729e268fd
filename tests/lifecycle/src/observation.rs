//! What a cluster shows and serves, and how that differs from a model.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use anyhow::{Result, ensure};
use cairn_tests::wait;
use serde_json::{Value, json};

use crate::finding::{Rule, Violation};
use crate::image::{BLOCK, Image, Writes};
use crate::model::{Content, Holder, Model, Volume};
use crate::setting::Setting;
use crate::step::{SNAPSHOTS, Site};
use crate::world::{World, items};

const FENCE: &str = "standby.cairn.storage";
const DIVERGED: &str = "diverged-";

struct SeenVolume {
    shown: Value,
    /// Absent while it is fenced, or its data is in a backup.
    image: Option<Image>,
}

#[derive(Default)]
struct SeenSnapshots {
    named: BTreeMap<String, Image>,
    diverged: BTreeSet<Writes>,
}

/// One cluster, once it is at rest.
pub(crate) struct Observation {
    site: Site,
    volumes: BTreeMap<String, SeenVolume>,
    /// By the name of their volume, which may be deleted.
    snapshots: BTreeMap<String, SeenSnapshots>,
    bin: Vec<String>,
    backups: Vec<String>,
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn is_filling(volume: &Value) -> bool {
    volume["origin"]["backup"] == true && volume["origin"]["whole"] == false && volume["asleep"] == false
}

/// A named client is shown by its id, and an engine by its name, which is one letter.
fn has_client(volume: &Value) -> bool {
    text(&volume["attached_to"]).len() > 1 && volume["attached_to"] != FENCE && volume["iscsi_target"].is_null()
}

fn has_writer(volume: &Value) -> bool {
    text(&volume["attached_to"]).len() == 1 && volume["iscsi_target"].is_null()
}

/// A cluster that lacks an engine does not come to rest, but its volumes have leaders, and its clients leave.
pub(crate) fn await_departures(world: &World, site: Site) -> Result<()> {
    wait::until("all clients have left", world.timeout, || {
        let listed: Value = world.ask(site, "volume list")?;
        let is_busy = |volume: &&Value| {
            volume["state"] != "deleting" && (has_writer(volume) || text(&volume["leader"]).is_empty())
        };
        let busy: Option<&Value> = items(&listed["volumes"]).find(is_busy);
        ensure!(busy.is_none(), "{}", busy.unwrap_or(&Value::Null));
        Ok(())
    })
}

/// Clients have left, clones are flattened, and replicas are where they belong.
fn is_at_rest(volume: &Value) -> bool {
    let is_flattening: bool = volume["origin"]["whole"] == false && volume["origin"]["backup"] != true;
    let is_served: bool = volume["health"] == "healthy" && volume["served_bytes"] == volume["size_bytes"];
    // A leader that was just elected shows the attachment from before the entries that it has yet to apply.
    let is_current: bool = items(&volume["replicas"]).all(|replica| replica["applied"] == replica["last"]);
    volume["state"] == "ready"
        && is_current
        && is_served
        && volume["joining"] == json!([])
        && !is_flattening
        && !has_writer(volume)
}

/// A command that was killed may have left a snapshot that is yet to be taken.
fn taken_snapshots(world: &World, site: Site) -> Result<Value> {
    wait::until("all snapshots are taken", world.timeout, || {
        let listed: Value = world.ask(site, "snapshot list")?;
        ensure!(
            items(&listed["snapshots"]).all(|own| own["state"] != "creating"),
            "{listed}"
        );
        Ok(listed)
    })
}

fn sorted(names: impl Iterator<Item = impl ToString>) -> Vec<String> {
    let mut names: Vec<String> = names.map(|name| name.to_string()).collect();
    names.sort();
    names
}

impl Observation {
    /// Fails if the cluster does not come to rest, or something cannot be read.
    pub(crate) fn take(world: &World, site: Site) -> Result<Self> {
        let listed: Value = wait::until("all volumes are at rest", world.timeout, || {
            let listed: Value = world.ask(site, "volume list")?;
            let busy: Option<&Value> = items(&listed["volumes"]).find(|volume| !is_at_rest(volume));
            ensure!(busy.is_none(), "{}", busy.unwrap_or(&Value::Null));
            Ok(listed)
        })?;
        let mut volumes: BTreeMap<String, SeenVolume> = BTreeMap::new();
        for shown in items(&listed["volumes"]) {
            let is_readable: bool = shown["attached_to"] != FENCE && shown["asleep"] == false && !is_filling(shown);
            let read = || world.read(site, text(&shown["name"]), &shown["size_bytes"]);
            let volume: SeenVolume = SeenVolume {
                shown: shown.clone(),
                image: is_readable.then(read).transpose()?,
            };
            volumes.insert(text(&shown["name"]).to_owned(), volume);
        }
        let mut snapshots: BTreeMap<String, SeenSnapshots> = volumes
            .keys()
            .map(|name| (name.clone(), SeenSnapshots::default()))
            .collect();
        for snapshot in items(&taken_snapshots(world, site)?["snapshots"]) {
            let (owner, name): (&str, &str) = (text(&snapshot["volume"]), text(&snapshot["name"]));
            if snapshot["state"] != "ready" {
                continue;
            }
            let own: &mut SeenSnapshots = snapshots.entry(owner.to_owned()).or_default();
            if SNAPSHOTS.contains(&name) || name.starts_with(DIVERGED) {
                let image: Image = world.read(site, &format!("{owner}@{name}"), &snapshot["size_bytes"])?;
                match name.starts_with(DIVERGED) {
                    true => drop(own.diverged.insert(image.written)),
                    false => drop(own.named.insert(name.to_owned(), image)),
                }
            }
        }
        let [bin, backups]: [Value; 2] = [world.ask(site, "bin list")?, world.ask(site, "backup list vault")?];
        let binned = items(&bin["entries"]).filter(|entry| entry["snapshot"].is_null());
        let backups = items(&backups["backups"]).map(|backup| text(&backup["name"]));
        Ok(Self {
            site,
            volumes,
            snapshots,
            bin: sorted(binned.map(|entry| text(&entry["volume"]))),
            backups: sorted(backups.filter(|name| name.starts_with('b'))),
        })
    }

    pub(crate) fn differences(&self, model: &Model) -> Vec<Violation> {
        let cluster = model.at(self.site);
        let mut found: Differences = Differences {
            site: self.site,
            all: Vec::new(),
        };
        let lists: [(&str, &str, Vec<String>, Vec<String>); 3] = [
            (
                "volume list",
                ".volumes[].name",
                sorted(cluster.volumes.keys()),
                sorted(self.volumes.keys()),
            ),
            (
                "bin list",
                ".entries[] | select(.snapshot == null) | .volume",
                sorted(cluster.bin()),
                self.bin.clone(),
            ),
            (
                "backup list vault",
                r#".backups[].name | select(startswith("b"))"#,
                sorted(model.backups.keys().map(|(_, number)| format!("b{number}"))),
                self.backups.clone(),
            ),
        ];
        for (words, names, expected, seen) in lists {
            found.shown(
                Rule::Inventory,
                words,
                &format!("[{names}] | sort"),
                json!(expected),
                json!(seen),
            );
        }
        for (name, volume) in &cluster.volumes {
            if let Some(seen) = self.volumes.get(*name) {
                found.of_status(name, volume, &seen.shown);
                if let Some(image) = &seen.image {
                    let probe: String = format!("content {} {name}", self.site);
                    found.compare(Rule::Content, &probe, &volume.data.image, image);
                }
            }
        }
        let owners: BTreeMap<&str, &Volume> = cluster.owners();
        let none: SeenSnapshots = SeenSnapshots::default();
        for (name, volume) in &owners {
            found.of_snapshots(
                name,
                volume,
                self.snapshots.get(*name).unwrap_or(&none),
                cluster.volumes.contains_key(name),
            );
        }
        // Even a worker's snapshot keeps the name of a deleted volume in use.
        for name in self.snapshots.keys().filter(|name| !owners.contains_key(name.as_str())) {
            let filter: String = format!("any(.snapshots[]; .volume == \"{name}\")");
            found.shown(Rule::Inventory, "snapshot list", &filter, false, true);
        }
        found.all
    }

    /// Makes the model agree where a violation lets the sequence go on.
    pub(crate) fn correct(&self, model: &mut Model) {
        for (name, volume) in &mut model.at_mut(self.site).volumes {
            if let Some(seen) = self.volumes.get(*name) {
                volume.data.settings = Setting::read_all(&seen.shown);
                volume.is_exported = !seen.shown["iscsi_target"].is_null();
            }
        }
    }
}

struct Differences {
    site: Site,
    all: Vec<Violation>,
}

impl Differences {
    /// `probe` is a command of the script that prints what was seen.
    fn compare<T: PartialEq + Display>(&mut self, rule: Rule, probe: &str, expected: &T, seen: &T) {
        if expected != seen {
            self.all.push(Violation {
                rule,
                message: format!("`{probe}` gives {seen} instead of {expected}"),
                check: format!("settle {}; expect '{expected}' \"$({probe})\"", self.site),
            });
        }
    }

    fn shown(&mut self, rule: Rule, words: &str, filter: &str, expected: impl Display, seen: impl Display) {
        let probe: String = format!("shown {} '{words}' '{filter}'", self.site);
        self.compare(rule, &probe, &expected.to_string(), &seen.to_string());
    }

    fn of_status(&mut self, name: &str, volume: &Volume, shown: &Value) {
        let words: String = format!("volume show {name}");
        let mut status = |filter: &str, expected: &dyn Display, seen: &dyn Display| {
            self.shown(Rule::Status, &words, filter, expected, seen);
        };
        status(".size_bytes", &(volume.data.image.blocks * BLOCK), &shown["size_bytes"]);
        status(
            "[.replicas[] | select(.witness | not)] | length",
            &volume.replicas,
            &items(&shown["replicas"]).filter(|own| own["witness"] != true).count(),
        );
        status(
            "[.replicas[] | select(.witness)] | length",
            &usize::from(volume.replicas == 2),
            &items(&shown["replicas"]).filter(|own| own["witness"] == true).count(),
        );
        status(
            ".encryption != null",
            &volume.data.is_encrypted,
            &!shown["encryption"].is_null(),
        );
        status(".asleep", &(volume.content == Content::Asleep), &shown["asleep"]);
        let is_expected: bool = matches!(volume.content, Content::Waking | Content::Restoring);
        status(
            ".origin.whole == false and (.asleep | not)",
            &is_expected,
            &is_filling(shown),
        );
        let filter: String = format!(".attached_to == \"{FENCE}\"");
        status(
            &filter,
            &(volume.holder == Holder::Fence),
            &(shown["attached_to"] == FENCE),
        );
        status(
            ".attached_to | length == 36",
            &(volume.holder == Holder::Client),
            &has_client(shown),
        );
        let is_exported: bool = !shown["iscsi_target"].is_null();
        self.shown(
            Rule::Export,
            &words,
            ".iscsi_target != null",
            volume.is_exported,
            is_exported,
        );
        let seen = Setting::read_all(shown);
        for setting in Setting::ALL {
            let [expected, seen]: [&str; 2] =
                [&volume.data.settings, &seen].map(|all| all.get(&setting).map_or("null", String::as_str));
            let filter: String = format!("{} // null", setting.describe().0.replace('/', "."));
            self.shown(Rule::Settings, &words, &filter, expected, seen);
        }
    }

    fn of_snapshots(&mut self, name: &str, volume: &Volume, seen: &SeenSnapshots, is_live: bool) {
        let site: Site = self.site;
        let words: String = format!("snapshot list {name}");
        self.shown(
            Rule::Inventory,
            &words,
            r#"[.snapshots[].name | select(test("^s[0-9]$"))] | sort"#,
            json!(sorted(volume.snapshots.keys())),
            json!(sorted(seen.named.keys())),
        );
        for (snapshot, expected) in &volume.snapshots {
            if let Some(image) = seen.named.get(*snapshot) {
                self.compare(
                    Rule::Content,
                    &format!("content {site} {name}@{snapshot}"),
                    expected,
                    image,
                );
            }
        }
        for missing in volume.diverged.difference(&seen.diverged).filter(|_| is_live) {
            let missing: Image = Image {
                blocks: volume.data.image.blocks,
                written: missing.clone(),
            };
            let names: String = format!("shown {site} '{words}' '.snapshots[].name' | grep -o '{DIVERGED}[^\"]*'");
            let probe: String =
                format!("for s in $({names}); do content {site} {name}@$s; echo; done | grep -xm1 '{missing}'");
            self.compare(Rule::Content, &probe, &missing.to_string(), &"nothing".to_owned());
        }
    }
}
