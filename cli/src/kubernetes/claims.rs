//! Resolves PVC names to volumes: wherever a command takes an existing volume, it also accepts NAMESPACE/PVC.

use cairn_api::control;
use cairn_api::notes::{CLAIM, ORPHANED};

use crate::args::{BackupCommand, Cli, Command, CopyCommand, SnapshotCommand, VolumeCommand};
use crate::context::Context;
use crate::error::{CliError, Kind};

/// The command's arguments that name existing volumes, some followed by `@SNAPSHOT`.
fn volumes_mut(command: &mut Command) -> Vec<&mut String> {
    use VolumeCommand as V;
    match command {
        Command::Volume(V::Explain(args) | V::Show(args) | V::Unexport(args) | V::Points(args) | V::Wake(args)) => {
            vec![&mut args.name]
        }
        Command::Volume(V::Set(args)) => vec![&mut args.name],
        Command::Volume(V::Sleep { name, .. }) => vec![name],
        Command::Volume(V::Protect(args)) => vec![&mut args.name],
        Command::Volume(V::Revert(args)) => vec![&mut args.name],
        Command::Volume(V::Export(args)) => vec![&mut args.name],
        Command::Volume(V::Clone(args)) => vec![&mut args.source],
        Command::Volume(V::Move(args)) => vec![&mut args.name],
        Command::Volume(V::Resize(args)) => vec![&mut args.name],
        Command::Volume(V::Limit(args)) => vec![&mut args.name],
        Command::Volume(V::Replicas(args)) => vec![&mut args.name],
        Command::Volume(V::Verify(args)) => vec![&mut args.name],
        Command::Volume(V::Salvage(args)) => vec![&mut args.name],
        Command::Volume(V::Repair(args)) => vec![&mut args.name],
        Command::Volume(V::Delete(args)) => vec![&mut args.name],
        Command::Volume(V::Detach(args)) => vec![&mut args.name],
        Command::Volume(V::Attach(args)) => vec![&mut args.name],
        Command::Volume(V::Rewrap(args)) => args.name.iter_mut().collect(),
        Command::Snapshot(SnapshotCommand::Create(args)) => args.volumes.iter_mut().collect(),
        Command::Snapshot(SnapshotCommand::List(args)) => args.volume.iter_mut().collect(),
        Command::Snapshot(SnapshotCommand::Show(args)) => vec![&mut args.volume],
        Command::Snapshot(SnapshotCommand::Diff(args)) => vec![&mut args.volume],
        Command::Snapshot(SnapshotCommand::Delete(args)) => vec![&mut args.snapshot.volume],
        Command::Backup(BackupCommand::Create(args)) => args.volumes.iter_mut().collect(),
        Command::Copy(args) => match &mut args.command {
            Some(CopyCommand::Create { settings, .. }) => settings.volumes.iter_mut().collect(),
            Some(CopyCommand::Set { settings, add, remove }) => {
                settings.volumes.iter_mut().chain(add).chain(remove).collect()
            }
            Some(CopyCommand::Release { volumes, .. }) => volumes.iter_mut().collect(),
            _ => Vec::new(),
        },
        Command::Audit(args) => args.volume.iter_mut().collect(),
        _ => Vec::new(),
    }
}

/// Replaces PVC names in the command by the names of their volumes. Engines are asked only if a PVC is named.
pub(crate) async fn resolve(cli: &mut Cli) -> Result<(), CliError> {
    let namespace: Option<&str> = cli.global.claims_in.as_deref();
    let mut words: Vec<&mut String> = volumes_mut(&mut cli.command);
    words.retain(|word| namespace.is_some() || word.split('@').next().is_some_and(|name| name.contains('/')));
    if words.is_empty() {
        return Ok(());
    }
    let volumes: Vec<control::Volume> = Context::new(&cli.global)?.volumes().await?;
    for word in words {
        let (name, snapshot): (&str, &str) = word.split_at(word.find('@').unwrap_or(word.len()));
        let claim: String = match namespace.filter(|_| !name.contains('/')) {
            Some(namespace) => format!("{namespace}/{name}"),
            None => name.to_owned(),
        };
        *word = format!("{}{snapshot}", volume_of(&volumes, &claim)?);
    }
    Ok(())
}

/// The volume that is bound to the PVC `claim`. An orphan of an earlier PVC with that name never matches, and an
/// ambiguity is an error.
fn volume_of<'a>(volumes: &'a [control::Volume], claim: &str) -> Result<&'a str, CliError> {
    let named = volumes
        .iter()
        .filter(|volume| CLAIM.text(&volume.labels) == Some(claim));
    let (orphans, bound): (Vec<&control::Volume>, Vec<&control::Volume>) =
        named.partition(|volume| ORPHANED.is_set(&volume.labels));
    let names =
        |volumes: &[&control::Volume]| Vec::from_iter(volumes.iter().map(|volume| volume.name.as_str())).join(", ");
    match (&bound[..], orphans.is_empty()) {
        ([only], _) => Ok(&only.name),
        ([], true) => Err(CliError::new(
            Kind::NotFound,
            format!("no volume has the PVC '{claim}'"),
            "`cairn volume list` shows the PVCs",
        )),
        ([], false) => Err(CliError::new(
            Kind::NotFound,
            format!("the PVC '{claim}' is gone, and has left {}", names(&orphans)),
            "name the volume itself",
        )),
        _ => Err(CliError::new(
            Kind::Conflict,
            format!("several volumes have had the PVC '{claim}': {}", names(&bound)),
            "name the volume itself",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_never_leads_to_the_volume_of_an_earlier_one() {
        let volume = |name: &str, claim: &str, more: &str| control::Volume {
            name: name.to_owned(),
            labels: [CLAIM.set(claim), (more.to_owned(), "1".to_owned())].into(),
            ..Default::default()
        };
        let volumes: [control::Volume; 5] = [
            volume("old", "shop/data", ORPHANED.key()),
            volume("new", "shop/data", ""),
            volume("left", "shop/gone", ORPHANED.key()),
            volume("one", "shop/twice", ""),
            volume("two", "shop/twice", ""),
        ];
        let found = ["shop/data", "shop/gone", "shop/twice", "other/data"]
            .map(|claim| volume_of(&volumes, claim).map_err(|error| error.kind));
        assert_eq!(
            found,
            [Ok("new"), Err(Kind::NotFound), Err(Kind::Conflict), Err(Kind::NotFound)]
        );
    }
}
