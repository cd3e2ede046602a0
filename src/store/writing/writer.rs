//! Writing keys: each write is brought to its primary, as often as it takes, and takes effect once.

use super::forwarder::ForwardedWrite;
use super::open_writes::{LATE, OnDone, OpenWrite};
use crate::rpc::batcher::OnReply;
use crate::store::copies::key_writes::{Condition, WriteReply, WriteRequest};
use crate::store::limits::MAX_VALUE;
use crate::store::once::recent_writes::WriteOutcome;
use crate::store::placement::Key;
use crate::store::store::Store;
use crate::store::types::{Mutation, Refusal, expiry_of};
use crate::store::versions::Value;
use crate::sys::{Instant, mpsc};

impl Store {
    /// Writes `value`, or deletes the key without one. Returns when the write is in place on
    /// all owners. Blocks for ten seconds at most.
    ///
    /// # Errors
    /// The key or the value is too long, an owner has no room, or no primary could be reached
    /// in that time. Unless the reason says so, the write has not taken effect and never will.
    pub fn write(&self, key: &[u8], value: Option<Vec<u8>>) -> Result<WriteOutcome, Refusal> {
        self.write_one(key, value, None)
    }

    /// [`write`](Store::write) if the key has that version; 0: if it has no value. Otherwise nothing
    /// is written, and the outcome `is_unmet`.
    ///
    /// # Errors
    /// As for [`write`](Store::write); there are legacy nodes.
    pub fn write_if(
        &self,
        key: &[u8],
        value: Option<Vec<u8>>,
        version: i64,
    ) -> Result<WriteOutcome, Refusal> {
        self.write_one(key, value, Some(Condition::Version(version)))
    }

    fn write_one(
        &self,
        key: &[u8],
        value: Option<Vec<u8>>,
        condition: Option<Condition>,
    ) -> Result<WriteOutcome, Refusal> {
        let value = value.map(|value| Value::of(key, &value));
        let request = WriteRequest {
            condition,
            ..self.request((key.to_vec(), value), Store::deadline())
        };
        let mut results = self.write_requests(vec![request])?;
        results.pop().unwrap_or(Err(String::new()))
    }

    /// [`write`](Store::write) of several pairs. Each takes effect by itself, not all at one
    /// time. Of several values of one key the last one stays.
    ///
    /// # Errors
    /// They are too large together: then none is written. Or for each as for one pair.
    pub fn write_many(
        &self,
        pairs: Vec<Mutation>,
    ) -> Result<Vec<Result<WriteOutcome, Refusal>>, Refusal> {
        let deadline = Store::deadline();
        let requests = pairs.into_iter().map(|pair| self.request(pair, deadline));
        self.write_requests(requests.collect())
    }

    pub(crate) fn request(&self, (key, value): Mutation, deadline: Instant) -> WriteRequest {
        WriteRequest {
            expires: expiry_of(value.as_ref()),
            key,
            value,
            id: self.ids.next(),
            is_retry: false,
            started: Instant::now(),
            deadline,
            condition: None,
        }
    }

    /// Executes writes with their own ids and deadlines.
    ///
    /// # Errors
    /// They are too large together: then none is written. Or for each as for one pair.
    pub(crate) fn write_requests(
        &self,
        requests: Vec<WriteRequest>,
    ) -> Result<Vec<Result<WriteOutcome, Refusal>>, Refusal> {
        self.check_writes(&requests)?;
        let mut results = vec![Err(LATE.to_owned()); requests.len()];
        let (sender, receiver) = mpsc::channel();
        let writes = requests.into_iter().enumerate().map(|(index, request)| {
            let sender = sender.clone();
            // The receiver is there until all senders are gone.
            let on_done = move |result| drop(sender.send((index, result)));
            (request, Box::new(on_done) as OnDone)
        });
        self.start_writes(writes.collect());
        drop(sender);
        for (index, result) in receiver {
            results[index] = result;
        }
        Ok(results)
    }

    /// Starts writes, whose results are delivered by their deadlines. May block for one call to a
    /// primary. They have been checked by [`check_writes`](Store::check_writes).
    pub(crate) fn start_writes(&self, writes: Vec<(WriteRequest, OnDone)>) {
        let open = writes.into_iter().map(|(request, on_done)| OpenWrite {
            request,
            tried_at: None,
            on_done,
        });
        self.send_to_primaries(open.collect(), true);
    }

    /// Can these writes be started?
    ///
    /// # Errors
    /// They are too large, each or together, or this is the smaller side of a split.
    pub(crate) fn check_writes<'a>(
        &self,
        requests: impl IntoIterator<Item = &'a WriteRequest>,
    ) -> Result<(), Refusal> {
        self.admit_call()?;
        let mut total = 0;
        for request in requests {
            let value = request.value.as_ref().map_or(0, |value| value.len());
            self.limits.check(request.key.len(), value, 0, 0)?;
            total += value;
        }
        if total > MAX_VALUE {
            return Err(format!(
                "values of {total} bytes in one call; at most {MAX_VALUE} are accepted"
            ));
        }
        Ok(())
    }

    /// Makes one attempt for each of these writes: sends it to the key's primary, which may be this
    /// node. What gets no result is retried. Blocks for one call if it `may_call`.
    pub(crate) fn send_to_primaries(&self, open: Vec<OpenWrite>, may_call: bool) {
        let routing = self.routing().clone();
        let mut attempts = Vec::new();
        for mut write in open {
            let Some(primary) = routing.primary(Key::new(&write.request.key)).cloned() else {
                self.retry_later(write);
                continue;
            };
            // Another process may have executed the last attempt.
            write.request.is_retry |= write.tried_at.as_ref().is_some_and(|at| *at != primary);
            let (request, store) = (write.request.clone(), self.shared());
            let at = primary.clone();
            let on_reply = move |reply| match reply {
                Some(WriteReply::Done(outcome)) => (write.on_done)(Ok(outcome)),
                Some(WriteReply::Refused(why)) => (write.on_done)(Err(why)),
                Some(WriteReply::NotPrimary) => store.retry_later(write),
                Some(WriteReply::Unfinished) | None => {
                    write.tried_at = Some(at);
                    store.retry_later(write);
                }
            };
            let attempt = ForwardedWrite { primary, request };
            attempts.push((attempt, Box::new(on_reply) as OnReply<WriteReply>));
        }
        self.write_forwarder.start(attempts, may_call);
    }
}
