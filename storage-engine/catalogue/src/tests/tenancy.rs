//! Quotas under any order of commands, usage that counts once, and the steps of a sleep.

use proptest::prelude::*;

use crate::samples::{commands, run, sample};
use crate::tests::fixtures::{FIRST, create_volume, reloaded, replica_created, via_log};
use crate::{
    Catalogue, Command, Counter, FenceStage, LimitChange, MountFence, Quota, Reading, Refusal, Sample, SharingChange,
    Sleep, SnapshotPhase, TenancyCommand, Terms, UsageRow, VolumePolicy, tiering,
};

fn for_shop(command: Command) -> Command {
    let Command::CreateVolume { places, .. } = &command else {
        return command;
    };
    let terms = Terms {
        tenant: "shop".to_owned(),
        cold_pool: "cold".to_owned(),
        cold_after_s: 1,
        ..Terms::default()
    };
    let policy = VolumePolicy {
        settled_pool: Some("default".to_owned()),
        replicas: places.len().try_into().ok(),
        terms,
        ..VolumePolicy::default()
    };
    TenancyCommand::Create(command, policy.into()).into()
}

/// The defaults are so many times 100 IOPS and 1 MiB/s.
fn set_quota(limits: &[(&str, u64)], times: u64) -> Command {
    let quota = Quota {
        limits: limits
            .iter()
            .map(|(name, limit)| ((*name).to_owned(), *limit))
            .collect(),
        default_iops: times * 100,
        default_bytes_per_s: times << 20,
        ..Quota::default()
    };
    TenancyCommand::SetQuota("shop".to_owned(), Some(quota)).into()
}

/// With one volume of one block, which is ready.
pub(super) fn shop(limits: &[(&str, u64)]) -> Catalogue {
    let mut catalogue: Catalogue = sample(5);
    run(&mut catalogue, &set_quota(limits, 1)).unwrap();
    run(&mut catalogue, &for_shop(create_volume("first", 4096, &[1], None))).unwrap();
    let replica = catalogue.volumes[&FIRST].replicas[0].id;
    run(&mut catalogue, &replica_created(FIRST, replica)).unwrap();
    catalogue
}

/// Counted apart from the code that enforces it.
fn walk(catalogue: &Catalogue) -> [u64; 6] {
    let volumes = || catalogue.volumes.values().filter(|own| !own.hidden && !own.deleting);
    let in_fast =
        volumes().filter(|own| own.policy.tier.warm_pool.as_deref().or(own.policy.wanted_pool()) == Some("fast"));
    [
        volumes().count() as u64,
        catalogue
            .snapshots
            .values()
            .filter(|own| {
                !own.hidden && own.phase != SnapshotPhase::Deleting && !catalogue.volumes[&own.group].deleting
            })
            .count() as u64,
        volumes().map(|own| own.size_bytes * own.replicas_wanted() as u64).sum(),
        in_fast.map(|own| own.size_bytes * own.replicas_wanted() as u64).sum(),
        volumes().map(|own| own.limits.iops.unwrap()).sum(),
        volumes().map(|own| own.limits.bytes_per_s.unwrap()).sum(),
    ]
}

proptest! {
    #[test]
    fn no_order_of_commands_passes_a_limit(logs in prop::collection::vec(commands(), 6), slack in [0_u64..3, 0..3, 0..9, 0..2, 0..7, 0..9]) {
        let limits: [(&str, u64); 6] = [
            ("volumes", 1 + slack[0]),
            ("snapshots", slack[1]),
            ("capacity", (1 + slack[2]) * 4096),
            ("capacity/fast", slack[3] * 4096),
            ("iops", (1 + slack[4]) * 100),
            ("bandwidth", (1 + slack[5]) << 20),
        ];
        let mut catalogue: Catalogue = shop(&limits);
        let defaults = [2, 1, 3, 1, 5, 1].map(|times| set_quota(&limits, times));
        for command in logs.into_iter().zip(defaults).flat_map(|(log, default)| log.into_iter().chain([default])).map(for_shop) {
            prop_assert_eq!(&via_log(&command), &command);
            let is_done: bool = run(&mut catalogue, &command).is_ok();
            let is_refused: bool = matches!(run(&mut catalogue, &command), Err(Refusal::Quota(_)));
            prop_assert!(!(is_done && is_refused), "its repetition is refused: {:?}", command);
            let used: [u64; 6] = walk(&catalogue);
            prop_assert!(limits.iter().zip(used).all(|((_, limit), used)| used <= *limit), "{:?} after {:?}", used, command);
        }
        prop_assert_eq!(reloaded(&catalogue), catalogue);
    }
}

