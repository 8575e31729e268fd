//! The generator and the shrinker. The seeds themselves, and the kept scenarios, are run by the simulator's command.

use cairn_sim::check::Check;
use cairn_sim::run::{Watch, run};
use cairn_sim::scenario::Scenario;
use cairn_sim::shrink::{shrink, to_json};

#[test]
fn one_seed_is_one_run() {
    for seed in 20..23 {
        let scenario = Scenario::draw(seed);
        let saved = serde_json::from_str(&to_json(&Scenario::draw(seed))).unwrap();
        let (one, other) = (run(&scenario, Watch::default()), run(&saved, Watch::default()));
        assert_eq!(one, other, "seed {seed}");
        assert!(one.trace.1 > 10_000, "seed {seed} does little: {one:?}");
    }
}

#[test]
fn shrinking_leaves_only_what_fails() {
    // A witness needs three members, so the run stops when it creates the volume.
    let mut scenario = Scenario::draw(20);
    (scenario.planner, scenario.volumes[0].witness) = (None, true);
    scenario.volumes[0].members.truncate(1);
    let violation = run(&scenario, Watch::default()).violation.unwrap();
    let (smallest, found) = shrink(&scenario, Watch::default(), &violation);
    let text = to_json(&smallest);
    assert!(found.check == Check::Panic && smallest.faults.is_empty(), "{text}");
    assert!(text.contains("witness") && text.len() < 160, "{text}");
}
