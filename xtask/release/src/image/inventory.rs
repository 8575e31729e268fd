//! Whose work an image holds: each package with its version, its licence, and the text that its licence asks to be kept with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cairn_support::hex;
use cairn_tests::Tool;
use serde_json::{Value, json};

use super::System;
use crate::oci::Layer;
use sha2::{Digest as _, Sha256};

/// What files with licences and notices are called, in capitals.
const TEXTS: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "NOTICE", "COPYRIGHT"];

/// The packages, each once.
#[derive(Debug, Default)]
pub struct Inventory {
    packages: BTreeMap<(From, String, String), Package>,
}

/// Where a package comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum From {
    Debian,
    Go,
    Rust,
}

#[derive(Debug, Default)]
struct Package {
    licence: String,
    texts: Vec<PathBuf>,
}

impl Inventory {
    fn add(&mut self, from: From, name: &str, version: &str, licence: &str, texts: Vec<PathBuf>) {
        let (key, licence) = ((from, name.to_owned(), version.to_owned()), licence.to_owned());
        self.packages.insert(key, Package { licence, texts });
    }

    /// Adds the Debian packages that these files belong to.
    pub(super) fn add_debian(&mut self, system: &System, files: &[PathBuf]) -> Result<()> {
        for name in owners(system, files)? {
            let version = system
                .dpkg_query()
                .args(["--show", "--showformat=${Version}", &name])
                .ok()?
                .stdout;
            let name = name.split(':').next().unwrap_or_default().to_owned();
            let text = system.file("usr/share/doc").join(&name).join("copyright");
            let licence = debian_licences(&fs::read_to_string(&text).with_context(|| text.display().to_string())?);
            self.add(From::Debian, &name, &version, &licence, vec![text]);
        }
        Ok(())
    }

    /// Adds the Go modules that a program was built from, as it says itself.
    pub(super) fn add_go(&mut self, program: &Path) -> Result<()> {
        let told = Tool::new("go").args(["version", "-m"]).arg(program).ok()?.stdout;
        let modules = go_modules(&told);
        ensure!(
            !modules.is_empty(),
            "{} does not say what it is made of",
            program.display()
        );
        let runtime: &str = told
            .lines()
            .next()
            .and_then(|line| line.rsplit_once(" go"))
            .map_or("", |(_, version)| version);
        let texts: Vec<PathBuf> = texts_in(Path::new(Tool::new("go").args(["env", "GOROOT"]).ok()?.stdout.trim()));
        self.add(From::Go, "stdlib", runtime, "BSD-3-Clause", texts);
        let cache = Tool::new("go").args(["env", "GOMODCACHE"]).ok()?.stdout;
        for (name, version) in modules {
            let dir = Path::new(cache.trim()).join(format!("{}@{version}", escape(&name)));
            let texts = texts_in(&dir);
            let licence = texts.iter().find_map(|text| recognise(&fs::read_to_string(text).ok()?));
            self.add(From::Go, &name, &version, licence.unwrap_or("see its sources"), texts);
        }
        Ok(())
    }

    /// Adds the crates that are linked into the program of a package of that tree.
    pub fn add_rust(&mut self, source: &Path, target: &str, package: &str) -> Result<()> {
        let args = [
            "metadata",
            "--format-version=1",
            "--locked",
            "--filter-platform",
            target,
        ];
        let metadata = Tool::new("cargo").args(args).dir(source).ok()?.json()?;
        for krate in linked(&metadata, package)? {
            let text = |key: &str| krate[key].as_str().unwrap_or_default();
            let dir = Path::new(text("manifest_path"))
                .parent()
                .context("a crate in no folder")?;
            let (name, version): (&str, &str) = (text("name"), text("version"));
            self.add(From::Rust, name, version, text("license"), texts_in(dir));
        }
        Ok(())
    }

    /// Prints a line for each package. Licences come last, since some have many words.
    pub(super) fn print(&self) {
        let rows = self.rows();
        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or_default();
        let widths = [width(0), width(1)];
        for row in &rows {
            let [name, version, licence, from] = row;
            println!("{from:6}  {name:0$}  {version:1$}  {licence}", widths[0], widths[1]);
        }
    }

    /// One row a package: name, version, licence, origin.
    fn rows(&self) -> Vec<[String; 4]> {
        let rows = self.packages.iter().map(|((from, name, version), package)| {
            [
                name.clone(),
                version.clone(),
                package.licence.clone(),
                format!("{from:?}"),
            ]
        });
        rows.collect()
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.packages.extend(other.packages);
    }