#[test]
fn repeated_and_abandoned_samples_count_each_second_and_request_once() {
    let mut catalogue: Catalogue = shop(&[]);
    // A part that its leader does not complete, the next leader's, and one after the engine's restart.
    for (after_unix_s, unix_s, is_last, process, requests) in [
        (0, 10, false, 1, 5),
        (0, 20, false, 1, 7),
        (0, 20, true, 1, 8),
        (20, 30, true, 1, 9),
        (30, 40, true, 2, 4),
    ] {
        let reading = Reading {
            stored_bytes: (unix_s != 30).then_some(4096),
            counters: [(
                "a".to_owned(),
                Counter {
                    process,
                    requests,
                    bytes: 0,
                },
            )]
            .into(),
            ..Reading::default()
        };
        let command: Command = TenancyCommand::Sample(Sample {
            after_unix_s,
            unix_s,
            seconds: unix_s - after_unix_s,
            month: 1,
            has_all_engines: true,
            is_last,
            readings: [(FIRST.get(), reading)].into(),
            by_labels: true,
        })
        .into();
        run(&mut catalogue, &command).unwrap();
        assert_eq!(run(&mut catalogue, &command).is_err(), is_last);
    }
    let row: &UsageRow = &catalogue.accounts.months[&1].rows["shop/default/first"];
    assert_eq!(
        (
            catalogue.accounts.months[&1].metered_s,
            row.stored_block_s,
            row.requests
        ),
        (40, 40, 13)
    );
}

#[test]
fn usage_stays_with_the_labels_of_its_time() {
    let billed = |by_labels: bool, teams: &[String]| {
        let mut catalogue: Catalogue = shop(&[]);
        for (after_unix_s, team) in (0..).zip(teams) {
            let label = |own: &mut crate::VolumeRecord| _ = own.policy.labels.insert("team".to_owned(), team.clone());
            catalogue.volumes.update(FIRST, label).unwrap();
            let reading = Reading {
                stored_bytes: Some(4096),
                ..Reading::default()
            };
            let sample = Sample {
                after_unix_s,
                unix_s: after_unix_s + 1,
                seconds: 1,
                month: 1,
                has_all_engines: true,
                is_last: true,
                readings: [(FIRST.get(), reading)].into(),
                by_labels,
            };
            run(&mut catalogue, &TenancyCommand::Sample(sample).into()).unwrap();
        }
        let line = |row: &UsageRow| {
            format!(
                "{} {}",
                row.labels.get("team").map_or("none", String::as_str),
                row.stored_block_s
            )
        };
        Vec::from_iter(catalogue.accounts.months[&1].rows.values().map(line))
    };
    let teams: [String; 4] = ["shop", "blog", "shop", "blog"].map(str::to_owned);
    assert_eq!(billed(true, &teams[..3]), ["shop 2", "blog 1"]);
    assert_eq!(billed(false, &teams), ["blog 4"]);
    let many: Vec<String> = billed(true, &Vec::from_iter((0..40).map(|number| format!("t{number}"))));
    assert_eq!((many.len(), many[0].as_str()), (33, "none 8"));
}

