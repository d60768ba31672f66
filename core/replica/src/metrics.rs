//! Metrics of core: their names, units and descriptions.
//!
//! Names are `rondel_core_<noun>_<unit>`; labels have few values (services, operations, outcomes). Each node has its
//! own recorder: nothing here is global, so that many nodes can run in one process. The descriptions are also the text of
//! `docs/reference/metrics.md`.

mod entities;
mod feeds;
mod overload;
mod retries;
mod time;
mod transactions;
mod vnodes;
mod workers;

use crate::store::{RunMetrics, StoreMeters, ValueLogMetrics};
use feeds::FeedMetrics;
use metrics::{Counter, Gauge, Histogram, Recorder, Unit, counter, gauge, histogram};
use rondel_spool::MemoryMetrics;
use rondel_transport::meters::RelayMetrics;
use std::{sync::Arc, time::Duration};
use time::TimeMetrics;
use transactions::TransactionMetrics;
use workers::WorkerMetrics;

/// The recorder that receives a node's metrics.
pub type SharedRecorder = Arc<dyn Recorder + Send + Sync>;

/// The metrics of the lanes.
#[derive(Clone)]
#[doc(hidden)]
pub struct LaneMetrics {
    pub(crate) batch_jobs: Histogram,
    pub(crate) refused_jobs: Counter,
    pub(crate) hot_key_refusals: Counter,
    pub replica_operations: Counter,
    pub(crate) unreadable_rows: Counter,
    pub(crate) foreign_dots: Counter,
    pub(crate) hints_written: Counter,
    pub(crate) vnode_losses: Counter,
}

/// The latency histograms of one operation of one service.
#[derive(Clone)]
pub(crate) struct OperationMetrics {
    ok: Histogram,
    failed: Histogram,
}

impl OperationMetrics {
    /// Records the latency of a finished request.
    pub(crate) fn finished(&self, ok: bool, after: Duration) {
        if ok { &self.ok } else { &self.failed }.record(after.as_secs_f64());
    }
}

/// The metrics of one service's requests, measured at the coordinator.
#[derive(Clone)]
pub(crate) struct ServiceMetrics {
    pub(crate) read: OperationMetrics,
    pub(crate) update: OperationMetrics,
    pub(crate) scan: OperationMetrics,
    pub(crate) other: OperationMetrics,
    at_owner: Counter,
    at_other: Counter,
}

impl ServiceMetrics {
    /// Counts a request for one key that starts on this node.
    pub(crate) fn arrived(&self, is_owner: bool) {
        if is_owner { &self.at_owner } else { &self.at_other }.increment(1);
    }
}

/// The metrics of registers.
#[derive(Clone)]
#[doc(hidden)]
pub struct RegisterMetrics {
    pub(crate) successes: Counter,
    pub(crate) failures: Counter,
    pub(crate) unknowns: Counter,
    pub(crate) rounds: Counter,
    pub(crate) preempted: Counter,
    pub(crate) refused_deltas: Counter,
    pub unavailable_partitions: Gauge,
    pub rebuilding_partitions: Gauge,
}

