//! `Output`: the replies of a connection that have not been sent yet, and the counts of their commands.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::reply::{Reply, Resp, Sink, put_items};
use crate::rpc::method_times::{MethodTimes, Times};
use crate::store::Value;

/// The output is full once more bytes than this are waiting.
pub(crate) const BUFFER: usize = 64 * 1024;

/// The largest buffer that a connection keeps while it is empty.
const IDLE_BUFFER: usize = 256;

/// A larger buffer grows by at least this many bytes, so that it moves only once for the replies of most pipelines.
const GROWTH: usize = 2048;

/// A stored value of up to this many bytes takes less memory as a copy than as a [`Part`] of its own.
const SHORT_VALUE: usize = 128;

/// Encoded replies. Stored values that do not fit into the buffer are not copied, because a short request can ask
/// for the same large value many times.
#[derive(Default)]
pub(crate) struct Output {
    /// The next bytes to send, of which `sent` are gone already.
    buffer: Vec<u8>,
    sent: usize,
    /// What follows the buffer.
    overflow: VecDeque<Part>,
    /// The number of bytes that have not been sent.
    length: usize,
    /// The bytes of stored values that are kept in addition, because a part of them has yet to be sent.
    surplus: usize,
    /// The bytes that the hub pays for until the output is empty.
    prepaid: usize,
    tallies: Vec<Tally>,
}

enum Part {
    /// At most [`BUFFER`] bytes.
    Bytes(Vec<u8>),
    Stored(Value, Range<usize>),
}

/// The commands of one name that have not been recorded in the metrics yet.
struct Tally {
    name: &'static str,
    times: Option<Arc<Times>>,
    commands: u64,
    failed: u64,
}

impl Output {
    /// Adds the reply to the command with this name.
    pub fn reply(&mut self, name: &'static str, reply: &Reply, resp: Resp) {
        reply.encode(resp, self);
        self.tally(name).failed += u64::from(reply.is_error());
    }

    /// Adds a message for a subscriber, or the confirmation of a subscription.
    pub fn push(&mut self, items: &[Reply], resp: Resp) {
        put_items(
            if resp == Resp::Two { b'*' } else { b'>' },
            items,
            resp,
            self,
        );
    }

    /// Counts a command that has been answered by pushes, or by a reply that was encoded already.
    pub fn count(&mut self, name: &'static str) {
        self.tally(name);
    }

    /// Counts a command, and returns its tally.
    fn tally(&mut self, name: &'static str) -> &mut Tally {
        let known = self.tallies.iter().position(|tally| tally.name == name);
        let index = known.unwrap_or(self.tallies.len());
        if known.is_none() {
            self.tallies.push(Tally {
                name,
                times: None,
                commands: 0,
                failed: 0,
            });
        }
        self.tallies[index].commands += 1;
        &mut self.tallies[index]
    }

    /// Records that the commands that were answered since the last call have each taken `time`.
    pub fn record(&mut self, methods: &MethodTimes, time: Duration) {
        for tally in self.tallies.iter_mut().filter(|tally| tally.commands > 0) {
            let times = tally.times.get_or_insert_with(|| methods.of(tally.name));
            times.record(time, tally.commands, tally.failed);
            (tally.commands, tally.failed) = (0, 0);
        }
    }

    pub fn len(&self) -> usize {
        self.length
    }

    /// Returns the memory that the connection must reserve for the output.
    pub fn memory(&self) -> usize {
        (self.length + self.surplus).saturating_sub(self.prepaid)
    }

