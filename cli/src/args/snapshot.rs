//! `cairn snapshot …`.

use clap::{Args, Subcommand};

use super::undo::UndeleteArgs;
use crate::error::{CliError, Kind};

/// What can be done with snapshots.
#[derive(Subcommand, Debug)]
pub enum SnapshotCommand {
    /// Create a snapshot of a volume, or a group snapshot of several, and wait until it is readable
    ///
    /// A snapshot is crash-consistent. It contains every write that was acknowledged before the command started, and
    /// none that is issued after it ends. A filesystem that the CSI driver has mounted is frozen for it, if possible.
    /// If the volume already has a snapshot with this name, that is a conflict (exit code 4).
    ///
    /// A group snapshot gives each volume a snapshot with the same name, taken at one instant. Write order is preserved
    /// across volumes: if it contains a write, it contains all writes that were acknowledged before that one was
    /// issued. Either all snapshots are created, or none. Writes usually pause for about ten milliseconds.
    #[command(after_help = "Examples:
  cairn snapshot create data --name monday
  cairn snapshot create database journal --name monday
  nbdinfo nbd://127.0.0.1:10809/data@monday     each snapshot is a read-only NBD export")]
    Create(SnapshotCreateArgs),
    /// List the snapshots of a volume, or of all volumes
    #[command(after_help = "Examples:
  cairn snapshot list
  cairn snapshot list data -o json | jq -r '.snapshots[].name'")]
    List(SnapshotListArgs),
    /// Show a snapshot and its space usage
    #[command(after_help = "Examples:
  cairn snapshot show data monday
  cairn snapshot show data monday -o json | jq .exclusive_bytes")]
    Show(SnapshotArgs),
    /// List the blocks that changed between two snapshots, or all allocated blocks of one snapshot
    ///
    /// The result is exact to 4 KiB. It comes from the volume's block map, so no data is read. To turn a copy of the
    /// earlier snapshot into a copy of the later one, overwrite these blocks with those of the later snapshot.
    #[command(after_help = "Examples:
  cairn snapshot diff data monday                   all allocated blocks, for a full backup
  cairn snapshot diff data monday tuesday           changed blocks, for an incremental backup
  cairn snapshot diff data@monday data@tuesday      the same
  cairn snapshot diff data monday tuesday -o json | jq '.extents[] | select(.kind == \"data\")'")]
    Diff(SnapshotDiffArgs),
    /// Delete a snapshot; it stays in the bin for its volume's retention period
    #[command(after_help = "Examples:
  cairn snapshot delete data monday")]
    Delete(SnapshotDeleteArgs),
    /// Recover a snapshot from the bin
    #[command(after_help = "Examples:
  cairn snapshot undelete data@monday")]
    Undelete(UndeleteArgs),
}

/// A snapshot of a volume, in one word or two.
#[derive(Args, Debug, Clone)]
pub struct SnapshotArgs {
    /// The volume; or VOLUME@SNAPSHOT, as in the name of the snapshot's export
    pub volume: String,
    /// The snapshot
    pub name: Option<String>,
}

impl SnapshotArgs {
    /// Returns the names of the volume and of the snapshot.
    pub fn named(&self) -> Result<(&str, &str), CliError> {
        match (volume_and_snapshot(&self.volume)?, self.name.as_deref()) {
            ((volume, Some(name)), None) | ((volume, None), Some(name)) => Ok((volume, name)),
            ((volume, None), None) => Err(no_snapshot(volume)),
            ((_, Some(_)), Some(name)) => Err(one_too_many(&self.volume, name)),
        }
    }
}

/// Splits VOLUME or VOLUME@SNAPSHOT into its names.
pub fn volume_and_snapshot(word: &str) -> Result<(&str, Option<&str>), CliError> {
    match word.split_once('@') {
        None => Ok((word, None)),
        Some((volume, snapshot)) if !volume.is_empty() && !snapshot.is_empty() => Ok((volume, Some(snapshot))),
        Some(_) => Err(CliError::new(
            Kind::Usage,
            format!("'{word}' names no volume and no snapshot"),
            "write VOLUME, or VOLUME@SNAPSHOT; `cairn snapshot list` shows the snapshots",
        )),
    }
}

fn no_snapshot(volume: &str) -> CliError {
    CliError::new(
        Kind::Usage,
        format!("no snapshot of volume '{volume}' is named"),
        format!("write {volume}@SNAPSHOT; `cairn snapshot list {volume}` shows them"),
    )
}

fn one_too_many(named: &str, name: &str) -> CliError {
    CliError::new(
        Kind::Usage,
        format!("'{named}' names a snapshot already, and '{name}' is another"),
        "leave one of them out",
    )
}

/// Arguments of `cairn snapshot create`.
#[derive(Args, Debug, Clone)]
pub struct SnapshotCreateArgs {
    /// The volume, or up to 64 of them
    #[arg(value_name = "VOLUME", required = true)]
    pub volumes: Vec<String>,
    /// Name of the snapshot: 1 to 128 characters from a-z, 0-9, '-', '.' and '_', beginning with a letter or digit
    #[arg(long, value_parser = super::values::parse_snapshot_name)]
    pub name: String,
    /// Return as soon as the cluster has accepted the snapshot; the command always waits for a group snapshot
    #[arg(long)]
    pub no_wait: bool,
    /// Do not freeze filesystems that the CSI driver has mounted
    #[arg(long)]
    pub no_freeze: bool,
    /// If a snapshot with this name exists, succeed without saving anything
    #[arg(long)]
    pub keep_existing: bool,
}

