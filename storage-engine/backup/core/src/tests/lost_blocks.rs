//! Volumes that lose blocks, and get them back, between and during their backups.

use std::collections::BTreeSet;

use cairn_history::rng::Rng;
use serde_json::Value;

use super::scene::Scene;
use super::volume::{LOST, Volume, read_by_chunks, restore};
use crate::backup::Committed;
use crate::format::BLOCK_BYTES;
use crate::mutation::{Mutation, SEEDED};
use crate::{Error, Pin};

const SEEDS: u64 = 12;
const ROUNDS: u16 = 12;

/// The true content, and which of its blocks cannot be read now.
struct Model {
    rng: Rng,
    truth: Vec<u16>,
    unreadable: BTreeSet<usize>,
    /// What the last backup lacks, and what was written since.
    unsaved: BTreeSet<usize>,
}

impl Model {
    /// Writes, loses and repairs blocks. Only a write is a change to the volume.
    fn change(&mut self, scene: &mut Scene, round: u16) {
        for _ in 0..=self.rng.pick(20) {
            let first: usize = self.rng.pick(500);
            let (blocks, value) = (first..first + 1 + self.rng.pick(12), round % 4 * (1000 + round));
            scene.volume.write(blocks.clone(), value);
            self.truth[blocks.clone()].fill(value);
            self.unreadable.retain(|block| !blocks.contains(block));
            self.unsaved.extend(blocks);
        }
        self.unreadable.retain(|_| self.rng.chance(70));
        let victims = (0..self.rng.pick(40)).map(|_| self.rng.pick(512));
        self.unreadable.extend(victims.filter(|block| self.truth[*block] != 0));
        scene.volume.values = self.showing(&self.unreadable);
        if let Some((_, base)) = &mut scene.base {
            lose_some(base, &mut self.rng);
        }
    }

    fn showing(&self, lost: &BTreeSet<usize>) -> Vec<u16> {
        let shown = |(block, value): (usize, &u16)| if lost.contains(&block) { LOST } else { *value };
        self.truth.iter().enumerate().map(shown).collect()
    }
}

fn lose_some(snapshot: &mut Volume, rng: &mut Rng) {
    let stored = snapshot.values.iter_mut().filter(|value| **value != 0);
    stored.filter(|_| rng.chance(10)).for_each(|value| *value = LOST);
}

/// Whether each backup lacks exactly the unreadable blocks that the backup before does not have. Workers are killed on the way.
fn holds(seed: u64) -> bool {
    let mut scene = Scene::new();
    let mut model = Model {
        rng: Rng::new(seed),
        truth: scene.volume.values.clone(),
        unreadable: BTreeSet::new(),
        unsaved: (0..512).collect(),
    };
    (0..ROUNDS).all(|round| {
        model.change(&mut scene, round);
        scene.world.state().lives.insert(0, model.rng.below(40));
        let first: crate::Result<Committed> = scene.back_up();
        scene.world.state().lives.clear();
        let made: Committed = first.or_else(|_| scene.back_up()).unwrap();
        model.unsaved = &model.unsaved & &model.unreadable;
        let (expected, pin): (Vec<u16>, Pin) = (model.showing(&model.unsaved), Pin::of_sleep(&made.id));
        made.warnings.is_empty()
            && restore(&scene.repository, &made.id).as_ref() == Ok(&expected)
            && read_by_chunks(&scene.repository, &pin) == Ok(expected)
    })
}

#[test]
fn a_backup_lacks_exactly_the_lost_blocks_that_no_earlier_one_has() {
    assert_eq!((1..=SEEDS).find(|seed| !holds(*seed)), None);
}

#[test]
fn seeded_mistakes_are_caught() {
    for mutation in [
        Mutation::LossForgotten,
        Mutation::LossResumed,
        Mutation::LostBaseTakenForZeros,
    ] {
        SEEDED.set(Some(mutation));
        assert!((1..=SEEDS).any(|seed| !holds(seed)), "{mutation:?} is not caught");
    }
}

#[test]
fn a_list_tells_of_a_loss_also_after_a_collection() {
    let mut scene = Scene::new();
    scene.volume.values[7] = LOST;
    scene.back_up().unwrap();
    scene.change(7);
    scene.collect();
    let listed = scene.repository.list(None).unwrap().into_iter();
    let states: Vec<(u64, bool)> = listed.map(|own| (own.lost_bytes, own.is_damaged)).collect();
    assert_eq!(states, [(BLOCK_BYTES, false), (0, false)]);
}

#[test]
fn only_a_complete_backup_has_the_field_that_earlier_releases_need() {
    let mut scene = Scene::new();
    scene.volume.values[7] = LOST;
    for (made, is_complete) in [(scene.back_up().unwrap(), false), (scene.change(7), true)] {
        let record: Value = scene.repository.record(&made.id.manifest()).wait().unwrap().unwrap();
        assert_eq!(
            [record.get("digest").is_some(), record.get("lost").is_none()],
            [is_complete; 2]
        );
        assert_eq!(scene.repository.manifest(&made.id), Ok(made.manifest));
    }
}

#[test]
fn more_losses_than_a_manifest_lists_are_refused() {
    let mut scene = Scene::new();
    scene.volume.write(0..21 * 64, LOST);
    let refusal: Error = scene.back_up().unwrap_err();
    assert!(refusal.to_string().contains("in more than 20 chunks"), "{refusal}");
}