    /// A software bill of materials in CycloneDX 1.5.
    pub fn bill(&self, version: &str) -> Value {
        let component = |((from, name, version), package): (&(From, String, String), &Package)| {
            let kind: &str = match from {
                From::Debian => "deb/debian",
                From::Go => "golang",
                From::Rust => "cargo",
            };
            let licence: Value = match from {
                From::Rust => json!({"expression": package.licence.replace('/', " OR ")}),
                From::Debian | From::Go => json!({"license": {"name": package.licence}}),
            };
            let purl: String = format!("pkg:{kind}/{name}@{version}").replace('+', "%2B");
            json!({"type": "library", "name": name, "version": version, "purl": purl, "licenses": [licence]})
        };
        json!({
            "bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
            "metadata": {"component": {"type": "application", "name": "cairn", "version": version}},
            "components": self.packages.iter().map(component).collect::<Vec<Value>>(),
        })
    }

    /// Writes the list and the texts into a folder of an archive. Many packages have the same text, which is kept once.
    pub fn write(&self, layer: &mut Layer, place: &str) -> Result<()> {
        let mut list = "package\tversion\tlicence\tfrom\ttexts\n".to_owned();
        for (row, package) in self.rows().into_iter().zip(self.packages.values()) {
            let mut names = Vec::new();
            for path in &package.texts {
                let text = fs::read(path).with_context(|| path.display().to_string())?;
                let name = format!("licences/{}.txt", hex(&Sha256::digest(&text)[..8]));
                layer.text(Path::new(place).join(&name), text);
                names.push(name);
            }
            list += &format!("{}\t{}\n", row.join("\t"), names.join(" "));
        }
        layer.text(Path::new(place).join("packages.tsv"), list);
        Ok(())
    }
}

/// The Debian packages that these files belong to. Each query reads the file lists of all packages, so there is only one.
fn owners(system: &System, files: &[PathBuf]) -> Result<BTreeSet<String>> {
    // A package may know a file by its path from before `/lib` moved into `/usr`.
    let spellings = |file: &PathBuf| -> Result<[PathBuf; 2]> {
        let file: PathBuf = system.inside(file)?;
        let old: PathBuf = Path::new("/").join(file.strip_prefix("/usr").unwrap_or(&file));
        Ok([file, old])
    };
    let paths: Vec<[PathBuf; 2]> = files.iter().map(spellings).collect::<Result<_>>()?;
    let listing: String = system.dpkg_query().arg("--search").args(paths.concat()).run()?.stdout;
    // Lines about diversions have several words in place of a package's name.
    let lines = listing.lines().filter_map(|line| line.split_once(": "));
    let found: BTreeMap<&Path, &str> = lines
        .filter(|(name, _)| !name.contains(' '))
        .map(|(name, path)| (Path::new(path), name))
        .collect();
    let owner = |paths: &[PathBuf; 2]| -> Result<String> {
        let name: Option<&str> = paths.iter().find_map(|path| found.get(path.as_path()).copied());
        name.map(str::to_owned)
            .with_context(|| format!("{} belongs to no Debian package", paths[0].display()))
    };
    paths.iter().map(owner).collect()
}

/// The short names of the licences that a package's copyright file names; few old ones have no fields.
fn debian_licences(copyright: &str) -> String {
    let names: BTreeSet<&str> = copyright
        .lines()
        .filter_map(|line| line.strip_prefix("License:"))
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .collect();
    if names.is_empty() {
        return "see its copyright file".to_owned();
    }
    names.into_iter().collect::<Vec<_>>().join(", ")
}

/// Names and versions from what `go version -m` prints: a replaced module is followed by what took its place.
fn go_modules(text: &str) -> Vec<(String, String)> {
    let mut modules = Vec::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["dep" | "mod", name, version, ..] => modules.push(((*name).to_owned(), (*version).to_owned())),
            ["=>", name, version, ..] => {
                modules.pop();
                modules.push(((*name).to_owned(), (*version).to_owned()));
            }
            _ => {}
        }
    }
    modules
}

/// How the module cache writes a path: it must not depend on capitals.
fn escape(module: &str) -> String {
    let escaped = |letter: char| match letter {
        'A'..='Z' => format!("!{}", letter.to_ascii_lowercase()),
        _ => letter.to_string(),
    };
    module.chars().map(escaped).collect()
}

