//! Shrinks a failing scenario by delta debugging (Zeller and Hildebrandt, 2002), as long as it fails in the same way.
//!
//! Faults are removed first: in halves, then in quarters, and so on. Volumes, clients and time follow. Then every feature and setting is
//! tried at its default, whatever fields a scenario has. The number of attempts is bounded, so the result may not be minimal, but it is always a scenario that failed.

use serde::Serialize;
use serde_json::Value;

use crate::check::{Check, Violation};
use crate::run::{Watch, run};
use crate::scenario::{Scenario, VolumePlan};

/// Scenarios tried for one failure.
const TRIES_MAX: usize = 400;

/// The fields that others depend on, or that are made smaller in other ways.
const STRUCTURE: [&str; 7] = [
    "seed",
    "nodes",
    "volumes",
    "heal_at_us",
    "heal_order",
    "blocks",
    "members",
];

struct Shrinker {
    best: Scenario,
    watch: Watch,
    violation: Violation,
    tries: usize,
}

/// The smallest scenario found that fails like this one, and how it fails.
pub fn shrink(scenario: &Scenario, watch: Watch, violation: &Violation) -> (Scenario, Violation) {
    let mut shrinker = Shrinker {
        best: scenario.clone(),
        watch: Watch {
            is_printing: false,
            ..watch
        },
        violation: violation.clone(),
        tries: 0,
    };
    shrinker.go();
    (shrinker.best, shrinker.violation)
}

fn value_of(plan: &impl Serialize) -> Value {
    serde_json::to_value(plan).unwrap()
}

/// A scenario as a file has it: without the fields that have their defaults.
pub fn to_json(scenario: &Scenario) -> String {
    let prune = |object: &mut Value, defaults: Value| {
        object
            .as_object_mut()
            .unwrap()
            .retain(|field, own| *own != defaults[field]);
    };
    let mut value: Value = value_of(scenario);
    for volume in value["volumes"].as_array_mut().unwrap() {
        prune(volume, value_of(&VolumePlan::default()));
    }
    prune(&mut value, value_of(&Scenario::default()));
    value.to_string()
}

/// Whether two violations are of one kind. A wrong value may show in many places; the others must be of one place.
fn is_alike(one: &Violation, other: &Violation) -> bool {
    one.check == other.check && (one.check == Check::History || one.place == other.place)
}

impl Shrinker {
    fn go(&mut self) {
        loop {
            let before = self.best.clone();
            self.shorter();
            self.fewer_faults();
            self.fewer_volumes();
            self.plainer();
            if self.best == before || self.tries >= TRIES_MAX {
                return;
            }
        }
    }

    /// Keeps the candidate if it fails alike.
    fn attempt(&mut self, candidate: Scenario) -> bool {
        if self.tries >= TRIES_MAX || candidate == self.best {
            return false;
        }
        self.tries += 1;
        match run(&candidate, self.watch).violation {
            Some(violation) if is_alike(&violation, &self.violation) => {
                (self.best, self.violation) = (candidate, violation);
                true
            }
            _ => false,
        }
    }

    fn fewer_faults(&mut self) {
        let mut size = self.best.faults.len().div_ceil(2);
        while size > 0 {
            let mut start = 0;
            while start < self.best.faults.len() {
                let mut candidate = self.best.clone();
                let end = (start + size).min(candidate.faults.len());
                candidate.faults.drain(start..end);
                if !self.attempt(candidate) {
                    start = end;
                }
            }
            size /= 2;
        }
    }

    fn fewer_volumes(&mut self) {
        for volume in (0..self.best.volumes.len()).rev() {
            let mut candidate: Scenario = self.best.clone();
            candidate.volumes.remove(volume);
            if self.attempt(candidate) {
                continue;
            }
            for client in (0..self.best.volumes[volume].clients.len()).rev() {
                let mut candidate: Scenario = self.best.clone();
                candidate.volumes[volume].clients.remove(client);
                self.attempt(candidate);
            }
        }
    }

    fn shorter(&mut self) {
        let last = self.best.faults.last().map_or(0, |planned| planned.at_us);
        for beyond in [1_000, 1_000_000, 5_000_000] {
            let mut candidate = self.best.clone();
            candidate.heal_at_us = candidate.heal_at_us.min(last + beyond);
            if self.attempt(candidate) {
                return;
            }
        }
    }

    fn plainer(&mut self) {
        let mut objects: Vec<(String, Value)> = vec![(String::new(), value_of(&Scenario::default()))];
        let volume = |number: usize| (format!("/volumes/{number}"), value_of(&VolumePlan::default()));
        objects.extend((0..self.best.volumes.len()).map(volume));
        for (path, defaults) in objects {
            for (field, default) in defaults.as_object().unwrap() {
                let mut candidate: Value = value_of(&self.best);
                *candidate.pointer_mut(&format!("{path}/{field}")).unwrap() = default.clone();
                if !STRUCTURE.contains(&field.as_str()) {
                    self.attempt(serde_json::from_value(candidate).unwrap());
                }
            }
        }
    }
}
