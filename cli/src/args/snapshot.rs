//! `cairn snapshot …`.

use clap::{Args, Subcommand};

use crate::error::{CliError, Kind};

/// What can be done with snapshots.
#[derive(Subcommand, Debug)]
pub enum SnapshotCommand {
    /// Make a snapshot of a volume, or of several at one instant, and wait until it can be read
    ///
    /// Everything that was acknowledged before the command is in it; nothing that is written after it ends. It is as a crash
    /// at that moment would have left the volume: freeze the filesystem on it first if that is not enough. Asking again for the
    /// same snapshot succeeds.
    ///
    /// Of several volumes there is a snapshot of the same name each, of one instant: if something was written to one of them
    /// after a write to another was acknowledged, it is in none of them without that. There are all, or none. Writes wait for
    /// some ten milliseconds meanwhile.
    #[command(after_help = "Examples:
  cairn snapshot create data --name monday
  cairn snapshot create database journal --name monday
  nbdinfo nbd://127.0.0.1:10809/data@monday     a snapshot is an export of its own, read-only")]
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
    /// List the blocks that changed from one snapshot to a later one, or all that one snapshot holds
    ///
    /// Exact at 4 KiB, from the volume's map: no data is read. Reading these blocks of the later snapshot and putting them
    /// over a copy of the earlier one gives a copy of the later one.
    #[command(after_help = "Examples:
  cairn snapshot diff data monday                   all that it holds: a full backup
  cairn snapshot diff data monday tuesday           what changed: an incremental one
  cairn snapshot diff data@monday data@tuesday      the same
  cairn snapshot diff data monday tuesday -o json | jq '.extents[] | select(.kind == \"data\")'")]
    Diff(SnapshotDiffArgs),
    /// Delete a snapshot, and free the blocks that only it refers to
    #[command(after_help = "Examples:
  cairn snapshot delete data monday")]
    Delete(SnapshotDeleteArgs),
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
    /// The volume and the snapshot.
    pub fn named(&self) -> Result<(&str, &str), CliError> {
        match (volume_and_snapshot(&self.volume)?, self.name.as_deref()) {
            ((volume, Some(name)), None) | ((volume, None), Some(name)) => Ok((volume, name)),
            ((volume, None), None) => Err(no_snapshot(volume)),
            ((_, Some(_)), Some(name)) => Err(one_too_many(&self.volume, name)),
        }
    }
}

/// The parts of VOLUME or VOLUME@SNAPSHOT.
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
    /// What to call the snapshot: 1 to 253 of a-z, 0-9, '-', '.' and '_', unique among the volume's
    #[arg(long)]
    pub name: String,
    /// Return as soon as the cluster has accepted it; snapshots of several volumes are always waited for
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `cairn snapshot list`.
#[derive(Args, Debug, Clone)]
pub struct SnapshotListArgs {
    /// Only those of this volume
    pub volume: Option<String>,
}

/// Arguments of `cairn snapshot diff`.
#[derive(Args, Debug, Clone)]
pub struct SnapshotDiffArgs {
    /// The volume; or VOLUME@SNAPSHOT, the earlier snapshot or the only one
    pub volume: String,
    /// The snapshots that the first word does not name: the earlier one first
    #[arg(value_name = "SNAPSHOT", num_args = 0..=2)]
    pub names: Vec<String>,
}

/// What `cairn snapshot diff` compares.
#[derive(Debug, PartialEq, Eq)]
pub struct Compared<'a> {
    /// The volume.
    pub volume: &'a str,
    /// The earlier snapshot; `None` for all that the later one holds.
    pub from: Option<&'a str>,
    /// The later snapshot.
    pub to: &'a str,
}

impl SnapshotDiffArgs {
    /// What is to be compared.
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
    /// Which
    #[command(flatten)]
    pub snapshot: SnapshotArgs,
    /// Return as soon as the cluster has accepted the deletion
    #[arg(long)]
    pub no_wait: bool,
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