/// All core metrics of one node.
#[derive(Clone)]
#[doc(hidden)]
pub struct Metrics {
    pub lane: LaneMetrics,
    pub(crate) services: Vec<ServiceMetrics>,
    pub registers: RegisterMetrics,
    pub value_log: ValueLogMetrics,
    pub runs: RunMetrics,
    pub memory: MemoryMetrics,
    pub relay: RelayMetrics,
    pub workers: WorkerMetrics,
    pub feeds: FeedMetrics,
    pub transactions: TransactionMetrics,
    pub entities: entities::EntityMetrics,
    pub retries: retries::RetryMetrics,
    pub overload: overload::OverloadMetrics,
    pub vnodes: vnodes::VnodeMetrics,
    pub(crate) fast_reads: Counter,
    pub(crate) full_reads: Counter,
    pub(crate) read_repairs: Counter,
    pub(crate) hedged_writes: Counter,
    pub(crate) batched_bulk_writes: Counter,
    pub(crate) unbatched_bulk_writes: Counter,
    pub(crate) write_batches: Counter,
    pub(crate) deltas_applied: Counter,
    pub(crate) deltas_missed: Counter,
    pub(crate) hints_delivered: Counter,
    pub(crate) strays_removed: Counter,
    pub(crate) refilled_rows: Counter,
    pub(crate) refilled_bytes: Counter,
    pub(crate) moved_rows: Counter,
    pub(crate) moved_bytes: Counter,
    pub(crate) compared_partitions: Counter,
    pub(crate) exchanged_rows: Counter,
    pub(crate) exchanged_bytes: Counter,
    pub(crate) partition_queries_at_owners: Counter,
    pub(crate) partition_queries_by_coverage: Counter,
    pub linked_rows: Counter,
    pub linked_bytes: Counter,
    pub link_lag_seconds: Gauge,
    pub link_kept_deletes: Gauge,
    pub replica_moves: Gauge,
    pub state_forked: Gauge,
    pub voter_unconfirmed: Gauge,
    pub settled_items: Counter,
    pub settling_items: Gauge,
    pub task_runs: Counter,
    pub task_failures: Counter,
    pub tasks_exhausted: Counter,
    pub woken_keys: Counter,
    pub hints_kept: Gauge,
    pub watched_keys: Gauge,
    pub mailbox_jobs: Gauge,
    pub peers_up: Gauge,
    pub peers_connected: Gauge,
    pub members: Gauge,
    pub epoch: Gauge,
    pub clock_behind_seconds: Gauge,
    pub time: TimeMetrics,
    pub store: StoreMeters,
    pub store_backlog_bytes: Gauge,
    pub store_frozen_bytes: Gauge,
    pub store_log_bytes: Gauge,
    pub store_kept_log_bytes: Gauge,
    pub store_live_value_bytes: Gauge,
    pub store_collected_segments: Counter,
    pub store_opening_seconds: Gauge,
    pub store_recovered_batches: Gauge,
    pub store_cache_bytes: Gauge,
    pub store_file_bytes: Gauge,
    pub store_commits: Counter,
    pub store_batches: Counter,
    pub store_applied_bytes: Counter,
    pub store_written_bytes: Counter,
    pub store_table_written_bytes: Counter,
    pub store_hits: Counter,
    pub store_cache_hits: Counter,
    pub store_misses: Counter,
    pub store_filter_bytes: Gauge,
    pub store_denied: Counter,
    pub store_vain_reads: Counter,
    pub store_compactions: Counter,
    pub members_replaced: Counter,
    pub store_scrub_rounds: Counter,
    pub store_scrubbed_rows: Counter,
    pub store_scrubbed_bytes: Counter,
    pub store_damaged_rows: Gauge,
    pub store_gap_ratio: Gauge,
    pub(crate) lost_ranges: Gauge,
    pub store_compacted_bytes: Counter,
    pub store_failed: Gauge,
}

impl Metrics {
    pub fn new(recorder: &SharedRecorder, services: &[&'static str]) -> Self {
        metrics::with_local_recorder(recorder.as_ref(), || {
            let quorum_reads = |path: &'static str| {
                counter!(description: "quorum reads coordinated: fast if the first R owners agreed, else full",
                    unit: Unit::Count, "rondel_core_quorum_reads_total", "path" => path)
            };
            let bulk_writes = |path: &'static str| {
                counter!(description: "writes of bulk loads, by how they were replicated",
                    unit: Unit::Count, "rondel_core_bulk_writes_total", "path" => path)
            };
            let delta_writes = |outcome: &'static str| {
                counter!(description: "replica writes sent as deltas, by whether the replica applied them or needed the whole item",
                    unit: Unit::Count, "rondel_core_delta_writes_total", "outcome" => outcome)
            };
            let partition_queries = |asked: &'static str| {
                counter!(description: "pages of index queries on one partition, by whether only its owners or all members were asked",
                    unit: Unit::Count, "rondel_core_partition_queries_total", "asked" => asked)
            };

