//! Supplies the health and the metrics of a store node to its HTTP server.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::Value;

use crate::base::error::Error;
use crate::node::Node;
use crate::service::http::Source;
use crate::service::http::metrics::Metrics;
use crate::store::log_store::LogStore;
use crate::store::node_stats::{StatusPage, key_page};

pub(super) struct VisibleStore {
    pub store: LogStore,
    pub status: StatusPage,
}

impl Source for VisibleStore {
    fn node(&self) -> &Node {
        &self.store.node
    }

    fn is_serving(&self) -> bool {
        self.store.serves_clients()
    }

    fn alarm(&self) -> Option<String> {
        self.store.full_disk().or_else(|| self.store.full_memory())
    }

    fn status(&self) -> Result<Value, Error> {
        self.status.read(self.node())
    }

    fn key(&self, key: &[u8]) -> Result<Value, Error> {
        key_page(self.node(), key)
    }

    fn add_metrics(&self, metrics: &mut Metrics) {
        let (store, local) = (&self.store, self.store.local());
        let (table, memory) = (&local.table, &local.memory);
        metrics.add("store_keys", table.keys());
        metrics.add("store_primary_keys", store.primary_keys());
        metrics.add("store_size_bytes", table.bytes());
        metrics.add("store_memory_full", u8::from(store.full_memory().is_some()));
        if memory.limit().is_some() {
            metrics.add("store_memory_limit_bytes", memory.present_limit());
            metrics.add("store_memory_used_bytes", memory.counted(table.usage()));
        }
        if let Some(count) = store.evicted() {
            metrics.add("store_evicted_keys", count);
        }
        metrics.add("store_work_memory_used_bytes", store.work_memory.used());
        if let Some(limit) = store.work_memory.limit() {
            metrics.add("store_work_memory_limit_bytes", limit);
        }
        metrics.add(
            "store_replicas",
            local.epoch().map_or(0, |it| it.layout.replicas),
        );
        metrics.add("store_settled", u8::from(store.members.is_settled()));
        metrics.add("store_received_keys", store.received.load(Relaxed));
        let sent_keys = &store.log.holders.answers.sent_keys;
        metrics.add("store_sent_keys", sent_keys.load(Relaxed));
        metrics.add("store_local_reads", local.local_reads.load(Relaxed));
        metrics.add("store_forwarded_reads", local.forwarded_reads.load(Relaxed));
        metrics.add("store_watch_calls", store.watches.admission.waiting_calls());
        if let Some(disk) = &store.log.disk {
            let ((free, reserve), totals) = (disk.space(local), *disk.totals.lock());
            metrics.add("store_disk_syncs", totals.syncs);
            metrics.add_nanos(
                "store_disk_sync_seconds",
                totals.sync_time.as_nanos() as u64,
            );
            metrics.add("store_disk_written_bytes", totals.bytes);
            metrics.add("store_disk_free_bytes", free);
            metrics.add("store_disk_reserve_bytes", reserve);
        }
        metrics.add("members_out_of_reach", store.node.silent_members().len());
    }
}
