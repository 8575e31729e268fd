//! An ordered map whose copies share their pages: a copy-on-write B+ tree. A copy is free, a change copies one page of each level,
//! and comparing two copies skips the pages that they still share.
//!
//! A branch lists each child under exactly that child's first key. All leaves are at the same depth, and only the root may be empty.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::marker::PhantomData;
use std::sync::Arc;
use std::{fmt, iter, ptr};

/// The most entries in a page, kept small because copying one takes a cache miss for each pointer. It is smaller still
/// in tests, so that trees grow deep there.
const PAGE_ENTRIES_MAX: usize = if cfg!(test) { 4 } else { 32 };

#[derive(Clone)]
enum Page<K, H> {
    Leaf(Vec<(K, H)>),
    Branch(Vec<(K, Arc<Self>)>),
}

/// The child that a key belongs in.
fn child_for<K: Ord, T>(children: &[(K, T)], key: &K) -> usize {
    children.partition_point(|(first, _)| first <= key).saturating_sub(1)
}

/// Where a key is in a leaf, or would be.
fn search<K: Ord, H>(entries: &[(K, H)], key: &K) -> Result<usize, usize> {
    entries.binary_search_by(|(own, _)| own.cmp(key))
}

/// The upper half of an overfull page.
fn split<T>(entries: &mut Vec<T>) -> Option<Vec<T>> {
    (entries.len() > PAGE_ENTRIES_MAX).then(|| entries.split_off(entries.len() / 2))
}

impl<K: Ord + Clone, H: Clone> Page<K, H> {
    const fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Branch(children) => children.len(),
        }
    }

    /// Panics if the page is empty.
    fn first_key(&self) -> &K {
        match self {
            Self::Leaf(entries) => &entries[0].0,
            Self::Branch(children) => &children[0].0,
        }
    }

    fn into_child(self: Arc<Self>) -> (K, Arc<Self>) {
        (self.first_key().clone(), self)
    }

    /// The leaf that a key belongs in, or the first one.
    fn leaf(&self, key: Option<&K>) -> &[(K, H)] {
        match self {
            Self::Leaf(entries) => entries,
            Self::Branch(children) => children[key.map_or(0, |key| child_for(children, key))].1.leaf(key),
        }
    }

    /// The leaf after the one that has this key.
    fn leaf_after(&self, key: &K) -> Option<&[(K, H)]> {
        let Self::Branch(children) = self else { return None };
        let at: usize = child_for(children, key);
        children[at]
            .1
            .leaf_after(key)
            .or_else(|| Some(children.get(at + 1)?.1.leaf(None)))
    }

    /// Returns the page's upper half if it has split.
    fn insert(&mut self, key: K, value: H) -> Option<Self> {
        match self {
            Self::Leaf(entries) => {
                match search(entries, &key) {
                    Ok(at) => entries[at] = (key, value),
                    Err(at) => entries.insert(at, (key, value)),
                }
                split(entries).map(Self::Leaf)
            }
            Self::Branch(children) => {
                let at: usize = child_for(children, &key);
                if key < children[at].0 {
                    children[at].0 = key.clone();
                }
                let upper: Self = Arc::make_mut(&mut children[at].1).insert(key, value)?;
                children.insert(at + 1, Arc::new(upper).into_child());
                split(children).map(Self::Branch)
            }
        }
    }

    fn remove(&mut self, key: &K) {
        let children: &mut Vec<(K, Arc<Self>)> = match self {
            Self::Leaf(entries) => return search(entries, key).map_or((), |at| drop(entries.remove(at))),
            Self::Branch(children) => children,
        };
        let at: usize = child_for(children, key);
        Arc::make_mut(&mut children[at].1).remove(key);
        if children[at].1.len() == 0 {
            children.remove(at);
            return;
        }
        children[at].0 = children[at].1.first_key().clone();
        if at > 0 && children[at - 1].1.len() + children[at].1.len() <= PAGE_ENTRIES_MAX / 2 {
            let upper: Self = Arc::unwrap_or_clone(children.remove(at).1);
            match (Arc::make_mut(&mut children[at - 1].1), upper) {
                (Self::Leaf(lower), Self::Leaf(upper)) => lower.extend(upper),
                (Self::Branch(lower), Self::Branch(upper)) => lower.extend(upper),
                _ => unreachable!("all leaves are at the same depth"),
            }
        }
    }

    /// Pushes the page's entries or children on the stack, with the first on top.
    fn unfold<'a>(&'a self, stack: &mut Vec<(&'a K, Part<'a, K, H>)>) {
        match self {
            Self::Leaf(entries) => stack.extend(entries.iter().rev().map(|(key, value)| (key, Part::Value(value)))),
            Self::Branch(children) => stack.extend(children.iter().rev().map(|(key, page)| (key, Part::Page(page)))),
        }
    }
}

