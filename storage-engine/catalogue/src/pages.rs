//! An ordered map whose copies share their pages. A copy is free, a change copies one page and the list of pages, and comparing
//! two copies skips the pages that they still share.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

/// Small in tests, so that pages split there.
const PAGE_ENTRIES_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// Never empty.
type Page<E> = Arc<Vec<E>>;

/// How a page holds an entry. Large ones are shared by an [`Arc`]. Small ones are held as they are, because copying a page of
/// pointers takes a cache miss for each.
pub trait Entry<K, V>: Borrow<(K, V)> + From<(K, V)> + Clone {
    /// Its key and value.
    fn pair(&self) -> &(K, V) {
        self.borrow()
    }
}

impl<K, V> Entry<K, V> for Arc<(K, V)> {}
impl<K: Clone, V: Clone> Entry<K, V> for (K, V) {}

/// See the module.
#[derive(Clone)]
pub struct Pages<K, V, E = Arc<(K, V)>> {
    list: Arc<Vec<Page<E>>>,
    len: usize,
    entries: PhantomData<(K, V)>,
}

impl<K, V, E> Default for Pages<K, V, E> {
    fn default() -> Self {
        Self {
            list: Arc::default(),
            len: 0,
            entries: PhantomData,
        }
    }
}

impl<K: Ord, V, E: Entry<K, V>> Pages<K, V, E> {
    /// The number of entries.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no entry.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The page that a key belongs in, and where it is or would be there.
    fn locate(&self, key: &K) -> (usize, Result<usize, usize>) {
        let page: usize = self
            .list
            .partition_point(|page| page[0].pair().0 <= *key)
            .saturating_sub(1);
        (
            page,
            self.list
                .get(page)
                .map_or(Err(0), |page| page.binary_search_by(|entry| entry.pair().0.cmp(key))),
        )
    }

    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        let (page, found) = self.locate(key);
        found.ok().map(|at| &self.list[page][at].pair().1)
    }

    /// Whether the key has a value.
    pub fn contains_key(&self, key: &K) -> bool {
        self.locate(key).1.is_ok()
    }

    /// All entries, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        self.list
            .iter()
            .flat_map(|page| page.iter())
            .map(|entry| (&entry.pair().0, &entry.pair().1))
    }

    /// All keys, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// All values, in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// The entries from a key on.
    pub fn starting_at<'a>(&'a self, first: &K) -> impl Iterator<Item = (&'a K, &'a V)> + Clone + use<'a, K, V, E> {
        let (page, Ok(at) | Err(at)) = self.locate(first);
        self.list[page..]
            .iter()
            .flat_map(|page| page.iter())
            .skip(at)
            .map(|entry| (&entry.pair().0, &entry.pair().1))
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        let (number, found) = self.locate(&key);
        let list: &mut Vec<Page<E>> = Arc::make_mut(&mut self.list);
        if list.is_empty() {
            list.push(Page::default());
        }
        let page: &mut Vec<E> = Arc::make_mut(&mut list[number]);
        match found {
            Ok(at) => page[at] = E::from((key, value)),
            Err(at) => page.insert(at, E::from((key, value))),
        }
        self.len += usize::from(found.is_err());
        if page.len() > PAGE_ENTRIES_MAX {
            let upper: Page<E> = Arc::new(page.split_off(page.len() / 2));
            list.insert(number + 1, upper);
        }
    }

    pub(crate) fn remove(&mut self, key: &K) {
        let (number, Ok(at)) = self.locate(key) else { return };
        let list: &mut Vec<Page<E>> = Arc::make_mut(&mut self.list);
        Arc::make_mut(&mut list[number]).remove(at);
        self.len -= 1;
        if list[number].is_empty() {
            list.remove(number);
        } else if number > 0 && list[number - 1].len() + list[number].len() <= PAGE_ENTRIES_MAX / 2 {
            let rest: Page<E> = list.remove(number);
            Arc::make_mut(&mut list[number - 1]).extend(rest.iter().cloned());
        }
    }
}