            Self {
                lane: LaneMetrics {
                    batch_jobs: histogram!(description: "jobs per lane batch", unit: Unit::Count, "rondel_core_lane_batch_jobs"),
                    refused_jobs: counter!(description: "jobs refused because a lane's mailbox was full", unit: Unit::Count, "rondel_core_lane_refused_jobs_total"),
                    hot_key_refusals: counter!(description: "client requests refused because their key held over a quarter of a lane's mailbox",
                        unit: Unit::Count, "rondel_core_hot_key_refusals_total"),
                    replica_operations: counter!(description: "reads and writes of this node's replicas, without repairs and handoff",
                        unit: Unit::Count, "rondel_core_replica_operations_total"),
                    unreadable_rows: counter!(description: "reads of corrupt or lost rows", unit: Unit::Count, "rondel_core_unreadable_rows_total"),
                    foreign_dots: counter!(description: "replicas with writes in this node's name that it never made",
                        unit: Unit::Count, "rondel_core_foreign_dots_total"),
                    hints_written: counter!(description: "hints stored for other nodes", unit: Unit::Count, "rondel_core_hints_written_total"),
                    vnode_losses: vnodes::VnodeMetrics::losses(),
                },
                services: services.iter().map(|service| of_service(service)).collect(),
                registers: of_registers(),
                value_log: ValueLogMetrics::register(),
                runs: RunMetrics::register(),
                memory: MemoryMetrics::register(),
                relay: RelayMetrics::register(),
                workers: WorkerMetrics::register(recorder),
                feeds: FeedMetrics::register(),
                transactions: TransactionMetrics::register(),
                entities: entities::EntityMetrics::register(),
                retries: retries::RetryMetrics::register(),
                overload: overload::OverloadMetrics::register(),
                vnodes: vnodes::VnodeMetrics::register(),
                fast_reads: quorum_reads("fast"),
                full_reads: quorum_reads("full"),
                read_repairs: counter!(description: "items sent to stale owners by read repair", unit: Unit::Count, "rondel_core_read_repairs_total"),
                hedged_writes: counter!(description: "writes sent to a fallback because an owner was slow or failed",
                    unit: Unit::Count, "rondel_core_hedged_writes_total"),
                batched_bulk_writes: bulk_writes("batched"),
                unbatched_bulk_writes: bulk_writes("ordinary"),
                write_batches: counter!(description: "messages that replicate a batch of bulk writes", unit: Unit::Count, "rondel_core_write_batches_total"),
                deltas_applied: delta_writes("applied"),
                deltas_missed: delta_writes("missed"),
                hints_delivered: counter!(description: "hints delivered and removed", unit: Unit::Count, "rondel_core_hints_delivered_total"),
                strays_removed: counter!(description: "stray replicas removed after all owners were found to hold them",
                    unit: Unit::Count, "rondel_core_strays_removed_total"),
                refilled_rows: counter!(description: "items fetched from other owners to rebuild a lost data file", unit: Unit::Count, "rondel_core_refilled_rows_total"),
                refilled_bytes: counter!(description: "bytes fetched to rebuild a lost data file", unit: Unit::Bytes, "rondel_core_refilled_bytes_total"),
                moved_rows: counter!(description: "items received by ownership handoff", unit: Unit::Count, "rondel_core_moved_rows_total"),
                moved_bytes: counter!(description: "bytes received by ownership handoff", unit: Unit::Bytes, "rondel_core_moved_bytes_total"),
                compared_partitions: counter!(description: "anti-entropy exchanges, each for one partition of one service",
                    unit: Unit::Count, "rondel_core_compared_partitions_total"),
                exchanged_rows: counter!(description: "items fetched by anti-entropy", unit: Unit::Count, "rondel_core_exchanged_rows_total"),
                exchanged_bytes: counter!(description: "bytes fetched by anti-entropy", unit: Unit::Bytes, "rondel_core_exchanged_bytes_total"),
                partition_queries_at_owners: partition_queries("owners"),
                partition_queries_by_coverage: partition_queries("members"),
                linked_rows: counter!(description: "items fetched by cross-cluster replication", unit: Unit::Count, "rondel_core_linked_rows_total"),
                linked_bytes: counter!(description: "bytes fetched by cross-cluster replication", unit: Unit::Bytes, "rondel_core_linked_bytes_total"),
                link_lag_seconds: gauge!(description: "cross-cluster replication lag; 0 without links", unit: Unit::Seconds, "rondel_core_link_lag_seconds"),
                link_kept_deletes: gauge!(description: "tombstones and expired items retained because a linked cluster is unreachable or holds an older replica",
                    unit: Unit::Count, "rondel_core_link_kept_deletes"),
                replica_moves: gauge!(description: "changes of a replication factor whose replicas are still moving", "rondel_core_replica_moves"),
                state_forked: gauge!(description: "1 while this node knows of a fork of the cluster state", unit: Unit::Count, "rondel_core_state_forked"),
                voter_unconfirmed: gauge!(description: "1 while this restarted or rolled-back node may not vote",
                    unit: Unit::Count, "rondel_core_voter_unconfirmed"),
                settled_items: counter!(description: "tombstones and expired items collected, and items whose version vectors were pruned",
                    unit: Unit::Count, "rondel_core_settled_items_total"),
                settling_items: gauge!(description: "collectable items retained because a member is down or holds an older replica",
                    unit: Unit::Count, "rondel_core_settling_items"),
                task_runs: counter!(description: "attempts at durable tasks that this node has begun", unit: Unit::Count, "rondel_core_task_runs_total"),
                task_failures: counter!(description: "attempts at tasks that ended in an error or a panic", unit: Unit::Count, "rondel_core_task_failures_total"),
                tasks_exhausted: counter!(description: "tasks that have used all their attempts", unit: Unit::Count, "rondel_core_tasks_exhausted_total"),
                woken_keys: counter!(description: "timer updates sent by this node", unit: Unit::Count, "rondel_core_woken_keys_total"),
                hints_kept: gauge!(description: "hints on this node that await delivery", unit: Unit::Count, "rondel_core_hints_kept"),
                watched_keys: gauge!(description: "keys watched by clients of this node", unit: Unit::Count, "rondel_core_watched_keys"),
                mailbox_jobs: gauge!(description: "jobs that wait in the lanes' mailboxes", unit: Unit::Count, "rondel_core_lane_mailbox_jobs"),
                peers_up: gauge!(description: "other members that this node believes to be up", unit: Unit::Count, "rondel_core_peers_up"),
                peers_connected: gauge!(description: "other members with an open connection", unit: Unit::Count, "rondel_core_peers_connected"),
                members: gauge!(description: "members in the cluster state", unit: Unit::Count, "rondel_core_members"),
                epoch: gauge!(description: "committed consensus log entries known to this node", unit: Unit::Count, "rondel_core_epoch"),
                clock_behind_seconds: gauge!(description: "how far this node's clock is behind the median of its peers",
                    unit: Unit::Seconds, "rondel_core_clock_behind_seconds"),
                time: TimeMetrics::register(),
                store: StoreMeters {
                    group_batches: histogram!(description: "lane batches per write-ahead log sync", unit: Unit::Count, "rondel_core_store_group_batches"),
                    group_bytes: histogram!(description: "bytes per write-ahead log sync", unit: Unit::Bytes, "rondel_core_store_group_bytes"),
                    sync_seconds: histogram!(description: "duration of a write-ahead log sync", unit: Unit::Seconds, "rondel_core_store_sync_seconds"),
                },
                store_backlog_bytes: gauge!(description: "bytes of rows in memtables, not yet flushed to data files",
                    unit: Unit::Bytes, "rondel_core_store_backlog_bytes"),
                store_frozen_bytes: gauge!(description: "bytes of memtables being flushed to data files", unit: Unit::Bytes, "rondel_core_store_frozen_bytes"),
                store_log_bytes: gauge!(description: "bytes of write-ahead log that crash recovery would replay", unit: Unit::Bytes, "rondel_core_store_log_bytes"),
                store_kept_log_bytes: gauge!(description: "bytes of write-ahead log retained only for the values in them",
                    unit: Unit::Bytes, "rondel_core_store_kept_log_bytes"),
                store_live_value_bytes: gauge!(description: "bytes of live values in the write-ahead log", unit: Unit::Bytes, "rondel_core_store_live_value_bytes"),
                store_collected_segments: counter!(description: "write-ahead log segments freed by garbage collection",
                    unit: Unit::Count, "rondel_core_store_collected_segments_total"),
                store_opening_seconds: gauge!(description: "time that opening the store took",
                    unit: Unit::Seconds, "rondel_core_store_opening_seconds"),
                store_recovered_batches: gauge!(description: "batches replayed from the write-ahead log at the last start",
                    unit: Unit::Count, "rondel_core_store_recovered_batches"),
                store_cache_bytes: gauge!(description: "bytes of rows in the store's cache", unit: Unit::Bytes, "rondel_core_store_cache_bytes"),
                store_file_bytes: gauge!(description: "size of the data files", unit: Unit::Bytes, "rondel_core_store_file_bytes"),
                store_commits: counter!(description: "groups of batches made durable together", unit: Unit::Count, "rondel_core_store_commits_total"),
                store_batches: counter!(description: "batches made durable", unit: Unit::Count, "rondel_core_store_batches_total"),
                store_applied_bytes: counter!(description: "bytes of keys and values submitted to the store; the denominator of write amplification",
                    unit: Unit::Bytes, "rondel_core_store_applied_bytes_total"),
                store_written_bytes: counter!(description: "bytes written to the write-ahead log, including the zero-filling of new segments",
                    unit: Unit::Bytes, "rondel_core_store_written_bytes_total"),
                store_table_written_bytes: counter!(description: "bytes written to data files", unit: Unit::Bytes, "rondel_core_store_table_written_bytes_total"),
                store_hits: counter!(description: "row lookups served from memory", unit: Unit::Count, "rondel_core_store_hits_total"),
                store_cache_hits: counter!(description: "row lookups served from the cache", unit: Unit::Count, "rondel_core_store_cache_hits_total"),
                store_misses: counter!(description: "row lookups that needed a disk read", unit: Unit::Count, "rondel_core_store_misses_total"),
                store_filter_bytes: gauge!(description: "memory used by the Bloom filter", unit: Unit::Bytes, "rondel_core_store_filter_bytes"),
                store_denied: counter!(description: "row lookups for which the Bloom filter ruled out the row", unit: Unit::Count, "rondel_core_store_denied_total"),
                store_vain_reads: counter!(description: "disk reads that found no row",
                    unit: Unit::Count, "rondel_core_store_vain_reads_total"),
                store_compactions: counter!(description: "data files compacted", unit: Unit::Count, "rondel_core_store_compactions_total"),
                members_replaced: counter!(description: "members that this node has removed automatically", unit: Unit::Count, "rondel_core_members_replaced_total"),
                store_scrub_rounds: counter!(description: "completed scrub passes", unit: Unit::Count, "rondel_core_store_scrub_rounds_total"),
                store_scrubbed_rows: counter!(description: "rows verified by the scrubber", unit: Unit::Count, "rondel_core_store_scrubbed_rows_total"),
                store_scrubbed_bytes: counter!(description: "bytes verified by the scrubber", unit: Unit::Bytes, "rondel_core_store_scrubbed_bytes_total"),
                store_damaged_rows: gauge!(description: "unrepaired corrupt rows that the scrubber has found",
                    unit: Unit::Count, "rondel_core_store_damaged_rows"),
                store_gap_ratio: gauge!(description: "fraction of the ring whose rows were lost and are not yet rebuilt",
                    unit: Unit::Count, "rondel_core_store_gap_ratio"),
                lost_ranges: gauge!(description: "ranges of the ring with rows that no owner has any more", unit: Unit::Count, "rondel_core_lost_ranges"),
                store_compacted_bytes: counter!(description: "disk space reclaimed by compaction", unit: Unit::Bytes, "rondel_core_store_compacted_bytes_total"),
                store_failed: gauge!(description: "1 after the store has stopped because of an I/O error", unit: Unit::Count, "rondel_core_store_failed"),
            }
        })
    }
}

