//! An update is all or none, and Cairn's own steps pass users' limits.

use cairn_api::ids::GroupId;
use cairn_api::spec::VolumeSpec;

use super::tenancy::shop;
use crate::samples::run;
use crate::{Catalogue, Command, LABELS_MAX, Refusal, Update, codec};

const FIRST: GroupId = GroupId::FIRST_VOLUME;

fn update(catalogue: &Catalogue, words: &str) -> Update {
    let spec: VolumeSpec = VolumeSpec::parse(words.split(' ').filter_map(|word| word.split_once('='))).unwrap();
    Update::new(FIRST, &catalogue.volumes[&FIRST].policy.terms, &spec)
}

fn apply(catalogue: &mut Catalogue, command: impl Into<Command>) -> Result<(), Refusal> {
    let command: Command = command.into();
    let (_, decoded): (u64, Command) = codec::decode_command(&codec::encode_command(1, &command)).unwrap();
    assert_eq!(decoded, command);
    run(catalogue, &decoded).map(drop)
}

#[test]
fn an_update_does_what_its_steps_do() {
    let (mut whole, mut stepwise): (Catalogue, Catalogue) = (shop(&[]), shop(&[]));
    let change: Update = update(
        &whole,
        "tenant=lab iops=100 burst=1s bin=7d points=on spread=strict label:a=1",
    );
    let steps: Vec<Command> = change.steps().unwrap();
    assert_eq!(steps.len(), 4);
    steps.into_iter().for_each(|step| apply(&mut stepwise, step).unwrap());
    apply(&mut whole, change).unwrap();
    assert_eq!(whole.volumes[&FIRST], stepwise.volumes[&FIRST]);
    assert_eq!(
        whole.volumes[&FIRST].limits.iops,
        Some(100),
        "although it was the former tenant's default"
    );

    let reset: Update = update(&whole, "bin=default");
    assert_eq!(reset.steps(), None);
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
    // The planner's commands are older, and must not fail for labels that they do not touch.
    let older: Command = update(&catalogue, "spread=strict").steps().unwrap().remove(0);
    apply(&mut catalogue, older).unwrap();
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