/// Arguments of `cairn snapshot list`.
#[derive(Args, Debug, Clone)]
pub struct SnapshotListArgs {
    /// List only this volume's snapshots
    pub volume: Option<String>,
}

/// Arguments of `cairn snapshot diff`.
#[derive(Args, Debug, Clone)]
pub struct SnapshotDiffArgs {
    /// The volume; or VOLUME@SNAPSHOT, the earlier snapshot or the only one
    pub volume: String,
    /// The snapshots that the first argument does not name, the earlier one first
    #[arg(value_name = "SNAPSHOT", num_args = 0..=2)]
    pub names: Vec<String>,
}

/// The volume and the snapshots that `cairn snapshot diff` compares.
#[derive(Debug, PartialEq, Eq)]
pub struct Compared<'a> {
    /// The volume.
    pub volume: &'a str,
    /// The earlier snapshot; `None` to list all allocated blocks of the later one.
    pub from: Option<&'a str>,
    /// The later snapshot.
    pub to: &'a str,
}

impl SnapshotDiffArgs {
    /// Works out the volume and the snapshots from the positional arguments.
    pub fn compared(&self) -> Result<Compared<'_>, CliError> {
        let (volume, first) = volume_and_snapshot(&self.volume)?;
        let mut snapshots: Vec<&str> = first.into_iter().collect();
        for name in &self.names {
            snapshots.push(match volume_and_snapshot(name)? {
                (of, Some(snapshot)) if of == volume => snapshot,
                (of, Some(_)) => {
                    return Err(CliError::new(
                        Kind::Usage,
                        format!("'{name}' is a snapshot of volume '{of}', not of '{volume}'"),
                        "only snapshots of one volume can be compared",
                    ));
                }
                (snapshot, None) => snapshot,
            });
        }
        match snapshots[..] {
            [] => Err(no_snapshot(volume)),
            [to] => Ok(Compared { volume, from: None, to }),
            [from, to] => Ok(Compared {
                volume,
                from: Some(from),
                to,
            }),
            [_, _, name, ..] => Err(one_too_many(&self.volume, name)),
        }
    }
}

/// Arguments of `cairn snapshot delete`.
#[derive(Args, Debug, Clone)]
pub struct SnapshotDeleteArgs {
    /// The snapshot to delete
    #[command(flatten)]
    pub snapshot: SnapshotArgs,
    /// Delete it only if it has this ID, which protects a later snapshot of the same name
    #[arg(long)]
    pub id: Option<u64>,
    /// Return as soon as the cluster has accepted the deletion
    #[arg(long)]
    pub no_wait: bool,
    /// Delete it permanently, without the bin
    #[arg(long)]
    pub now: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diff(volume: &str, names: &[&str]) -> Result<(String, Option<String>, String), String> {
        let args = SnapshotDiffArgs {
            volume: volume.to_owned(),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        };
        let compared = args.compared().map_err(|error| error.what)?;
        let from = compared.from.map(str::to_owned);
        Ok((compared.volume.to_owned(), from, compared.to.to_owned()))
    }

    #[test]
    fn snapshots_are_named_in_one_word_or_two() {
        let of = |volume: &str, name: Option<&str>| {
            let args = SnapshotArgs {
                volume: volume.to_owned(),
                name: name.map(str::to_owned),
            };
            let named = args.named().map(|(volume, name)| format!("{volume} {name}"));
            named.map_err(|error| error.what)
        };
        assert_eq!(of("data", Some("monday")), Ok("data monday".to_owned()));
        assert_eq!(of("data@monday", None), Ok("data monday".to_owned()));
        assert_eq!(
            of("data", None),
            Err("no snapshot of volume 'data' is named".to_owned())
        );
        for (volume, name) in [("data@monday", Some("monday")), ("@monday", None), ("data@", None)] {
            assert!(of(volume, name).is_err(), "{volume} {name:?}");
        }
    }

    #[test]
    fn what_is_compared_can_be_written_in_all_ways() {
        let both = Ok(("data".to_owned(), Some("monday".to_owned()), "tuesday".to_owned()));
        assert_eq!(diff("data", &["monday", "tuesday"]), both);
        assert_eq!(diff("data@monday", &["tuesday"]), both);
        assert_eq!(diff("data@monday", &["data@tuesday"]), both);
        let one = Ok(("data".to_owned(), None, "monday".to_owned()));
        assert_eq!(diff("data", &["monday"]), one);
        assert_eq!(diff("data@monday", &[]), one);
        assert!(diff("data", &[]).is_err());
        assert!(diff("data@monday", &["tuesday", "friday"]).is_err());
        let other = diff("data@monday", &["log@monday"]);
        assert_eq!(
            other,
            Err("'log@monday' is a snapshot of volume 'log', not of 'data'".to_owned())
        );
    }
}
