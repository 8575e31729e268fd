//! Parses the options after the comma in an NBD export name, which say what kind of client opens the volume or
//! snapshot.

use std::fmt;

use cairn_api::client::{ClientError, ClientId};
use cairn_api::ids::{Epoch, GroupId, SnapshotId};

/// The kind of client that opens an export, according to the export's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Opener {
    /// An anonymous client.
    Anybody,
    /// A client with a name and a generation.
    Client(ClientId),
    /// One of the clients of a shared volume.
    Sharer(ClientId),
    /// A read-only client.
    Reader,
    /// A read-only client that reconnects, or whose connection the relay moves between engines.
    Returning(Pin),
    /// A reader of a snapshot that yields to other clients.
    Background,
    /// A reader of a snapshot that accepts this engine's copy of the catalogue, even if no leader can confirm it.
    Unconfirmed,
}

/// Identifies what a reader has opened. It is part of the export's canonical name, so that a reconnect gets the same
/// data or fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pin {
    /// The volume, as of this attachment epoch. A later revert or rewrite invalidates the pin.
    Volume(GroupId, Epoch),
    Snapshot(GroupId, SnapshotId),
}

impl Pin {
    fn parse(text: &str) -> Option<Self> {
        let (group, rest): (&str, &str) = text.strip_prefix("access=read,volume=")?.split_once(',')?;
        let (group, (key, number)): (GroupId, (&str, &str)) = (GroupId(group.parse().ok()?), rest.split_once('=')?);
        match key {
            "epoch" => Some(Self::Volume(group, Epoch(number.parse().ok()?))),
            "snapshot" => Some(Self::Snapshot(group, SnapshotId(number.parse().ok()?))),
            _ => None,
        }
    }

    /// Whether the pin refers to this volume, or to this snapshot of it.
    pub(super) fn is_of(self, group: GroupId, snapshot: Option<SnapshotId>) -> bool {
        match self {
            Self::Volume(own, _) => (own, None) == (group, snapshot),
            Self::Snapshot(own, id) => (own, Some(id)) == (group, snapshot),
        }
    }
}

/// Formats the pin as the options of an export name, without the leading comma.
impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(group, epoch) => write!(f, "access=read,volume={},epoch={}", group.get(), epoch.get()),
            Self::Snapshot(group, id) => write!(f, "access=read,volume={},snapshot={}", group.get(), id.get()),
        }
    }
}

/// Why the name of an export cannot be parsed.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum NameError {
    #[error(
        "'{0}' after the volume's name is not 'client=NAME,generation=NUMBER', 'access=read', 'priority=background' or 'catalogue=local'"
    )]
    Suffix(String),
    #[error("'{0}' is not a valid generation: it must be a number")]
    Generation(String),
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// Splits an export name into the volume's name and the kind of client.
pub(super) fn parse_export(export: &str) -> Result<(&str, Opener), NameError> {
    let Some((volume, rest)) = export.split_once(',') else {
        return Ok((export, Opener::Anybody));
    };
    let opener: Opener = match (rest, Pin::parse(rest)) {
        ("access=read", _) => Opener::Reader,
        ("priority=background", _) => Opener::Background,
        ("catalogue=local", _) => Opener::Unconfirmed,
        (_, Some(pin)) => Opener::Returning(pin),
        _ if rest.starts_with("shared=") => Opener::Sharer(parse_client(rest)?),
        _ => Opener::Client(parse_client(rest)?),
    };
    Ok((volume, opener))
}

fn parse_client(rest: &str) -> Result<ClientId, NameError> {
    let parts: Option<(&str, &str)> = rest
        .strip_prefix("client=")
        .or_else(|| rest.strip_prefix("shared="))
        .and_then(|rest| rest.split_once(",generation="));
    let Some((client, generation)) = parts else {
        return Err(NameError::Suffix(rest.to_owned()));
    };
    let generation: u64 = generation
        .parse()
        .map_err(|_| NameError::Generation(generation.to_owned()))?;
    Ok(ClientId::new(client, generation)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_comes_back_as_it_was_and_fits_nothing_else() {
        let (group, id) = (GroupId(7), SnapshotId(3));
        for (pin, snapshot) in [
            (Pin::Volume(group, Epoch(3)), None),
            (Pin::Snapshot(group, id), Some(id)),
        ] {
            assert_eq!(
                parse_export(&format!("data,{pin}")),
                Ok(("data", Opener::Returning(pin)))
            );
            assert!(pin.is_of(group, snapshot));
            assert!(!pin.is_of(GroupId(8), snapshot) && !pin.is_of(group, Some(SnapshotId(4))));
        }
    }

    #[test]
    fn an_export_names_a_volume_and_perhaps_a_client() {
        assert_eq!(parse_export("data"), Ok(("data", Opener::Anybody)));
        assert_eq!(parse_export("data@monday"), Ok(("data@monday", Opener::Anybody)));
        assert_eq!(parse_export("data,access=read"), Ok(("data", Opener::Reader)));
        let client = ClientId::new("node-1.example", 7).unwrap();
        assert_eq!(
            parse_export("data,client=node-1.example,generation=7"),
            Ok(("data", Opener::Client(client)))
        );
        for bad in [
            "data,",
            "data,client=a",
            "data,access=write",
            "data,access=read,volume=7",
            "data,client=a,generation=x",
            "data,client=a,generation=0",
            "data,generation=1,client=a",
        ] {
            assert!(parse_export(bad).is_err(), "{bad}");
        }
    }
}
