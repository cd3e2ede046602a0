//! Fills in the methods that the original lacks, for the handlers that stand in for it.

macro_rules! unknown {
    ($($name:ident($($argument:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $(_: $argument),*) -> thrift::Result<$result> {
            unreachable!("not a method of the original")
        })*
    };
}

macro_rules! later_locator_methods {
    () => {
        unknown! {
            handle_exchange(locator::Gossip) -> locator::Gossip;
            handle_members() -> locator::Gossip;
            handle_ping_req(locator::Location) -> bool;
            handle_tunnel(locator::Location) -> bool;
            handle_declare_gone(locator::Location) -> bool;
            handle_events(i64, i32) -> locator::Events;
            handle_network_time() -> locator::NetworkTime;
            handle_check_admin() -> ();
            handle_trust_list() -> locator::TrustList;
            handle_health_probe(Vec<u8>) -> locator::HealthProbeReply;
            handle_health_examine(String, locator::Location, String) -> locator::HealthFinding;
            handle_health_verdict(i64, String, bool) -> ();
        }
    };
}

macro_rules! later_store_methods {
    () => {
        unknown! {
            handle_write(Vec<u8>, Vec<u8>) -> i64;
            handle_fetch(Vec<u8>) -> diststore::ReadResult;
            handle_unset(Vec<u8>) -> bool;
            handle_write_if(Vec<u8>, Vec<u8>, i64) -> diststore::WriteResult;
            handle_unset_if(Vec<u8>, i64) -> diststore::WriteResult;
            handle_increment(Vec<u8>, i64, i64) -> i64;
            handle_touch(Vec<u8>, i64) -> bool;
            handle_write_keeping_ttl(Vec<u8>, Vec<u8>) -> i64;
            handle_write_many(Vec<diststore::Write>) -> Vec<diststore::WriteResult>;
            handle_update_many(Vec<diststore::Update>) -> Vec<diststore::WriteResult>;
            handle_fetch_many(Vec<Vec<u8>>) -> Vec<diststore::ReadResult>;
            handle_write_atomically(Vec<diststore::Comparison>, Vec<diststore::Write>, diststore::WriteId) -> diststore::TransactionResult;
            handle_fetch_atomically(Vec<Vec<u8>>) -> Vec<diststore::ReadResult>;
            handle_list_keys(Vec<u8>, Vec<u8>, i32) -> diststore::KeyPage;
            handle_list_pairs(diststore::KeyRange, bool) -> diststore::PairPage;
            handle_wait_for_change(Vec<u8>, i64, i32) -> diststore::ReadResult;
            handle_wait_for_prefix(Vec<u8>, Vec<u8>, i32) -> diststore::ChangedKeys;
            handle_wait_for_lock(Vec<u8>, i64, i32, bool) -> bool;
            handle_topology() -> diststore::Topology;
            handle_scan(i64, diststore::Cursor, diststore::KeyRange, bool) -> diststore::ScannedKeys;
            handle_take_snapshot(i64, i64, diststore::SnapshotStep) -> ();
            handle_scan_sorted(i64, diststore::KeyRange, i32, bool) -> diststore::SortedKeys;
            handle_fetch_link(Vec<u8>) -> diststore::ReadResult;
            handle_read_piece(Vec<u8>, Vec<u8>, i32, i32) -> Vec<u8>;
            handle_write_piece(Vec<u8>, Vec<u8>, i32, Vec<u8>) -> ();
            handle_write_link(diststore::Write) -> diststore::WriteResult;
            handle_write_as_primary(Vec<diststore::Write>, i64) -> diststore::PrimaryReply;
            handle_update_as_primary(Vec<diststore::Update>, i64) -> diststore::PrimaryReply;
            handle_stats(bool) -> diststore::NodeStats;
            handle_held_copy(Vec<u8>) -> diststore::HeldCopy;
            handle_forget_directories() -> ();
            handle_retire() -> ();
            handle_replicate(diststore::NodeId, Vec<diststore::Copy>, i64, i64) -> diststore::ReplicateResult;
            handle_wait_until_finished(i64, i64) -> bool;
            handle_recall_writes(Vec<diststore::WriteId>) -> Vec<diststore::WriteResult>;
            handle_fetch_as_owner(Vec<Vec<u8>>, i64) -> Vec<diststore::ReadResult>;
            handle_read_chunk(Vec<u8>, Vec<u8>, i32, i32, bool) -> Vec<u8>;
            handle_wait_as_owner(Vec<u8>, i64, i32) -> diststore::ReadResult;
            handle_wait_for_commits(Vec<u8>, i64, i64) -> diststore::CommittedKeys;
            handle_report(diststore::Report) -> diststore::Report;
            handle_rebalance_status(diststore::RebalanceStatus, bool) -> diststore::StatusReply;
            handle_pull(diststore::Pull) -> diststore::Page;
            handle_pull_writes(diststore::Pull, i64) -> diststore::RecentWrites;
            handle_count_keys(i64) -> Vec<diststore::KeyCount>;
            handle_scan_from(i64, i32, Vec<u8>, Vec<u8>, i32) -> diststore::RingKeys;
            handle_take_turn(Vec<u8>, diststore::WriteId, i32, bool) -> diststore::ReadResult;
            handle_end_turn(Vec<u8>, diststore::WriteId) -> ();
            handle_take_turns(Vec<Vec<u8>>, diststore::WriteId, i32, bool) -> ();
            handle_end_turns(Vec<Vec<u8>>, diststore::WriteId) -> ();
            handle_deliver(i64, i64, i64, Vec<diststore::BusMessage>) -> Vec<diststore::BusAnswer>;
            handle_finish_writes(i64) -> diststore::FinishedWrites;
            handle_clear_tombstones(i64, Vec<i64>) -> ();
            handle_vet(i64, diststore::TermId, Vec<diststore::KeyValue>) -> Vec<i32>;
            handle_evict(diststore::NodeId, i64) -> i32;
            handle_idle_times(Vec<Vec<u8>>) -> Vec<i64>;
            handle_mark_committed(diststore::NodeId, i64) -> ();
            handle_open_link() -> ();
            handle_ask(Vec<u8>) -> Vec<u8>;
            handle_claim_address(String, diststore::NodeStats) -> ();
        }
    };
}

pub(crate) use {later_locator_methods, later_store_methods, unknown};
