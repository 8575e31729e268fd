//! Records by id, with a secondary index and totals that every change keeps up to date. Both are derived, and never stored.

use std::fmt::Debug;
use std::ops::Deref;

use crate::pages::Pages;

/// A record that a [`Table`] can store and index.
pub trait Record: Clone {
    /// The record's primary key.
    type Id: Ord + Copy + Debug;
    /// A key of the secondary index.
    type Key: Ord + Clone + Debug;
    /// The aggregates that the table maintains over all records.
    type Totals: Default + Clone + Eq + Debug;

    /// The secondary keys under which this record is indexed.
    fn keys(&self) -> Vec<Self::Key>;

    /// Adds the record to the totals once, or with -1 subtracts it.
    fn count(&self, _totals: &mut Self::Totals, _times: i8) {}
}

type Set<T> = Pages<T, (), ()>;

/// Records by id, with a secondary index and totals. It dereferences to a read-only map.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Table<R: Record> {
    records: Pages<R::Id, R>,
    /// Every stored entry has an id. `None` is only used to seek to a key's first entry.
    index: Set<(R::Key, Option<R::Id>)>,
    totals: R::Totals,
}

impl<R: Record> Default for Table<R> {
    fn default() -> Self {
        Self {
            records: Pages::default(),
            index: Pages::default(),
            totals: R::Totals::default(),
        }
    }
}

impl<R: Record> Deref for Table<R> {
    type Target = Pages<R::Id, R>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl<R: Record> FromIterator<(R::Id, R)> for Table<R> {
    fn from_iter<I: IntoIterator<Item = (R::Id, R)>>(records: I) -> Self {
        let mut table = Self::default();
        records.into_iter().for_each(|(id, record)| table.insert(id, record));
        table
    }
}

impl<R: Record> Table<R> {
    /// Adds or replaces a record.
    pub fn insert(&mut self, id: R::Id, record: R) {
        record.count(&mut self.totals, 1);
        self.replace_keys(id, record.keys());
        self.records.insert(id, record);
    }

    /// Removes a record, if it is there.
    pub fn remove(&mut self, id: &R::Id) {
        self.replace_keys(*id, Vec::new());
        self.records.remove(id);
    }

    /// Changes a record; `None` if it is missing.
    pub fn update(&mut self, id: R::Id, change: impl FnOnce(&mut R)) -> Option<()> {
        let mut record: R = self.get(&id)?.clone();
        change(&mut record);
        self.insert(id, record);
        Some(())
    }

    /// Changes every record.
    pub fn update_all(&mut self, mut change: impl FnMut(&mut R)) {
        for id in self.records.clone().keys() {
            self.update(*id, &mut change);
        }
    }

    /// Replaces the index entries of a record with `keys`, and subtracts the present record from the totals.
    fn replace_keys(&mut self, id: R::Id, keys: Vec<R::Key>) {
        let before: Vec<R::Key> = self
            .records
            .get(&id)
            .inspect(|old| old.count(&mut self.totals, -1))
            .map(R::keys)
            .unwrap_or_default();
        for key in before.iter().filter(|key| !keys.contains(key)) {
            self.index.remove(&(key.clone(), Some(id)));
        }
        for key in keys.into_iter().filter(|key| !before.contains(key)) {
            self.index.insert((key, Some(id)), ());
        }
    }

    /// The records with a key, in the order of their ids.
    pub fn with(&self, key: R::Key) -> impl Iterator<Item = &R> + Clone {
        self.starting_with(key.clone())
            .take_while(move |(own, _)| **own == key)
            .map(|(_, record)| record)
    }

    /// The index's keys and their records, from the key `first` on.
    pub fn starting_with(&self, first: R::Key) -> impl Iterator<Item = (&R::Key, &R)> + Clone {
        self.index
            .starting_at(&(first, None))
            .filter_map(|((key, id), ())| Some((key, self.records.get(id.as_ref()?)?)))
    }

    /// The sums over all records.
    pub const fn totals(&self) -> &R::Totals {
        &self.totals
    }
}