    /// Records that the hub pays for all that the output holds now.
    pub fn mark_prepaid(&mut self) {
        self.prepaid = self.length;
    }

    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.overflow.is_empty()
    }

    pub fn is_full(&self) -> bool {
        !self.overflow.is_empty()
    }

    /// Returns the next bytes to send.
    pub fn next_bytes(&mut self) -> &[u8] {
        // Short parts are joined, so that they do not take a system call each.
        while self.buffer.len() < BUFFER
            && let Some(part) = self.overflow.front()
            && part.bytes().len() <= BUFFER
        {
            self.buffer.extend_from_slice(part.bytes());
            if let Some(Part::Stored(value, range)) = self.overflow.pop_front() {
                self.surplus -= value.len() - range.len();
            }
        }
        match self.overflow.front() {
            Some(long) if self.buffer.is_empty() => long.bytes(),
            _ => &self.buffer[self.sent..],
        }
    }

    /// Removes the first `count` of the [next bytes](Output::next_bytes).
    pub fn consume(&mut self, count: usize) {
        self.length -= count;
        match self.overflow.front_mut() {
            Some(Part::Stored(_, range)) if self.buffer.is_empty() => {
                range.start += count;
                self.surplus += count;
            }
            _ => self.sent += count,
        }
        if self.sent == self.buffer.len() {
            self.buffer.clear();
            self.sent = 0;
        }
        if self.is_empty() {
            (self.overflow, self.prepaid) = (VecDeque::new(), 0);
            if self.buffer.capacity() > IDLE_BUFFER {
                self.buffer = Vec::new();
            }
        }
    }

    fn has_room_for(&self, length: usize) -> bool {
        self.overflow.is_empty() && self.buffer.len() + length <= BUFFER
    }
}

impl Part {
    fn bytes(&self) -> &[u8] {
        match self {
            Part::Bytes(bytes) => bytes,
            Part::Stored(value, range) => &value[range.clone()],
        }
    }
}

impl Sink for Output {
    fn put(&mut self, bytes: &[u8]) {
        self.length += bytes.len();
        if self.has_room_for(bytes.len()) {
            let needed = self.buffer.len() + bytes.len();
            if needed > self.buffer.capacity().max(IDLE_BUFFER) {
                self.buffer.reserve(bytes.len().max(GROWTH));
            }
            return self.buffer.extend_from_slice(bytes);
        }
        for piece in bytes.chunks(BUFFER) {
            match self.overflow.back_mut() {
                Some(Part::Bytes(last)) if last.len() + piece.len() <= BUFFER => {
                    last.extend_from_slice(piece)
                }
                _ => self.overflow.push_back(Part::Bytes(piece.to_vec())),
            }
        }
    }

    fn put_stored(&mut self, value: &Value, range: Range<usize>) {
        if range.len() <= SHORT_VALUE || self.has_room_for(range.len()) {
            return self.put(&value[range]);
        }
        self.length += range.len();
        self.surplus += value.len() - range.len();
        self.overflow.push_back(Part::Stored(value.clone(), range));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn replies_leave_whole_and_in_order_however_much_the_socket_takes(
            steps in prop::collection::vec((0..3 * BUFFER, 0..12u32, any::<bool>(), 0..2 * BUFFER), 1..12)
        ) {
            let pattern: Vec<u8> = Vec::from_iter(0..251).repeat(3 * BUFFER / 250);
            let (mut output, mut expected, mut sent) = (Output::default(), Vec::new(), Vec::new());
            let mut send = |output: &mut Output, room: usize| {
                let bytes = output.next_bytes();
                let count = bytes.len().min(room);
                sent.extend_from_slice(&bytes[..count]);
                output.consume(count);
            };
            for (length, halvings, is_stored, room) in steps {
                let bytes = pattern[..length >> halvings].to_vec();
                let reply = if is_stored { Reply::value(Some(bytes.into())) } else { Reply::Bytes(bytes) };
                reply.encode(Resp::Two, &mut expected);
                output.reply("get", &reply, Resp::Two);
                send(&mut output, room);
            }
            while !output.is_empty() {
                send(&mut output, usize::MAX);
            }
            prop_assert!(sent == expected);
            prop_assert_eq!(output.memory(), 0);
        }
    }
}
