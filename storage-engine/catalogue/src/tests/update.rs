//! An update is all or none, and Cairn's own steps pass users' limits.

use cairn_api::spec::VolumeSpec;

use super::tenancy::shop;
use crate::samples::run;
use crate::tests::fixtures::{FIRST, via_log};
use crate::undo::{Protection, UndoCommand};
use crate::{Catalogue, Command, LABELS_MAX, MaintenanceCommand, PolicyChange, Refusal, TenancyCommand, Terms, Update};

fn update(catalogue: &Catalogue, words: &str) -> Update {
    let spec: VolumeSpec = VolumeSpec::parse(words.split(' ').filter_map(|word| word.split_once('='))).unwrap();
    Update::new(FIRST, &catalogue.volumes[&FIRST].policy.terms, &spec)
}

fn set_policy(change: PolicyChange) -> Command {
    MaintenanceCommand::SetPolicy { group: FIRST, change }.into()
}

fn apply(catalogue: &mut Catalogue, command: impl Into<Command>) -> Result<(), Refusal> {
    let command: Command = command.into();
    let decoded = via_log(&command);
    assert_eq!(decoded, command);
    run(catalogue, &decoded).map(drop)
}

#[test]
fn an_update_does_what_the_commands_for_single_settings_do() {
    let (mut whole, mut stepwise): (Catalogue, Catalogue) = (shop(&[]), shop(&[]));
    let change: Update = update(
        &whole,
        "tenant=lab iops=100 burst=1s bin=7d points=on spread=strict label:a=1",
    );
    let (from, to): (Terms, Terms) = change.terms.clone().unwrap();
    let policy = PolicyChange {
        is_strict: Some(true),
        labels: change.labels.clone(),
        ..PolicyChange::default()
    };
    let protection = Protection {
        bin_s: Some(7 * 86_400),
        points: Some(true),
        ..Protection::default()
    };
    let steps: [Command; 4] = [
        set_policy(policy),
        TenancyCommand::SetTerms(FIRST, from, to).into(),
        Command::LimitVolume {
            group: FIRST,
            change: change.limits,
        },
        Command::Undo(UndoCommand::Protect(FIRST, protection)),
    ];
    for step in steps {
        apply(&mut stepwise, step).unwrap();
    }
    apply(&mut whole, change).unwrap();
    assert_eq!(whole.volumes[&FIRST], stepwise.volumes[&FIRST]);
    assert_eq!(
        whole.volumes[&FIRST].limits.iops,
        Some(100),
        "although it was the former tenant's default"
    );

    let reset: Update = update(&whole, "bin=default");
    apply(&mut whole, reset).unwrap();
    assert_eq!(whole.volumes[&FIRST].policy.protection.bin_s, None);
}

#[test]
fn a_users_labels_refuse_a_whole_update_but_none_of_cairns_labels() {
    let mut catalogue: Catalogue = shop(&[]);
    let all: Vec<String> = (0..LABELS_MAX).map(|number| format!("label:{number}=x")).collect();
    let mut full: Update = update(&catalogue, &all.join(" "));
    full.labels.insert("cairn.storage/copy".to_owned(), "shop".to_owned());
    apply(&mut catalogue, full).unwrap();
    let before = catalogue.volumes[&FIRST].clone();
    let more: Update = update(&catalogue, "tenant=lab label:more=x");
    assert!(matches!(apply(&mut catalogue, more), Err(Refusal::Invalid { .. })));
    assert_eq!(catalogue.volumes[&FIRST], before);
    // `SetPolicy` counts all labels against one limit, and must not fail for labels that it does not touch.
    let strict = PolicyChange {
        is_strict: Some(true),
        ..PolicyChange::default()
    };
    apply(&mut catalogue, set_policy(strict)).unwrap();
}

#[test]
fn a_quota_refuses_an_update_unless_it_is_exempt() {
    let mut catalogue: Catalogue = shop(&[("iops", 100)]);
    let faster: Command = update(&catalogue, "iops=200 label:a=1").into();
    assert!(matches!(apply(&mut catalogue, faster.clone()), Err(Refusal::Quota(_))));
    assert!(catalogue.volumes[&FIRST].policy.labels.is_empty());
    apply(&mut catalogue, Command::Exempt(faster.into())).unwrap();
    assert_eq!(catalogue.volumes[&FIRST].limits.iops, Some(200));
}
