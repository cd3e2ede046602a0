//! `Chunk`: a node of a [`Tree`](super::Tree), with all the records below it.
//!
//! A *remote* chunk is still at another node, and is fetched when it is first needed. The reply to such a request is
//! either the byte 0 and a run of all the chunk's records, or the byte 1 and a count and a [`Head`] for each of its
//! parts.

use std::mem;
use std::sync::{Arc, OnceLock};

use super::records::{Damaged, Records, Totals, put_number, split_run, take_number};
use super::sizes::sizes;
use crate::sys::Block;

/// The first bytes of a chunk's first record, filled up with zeros. Most searches need nothing else of a chunk.
pub(crate) type Head = [u8; 8];

const RECORDS_FOLLOW: u8 = 0;
const PARTS_FOLLOW: u8 = 1;

/// Asks for the chunk that has `count` records from the position `first` on.
#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(crate) struct ChunkRequest {
    pub first: usize,
    pub count: usize,
    /// True if the caller will read all these records.
    pub wants_all: bool,
}

/// Reads one version of a content at another node. The methods that read block, and return None if the call fails.
pub(crate) trait Source: Send + Sync {
    fn chunk(&self, request: ChunkRequest) -> Option<Vec<u8>>;

    /// Works like [`Content::piece`](super::Content::piece).
    fn piece(&self, first: usize, max_bytes: usize) -> Option<Vec<u8>>;

    /// Records that a reply was malformed.
    fn fail(&self);

    /// Returns true if a call has failed. Nothing that was computed from the content counts then.
    fn has_failed(&self) -> bool;
}

#[derive(Clone)]
pub(super) struct Chunk {
    pub count: usize,
    pub head: Head,
    pub body: Body,
}

#[derive(Clone)]
pub(super) enum Body {
    Leaf(Block),
    Branch(Arc<[Chunk]>),
    Remote(Arc<Remote>),
}

pub(super) struct Remote {
    source: Arc<dyn Source>,
    /// The position of the chunk's first record at the source.
    first: usize,
    fetched: OnceLock<Body>,
}

/// What a chunk consists of.
pub(super) enum Parts<'a> {
    Records(&'a [u8]),
    Chunks(&'a [Chunk]),
}

/// A change on its way down to one leaf.
pub(super) struct Splice<'a> {
    /// The most records to remove. Those in later leaves stay.
    pub max_removed: usize,
    pub inserted: &'a [u8],
    pub inserted_count: usize,
    pub removed: Totals,
}

impl Default for Chunk {
    fn default() -> Chunk {
        Chunk::leaf(Block::default(), 0)
    }
}

impl Chunk {
    fn leaf(run: Block, count: usize) -> Chunk {
        let (mut head, first) = (Head::default(), Records(&run).next().unwrap_or_default());
        let length = first.len().min(head.len());
        head[..length].copy_from_slice(&first[..length]);
        let body = Body::Leaf(run);
        Chunk { count, head, body }
    }

    fn branch(children: Arc<[Chunk]>) -> Chunk {
        let Some(first) = children.first() else {
            return Chunk::default();
        };
        Chunk {
            count: children.iter().map(|child| child.count).sum(),
            head: first.head,
            body: Body::Branch(children),
        }
    }

    pub fn remote(source: &Arc<dyn Source>, first: usize, count: usize, head: Head) -> Chunk {
        let body = Body::Remote(Arc::new(Remote {
            source: source.clone(),
            first,
            fetched: OnceLock::new(),
        }));
        Chunk { count, head, body }
    }

    /// Returns one chunk that has the records of all these.
    pub fn root_of(mut chunks: Vec<Chunk>) -> Chunk {
        while chunks.len() > 1 {
            chunks = branches(&chunks);
        }
        chunks.pop().unwrap_or_default()
    }

