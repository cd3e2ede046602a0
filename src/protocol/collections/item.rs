//! `Kind` and `Item`: the types of collection, and what they hold.

/// A type of collection. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Hash = 1,
    Set = 2,
    SortedSet = 3,
    List = 4,
    /// It is stored like a list, whose elements are the [records](super::stream) of the stream.
    Stream = 5,
}

impl Kind {
    pub const ALL: [Kind; 5] = [
        Kind::Hash,
        Kind::Set,
        Kind::SortedSet,
        Kind::List,
        Kind::Stream,
    ];

    pub(super) fn numbered(type_number: u8) -> Option<Kind> {
        Kind::ALL
            .into_iter()
            .find(|kind| *kind as u8 == type_number)
    }

    /// Returns the name that Redis has for the type.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Hash => "hash",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::List => "list",
            Kind::Stream => "stream",
        }
    }

    /// Returns true if the names of the items are distinct, and can be looked up.
    pub fn has_index(self) -> bool {
        !matches!(self, Kind::List | Kind::Stream)
    }
}

/// A field of a hash, a member of a set or a sorted set, or an element of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Item<'a> {
    pub name: &'a [u8],
    /// The value of a field, or the score of a member as a little-endian `f64`. In a set or a list it is empty.
    pub value: &'a [u8],
}

impl Item<'_> {
    pub fn score(self) -> f64 {
        self.value.try_into().map_or(0.0, f64::from_le_bytes)
    }

    /// Returns true if this item comes before `other` in a sorted set.
    pub fn precedes(self, other: Item<'_>) -> bool {
        (self.score(), self.name) < (other.score(), other.name)
    }

    pub(super) fn len(self) -> usize {
        self.name.len() + self.value.len()
    }
}
