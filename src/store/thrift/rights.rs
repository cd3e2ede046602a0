//! Says which right each Thrift method of the store needs, and checks the keys of a call.

use crate::auth::{Action, Right};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::KeyRange;
use crate::protocol::request::WriteRequest;
use crate::protocol::rights::{TO_READ_ALL, to_key, to_list};
use crate::protocol::transactions::is_record;
use crate::rpc::caller;

/// What the server checks before it reads the arguments of a call.
pub(crate) const METHODS: [(Right<'static>, &str); 4] = [
    // The handlers of these methods check the keys.
    (
        Right::Anyone,
        "get put write fetch unset write_if unset_if increment touch write_keeping_ttl write_many update_many \
         fetch_many list_keys wait_for_change wait_for_prefix wait_for_lock scan scan_sorted write_as_primary \
         update_as_primary held_copy fetch_atomically write_atomically take_snapshot fetch_link read_piece \
         write_piece write_link list_pairs",
    ),
    (Right::User, "topology stats"),
    (Right::Admin, "forget_directories"),
    (
        Right::Node,
        "replicate wait_until_finished recall_writes fetch_as_owner wait_as_owner wait_for_commits report \
         rebalance_status pull pull_writes count_keys scan_from take_turn end_turn deliver finish_writes \
         clear_tombstones vet evict idle_times mark_committed take_turns end_turns read_chunk open_link ask \
         claim_address",
    ),
];

pub(crate) fn check_read(key: &[u8]) -> Result<(), StoreError> {
    if is_record(key) {
        return Err(RefusalKind::Invalid.because("the key is reserved for transactions"));
    }
    caller::check("a read", to_key(Action::Read, key))
}

pub(crate) fn check_write(key: &[u8]) -> Result<(), StoreError> {
    caller::check("a write", to_key(Action::Write, key))
}

/// Checks the right to a write, which may be the step of a transaction.
pub(crate) fn check_request(request: &WriteRequest) -> Result<(), StoreError> {
    match request.step() {
        Some(_) => caller::check("a step of a transaction", Right::Node),
        None if request.attachment().is_some() => caller::check("the write of a link", Right::Node),
        None => check_write(&request.key),
    }
}

pub(crate) fn check_prefix(prefix: &[u8]) -> Result<(), StoreError> {
    caller::check("all keys of the prefix", to_list(prefix))
}

/// Checks the right to a range. Without a prefix, it may cover all databases.
pub(crate) fn check_range(range: &KeyRange, has_all_databases: bool) -> Result<(), StoreError> {
    match range.prefix.as_deref().unwrap_or_default() {
        [] if has_all_databases => caller::check("a scan of all databases", TO_READ_ALL),
        prefix => check_prefix(prefix),
    }
}