fn of_service(service: &'static str) -> ServiceMetrics {
    let operation = |name: &'static str| {
        let outcome = |outcome: &'static str| {
            histogram!(description: "request latency at the coordinator, per page for scans", unit: Unit::Seconds,
                "rondel_core_request_seconds", "service" => service, "operation" => name, "outcome" => outcome)
        };
        OperationMetrics { ok: outcome("ok"), failed: outcome("failed") }
    };
    let key_requests = |at: &'static str| {
        counter!(description: "requests for one key that started on this node, by whether the node owns the key",
            unit: Unit::Count, "rondel_core_key_requests_total", "service" => service, "at" => at)
    };
    ServiceMetrics {
        read: operation("read"),
        update: operation("update"),
        scan: operation("scan"),
        other: operation("other"),
        at_owner: key_requests("owner"),
        at_other: key_requests("other"),
    }
}

fn of_registers() -> RegisterMetrics {
    let requests = |outcome: &'static str| {
        counter!(description: "requests for consistent keys: success, failure without effect, or unknown",
            unit: Unit::Count, "rondel_core_register_requests_total", "outcome" => outcome)
    };
    RegisterMetrics {
        successes: requests("success"),
        failures: requests("failure"),
        unknowns: requests("unknown"),
        rounds: counter!(description: "proposals that this node has coordinated", unit: Unit::Count, "rondel_core_register_rounds_total"),
        preempted: counter!(description: "rounds lost to a higher ballot", unit: Unit::Count, "rondel_core_register_preempted_total"),
        refused_deltas: counter!(description: "proposals sent again whole, to a replica that was behind", unit: Unit::Count, "rondel_core_register_refused_deltas_total"),
        unavailable_partitions: gauge!(description: "partitions whose consistent keys have no majority, because replicas are down or lost",
            unit: Unit::Count, "rondel_core_register_unavailable_partitions"),
        rebuilding_partitions: gauge!(description: "partitions in which this node must rebuild its consistent keys before it votes",
            unit: Unit::Count, "rondel_core_register_rebuilding_partitions"),
    }
}