/// The files of a folder that hold licences and notices.
fn texts_in(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut texts: Vec<PathBuf> = entries
        .filter(|entry| {
            let name = entry.file_name().to_string_lossy().to_uppercase();
            TEXTS.iter().any(|start| name.starts_with(start)) && entry.path().is_file()
        })
        .map(|entry| entry.path())
        .collect();
    texts.sort();
    texts
}

/// The licence that a text is, by words that no other has.
fn recognise(text: &str) -> Option<&'static str> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let has = |words: &str| text.contains(words);
    let name = if has("Apache License") {
        "Apache-2.0"
    } else if has("Mozilla Public License") {
        "MPL-2.0"
    } else if has("Permission is hereby granted, free of charge") {
        "MIT"
    } else if has("Redistribution and use in source and binary forms") {
        if has("Neither the name") {
            "BSD-3-Clause"
        } else {
            "BSD-2-Clause"
        }
    } else if has("Permission to use, copy, modify, and") {
        "ISC"
    } else {
        return None;
    };
    Some(name)
}

/// The crates in the program of `package`: what it depends on for more than its build or its tests.
fn linked<'a>(metadata: &'a Value, package: &str) -> Result<Vec<&'a Value>> {
    let list = |value: &'a Value| value.as_array().map(Vec::as_slice).unwrap_or_default();
    let packages: BTreeMap<&str, &Value> = list(&metadata["packages"])
        .iter()
        .filter_map(|krate| Some((krate["id"].as_str()?, krate)))
        .collect();
    let nodes: BTreeMap<&str, &Value> = list(&metadata["resolve"]["nodes"])
        .iter()
        .filter_map(|node| Some((node["id"].as_str()?, node)))
        .collect();
    let first = packages
        .iter()
        .find(|(_, krate)| krate["name"] == package)
        .map(|(id, _)| *id);
    let mut waiting = vec![first.with_context(|| format!("cargo knows no package {package}"))?];
    let mut found = BTreeMap::new();
    while let Some(id) = waiting.pop() {
        let krate = packages.get(id).copied().context("cargo names an unknown crate")?;
        let is_macro = list(&krate["targets"])
            .iter()
            .any(|target| target["kind"][0] == "proc-macro");
        if is_macro || found.insert(id, krate).is_some() {
            continue;
        }
        let dependencies = list(&nodes.get(id).context("cargo resolved no such crate")?["deps"]);
        let normal = dependencies
            .iter()
            .filter(|one| list(&one["dep_kinds"]).iter().any(|kind| kind["kind"].is_null()));
        waiting.extend(normal.filter_map(|dependency| dependency["pkg"].as_str()));
    }
    Ok(found.into_values().collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_replaced_module_is_listed_as_what_it_was_replaced_with() {
        let text = "/x/csi: go1.26\n\tpath\ta/b\n\tmod\ta\tv1\n\tdep\tb.org/C\tv2.0.0\th1:x=\n\tdep\td\tv1.0.0\n\t=>\te\tv3.0.0\th1:y=\n";
        let expected = [("a", "v1"), ("b.org/C", "v2.0.0"), ("e", "v3.0.0")]
            .map(|(name, version)| (name.to_owned(), version.to_owned()));
        assert_eq!(go_modules(text), expected);
        assert_eq!(escape("b.org/CoD"), "b.org/!co!d");
    }

    #[test]
    fn licences_are_named() {
        assert_eq!(
            debian_licences("Files: *\nLicense: GPL-2\n text\nLicense: GPL-2\nLicense: MIT\n"),
            "GPL-2, MIT"
        );
        assert_eq!(
            recognise("Permission is hereby granted,\nfree of charge, to"),
            Some("MIT")
        );
        assert_eq!(recognise("all rights reserved"), None);
    }

    #[test]
    fn only_what_is_linked_counts() {
        let krate = |id: &str, kind: &str| json!({"id": id, "name": id, "targets": [{"kind": [kind]}]});
        let needs = |id: &str, kind: Value| json!({"pkg": id, "dep_kinds": [{"kind": kind}]});
        let metadata = json!({
            "packages": [krate("a", "bin"), krate("b", "lib"), krate("c", "lib"), krate("d", "proc-macro")],
            "resolve": {"nodes": [
                {"id": "a", "deps": [needs("b", Value::Null), needs("c", json!("dev")), needs("d", Value::Null)]},
                {"id": "b", "deps": [needs("a", Value::Null)]},
            ]},
        });
        let names: Vec<&str> = linked(&metadata, "a")
            .unwrap()
            .iter()
            .filter_map(|found| found["name"].as_str())
            .collect();
        assert_eq!(names, ["a", "b"]);
    }
}
