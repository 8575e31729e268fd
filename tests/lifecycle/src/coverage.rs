//! Which operation was tried in which state, and how that ended.

use std::collections::{BTreeMap, BTreeSet};

use cairn_support::table;

use crate::model::State;
use crate::step::Operation;

/// For each cell, whether a step was refused in it, and whether one has succeeded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage(BTreeMap<(Operation, State), [bool; 2]>);

impl Coverage {
    pub(crate) fn add(&mut self, operation: Operation, states: &BTreeSet<State>, has_succeeded: bool) {
        for state in states {
            self.0.entry((operation, *state)).or_default()[usize::from(has_succeeded)] = true;
        }
    }

    pub(crate) fn lacks(&self, operation: Operation, states: &BTreeSet<State>) -> bool {
        states.iter().any(|state| !self.0.contains_key(&(operation, *state)))
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (cell, [refused, succeeded]) in &other.0 {
            let own: &mut [bool; 2] = self.0.entry(*cell).or_default();
            *own = [own[0] | refused, own[1] | succeeded];
        }
    }

    /// The operations that were tried in every state, and have never succeeded. The model does not promise that each does.
    pub(crate) fn always_refused(&self) -> Vec<Operation> {
        let is_refused = |operation: &Operation| {
            let cells: [Option<&[bool; 2]>; State::ALL.len()] =
                State::ALL.map(|state| self.0.get(&(*operation, state)));
            cells.iter().all(|cell| *cell == Some(&[true, false]))
        };
        // No step holds a revert open.
        let reachable = Operation::ALL.iter().filter(|own| **own != Operation::CancelRevert);
        reachable.copied().filter(is_refused).collect()
    }

    pub(crate) fn print(&self) {
        let row = |operation: &Operation| -> Vec<String> {
            let cell = |state: State| match self.0.get(&(*operation, state)) {
                None => ".",
                Some([false, _]) => "ok",
                Some([true, false]) => "no",
                Some([true, true]) => "both",
            };
            let cells = State::ALL.map(|state| cell(state).to_owned());
            [format!("{operation:?}")].into_iter().chain(cells).collect()
        };
        let states: [String; State::ALL.len()] = State::ALL.map(|state| format!("{state:?}"));
        let head: Vec<&str> = [""].into_iter().chain(states.iter().map(String::as_str)).collect();
        table::print(&head, &Vec::from_iter(Operation::ALL.iter().map(row)));
        let cells: usize = Operation::ALL.len() * State::ALL.len();
        println!("\ncells of state and operation covered: {} of {cells}", self.0.len());
    }
}