#[test]
fn only_the_open_attempt_puts_a_volume_to_sleep_and_no_quota_refuses_it() {
    let mut catalogue: Catalogue = shop(&[("volumes", 1), ("capacity/cold", 0)]);
    let name: String = tiering::backup_name(&catalogue, &catalogue.volumes[&FIRST], 7);
    assert_eq!(tiering::parse_backup_name(&catalogue, &name), Some((FIRST, 7)));
    let fence = MountFence {
        node: "n1".to_owned(),
        generation: 1,
        stage: FenceStage::Complete.into(),
    };
    run(
        &mut catalogue,
        &Command::Share(FIRST, SharingChange::Mount(fence.clone())),
    )
    .unwrap();
    let sleep = |attempt: u64| {
        TenancyCommand::Sleep(
            FIRST,
            Sleep {
                keeps_provenance: true,
                places: Vec::new(),
                attempt,
                backup: (format!("s3/first@{name}"), "hold".to_owned()),
                restore_bytes: 1,
                encryption: None,
            },
        )
    };
    let (begin, wake) = (
        |attempt: u64| TenancyCommand::BeginSleep(FIRST, attempt),
        || TenancyCommand::Wake(FIRST),
    );
    for (command, succeeds) in [
        (TenancyCommand::SetCold(FIRST, true), true),
        (begin(1), true),
        (wake(), true),
        (sleep(1), false),
        (begin(1), false),
        (begin(2), true),
        (sleep(1), false),
        (sleep(2), true),
        (wake(), false),
    ] {
        assert_eq!(
            run(&mut catalogue, &command.clone().into()).is_ok(),
            succeeds,
            "{command:?}"
        );
    }
    assert!(catalogue.volume_by_name("first").unwrap().policy.tier.is_asleep);
    assert_eq!(catalogue.volume_by_name("first").unwrap().sharing.fences, [fence]);
    assert_eq!(
        tiering::needed(&catalogue).map(|(_, own)| own).collect::<Vec<&str>>(),
        [&name]
    );
}

#[test]
fn only_a_limit_that_is_marked_as_explicit_outlasts_an_equal_default() {
    let limit = |iops: Option<u64>, is_explicit: bool| Command::LimitVolume {
        group: FIRST,
        change: LimitChange {
            iops: Some(iops),
            is_explicit,
            ..LimitChange::default()
        },
    };
    let terms: Terms = shop(&[]).volumes[&FIRST].policy.terms.clone();
    let ends: [(Command, Option<u64>); 3] = [
        (set_quota(&[], 2), Some(2)),
        (TenancyCommand::SetQuota("shop".to_owned(), None).into(), None),
        (TenancyCommand::SetTerms(FIRST, terms, Terms::default()).into(), None),
    ];
    for (end, times) in ends {
        for (changes, stays) in [
            (vec![limit(Some(100), true)], true),
            (vec![limit(Some(100), false)], false),
            (vec![limit(Some(100), true), limit(None, true)], false),
        ] {
            let mut catalogue: Catalogue = shop(&[]);
            for command in changes.iter().chain([&end]) {
                run(&mut catalogue, &via_log(command)).unwrap();
            }
            let limits = catalogue.volumes[&FIRST].limits;
            let iops: Option<u64> = if stays {
                Some(100)
            } else {
                times.map(|times| times * 100)
            };
            assert_eq!(limits.iops, iops, "{changes:?}, {end:?}");
            assert_eq!(limits.bytes_per_s, times.map(|times| times << 20));
        }
    }
}

#[test]
fn a_volume_that_leaves_its_tenant_loses_the_default_limits() {
    let mut catalogue: Catalogue = shop(&[]);
    let terms: Terms = catalogue.volumes[&FIRST].policy.terms.clone();
    assert_eq!(catalogue.volumes[&FIRST].limits.iops, Some(100));
    run(
        &mut catalogue,
        &TenancyCommand::SetTerms(FIRST, terms, Terms::default()).into(),
    )
    .unwrap();
    assert_eq!(catalogue.volumes[&FIRST].limits, Default::default());
}
