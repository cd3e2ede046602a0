//! `Marks`: the points and versions of the recovered entries in one stripe, in 12 bytes for each entry.

use crate::sys::Buffer;

/// Identifies a recovered entry. A digest needs to know no more about an entry than this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark {
    pub point: u32,
    pub version: i64,
}

const MARK_LEN: usize = 12;

impl Mark {
    fn decode(bytes: &[u8; MARK_LEN]) -> Mark {
        let [a, b, c, d, version @ ..] = *bytes;
        Mark {
            point: u32::from_ne_bytes([a, b, c, d]),
            version: i64::from_ne_bytes(version),
        }
    }
}

/// A list of marks. It must be sorted before it is searched.
#[derive(Default)]
pub(super) struct Marks {
    bytes: Buffer,
    end: usize,
}

impl Marks {
    pub fn is_empty(&self) -> bool {
        self.end == 0
    }

    pub fn push(&mut self, mark: Mark) {
        if self.end + MARK_LEN > self.bytes.len() {
            let mut larger = Buffer::zeroed(2 * self.end + MARK_LEN);
            larger[..self.end].copy_from_slice(&self.bytes[..self.end]);
            self.bytes = larger;
        }
        let (point, version) = self.bytes[self.end..][..MARK_LEN].split_at_mut(size_of::<u32>());
        point.copy_from_slice(&mark.point.to_ne_bytes());
        version.copy_from_slice(&mark.version.to_ne_bytes());
        self.end += MARK_LEN;
    }

    pub fn sort(&mut self) {
        let (marks, _) = self.bytes[..self.end].as_chunks_mut();
        marks.sort_unstable_by_key(Mark::decode);
    }

    /// Returns the marks from `first` on.
    pub fn iter_from(&self, first: Mark) -> impl Iterator<Item = Mark> {
        let (marks, _) = self.bytes[..self.end].as_chunks();
        let skipped = marks.partition_point(|mark| Mark::decode(mark) < first);
        marks[skipped..].iter().map(Mark::decode)
    }

    pub fn contains(&self, mark: Mark) -> bool {
        self.iter_from(mark).next() == Some(mark)
    }
}
