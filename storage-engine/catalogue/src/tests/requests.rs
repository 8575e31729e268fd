//! Only the request that has created something may repeat its creation.

use cairn_api::ids::{GroupId, RequestId};

use crate::catalogue::Catalogue;
use crate::change::{Outcome, Refusal};
use crate::codec;
use crate::command::{Command, SnapshotCommand, Source, TenancyCommand};
use crate::samples::{add_volume, run, sample};
use crate::tests::fixtures::{create_snapshot, create_volume, reloaded};

/// A catalogue, and one creation of each kind.
fn creations() -> (Catalogue, [Command; 5]) {
    let mut catalogue: Catalogue = sample(1);
    let groups: [GroupId; 2] = ["a", "b"].map(|name| add_volume(&mut catalogue, name, 8192, &[1]));
    let volume = |source: Option<Source>| create_volume("new", 8192, &[1], source);
    let commands: [Command; 5] = [
        volume(None),
        TenancyCommand::Create(volume(None), Box::default()).into(),
        volume(Some(Source {
            group: groups[0],
            ..Source::default()
        })),
        create_snapshot(groups[0], "new"),
        Command::Snapshot(SnapshotCommand::CreateTogether {
            groups: groups.into(),
            name: "new".to_owned(),
            created_unix_s: 0,
            token: 1,
        }),
    ];
    (catalogue, commands)
}

fn requested(command: &Command) -> Command {
    Command::Requested(RequestId::random(), command.clone().into())
}

#[test]
fn a_retry_succeeds_on_any_member_and_another_request_is_a_conflict() {
    let (before, commands) = creations();
    for command in commands {
        let (mut catalogue, first): (Catalogue, Command) = (before.clone(), requested(&command));
        for logged in [first.clone(), Command::Exempt(first.clone().into())] {
            assert_eq!(
                codec::decode_command(&codec::encode_command(7, &logged)).unwrap(),
                (7, logged)
            );
        }
        let created: Outcome = run(&mut catalogue, &first).unwrap();
        let mut other: Catalogue = reloaded(&catalogue);
        assert_eq!(run(&mut other, &first), Ok(created.clone()));
        assert!(
            matches!(run(&mut other, &requested(&command)), Err(Refusal::Exists(_))),
            "{command:?}"
        );
        assert_eq!(run(&mut other, &command), Ok(created));
    }
}

#[test]
fn what_was_created_without_an_id_is_no_retry_of_any() {
    let (before, commands) = creations();
    for command in commands {
        let mut catalogue: Catalogue = before.clone();
        run(&mut catalogue, &command).unwrap();
        assert!(
            matches!(run(&mut catalogue, &requested(&command)), Err(Refusal::Exists(_))),
            "{command:?}"
        );
    }
}
