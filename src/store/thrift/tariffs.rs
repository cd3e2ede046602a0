//! Says which Thrift calls are charged to the node's [`WorkMemory`], and how much their replies take.

use std::sync::Arc;
use std::time::Duration;

use crate::base::budget::Budget;
use crate::diststore::ListedKey;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::types::CALL_TIMEOUT;
use crate::protocol::versions::Entry;
use crate::rpc::call_memory::{ELEMENT, Tariff};
use crate::store::work_memory::WorkMemory;

/// A call can wait twice, and its refusal should arrive within `PRIMARY_TIMEOUTS`. The sender then tries again, and
/// does not suspect this node of having failed.
const PRIMARY_WAIT: Duration = Duration::from_secs(1);

/// The sender of a `put` never learns of a refusal, so a `put` outwaits the clients that have stalled.
pub(crate) const PUT_WAIT: Duration = Duration::from_mins(1);

/// A reply exists as a result and as an encoded message.
const REPLY_COPIES: usize = 2;

/// Returns the tariff for the arguments of a method. Calls between nodes have none, except for forwarded writes.
pub(crate) fn of_method<'a>(memory: &'a WorkMemory, method: &str) -> Option<Tariff<'a>> {
    let mut tariff = ordinary(&memory.requests);
    match method {
        "write_as_primary" | "update_as_primary" => return Some(of_primary(memory)),
        "put" => (tariff.max_wait, tariff.can_refuse) = (PUT_WAIT, false),
        "get" | "held_copy" => tariff.can_refuse = false,
        "write" | "write_if" | "write_keeping_ttl" | "write_many" | "update_many" | "unset"
        | "unset_if" | "increment" | "touch" | "fetch" | "fetch_many" | "list_keys"
        | "list_pairs" | "scan" | "scan_sorted" | "wait_for_change" | "wait_for_prefix"
        | "wait_for_lock" | "fetch_atomically" | "write_atomically" | "fetch_link"
        | "write_piece" | "write_link" => {}
        _ => return None,
    }
    Some(tariff)
}

/// Returns the tariff for writes that have been sent to their primary.
pub(crate) fn of_primary(memory: &WorkMemory) -> Tariff<'_> {
    Tariff {
        max_wait: PRIMARY_WAIT,
        ..ordinary(&memory.primary)
    }
}

pub(crate) fn ordinary(budget: &Arc<Budget>) -> Tariff<'_> {
    Tariff {
        budget,
        max_wait: CALL_TIMEOUT,
        can_refuse: true,
    }
}

/// Returns the memory that a reply with this entry takes.
pub(crate) fn of_entry(entry: &Option<Entry>) -> usize {
    REPLY_COPIES * entry.as_ref().map_or(0, Entry::size).min(MAX_VALUE)
}

/// Returns the memory that the values in a page of a scan take. The keys are not charged, because a node scans keys
/// for a listing that holds memory already, and the scan would then wait for the listing.
pub(crate) fn of_values(keys: &[ListedKey]) -> usize {
    let values = keys.iter().filter_map(|listed| listed.value.as_ref());
    REPLY_COPIES * values.map(Vec::len).sum::<usize>()
}

/// Returns the memory that a reply with these keys takes.
pub(crate) fn of_page(keys: &[ListedKey]) -> usize {
    let bytes = |listed: &ListedKey| listed.key.len();
    keys.len() * ELEMENT + REPLY_COPIES * keys.iter().map(bytes).sum::<usize>()
}