/// A page or a value that [`Pages::difference`] has yet to compare.
enum Part<'a, K, H> {
    Page(&'a Page<K, H>),
    Value(&'a H),
}

/// An ordered copy-on-write map. `H` stores a value: an [`Arc`] to share a large one, or a small value itself.
#[derive(Clone)]
pub struct Pages<K, V, H = Arc<V>> {
    root: Arc<Page<K, H>>,
    len: usize,
    values: PhantomData<V>,
}

impl<K, V, H> Default for Pages<K, V, H> {
    fn default() -> Self {
        Self {
            root: Arc::new(Page::Leaf(Vec::new())),
            len: 0,
            values: PhantomData,
        }
    }
}

impl<K: Ord + Clone, V, H: Borrow<V> + Clone> Pages<K, V, H> {
    /// The number of entries.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether the map has no entries.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        let leaf: &[(K, H)] = self.root.leaf(Some(key));
        search(leaf, key).ok().map(|at| leaf[at].1.borrow())
    }

    /// Whether the key has a value.
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// All entries, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> + Clone {
        self.walk(self.root.leaf(None), 0)
    }

    /// All keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// All values, in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// The entries from a key on.
    pub fn starting_at<'a>(&'a self, first: &K) -> impl Iterator<Item = (&'a K, &'a V)> + Clone + use<'a, K, V, H> {
        let leaf: &[(K, H)] = self.root.leaf(Some(first));
        let (Ok(at) | Err(at)) = search(leaf, first);
        self.walk(leaf, at)
    }

    fn walk<'a>(&'a self, mut leaf: &'a [(K, H)], mut at: usize) -> impl Iterator<Item = (&'a K, &'a V)> + Clone {
        iter::from_fn(move || {
            if at == leaf.len() {
                (leaf, at) = (self.root.leaf_after(&leaf.last()?.0)?, 0);
            }
            let (key, value): &(K, H) = &leaf[at];
            at += 1;
            Some((key, value.borrow()))
        })
    }

    pub(crate) fn insert(&mut self, key: K, value: V)
    where
        H: From<V>,
    {
        self.len += usize::from(!self.contains_key(&key));
        if let Some(upper) = Arc::make_mut(&mut self.root).insert(key, value.into()) {
            self.root = Arc::new(Page::Branch(vec![
                Arc::clone(&self.root).into_child(),
                Arc::new(upper).into_child(),
            ]));
        }
    }

    pub(crate) fn remove(&mut self, key: &K) {
        if !self.contains_key(key) {
            return;
        }
        self.len -= 1;
        Arc::make_mut(&mut self.root).remove(key);
        while let Page::Branch(children) = &*self.root
            && let [(_, only)] = children.as_slice()
        {
            self.root = Arc::clone(only);
        }
    }
}

impl<K: Ord + Clone, V: PartialEq, H: Borrow<V> + Clone> Pages<K, V, H> {
    /// The keys whose values differ, or that only one of the two has, in order.
    pub fn difference(&self, other: &Self) -> Vec<K> {
        let [mut own, mut theirs]: [Vec<(&K, Part<'_, K, H>)>; 2] = Default::default();
        if !Arc::ptr_eq(&self.root, &other.root) {
            self.root.unfold(&mut own);
            other.root.unfold(&mut theirs);
        }
        let mut keys: Vec<K> = Vec::new();
        loop {
            let order: Ordering = match (own.last(), theirs.last()) {
                (Some((one, _)), Some((two, _))) => one.cmp(two),
                _ => Ordering::Equal,
            };
            match (own.pop_if(|_| order.is_le()), theirs.pop_if(|_| order.is_ge())) {
                (None, None) => return keys,
                (Some((key, Part::Value(_))), None) | (None, Some((key, Part::Value(_)))) => keys.push(key.clone()),
                (Some((key, Part::Value(one))), Some((_, Part::Value(two)))) => {
                    let (one, two): (&V, &V) = (one.borrow(), two.borrow());
                    keys.extend((!ptr::eq(one, two) && one != two).then(|| key.clone()));
                }
                (Some((_, Part::Page(one))), Some((_, Part::Page(two)))) if ptr::eq(one, two) => {}
                (one, two) => {
                    for (part, stack) in [(one, &mut own), (two, &mut theirs)] {
                        match part {
                            Some((_, Part::Page(page))) => page.unfold(stack),
                            value => stack.extend(value),
                        }
                    }
                }
            }
        }
    }
}

impl<K: Ord + Clone, V: PartialEq, H: Borrow<V> + Clone> PartialEq for Pages<K, V, H> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.difference(other).is_empty()
    }
}

