//! `Snapshot`: writes a whole content into a segment, one piece at a time.

use std::sync::Arc;

use super::segment::{Part, Segment};
use crate::protocol::large::{Content, sizes};
use crate::store::durable::row::RowWrite;

pub(super) struct Snapshot {
    pub content: Arc<Content>,
    pub segment: Arc<Segment>,
    /// The position of the next piece, or None if the link has not been written yet.
    next: Option<usize>,
}

impl Snapshot {
    pub fn new(content: &Arc<Content>, segment: &Arc<Segment>) -> Snapshot {
        Snapshot {
            content: content.clone(),
            segment: segment.clone(),
            next: None,
        }
    }
}

impl Iterator for Snapshot {
    type Item = RowWrite;

    fn next(&mut self) -> Option<RowWrite> {
        let value = match &mut self.next {
            Some(next) => self.content.next_piece(next, sizes().piece)?,
            None => self.content.link.encode(),
        };
        self.next.get_or_insert(0);
        Some(self.segment.add(Part::Snapshot, &value))
    }
}
