//! Reads and writes collections in pieces, so that dumps and loads can carry those that fit into no message.

use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::refusals::is_unavailable;
use super::ring::RingClient;
use super::topology::Target;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::{ListedKey, TStoreSyncClient, Write};
use crate::protocol::collections::{Collection, flat_bytes, to_large};
use crate::protocol::features::Feature;
use crate::protocol::large::{Assembly, Content, Damaged, Link, sizes};
use crate::protocol::lifetime::Lifetime;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::request::WriteReply;
use crate::protocol::scan::network_scan::SETTLE_TIMEOUT;
use crate::protocol::types::{CALL_TIMEOUT, Client};
use crate::protocol::versions::Value;
use crate::sys::{Instant, thread};

/// The bytes of a piece that a client sends. They fit beside the longest key into the shortest message.
const SENT_PIECE: usize = 60 << 10;

/// The pause after an attempt that has failed.
const RETRY: Duration = Duration::from_millis(500);

/// Returns true for a collection that a load should send in pieces. Its first change is then as cheap as any other.
pub(super) fn is_worth_pieces(value: &[u8]) -> bool {
    value.len() >= sizes().piece && Collection::within(value).is_some()
}

/// A call that reads one piece of a large value.
type ReadPiece<'a> = &'a dyn Fn(&mut Client) -> thrift::Result<Vec<u8>>;

/// Returns the flat value of a link that `node` has sent. `call` makes a call to that node.
pub(super) fn download(
    node: &Location,
    key: &[u8],
    link: Link,
    call: impl Fn(ReadPiece<'_>) -> Result<Vec<u8>, Error>,
) -> Result<Vec<u8>, Error> {
    let damaged = |_: Damaged| {
        Error::Data(format!(
            "{node} has sent a value that differs from its checksum"
        ))
    };
    let (mut assembly, max_bytes) = (Assembly::new(link), sizes().brief_work() as i32);
    while let Some(first) = assembly.next() {
        let read = |node: &mut Client| {
            node.read_piece(key.into(), link.id.into(), first as i32, max_bytes)
        };
        assembly.add(&call(&read)?).map_err(damaged)?;
    }
    let content: Arc<Content> = assembly.finish().map_err(damaged)?.into();
    flat_bytes(&content).map_err(damaged)
}

impl RingClient {
    /// Writes a collection in pieces. Returns false and does nothing if the cluster or the value does not allow that,
    /// and the value fits into an ordinary write.
    pub(super) fn upload(&self, key: &[u8], value: &Value) -> Result<bool, Error> {
        let large = self.require(Feature::LargeValues).and_then(|()| {
            to_large(key, value, 0).ok_or_else(|| Error::Usage("the collection is damaged".into()))
        });
        let large = match large {
            Err(_) if value.len() <= MAX_VALUE => return Ok(false),
            large => large?,
        };
        let content = large.large().expect("the value has been converted");
        self.repeat_at_primary(key, |node| {
            let (mut first, mut next) = (0, 0);
            while let Some(piece) = content.next_piece(&mut next, SENT_PIECE.min(sizes().piece)) {
                self.call_node(node, |node| {
                    node.write_piece(key.into(), large.to_vec(), first as i32, piece.clone())
                })?;
                first = next;
            }
            let ttl = Lifetime::of_value(value).map(Lifetime::remaining);
            let (key, link) = (key.to_vec(), large.to_vec());
            let write = Write::new(key, link, None, false, None, None, None, ttl);
            let sent = Instant::now();
            // An attempt that has got no reply must be over before a later write of the key begins.
            let outwait = |error: &Error| {
                if error.is_unreachable() {
                    thread::sleep(CALL_TIMEOUT.saturating_sub(sent.elapsed()));
                }
            };
            let result = self
                .call_node(node, |node| node.write_link(write.clone()))
                .inspect_err(outwait)?;
            match WriteReply::from(result) {
                WriteReply::Refused(refusal) => Err(Error::Remote(node.clone(), refusal.into())),
                _ => Ok(true),
            }
        })
    }

    /// Replaces a key that a scan has listed by its latest version, whose value may have any size. The value is None if
    /// the key has been deleted since.
    pub(super) fn download_latest(&self, listed: &mut ListedKey) -> Result<(), Error> {
        let key = &listed.key;
        let mut read = self.repeat_at_primary(key, |node| {
            let mut read = self.call_node(node, |node| node.fetch_link(key.clone()))?;
            if let Some(link) = read.value.as_deref().and_then(Link::within) {
                read.value = Some(self.download(node, key, link)?);
            }
            Ok(read)
        })?;
        listed.value = read.value.take();
        listed.bytes = listed.value.as_ref().map_or(0, Vec::len) as i64;
        (listed.version, listed.expires_at) = (read.version.unwrap_or(0), read.expires_at);
        Ok(())
    }

    /// Replaces the link that a scan of a snapshot has returned by its flat value. Returns false if the key's primary,
    /// or the node that forwards, cannot send that version.
    pub(super) fn download_listed(&self, listed: &mut ListedKey) -> Result<bool, Error> {
        let (key, link) = (&listed.key, listed.value.as_deref().and_then(Link::within));
        let node = self
            .primary(key)
            .unwrap_or_else(|| self.router.topology().contact().clone());
        match link.map(|link| self.download(&node, key, link)) {
            Some(Ok(value)) => listed.value = Some(value),
            Some(Err(e)) if !e.is_unreachable() && !is_unavailable(&e) => return Err(e),
            Some(Err(_)) | None => return Ok(false),
        }
        Ok(true)
    }

    fn download(&self, node: &Location, key: &[u8], link: Link) -> Result<Vec<u8>, Error> {
        download(node, key, link, |read| self.call_node(node, read))
    }

    /// Repeats `attempt` at the key's primary, or at a node that forwards, while the cluster is only unavailable.
    fn repeat_at_primary<T>(
        &self,
        key: &[u8],
        attempt: impl Fn(&Location) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut deadline = None;
        loop {
            let node = self
                .primary(key)
                .unwrap_or_else(|| self.router.topology().contact().clone());
            let error = match attempt(&node) {
                Err(e) if e.is_unreachable() || is_unavailable(&e) || e.may_have_taken_effect() => {
                    e
                }
                result => return result,
            };
            if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + SETTLE_TIMEOUT) {
                return Err(error);
            }
            debug!("starting the pieces of a value again: {error}");
            if error.is_unreachable() {
                self.router.mark_failed(&node, &error);
            }
            thread::sleep(RETRY);
            self.router.refresh();
        }
    }

    fn call_node<T>(
        &self,
        node: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.router.call(Target::Proxy(node), body)
    }
}
