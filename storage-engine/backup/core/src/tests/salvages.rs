//! A standby's replica stops at any request of a round, and the volume is later salvaged from it.

use super::copies::{Run, volumes};
use super::sites::{Content, Disk};
use crate::mutation::{Mutation, SEEDED};
use crate::replication::release;

fn with_data<T>(run: &Run, work: impl FnOnce(&mut Disk) -> T) -> T {
    run.with_disk("west", "data", work)
}

fn fail_over(run: &Run) {
    run.promote("west", true);
}

fn set_free(run: &Run) {
    drop(release(&run.model("west", 0), &["data".to_owned()].into()));
}

fn step(run: &Run) {
    drop(run.step("west"));
}

/// The primary's last round, and the other cluster's promotion to it.
fn fail_back(run: &Run) {
    run.at("west", 0, |copy| copy.demote(true)).unwrap();
    step(run);
    step_east(run);
}

fn step_east(run: &Run) {
    drop(run.step("east"));
}

/// For each request, whether the volume is open afterwards. `None` if anybody can get at half a round.
fn outcomes(before: fn(&Run), after: fn(&Run)) -> Option<Vec<bool>> {
    let mut opened: Vec<bool> = Vec::new();
    for life in 1.. {
        let run = Run::synced(2);
        run.write("east", 100);
        let rounds: [Content; 2] = ["east", "west"].map(|site| run.contents(site)[0].clone());
        step_east(&run);
        let followed = run.killed_at(life, |run| run.step("west"));
        let survivor: Disk = with_data(&run, |disk| disk.clone());
        step(&run);
        before(&run);
        with_data(&run, |disk| disk.salvage(&survivor));
        after(&run);
        let is_open: bool = with_data(&run, |disk| disk.token.is_none());
        let is_whole = |site: &'static str| rounds.contains(&run.contents(site)[0]);
        (is_whole("east") && (!is_open || is_whole("west"))).then_some(())?;
        opened.push(is_open);
        if followed.is_ok() {
            break;
        }
    }
    Some(opened)
}

#[test]
fn a_promoted_volume_is_opened_again_only_if_it_has_seen_its_promotion() {
    assert!(outcomes(fail_over, step).is_some_and(|opened| !opened.contains(&true)));
    assert!(outcomes(fail_over, fail_back).is_some());

    let run = Run::synced(2);
    fail_over(&run);
    // Its lease has expired.
    with_data(&run, |disk| (disk.token, disk.generation) = (Some(1), 1));
    run.step("west").unwrap();
    assert_eq!(with_data(&run, |disk| disk.token), None);
}

#[test]
fn a_release_after_a_salvage_gives_a_whole_round() {
    for before in [fail_over, set_free] {
        assert!(outcomes(before, set_free).is_some_and(|opened| !opened.contains(&false)));
    }
}

#[test]
fn an_ignored_salvage_is_caught() {
    SEEDED.set(Some(Mutation::SalvageIgnored));
    for after in [step, fail_back, set_free] {
        assert_eq!(outcomes(fail_over, after), None);
    }
}

#[test]
fn a_standby_that_has_lost_its_fence_is_not_released_and_gets_its_round_again() {
    let run = Run::synced(2);
    with_data(&run, |disk| disk.salvage(&Disk::default()));
    release(&run.model("west", 0), &volumes()).unwrap_err();
    run.step("west").unwrap();
    assert!(run.contents("west") == run.contents("east") && with_data(&run, |disk| disk.token.is_some()));
}