impl<K: Ord + Clone, V: PartialEq, E: Entry<K, V>> Pages<K, V, E> {
    /// The keys whose values differ, or that only one of the two has, in order.
    pub fn difference(&self, other: &Self) -> Vec<K> {
        let lists: [&[Page<E>]; 2] = [&self.list, &other.list];
        let mut places: [(usize, usize); 2] = [(0, 0); 2];
        let mut keys: Vec<K> = Vec::new();
        if Arc::ptr_eq(&self.list, &other.list) {
            return keys;
        }
        loop {
            let (own, theirs) = (lists[0].get(places[0].0), lists[1].get(places[1].0));
            if places[0].1 == places[1].1 && own.zip(theirs).is_some_and(|(own, theirs)| Arc::ptr_eq(own, theirs)) {
                places = [(places[0].0 + 1, 0), (places[1].0 + 1, 0)];
                continue;
            }
            let (key, steps): (Option<&K>, [bool; 2]) = match (
                own.map(|page| page[places[0].1].pair()),
                theirs.map(|page| page[places[1].1].pair()),
            ) {
                (None, None) => return keys,
                (Some(own), None) => (Some(&own.0), [true, false]),
                (None, Some(theirs)) => (Some(&theirs.0), [false, true]),
                (Some(own), Some(theirs)) if std::ptr::eq(own, theirs) => (None, [true, true]),
                (Some(own), Some(theirs)) => match own.0.cmp(&theirs.0) {
                    Ordering::Less => (Some(&own.0), [true, false]),
                    Ordering::Greater => (Some(&theirs.0), [false, true]),
                    Ordering::Equal => ((own.1 != theirs.1).then_some(&own.0), [true, true]),
                },
            };
            keys.extend(key.cloned());
            for side in (0..2).filter(|side| steps[*side]) {
                let (page, at) = places[side];
                places[side] = if at + 1 < lists[side][page].len() {
                    (page, at + 1)
                } else {
                    (page + 1, 0)
                };
            }
        }
    }
}

impl<K: Ord + Clone, V: PartialEq, E: Entry<K, V>> PartialEq for Pages<K, V, E> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.difference(other).is_empty()
    }
}

impl<K: Ord + Clone, V: Eq, E: Entry<K, V>> Eq for Pages<K, V, E> {}

impl<K: Ord + fmt::Debug, V: fmt::Debug, E: Entry<K, V>> fmt::Debug for Pages<K, V, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord, V, E: Entry<K, V>> std::ops::Index<&K> for Pages<K, V, E> {
    type Output = V;

    /// Panics if the key is missing.
    fn index(&self, key: &K) -> &V {
        let (page, found) = self.locate(key);
        &self.list[page][found.unwrap_or(usize::MAX)].pair().1
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn copies_behave_like_plain_maps(steps in prop::collection::vec((0..40_u8, prop::option::of(0..3_u8)), 0..120)) {
            let mut versions: Vec<(Pages<u8, u8>, BTreeMap<u8, u8>)> = vec![Default::default()];
            for (key, value) in steps {
                let (mut pages, mut plain) = versions[versions.len() - 1].clone();
                if let Some(value) = value {
                    pages.insert(key, value);
                    plain.insert(key, value);
                } else {
                    pages.remove(&key);
                    plain.remove(&key);
                }
                prop_assert_eq!((pages.len(), pages.get(&key)), (plain.len(), plain.get(&key)));
                prop_assert!(pages.starting_at(&key).eq(plain.range(key..)));
                let (old_pages, old_plain) = &versions[versions.len().saturating_sub(1 + usize::from(key))];
                prop_assert!(old_pages.iter().eq(old_plain));
                let expected: Vec<u8> = (0..40).filter(|key| plain.get(key) != old_plain.get(key)).collect();
                prop_assert_eq!(pages.difference(old_pages), expected);
                versions.push((pages, plain));
            }
        }
    }
}