impl<K: Ord + Clone, V: Eq, H: Borrow<V> + Clone> Eq for Pages<K, V, H> {}

impl<K: Ord + Clone + fmt::Debug, V: fmt::Debug, H: Borrow<V> + Clone> fmt::Debug for Pages<K, V, H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone, V, H: Borrow<V> + Clone> std::ops::Index<&K> for Pages<K, V, H> {
    type Output = V;

    /// Panics if the key is missing.
    fn index(&self, key: &K) -> &V {
        let leaf: &[(K, H)] = self.root.leaf(Some(key));
        leaf[search(leaf, key).unwrap_or(usize::MAX)].1.borrow()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Checks what the module's header says of a page.
    fn depth(page: &Page<u8, Arc<u8>>) -> usize {
        assert!(page.len() <= PAGE_ENTRIES_MAX);
        let Page::Branch(children) = page else { return 0 };
        assert!(children.iter().all(|(key, child)| key == child.first_key()));
        let depths: Vec<usize> = children.iter().map(|(_, child)| depth(child)).collect();
        assert!(depths.iter().all(|own| *own == depths[0]));
        depths[0] + 1
    }

    #[test]
    fn sparse_pages_are_merged() {
        let mut pages: Pages<u8, u8> = Pages::default();
        (0..5).for_each(|key| pages.insert(key, 0));
        assert_eq!(depth(&pages.root), 1);
        (1..4).for_each(|key| pages.remove(&key));
        assert_eq!(depth(&pages.root), 0);
    }

    proptest! {
        #[test]
        fn copies_behave_like_plain_maps(steps in prop::collection::vec((0..80_u8, prop::option::of(0..3_u8)), 0..160)) {
            let mut versions: Vec<(Pages<u8, u8>, BTreeMap<u8, u8>)> = vec![Default::default()];
            // At the end all keys are removed, so that the tree also shrinks.
            let removals: Vec<(u8, Option<u8>)> = steps.iter().map(|(key, _)| (*key, None)).collect();
            for (key, value) in steps.into_iter().chain(removals) {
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
                let expected: Vec<u8> = (0..80).filter(|key| plain.get(key) != old_plain.get(key)).collect();
                prop_assert_eq!(&pages.difference(old_pages), &expected);
                let mut unrelated: Pages<u8, u8> = Pages::default();
                old_plain.iter().rev().for_each(|(key, value)| unrelated.insert(*key, *value));
                prop_assert_eq!(unrelated.difference(&pages), expected);
                prop_assert!(depth(&pages.root) <= 8);
                versions.push((pages, plain));
            }
        }
    }

    thread_local! {
        static STEPS: Cell<u32> = const { Cell::new(0) };
    }

    /// Counts how often it is copied or compared.
    #[derive(PartialEq, Eq, Debug)]
    struct Counted(u32);

    impl Clone for Counted {
        fn clone(&self) -> Self {
            STEPS.set(STEPS.get() + 1);
            Self(self.0)
        }
    }

    impl Ord for Counted {
        fn cmp(&self, other: &Self) -> Ordering {
            STEPS.set(STEPS.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    impl PartialOrd for Counted {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    #[test]
    fn changing_a_copy_and_comparing_it_take_logarithmic_time() {
        let mut pages: Pages<Counted, ()> = Pages::default();
        for number in 0..4096_u32 {
            let (before, key): (Pages<Counted, ()>, u32) = (pages.clone(), number.reverse_bits());
            STEPS.set(0);
            pages.insert(Counted(key), ());
            assert_eq!(pages.difference(&before), [Counted(key)]);
            assert!(
                STEPS.get() <= 25 * (number + 2).ilog2(),
                "{} steps among {number}",
                STEPS.get()
            );
        }
    }
}
