//! The key of a label together with the type of its value.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::marker::PhantomData;
use std::str::FromStr;

/// A key and its new value, as an update of labels takes them. An empty value removes the label.
pub type Change = (String, String);

/// A reference to labels in any kind of map: the API's, the catalogue's or a backup's. There are few, so a search walks them all.
pub trait LabelMap<'a>: IntoIterator<Item = (&'a String, &'a String)> + Copy {}

impl<'a, M: IntoIterator<Item = (&'a String, &'a String)> + Copy> LabelMap<'a> for M {}

/// The inverse of a value's [`Display`], which is its encoding.
pub trait Decode: Sized {
    /// `None` if the text is malformed.
    fn decode(text: &str) -> Option<Self>;
}

impl<T: FromStr> Decode for T {
    fn decode(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

/// A label whose value is a `T`.
pub struct Note<T: ?Sized>(Cow<'static, str>, PhantomData<T>);

impl<T: Display + ?Sized> Note<T> {
    pub(super) const fn new(key: &'static str) -> Self {
        Self(Cow::Borrowed(key), PhantomData)
    }

    /// The label's key.
    pub fn key(&self) -> &str {
        &self.0
    }

    /// The value as it is stored.
    pub fn text<'a>(&self, labels: impl LabelMap<'a>) -> Option<&'a str> {
        let (_, text) = labels.into_iter().find(|(key, _)| key.as_str() == self.key())?;
        Some(text.as_str())
    }

    /// Whether the label is there, even if its value is malformed.
    pub fn is_set<'a>(&self, labels: impl LabelMap<'a>) -> bool {
        self.text(labels).is_some()
    }

    /// Whether the label is exactly as [`Self::set`] stores this value.
    pub fn has<'a>(&self, labels: impl LabelMap<'a>, value: &T) -> bool {
        self.update(labels, Some(value)).is_none()
    }

    /// The change that stores this value.
    pub fn set(&self, value: &T) -> Change {
        (self.key().to_owned(), value.to_string())
    }

    /// The change that removes the label.
    pub fn clear(&self) -> Change {
        (self.key().to_owned(), String::new())
    }

    /// The change that stores this value, or removes the label for `None`. There is no change if the labels already
    /// match.
    pub fn update<'a>(&self, labels: impl LabelMap<'a>, value: Option<&T>) -> Option<Change> {
        let text: Option<String> = value.map(T::to_string);
        (self.text(labels) != text.as_deref()).then(|| (self.key().to_owned(), text.unwrap_or_default()))
    }
}

impl<T: Display + Decode> Note<T> {
    /// `None` if the label is missing or malformed.
    pub fn read<'a>(&self, labels: impl LabelMap<'a>) -> Option<T> {
        T::decode(self.text(labels)?)
    }
}

/// Labels whose keys begin alike, and whose values are each a `T`. The rest of a key is its suffix.
pub struct Family<T: ?Sized>(pub(super) &'static str, PhantomData<T>);

impl<T: ?Sized> Family<T> {
    pub(super) const fn new(prefix: &'static str) -> Self {
        Self(prefix, PhantomData)
    }

    /// The label with this suffix.
    pub fn of(self, suffix: impl Display) -> Note<T> {
        Note(Cow::Owned(format!("{}{suffix}", self.0)), PhantomData)
    }

    /// The suffix and the stored value of each one among these labels.
    pub fn members<'a>(self, labels: impl LabelMap<'a>) -> impl Iterator<Item = (&'a str, &'a str)> {
        let all = labels.into_iter();
        all.filter_map(move |(key, text)| Some((key.strip_prefix(self.0)?, text.as_str())))
    }

    /// The changes that remove the members which `pick` accepts by their suffix and stored value.
    pub fn clear<'a>(self, labels: impl LabelMap<'a>, pick: impl Fn(&str, &str) -> bool) -> BTreeMap<String, String> {
        let prefix: &str = self.0;
        let picked = self.members(labels).filter(|&(suffix, text)| pick(suffix, text));
        BTreeMap::from_iter(picked.map(|(suffix, _)| (format!("{prefix}{suffix}"), String::new())))
    }
}

impl<T: Decode> Family<T> {
    /// The values of its members, without malformed ones.
    pub fn values<'a>(self, labels: impl LabelMap<'a>) -> impl Iterator<Item = T> {
        self.members(labels).filter_map(|(_, text)| T::decode(text))
    }
}