    /// Blocks if the chunk is remote. `wants_all` says that all its records will be read.
    #[inline]
    pub fn parts(&self, wants_all: bool) -> Result<Parts<'_>, Damaged> {
        let mut body = &self.body;
        loop {
            match body {
                Body::Leaf(run) => return Ok(Parts::Records(run)),
                Body::Branch(children) => return Ok(Parts::Chunks(children)),
                Body::Remote(remote) => body = remote.fetch(self.count, wants_all)?,
            }
        }
    }

    /// Returns the reply to a request for this chunk.
    pub fn describe(&self, wants_all: bool) -> Result<Vec<u8>, Damaged> {
        let children = match self.parts(wants_all)? {
            Parts::Records(run) => return Ok([&[RECORDS_FOLLOW], run].concat()),
            Parts::Chunks(children) => children,
        };
        let mut reply = vec![RECORDS_FOLLOW];
        if wants_all && children.iter().all(|child| child.append_run(&mut reply)) {
            return Ok(reply);
        }
        reply = vec![PARTS_FOLLOW];
        for child in children {
            // A search saves a call by skipping a level.
            let parts = match &child.body {
                Body::Branch(grandchildren) if !wants_all => grandchildren,
                _ => std::slice::from_ref(child),
            };
            for part in parts {
                put_number(part.count, &mut reply);
                reply.extend(part.head);
            }
        }
        Ok(reply)
    }

    /// Appends all records, and returns true. Gives up at a remote chunk, or if `reply` would exceed a piece.
    fn append_run(&self, reply: &mut Vec<u8>) -> bool {
        match &self.body {
            Body::Leaf(run) if reply.len() + run.len() <= sizes().piece => {
                reply.extend_from_slice(run);
                true
            }
            Body::Branch(children) => children.iter().all(|child| child.append_run(reply)),
            _ => false,
        }
    }

    /// Makes a change at `position`, and copies the chunks on the way that other trees share. Returns the chunks that
    /// must follow this one, because it has overflowed. A failure changes nothing.
    pub fn splice(
        &mut self,
        position: usize,
        splice: &mut Splice<'_>,
    ) -> Result<Vec<Chunk>, Damaged> {
        let mut chunks = match &mut self.body {
            Body::Remote(remote) => {
                let removes_all = position == 0 && splice.max_removed >= self.count;
                self.body = remote.fetch(self.count, removes_all)?.clone();
                return self.splice(position, splice);
            }
            Body::Leaf(run) => {
                let run = mem::take(run);
                return Ok(self.splice_leaf(run, position, splice));
            }
            Body::Branch(children) => {
                let children = Arc::make_mut(children);
                let (index, offset) = locate(children, position);
                let overflow = children[index].splice(offset, splice)?;
                if overflow.is_empty() && is_tidy(children, index) {
                    self.count = self.count + splice.inserted_count - splice.removed.records;
                    self.head = children[0].head;
                    return Ok(overflow);
                }
                let mut children = Vec::from_iter(children.iter_mut().map(mem::take));
                let last = index + overflow.len();
                children.splice(index + 1..index + 1, overflow);
                tidy(&mut children, index, last);
                branches(&children)
            }
        };
        *self = chunks
            .drain(..chunks.len().min(1))
            .next()
            .unwrap_or_default();
        Ok(chunks)
    }

    fn splice_leaf(&mut self, run: Block, position: usize, splice: &mut Splice<'_>) -> Vec<Chunk> {
        let (before, rest) = if position == self.count {
            (&run[..], &[][..])
        } else {
            split_run(&run, position)
        };
        let (removed, after) = split_run(rest, splice.max_removed);
        splice.removed = Totals::of(removed).expect("a leaf has whole records");
        let parts = [before, splice.inserted, after];
        let mut chunks = if parts.iter().map(|part| part.len()).sum::<usize>() <= sizes().leaf {
            let count = self.count + splice.inserted_count - splice.removed.records;
            *self = Chunk::leaf(Block::concat(&parts), count);
            return Vec::new();
        } else if run.is_empty() || (before.len() < run.len() && after.len() < run.len()) {
            leaves(&parts.concat())
        } else {
            // An insertion at an end leaves the leaf as it is. So queues have full leaves, and a long record is not
            // copied for its neighbors.
            let mut chunks = leaves(splice.inserted);
            let at = if after.is_empty() { 0 } else { chunks.len() };
            chunks.insert(at, Chunk::leaf(run, self.count));
            chunks
        };
        *self = chunks.remove(0);
        chunks
    }

    /// Returns true if the two neighbors would leave a chunk with room to grow.
    fn can_merge(&self, next: &Chunk) -> bool {
        match (&self.body, &next.body) {
            (Body::Leaf(one), Body::Leaf(other)) => one.len() + other.len() <= sizes().leaf * 3 / 4,
            (Body::Branch(one), Body::Branch(other)) => {
                one.len() + other.len() <= sizes().fanout * 3 / 4
            }
            _ => false,
        }
    }

    fn merge(&self, next: &Chunk) -> Chunk {
        match (&self.body, &next.body) {
            (Body::Leaf(one), Body::Leaf(other)) => {
                Chunk::leaf(Block::concat(&[one, other]), self.count + next.count)
            }
            (Body::Branch(one), Body::Branch(other)) => {
                Chunk::branch(one.iter().chain(&other[..]).cloned().collect())
            }
            _ => unreachable!("only chunks of one kind can be merged"),
        }
    }

    /// Returns the bytes of the leaves that no other tree shares. The time depends only on the number of those leaves.
    pub fn unshared_bytes(&self) -> usize {
        match &self.body {
            Body::Leaf(run) if !run.is_shared() => run.len(),
            Body::Branch(children) if Arc::strong_count(children) == 1 => {
                children.iter().map(Chunk::unshared_bytes).sum()
            }
            _ => 0,
        }
    }

    /// Returns true if no other tree shares the leaf that holds a position.
    pub fn owns_leaf_at(&self, position: usize) -> bool {
        match &self.body {
            Body::Leaf(run) => !run.is_shared(),
            Body::Branch(children) if Arc::strong_count(children) == 1 => {
                let (index, offset) = locate(children, position);
                children[index].owns_leaf_at(offset)
            }
            Body::Branch(_) | Body::Remote(_) => false,
        }
    }
}

