//! Seeded mistakes, each of which the test must catch.
//!
//! They are written into a copy of the source, so the product has no switch for them. One build has them all, and a mistake is active
//! only in programs that run from a folder of its name.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cairn_support::{apt, cargo, root, target_dir};
use cairn_tests::{Binaries, Tool};

use crate::examples;
use crate::step::Operation::{self, *};
use crate::step::Site::{East, West};
use crate::step::{Site, Step};

const PROGRAMS: [&str; 2] = ["cairn-engine", "cairn"];

/// A name, a file below `storage-engine`, an expression that occurs once in it, and its wrong replacement.
type Mutant = [&'static str; 4];

/// Each with a short sequence that reaches it, in the form of [`crate::examples`]. One without is left to the seeds.
#[rustfmt::skip]
const MUTANTS: &[(Mutant, &[(Site, Operation)])] = &[
    (["standby-gets-no-settings", "backup/worker/src/replication/standby.rs", "sender != cluster.id() || marks::is_empty(&volume)", "false"],
        &[(West, Limit), (West, CopyCreate), (West, Round), (East, Round)]),
    (["standby-is-plaintext", "backup/worker/src/replication/site.rs", "volume.encryption.is_some()", "false"],
        &[(West, DeleteNow), (West, CreateEncrypted), (West, CopyCreate), (West, Round), (East, Round)]),
    (["restore-gets-no-settings", "backup/worker/src/settings.rs", "read(&subject.labels)", "None"],
        &[(West, Limit), (West, BackUp), (East, Restore)]),
    (["clone-gets-no-settings", "engine/src/control/inheritance.rs", "inherited_by_clone(catalogue, base)", "VolumeSpec::default()"],
        &[(West, ProtectBin), (West, Clone)]),
    (["quota-refuses-own-step", "engine/src/peers/exempt.rs", "actor == Actor::Cairn", "false"],
        &[(West, SetTenant), (West, CopyCreate), (West, Round), (East, Round), (West, SetQuota), (West, Demote), (West, Promote)]),
    (["export-survives-rewrite", "engine/src/control/rewrite.rs", "sharing::commit(engine, volume.group, SharingChange::Export(None)).await",
        "return Ok(())"],
        &[(West, CopyCreate), (West, Round), (East, Round), (West, Export), (East, ForcePromote), (East, Write), (East, Round), (West, Round)]),
    (["half-round-is-complete", "engine/src/peers/volume_state.rs", "round.id.get() < rewrite?.next_snapshot", "false"],
        &[(West, CopyCreate), (West, Round), (East, Round), (West, Write), (West, Round), (East, StalledRound), (East, Snapshot)]),
    (["any-volume-joins-copy", "backup/worker/src/replication/site.rs", "admit(volume, Operation::JoinCopy)", "Ok(())"],
        &[(West, Sleep), (West, CopyCreate)]),
    (["diverged-writes-are-dropped", "backup/core/src/replication/follow.rs", "Mutation::DivergenceDropped.is_on()", "true"],
        &[(West, CopyCreate), (West, Round), (East, Round), (West, Write), (East, ForcePromote), (East, Write), (East, Round), (West, Round)]),
    (["release-keeps-fence", "backup/core/src/replication/release.rs", "site.unfence(volume, token)", "Ok(())"],
        &[(West, CopyCreate), (West, Round), (East, Round), (East, Release)]),
    (["snapshots-stay-in-bin", "catalogue/src/commands/bin.rs", "own.binned == Some(binned)", "false"],
        &[(West, Snapshot), (West, DeleteForce), (West, Undelete)]),
    (["any-request-is-a-retry", "engine/src/peers/requests.rs", "feature_gates::are_known(engine, &engine.meta.view(), Feature::Requests)", "false"],
        &[(West, Create)]),
    (["stale-catalogue-is-believed", "engine/src/peers/standing.rs", "feature_gates::are_known(engine, catalogue, Feature::Standing)", "false"],
        &[]),
];

fn mutate(source: &str, [name, file, right, wrong]: &Mutant) -> Result<String> {
    ensure!(
        source.matches(right).count() == 1,
        "{file} must have `{right}` once, for the mistake {name}"
    );
    let is_on: String = format!("std::env::current_exe().is_ok_and(|own| own.iter().any(|part| part == {name:?}))");
    Ok(source.replace(
        right,
        &format!("std::convert::identity(if {is_on} {{ {wrong} }} else {{ {right} }})"),
    ))
}

fn path_of(tree: &Path, [_, file, ..]: &Mutant) -> PathBuf {
    tree.join("storage-engine").join(file)
}

/// A mistake's name, programs and short sequence.
pub(crate) type Built = (&'static str, Binaries, Vec<Step>);

/// All of them, or `only` the one of that name.
pub(crate) fn build(only: Option<&str>) -> Result<Vec<Built>> {
    let is_wanted = |([name, ..], _): &&(Mutant, &[(Site, Operation)])| only.is_none_or(|only| only == *name);
    ensure!(
        MUTANTS.iter().any(|own| is_wanted(&own)),
        "there is no such mistake, but: {}",
        Vec::from_iter(MUTANTS.iter().map(|([name, ..], _)| *name)).join(", ")
    );
    apt::ensure(&[apt::RSYNC])?;
    let tree: PathBuf = target_dir().join("lifecycle/mutants");
    let target: PathBuf = tree.join("target");
    fs::create_dir_all(&tree)?;
    let copy: Tool = Tool::new("rsync").args([
        "--recursive",
        "--links",
        "--checksum",
        "--delete",
        "--exclude=/.git",
        "--exclude=target/",
    ]);
    copy.arg(root().join("")).arg(&tree).ok()?;
    for (mutant, _) in MUTANTS {
        let path: PathBuf = path_of(&tree, mutant);
        fs::write(&path, mutate(&fs::read_to_string(&path)?, mutant)?)?;
    }
    cargo::run(
        "build with the seeded mistakes",
        cargo::command()
            .current_dir(&tree)
            .env("CARGO_TARGET_DIR", &target)
            .args(cargo::development_args(&PROGRAMS)),
    )?;
    let install = |([name, ..], known): &(Mutant, &[(Site, Operation)])| -> Result<Built> {
        fs::create_dir(tree.join(name))?;
        for program in PROGRAMS {
            fs::hard_link(target.join("debug").join(program), tree.join(name).join(program))?;
        }
        Ok((name, Binaries::in_dir(&tree.join(name))?, examples::steps(known)))
    };
    MUTANTS.iter().filter(is_wanted).map(install).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mistake_has_its_place_in_the_source() {
        for (mutant, _) in MUTANTS {
            mutate(&fs::read_to_string(path_of(root(), mutant)).unwrap(), mutant).unwrap();
        }
    }
}
