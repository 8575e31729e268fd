//! Records the evicted leaves that a lookup ran into.
//!
//! Read-only access goes through [`super::BlockMap::look`]. There an evicted leaf appears empty and is recorded, so that one lookup
//! discovers many misses at once. The result of such a lookup is invalid and is discarded. Outside a lookup, meeting an evicted leaf
//! violates an invariant and panics, because it would be read as zeros.

use std::cell::{Cell, RefCell};

use super::layer::LeafId;

/// The evicted leaves that an operation needs.
pub(crate) type Missing = Vec<LeafId>;

/// A lookup ends after this many misses. Its result is invalid anyway, and these are enough to load at once.
const NOTED_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Absent {
    /// The nesting depth of the lookups in progress.
    looks: Cell<u32>,
    noted: RefCell<Missing>,
}

impl Absent {
    pub(super) fn note(&self, leaf: LeafId) {
        let LeafId { owner, number } = leaf;
        assert!(
            self.looks.get() > 0,
            "leaf {number} of {owner:?} is evicted: it would be taken for zeros"
        );
        self.noted.borrow_mut().push(leaf);
    }

    /// Whether the lookup has met so many evicted leaves that it should stop.
    pub(super) fn is_enough(&self) -> bool {
        self.noted.borrow().len() >= NOTED_MAX
    }

    /// Runs a lookup. Returns its result and the evicted leaves that it met. The result is valid only if there are
    /// none.
    pub(super) fn during<T>(&self, look: impl FnOnce() -> T) -> (T, Missing) {
        let known = self.noted.borrow().len();
        self.looks.set(self.looks.get() + 1);
        let seen = look();
        self.looks.set(self.looks.get() - 1);
        let missing = self.noted.borrow_mut().split_off(known);
        (seen, missing)
    }
}