impl Remote {
    fn fetch(&self, count: usize, wants_all: bool) -> Result<&Body, Damaged> {
        if let Some(body) = self.fetched.get() {
            return Ok(body);
        }
        let request = ChunkRequest {
            first: self.first,
            count,
            wants_all,
        };
        let reply = self.source.chunk(request).ok_or(Damaged)?;
        let chunk = self
            .decode(&reply, count)
            .ok_or(Damaged)
            .inspect_err(|_| self.source.fail())?;
        Ok(self.fetched.get_or_init(|| chunk.body))
    }

    fn decode(&self, reply: &[u8], count: usize) -> Option<Chunk> {
        let (kind, mut rest) = reply.split_first()?;
        if *kind == RECORDS_FOLLOW {
            let is_whole = Totals::of(rest).ok()?.records == count;
            return is_whole.then(|| Chunk::root_of(leaves(rest)));
        }
        let (mut parts, mut covered) = (Vec::new(), 0);
        while !rest.is_empty() {
            // Each part must be smaller than the whole, or the requests would never end.
            let own = take_number(&mut rest).filter(|own| (1..count).contains(own))?;
            let head = rest.split_off(..size_of::<Head>())?.try_into().ok()?;
            parts.push(Chunk::remote(&self.source, self.first + covered, own, head));
            covered = covered
                .checked_add(own)
                .filter(|covered| *covered <= count)?;
        }
        (covered == count).then(|| Chunk::branch(parts.into()))
    }
}

/// Returns the child that holds a position, and the position within that child. The end belongs to the last child.
#[inline]
pub(super) fn locate(children: &[Chunk], mut position: usize) -> (usize, usize) {
    let mut index = 0;
    while index + 1 < children.len() && position >= children[index].count {
        position -= children[index].count;
        index += 1;
    }
    (index, position)
}

/// Returns true if a child that has changed can stay as it is.
fn is_tidy(children: &[Chunk], index: usize) -> bool {
    let around = &children[index.saturating_sub(1)..children.len().min(index + 2)];
    children[index].count > 0 && !around.windows(2).any(|pair| pair[0].can_merge(&pair[1]))
}

/// Merges the small children from `first` to `last` with their neighbors, and removes the empty ones.
fn tidy(children: &mut Vec<Chunk>, first: usize, last: usize) {
    for index in (first.max(1)..children.len().min(last + 2)).rev() {
        if children[index - 1].can_merge(&children[index]) {
            let next = children.remove(index);
            children[index - 1] = children[index - 1].merge(&next);
        }
    }
    children.retain(|child| child.count > 0);
}

/// Divides a run into leaves of about equal size.
fn leaves(mut run: &[u8]) -> Vec<Chunk> {
    let (max, mut leaves) = (sizes().leaf, Vec::new());
    while !run.is_empty() {
        let wanted = run.len().div_ceil(run.len().div_ceil(max));
        let (mut records, mut length, mut count) = (Records(run), 0, 0);
        while length < wanted && records.next().is_some() {
            let longer = run.len() - records.0.len();
            if longer > max && count > 0 {
                break;
            }
            (length, count) = (longer, count + 1);
        }
        assert!(count > 0, "a run has whole records");
        leaves.push(Chunk::leaf(Block::concat(&[&run[..length]]), count));
        run = &run[length..];
    }
    leaves
}

/// Divides chunks into branches of about equal size.
fn branches(children: &[Chunk]) -> Vec<Chunk> {
    let count = children.len().div_ceil(sizes().fanout);
    let border = |nth: usize| nth * children.len() / count;
    let branch = |nth| Chunk::branch(children[border(nth)..border(nth + 1)].into());
    (0..count).map(branch).collect()
}
