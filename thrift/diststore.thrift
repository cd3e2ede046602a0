/**
 * diststore: a replicated, linearizable key-value store on the location service.
 *
 * Connect to any node with the strict binary protocol over a buffered (unframed) transport. The
 * node forwards each call to the primary of its key. A list may have at most 65,536 elements.
 *
 * This file has three parts of types, followed by the service, whose methods are in the same order:
 *   1. what clients use,
 *   2. what routing clients and status commands use,
 *   3. what nodes send to each other.
 *
 * Each key is stored on several replicas, the first of which is its primary. A placement is a set
 * of members, from which consistent hashing derives the replicas of every key. A legacy node runs
 * the Python program of 2009 and knows only `get` and `put`. Some names use other words:
 * an "owner" is a replica, a "copy" is a replicated write, "finished" means committed, an "undo" is
 * a rollback, a "split" is a network partition, and a "network" is a cluster.
 */
include "locator.thrift"

/* ---------- Part 1: types for clients ---------- */

/**
 * The kind of a refusal. OUTCOME_UNKNOWN is the only kind after which a write may have taken
 * effect. Every other kind, including any added later, means that the attempt has not taken effect
 * and never will.
 */
enum RefusalKind {
    /**
     * The node stopped waiting for the write, which may or may not have taken effect. Read the key
     * before repeating a write that must not be applied twice.
     */
    OUTCOME_UNKNOWN = 1,
    /** The node cannot serve the call at the moment. Try again later, or at another node. */
    UNAVAILABLE = 2,
    /** A key, a value or the whole call is larger than the node accepts. */
    OVER_LIMIT = 3,
    /** A replica has run out of memory or disk space. */
    OUT_OF_SPACE = 4,
    /** This cluster does not support the operation, for example because it has legacy nodes. */
    UNSUPPORTED = 5,
    /** The call is malformed, or an argument is out of range. */
    INVALID = 6,
    /** The write was rolled back, for example because it raced with another. A new write may succeed. */
    ABORTED = 7,
    /** An increment found a value that is not a signed 64-bit decimal number. */
    NOT_A_NUMBER = 8,
    /** The result of an increment would not fit into a signed 64-bit number. */
    OVERFLOW = 9,
    /** The caller lacks a right. Some methods report that as described in locator.thrift instead. */
    DENIED = 10,
}

/**
 * The node refused the call, or could not complete it. Check `kind` before you repeat a write. The
 * exception describes this call only, and says nothing about earlier attempts of the same write.
 */
exception Refused {
    /** An explanation for people. Its wording may change between versions. */
    1: string reason,
    2: optional RefusalKind kind,
} (python.immutable = "false") // unittest and contextlib assign to the traceback of an exception

/** The result of a read. A key that was never written has no value and version 0. */
struct ReadResult {
    1: optional binary value,
    2: i64 version,
    /** When the value expires, if it does, in milliseconds since 1970 by the clocks of most nodes. */
    3: optional i64 expires_at,
}

/**
 * Identifies a write across all its attempts, so that a retry is not applied twice. Choose both
 * numbers at random for each write.
 */
struct WriteId {
    1: i64 origin,
    2: i64 number,
    /** Only in `recall_writes` and `pull_writes`: the age of the write in milliseconds. */
    3: optional i64 age,
}

/** One write or deletion. Only `key` is needed. */
struct Write {
    /** Must be set. It is declared optional so that a missing key is not read as the empty key. */
    1: optional binary key,
    /** The new value. If it is absent, the key is deleted. */
    2: optional binary value,
    /** Send the same id in every attempt. Without an id, a retry can apply the write twice. */
    3: optional WriteId id,
    /** True if an earlier attempt went to another process and may have taken effect there. */
    4: bool is_retry,
    /**
     * The write must not start after this time, in milliseconds on the clock of the called node. To
     * estimate that clock, take `PrimaryReply.clock` and add the time since that reply. A write with
     * an id but no deadline is slower, because the node asks all members whether they know the id.
     */
    5: optional i64 deadline,
    /**
     * A time at or before the start of the first attempt, on the same clock. Without it, a write with
     * an id is slower after a membership change, because the node asks all members about the id.
     */
    6: optional i64 started,
    /** Write only if the key has this version. 0 means only if the key has no value. */
    7: optional i64 if_version,
    /**
     * The value expires this many milliseconds after it is written. 0 means never. An expiry is refused
     * while the cluster has legacy nodes.
     */
    8: optional i64 ttl,
}

/** How the primary derives a key's new entry from its current entry. Each kind assigns a new version. */
enum UpdateKind {
    /** An ordinary write or deletion, as in `write_many`. */
    PLAIN = 1,
    /**
     * Adds `Update.amount` to the value, which must be a signed 64-bit number in its shortest decimal
     * form. A missing key counts as 0. The key keeps its expiry, and `Write.ttl` applies only if the key
     * has no value. The write must have neither `value` nor `if_version`.
     */
    INCREMENT = 2,
    /**
     * Keeps the value, and replaces the expiry by `Write.ttl`. If the key has no value, it still has
     * none afterwards, and `WriteResult.existed` is false. The write must have no `value`.
     */
    TOUCH = 3,
    /** Writes `Write.value`. The key keeps its expiry, and `Write.ttl` applies only if it has no value. */
    KEEP_TTL = 4,
    /**
     * The remaining kinds are the steps of a transaction, which only nodes may send. This one stores the write as an
     * intent of `Update.round`. It differs if the key holds an intent already.
     */
    LOCK = 5,
    /** Replaces the intent of `Update.round` by its new value. It differs if the key holds anything else. */
    RELEASE_NEW = 6,
    /** The same with the old value. */
    RELEASE_OLD = 7,
    /** Writes or deletes a commit record, or writes the receipt of `write_atomically`. */
    RECORD = 8,
}

/** One attempt to commit a transaction. */
struct Round {
    /** The generation of the process that runs it. */
    1: i64 coordinator,
    /** Tells the commit records of that process apart. */
    2: i64 record,
    3: i64 number,
}

/**
 * A write whose value is the link to a large value. `src/protocol/large` defines links, patches, pieces
 * and chunks.
 */
struct LinkedWrite {
    1: Write request,
    2: optional binary patch,
    /** The node that has the content, or at least the base of the patch. */
    3: locator.Location holder,
}

/**
 * A write that may depend on the key's current entry. All kinds but PLAIN are refused as UNSUPPORTED
 * while the cluster has legacy nodes.
 */
struct Update {
    1: UpdateKind kind,
    2: Write request,
    /** The number that an INCREMENT adds, which may be negative. */
    3: optional i64 amount,
    /** Replaces `Write.ttl`, which must also be set, by an exact expiry in cluster time. Only nodes send it. */
    4: optional i64 expires_at,
    /** Narrows a `Write.if_version` of 0: the key must not even have a tombstone. Only nodes send it. */
    5: optional bool if_no_entry,
    6: optional Round round,
    /** Takes the place of `request` if its value is a link. Only nodes send it. */
    7: optional LinkedWrite linked,
}

/** The result of one write. Check `refused` first, then `differs`. */
struct WriteResult {
    /**
     * The version that was written. The methods between nodes can also return -1 (the node is not
     * the key's primary and did nothing) and -2 (the write is pending; ask again with the same id).
     */
    1: i64 version,
    /** True if the key had a value before the write. */
    2: bool existed,
    /**
     * If present, the write was not acknowledged, and this is the explanation for people. Whether it
     * may have taken effect all the same depends on `refusal_kind`.
     */
    3: optional string refused,
    /**
     * True if nothing was written because the condition was not met. `version` is then the key's
     * current version (0 if it has no value), and `existed` says whether it has a value.
     */
    4: bool differs,
    /** The kind of the refusal, if `refused` is present. */
    5: optional RefusalKind refusal_kind,
    /** For an increment, the key's number directly after it. A retry returns the same number. */
    6: optional i64 number,
}

/** A condition of `write_atomically`. It needs `key`, and either `version` or `value`. */
struct Comparison {
    1: optional binary key,
    /** The key must have this version. 0 means that it must have no value. */
    2: optional i64 version,
    /** The key must have this value. Unlike its version, the value of a lock stays the same when it is renewed. */
    3: optional binary value,
}

/** The result of `write_atomically`. */
struct TransactionResult {
    /** True if nothing was written because a condition was not met. */
    1: bool differs,
    /** The key of such a condition. */
    2: optional binary key,
}

/** One key in a listing. Only keys that have a value are listed. */
struct ListedKey {
    1: required binary key,
    /** The size of the value in bytes. */
    2: required i64 bytes,
    3: required i64 version,
    /** The value, if the caller asked for values. */
    4: optional binary value,
    /** When the value expires, as in `ReadResult`. */
    5: optional i64 expires_at,
}

/** One page of a listing, with the keys in byte order. */
struct KeyPage {
    1: required list<ListedKey> keys,
    /** The cursor for the next page. It is absent in the last page. */
    2: optional binary cursor,
}

/** The keys with a prefix that may have changed. These are only hints: read the keys to learn their state. */
struct ChangedKeys {
    /** Each key appears once. A key may appear although it has not changed. */
    1: required list<binary> keys,
    /** The cursor for the next call. Use it only after you have handled `keys` and `must_list`. */
    2: required binary cursor,
    /**
     * True if other keys may have changed too. List the prefix, and read each key that is new, is
     * missing or has another version than you know.
     */
    3: required bool must_list,
    /** The cluster's current time, for comparison with `ReadResult.expires_at`. */
    4: required i64 date,
}

/* ---------- Part 2: types for routing clients and status commands ---------- */

/** Identifies one process: its address, and the incarnation with which it became a member. */
struct NodeId {
    1: locator.Location location,
    2: i64 generation,
    /**
     * The first four bytes of the MD5 of the node's tag `zone`, if it has that tag. The replicas of a
     * key are placed in different zones.
     */
    3: optional i32 zone,
}

/** The members of the cluster, for clients that send each call straight to the key's primary. */
struct Topology {
    /** The members of the node's current placement. Send a write to the key's primary among them. */
    1: list<NodeId> members,
    /**
     * True if the ring has legacy nodes, which are not listed in `members`. The client must then let
     * a node route every call.
     */
    2: bool has_legacy,
    /**
     * During a rebalance, the members of the earlier placement that still serves reads. Send a read
     * to the key's primary among them. The list is empty if reads use the current placement.
     */
    3: list<NodeId> read_members,
    /** The service type, followed by a slash and the cluster's id if it has one. */
    4: string network,
    /** 5, or 0 if the cluster has legacy nodes, beside which it refuses updates, watches, locks and transactions. */
    5: optional i32 feature_level,
}

/** The results of writes that were sent to their primary. */
struct PrimaryReply {
    1: list<WriteResult> results,
    /** The node's clock: the milliseconds since its process started. */
    2: i64 clock,
}

/**
 * A position in a node's table: in this stripe, after this key. Within a stripe, keys are ordered by
 * their points on the ring, and keys with the same point are in byte order.
 */
struct Cursor {
    1: i32 stripe,
    2: optional binary after,
}

/** The keys that start with `prefix`, from `first` (inclusive) up to `limit` (exclusive, if set). */
struct KeyRange {
    1: binary prefix,
    2: binary first,
    3: optional binary limit,
    /** Read the keys as they were in this snapshot (see `take_snapshot`). */
    4: optional i64 snapshot,
    /**
     * True if a value of more than 16 MiB may be returned as a link. Otherwise a scan with values fails at
     * such a value. In a snapshot, pass the link to `read_piece`. Outside one, call `fetch_link`.
     */
    5: optional bool accepts_links,
    /**
     * Only for `scan`: read all keys that the called node holds, in any placement and even while it refuses reads.
     * They may be stale. `snapshot` is ignored, and a link can be passed to `read_piece` at the same node.
     */
    6: optional bool is_local,
}

/** The steps of `take_snapshot`, in order. */
enum SnapshotStep {
    /** Holds the node's writes for up to 800 ms. It returns once no write or transaction is in progress there. */
    HOLD = 1,
    /** Resumes the writes, and keeps what they replace. It is refused if the hold has expired. */
    KEEP = 2,
    /** Drops the snapshot, or ends the hold. A node does so itself if the snapshot is not read for five minutes. */
    DROP = 3,
}

/** One page of a scan, in the order of `Cursor`. */
struct ScannedKeys {
    1: required list<ListedKey> keys,
    /** The cursor for the next page. It is absent in the last page. */
    2: optional Cursor next_page,
    /** True if the node is busy with clients. The caller should pause between pages. */
    3: required bool busy,
}

/** One page of a node's keys, in byte order. It can be empty without being the last page. */
struct SortedKeys {
    1: required list<ListedKey> keys,
    /** The first key that the page does not cover. It is absent in the last page. */
    2: optional binary next_key,
    /** True if the node is busy with clients. The caller should pause between pages. */
    3: required bool busy,
}

/** The reply to `list_pairs`. */
struct PairPage {
    /** The keys with their values, in byte order. A value of more than 16 MiB is a link for `read_piece`. */
    1: required list<ListedKey> pairs,
    /** The range for the next call. It is absent in the last page. */
    2: optional KeyRange next_range,
    /** True if the cluster has legacy nodes. The keys that only they hold are missing. */
    3: required bool has_legacy,
}

/** The number of values in one database. */
struct KeyCount {
    1: required i64 keys,
    2: required i64 expiring,
    /** The average expiry of the values that have one, in cluster time. */
    3: optional i64 average_expiry,
}

/** A few of a node's keys, in the order of `Cursor`. The page can be empty without being the last. */
struct RingKeys {
    1: required list<binary> keys,
    /** The first key that the page does not cover. It is absent in the last page. */
    2: optional binary next_key,
}

/** What one Redis port tells or asks the others. The name of a subscription starts with a byte for its kind. */
enum BusTopic {
    /** Delivers `body` to the subscribers of the channel `name`, and counts them. */
    PUBLISH = 1,
    /** Counts the subscribers that PUBLISH would reach. */
    COUNT_RECEIVERS = 2,
    /** Counts the subscriptions to exactly `name`. */
    COUNT_SUBSCRIBERS = 3,
    /** Counts the names that match the pattern `name`. Returns as many as fit, each after its 32-bit length. */
    LIST_SUBSCRIPTIONS = 4,
    /** Caches the script `body`. */
    LOAD_SCRIPT = 5,
    /** Returns the script whose SHA-1 is `name`. */
    FIND_SCRIPT = 6,
    FLUSH_SCRIPTS = 7,
    /** Returns the key for which the SCAN cursor `name` stands. */
    FIND_CURSOR = 8,
    /**
     * Announces that a write will be followed by messages. `name` has the sender's generation and a random number, with
     * 64 bits each, and the MD5 of the key if there is one. `body` lists the channels, or is empty for any channel.
     * Counts the earlier announcements for the key that are still open.
     */
    ANNOUNCE = 9,
    /** Counts them again. Disconnects the subscribers of the channels if the announcement is not open. */
    CHECK_ANNOUNCEMENT = 10,
    /** Ends an announcement whose messages have been sent, or whose write has not happened. */
    END_ANNOUNCEMENT = 11,
    /** Ends an announcement, and disconnects the subscribers of its channels. */
    ABANDON_ANNOUNCEMENT = 12,
    /**
     * Returns the `host:port` of the Redis port, if the node serves and answers as a Sentinel for `name`. With a
     * `body`, such a node answers even if it does not serve, and adds these words: its state (`master`, `replica`,
     * `minority` or `down`), the epoch of the last election, its run id, and its Sentinel port or 0.
     */
    FIND_SENTINEL = 13,
    /** Counts the seconds since the node last read or wrote the value of the key `name`, if it holds one. */
    IDLE_TIME = 14,
    /**
     * Asks the first live replica of the key `name` for one NOTICE, as soon as the key's version differs from the given
     * one, which is 0 for a key without a value. `body` has the sender's generation and that version, with 64 bits each.
     */
    REQUEST_NOTICE = 15,
    /** Says that the key `name` may have changed. */
    NOTICE = 16,
}

struct BusMessage {
    1: required BusTopic topic,
    2: required binary name,
    3: required binary body,
}

/** A node without a Redis port, or one that does not know the topic, sets neither field. */
struct BusAnswer {
    1: optional i64 count,
    2: optional binary data,
}

/** How far a node has come in the rebalance to its current placement. */
enum Phase {
    /** The node sends new writes to the replicas of the new placement too. */
    INSTALLED = 0,
    /** All writes that the node began under earlier placements have ended. */
    DRAINED = 1,
    /** The node has copied all keys that it replicates in the new placement. */
    SYNCED = 2,
    /** The node reads by the new placement. */
    SWITCHED = 3,
    /** All members have switched, so the rebalance is over. */
    SETTLED = 4,
}

/** The counters of a node's Thrift server since the node started. */
struct ServerStats {
    /** Connections that are open now. */
    1: i64 open,
    /** Connections accepted. */
    2: i64 opened,
    /** Calls served. */
    3: i64 calls,
    /** Connections closed because too many were open in total. */
    4: i64 evicted,
    /** Connections closed because too many were open from one address. */
    5: i64 evicted_by_address,
    /** Connections closed because no call arrived within the idle timeout. */
    6: i64 idle,
    /** Connections closed because of a malformed message. */
    7: i64 malformed,
    /** Connections closed because a message took too long. */
    8: i64 timed_out,
    /** Connections closed because a message was too large. */
    9: i64 too_large,
    /** Calls that ended in an application exception. Their connections stay open. */
    10: i64 exceptions,
    /** Connections closed because no thread could be started for them. */
    11: i64 no_thread,
    /** Failed attempts to accept a connection. */
    12: i64 failed_accepts,
}

/** The counters of a node's Redis port since the node started. */
struct RedisStats {
    /** Here `calls` counts the commands, and `exceptions` the error replies. */
    1: required ServerStats server,
    /** Reads that found their key. */
    2: required i64 hits,
    /** Reads that did not find their key. */
    3: required i64 misses,
}

/** The requests that a node has answered in some interval. */
struct RequestCounts {
    /**
     * A histogram, without the zeros at its end. The buckets end at 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 25, 100, 500,
     * 1,000 and 5,000 milliseconds, and one more holds all slower requests.
     */
    1: required list<i64> by_duration,
    2: required i64 failed,
    /** The sum of their durations. */
    3: required i64 nanos,
}

/** What a node has served since its previous sample. */
struct TrafficSample {
    /** The cluster time of the sample in milliseconds, rounded to a multiple of five seconds. */
    1: required i64 at,
    /** The time since the previous sample. */
    2: required i64 millis,
    /** The Thrift calls that read or write keys, including the writes that other nodes have forwarded. */
    3: required RequestCounts calls,
    /** The Redis commands. `hits` and `misses` count their reads. */
    4: required RequestCounts commands,
    5: required i64 hits,
    6: required i64 misses,
    /** The bytes that count towards the node's memory limit. */
    7: required i64 memory,
}

/** The last five minutes of a node. */
struct TrafficHistory {
    /** The oldest sample comes first. */
    1: required list<TrafficSample> samples,
    /** The limit on the memory for keys and values in bytes, if there is one. */
    2: optional i64 memory_limit,
}

/** The state of one node, for status commands and monitoring. */
struct NodeStats {
    /** The number of keys on this node that have a value. */
    1: i64 keys,
    /**
     * How many of these keys have this node as their primary. It is set only on request, and is an
     * estimate if the node has many keys.
     */
    2: optional i64 primary_keys,
    /** The estimated memory for keys and values, in bytes. */
    3: i64 bytes,
    /** The replication factor. */
    4: i32 replicas,
    5: Phase phase,
    /** True if the node serves clients. */
    6: bool serving,
    /** The number of keys received in the current rebalance, or 0 if there is no rebalance. */
    7: i64 keys_received,
    /** The id of the node's current placement. */
    8: i64 placement_id,
    9: ServerStats server,
    /** Members that were declared down but may still run on the other side of a network partition. */
    10: list<locator.Location> silent,
    /** The longest time for which one of the `silent` members has been down, in milliseconds. */
    11: i64 silent_for,
    /** Always 0, because no write is lost in a network partition. */
    12: i64 superseded,
    /** Members that this node reaches only through other members, unless a denial is the reason. */
    13: list<locator.Location> cut_links,
    /** True if the node refuses calls because it cannot reach a majority of the members. */
    14: bool is_stopped,
    /** Always true, because a side of a partition stops unless it has a majority. */
    15: optional bool stops_on_split,
    /** The version of the node's software. */
    16: optional string program,
    /** The members that the node is waiting for while the whole cluster restarts from disk. */
    17: list<locator.Location> missing,
    /** If the node's disk is full, the reason with which it refuses writes. */
    30: optional string full_disk,
    /** The members that are out of service, as ADDRESS:PORT, each with a description of its fault. */
    31: optional map<string, string> out_of_service,
    /** A fault that its peers have found in this node. The node stays in service if it is needed. */
    32: optional string fault,
    /** The members that are currently holding up this node's writes. */
    33: optional list<locator.Location> stalled_by,
    /** When the node's TLS certificate expires, in milliseconds since 1970. It is absent without TLS. */
    34: optional i64 certificate_expires_at,
    /** A sentence for each problem with the node's TLS files, such as a certificate that expires soon. */
    35: optional list<string> tls_warnings,
    /** If the node has reached its memory limit, the reason with which it refuses writes. */
    36: optional string full_memory,
    /** The random id in the node's data directory, if it has one. A copy of the directory has the same id. */
    37: optional i64 node_id,
    /** For how long this process has used `node_id`, in milliseconds. Of two processes, the older one stays. */
    38: optional i64 node_age,
    /** If the node has missed writes that no running member has, the reason with which it refuses calls. */
    39: optional string outdated,
    /**
     * Like `primary_keys`, but also counts the keys whose earlier replicas are all `silent`, so that the sum over
     * one side of a network partition counts each of its keys once. It is absent if no member is `silent`.
     */
    40: optional i64 side_keys,
    /** True if the node refuses the keys that only `silent` members may hold. */
    41: optional bool lacks_keys,
    /** The number of keys that this process has evicted as their primary. It is absent if no cache is declared. */
    42: optional i64 evicted_keys,
    /** As in `ReplicateResult`. */
    43: optional bool is_making_room,
    /** If tombstones pile up for a legacy node that may return, for how many more milliseconds they are kept. */
    44: optional i64 keeps_tombstones_for,
    /**
     * The start of the SHA-256 of the file of users that is in force, or empty if the node has no users. It is absent
     * if the node is too old to restrict any client.
     */
    45: optional string users_digest,
    /** A sentence for each problem with the node's users, such as a broken file or a denial between members. */
    46: optional list<string> access_warnings,
    /** A sentence for each Redis command that the node has refused within the last hour. */
    47: optional list<string> redis_refusals,
    /** It is set along with `primary_keys`, if the node has a Redis port. */
    48: optional RedisStats redis,
    /** It is set along with `primary_keys`, if the node has a Redis port or an HTTP port. */
    49: optional TrafficHistory history,
    /** If the node is waiting for other nodes, the reason and the step that ends the wait. */
    50: optional string waiting,
    /** The `--cluster-size` that is in force, or before the first vote the node's own. It is 0 if there is none. */
    51: optional i32 cluster_size,
    /** A sentence for each kind of request or login that the node has denied within the last hour. */
    52: optional list<string> denials,
    /** A sentence for each of the largest collections that are near their limit and have this node as primary. */
    53: optional list<string> size_warnings,
    /** Never set. */
    54: optional list<string> queue_warnings,
    /** False if the node is so far above its memory limit that it refuses even to deliver the entries of streams. */
    55: optional bool has_reserve,
    /** The number of voters, of which a majority must be in reach. It is absent before the first vote. */
    56: optional i32 voters,
    /** The voters that this node cannot reach, which includes those that have been stopped. */
    57: optional list<locator.Location> unreached_voters,
    /** True if all voters run on this node's host without a data directory. The node then needs no majority. */
    58: optional bool survives_alone,
    /** True if the node has stopped serving because it has founded a second store by mistake. */
    59: optional bool is_second_store,
    /** Tells apart stores that have the same name. */
    60: optional i64 store_id,
    /** The era of the configuration. A store that was founded later has a higher one. */
    61: optional i64 era,
}

/** What one node holds for a key. */
struct HeldCopy {
    /** The version, or 0 if the node holds nothing for the key. */
    1: i64 version,
    /** The size of the value in bytes. It is absent if there is no value. */
    2: optional i64 bytes,
    /** True if the write is known to be committed, so that the entry may be read. */
    3: bool is_finished,
    /** If the value is a Redis collection, its type and size, as in "hash of 2 fields". */
    4: optional string collection,
    /** The milliseconds until the value expires, or 0 if it has expired. It is absent if the value has no expiry. */
    5: optional i64 ttl,
}

/* ---------- Part 3: types that nodes send to each other ---------- */

/** An increment, and the key's number directly after it. */
struct Sum {
    1: WriteId id,
    2: i64 number,
}

/** A write that a primary sends to another replica of its key. */
struct Copy {
    /** Must be set. It is declared optional so that a missing key is not read as the empty key. */
    1: optional binary key,
    2: optional binary value,
    3: i64 version,
    /** The position of this write among all writes that the sender coordinates. */
    4: i64 sequence,
    /** The id of the write. It is absent if the sender replays an entry whose write it does not know. */
    5: optional WriteId id,
    /** True if the key had a value before the write. */
    6: bool existed,
    /** True if this is a rollback, which restores the value that the key had before the write. */
    7: bool is_undo,
    /** True if the replica must keep the write even if it is out of space. */
    8: bool must_keep,
    /**
     * True if this only records that the write's condition was not met. `version` is then the key's
     * unchanged version, which the replica may have already.
     */
    9: bool differs,
    /** When the value expires, as in `ReadResult`. */
    10: optional i64 expires_at,
    /**
     * The version on which the write depends. Any pending write of another primary with a version
     * between `replaces` and `version` was skipped, and never took effect.
     */
    11: optional i64 replaces,
    /**
     * The increments that this write combines, in order. The last one has the id `id`. They share the
     * version and the result, and take effect together or not at all.
     */
    12: optional list<Sum> sums,
    /** Takes the place of `key` if the value has links. */
    13: optional binary linked_key,
    /** The patch that leads to the value's last link. */
    14: optional binary patch,
}

/** Says why a replica did not keep one of the writes in a `replicate` call. */
struct Rejection {
    /** The index of the write in the call, counted from 0. */
    1: i32 index,
    2: string reason,
    /** The replica's own version of the key, if the write was rejected for being older than that. */
    3: optional i64 newer,
    /**
     * The replica's newer entry, if that is committed and the rejected write had `must_keep`. A node
     * that replays the rejected write spreads this entry instead.
     */
    4: optional ReadResult finished,
    /** The kind of the refusal, if `newer` is absent. */
    5: optional RefusalKind kind,
    /** True if the space that the replica lacks is on its disk, and false if it is memory. */
    6: optional bool is_disk_full,
    /** True if the replica is still copying a large value of the write, which must be sent again. */
    7: optional bool lacks_content,
    /** True if the replica lacks the content, and is going to copy the key from the sender in the sender's placement. */
    8: optional bool is_newcomer,
}

/** The result of `replicate`. */
struct ReplicateResult {
    /** The id of the replica's current placement. */
    1: i64 placement_id,
    /** The writes that the replica did not keep. */
    2: list<Rejection> rejections,
    /** True if the replica kept nothing, because it does not know the sender or considers it gone. */
    3: bool is_fenced,
    /** True if the replica is above its memory limit and is making room. Writes that need memory should wait. */
    4: optional bool is_making_room,
    /** If the call may contain a replay: the processes from which the replica accepted writes when the call arrived. */
    5: optional list<NodeId> peers,
}

/** What a node has saved about itself in its data directory. */
struct Saved {
    /** The earlier processes of this node whose keys the directory holds. */
    1: list<NodeId> lives,
    /** The last placement that the node used for reads. */
    2: list<NodeId> placement,
    /** The sequence number of that placement, as in `RebalanceStatus.settlement`. */
    3: i64 settlement,
    /** True if the directory was written with `--on-split continue`, and has not been merged since. */
    4: optional bool may_have_served_alone,
}

/** The members that a placement has lost before their keys were copied. */
struct Gap {
    1: list<NodeId> placement,
    2: list<NodeId> lost,
    /** The lost members that may still return. */
    3: list<NodeId> awaited,
    /** The cluster time at which the first loss was noticed. */
    4: i64 noticed_at,
    /** The number of the placement's term, if it is known to have been a base. */
    5: optional i64 term,
}

/** One period of one placement. `src/store/lineage` explains this and the following types. */
struct TermId {
    1: i64 number,
    2: i64 placement_id,
}

/** How much of a term a node's keys reflect. */
enum Knowledge {
    HEARD = 0,
    PASSED = 1,
    MERGED = 2,
}

/** What a node knows about a term. All times are cluster times. */
struct Term {
    1: TermId id,
    2: Knowledge knowledge,
    /** The earliest time in the versions of its writes. It is absent if there are none. */
    3: optional i64 written_since,
    /** The writer ids in those versions, in two big-endian bytes each. It is absent for any writer. */
    4: optional binary writers,
    5: optional TermId successor,
    6: i64 cleared_at,
    7: i64 forgotten_before,
}

/** The last term in which all members were synced. */
struct BaseTerm {
    1: TermId id,
    2: list<NodeId> members,
    3: NodeId holder,
    4: i32 replicas,
}

/** A member that is out of reach, with the number of the base in which it was lost. */
struct AbsentMember {
    1: NodeId node,
    2: i64 term,
}

/** What one side of a partition had seen before a merge. */
struct Branch {
    1: list<Term> terms,
    2: list<Gap> gaps,
}

/** Which writes a node's keys reflect. It is also the content of the file `lineage` in a data directory. */
struct Lineage {
    1: optional BaseTerm base,
    2: list<Term> terms,
    3: list<Gap> gaps,
    4: list<AbsentMember> absent,
    5: list<NodeId> processes,
    6: optional list<Branch> branches,
    /** True from when the node copies the keys of a returning member until it has settled. */
    7: optional bool has_imported_keys,
    /** The first base of each store whose keys the node has. If it is absent, the oldest known base stands in. */
    8: optional list<TermId> foundings,
    /** The members that have written without the node while it was out of service. */
    9: optional list<NodeId> ahead,
    /** The members that an operator has declared gone, oldest declaration first. */
    10: optional list<NodeId> gone,
}

/** The part of a status that describes the sender's lineage. */
struct LineageReport {
    /** True if the sender brings the keys of its base. It is absent until the sender has decided. */
    1: optional bool is_witness,
    /** The number of the sender's current term. */
    2: i64 term,
    3: i64 revision,
    /** The revision of the receiver's lineage that the sender has. */
    4: optional i64 seen_revision,
    /** It is absent if the receiver has this revision. */
    5: optional Lineage lineage,
    /** True if the sender is a witness, but has loaded only the lost keys from its data directory. */
    6: optional bool is_partial,
}

/** A node's report on its progress in the rebalance. */
struct RebalanceStatus {
    1: NodeId sender,
    2: i64 placement_id,
    3: Phase phase,
    /** True if the sender has been admitted to the store. */
    4: bool admitted,
    /** The placement that the sender uses for reads. It is absent until the sender has a history. */
    5: optional i64 read_placement_id,
    /** All placements in the sender's history, oldest first. */
    6: list<i64> placement_ids,
    /** The generation of the receiver, if the sender treats the receiver as a participant. */
    7: optional i64 seen_generation,
    /** The replication factor. It is absent until the sender knows it. */
    8: optional i32 replicas,
    /** Grows with each status that the sender makes, so that the receiver can ignore stale ones. */
    9: i64 sequence,
    /** True if the receiver is leaving and the sender has stopped waiting for its keys. */
    10: bool gave_up,
    /** The sequence number of the read placement. A later read placement has a larger number. */
    12: optional i64 settlement,
    /** What the sender has saved, if it has a data directory and has not been admitted yet. */
    13: optional Saved saved,
    /** True if the operator passed `--force-bootstrap`, in order not to wait for missing members. */
    14: optional bool is_forced,
    /** Sent instead of `saved` if the directory has no placement yet. */
    15: optional Saved saved_in_join,
    /** As in `locator.Gossip`. */
    16: optional i32 protocol,
    /**
     * False if the sender has no keys yet, or has missed writes while it was out of service. It counts as
     * true if it is absent.
     */
    17: optional bool holds_store,
    /** The latest processes whose keys the sender holds. They include the sender once it is synced. */
    19: optional list<NodeId> synced_as,
    22: optional LineageReport report,
    /**
     * A logical clock that advances when an earlier placement returns. A receiver whose clock is behind adopts this
     * value and restarts its phases.
     */
    24: optional i64 recurrences,
    /** The number of nodes that the sender needs to found or restore a store, or 0. */
    25: optional i32 cluster_size,
    /** The cluster of the sender's data directory. It is set only while the sender checks whether it may join. */
    26: optional string network,
}

/** How far a node has finished the writes that it coordinates. */
struct FinishedWrites {
    /** All writes with smaller sequence numbers are committed. */
    1: i64 finished,
    /** The node's cluster time. Its later writes get versions of at least this time. */
    2: i64 time,
}

/** The placements that an admitted node is using. A joining node adopts them. */
struct PlacementHistory {
    /** The members of each placement, oldest placement first. */
    1: list<list<NodeId>> placements,
    2: i64 read_placement_id,
    3: i32 replicas,
    5: optional i64 settlement,
    /** If the cluster restarted from disk, the saved placement from which it was restored. */
    6: optional list<NodeId> restored,
    /** The sequence number of that placement, or 0 if the restore was forced without needed members. */
    7: optional i64 restored_settlement,
    /** The generation of the process that began the restore, which doubles as a timestamp. */
    8: optional i64 restored_at,
    9: optional list<Gap> gaps,
    /** True until the sender has settled after that restore. */
    10: optional bool is_restore_unfinished,
}

/** The reply to `rebalance_status`: the node's own status, and its history if that was requested. */
struct StatusReply {
    1: RebalanceStatus status,
    2: optional PlacementHistory history,
}

/** A key with its value. A key without a value is a tombstone. */
struct KeyValue {
    /** Must be set. It is declared optional so that a missing key is not read as the empty key. */
    1: optional binary key,
    2: optional binary value,
    3: i64 version,
    /** When the value expires, as in `ReadResult`. */
    4: optional i64 expires_at,
}

/** Digests of the entries that a puller has in consecutive buckets, starting with the bucket of its cursor. */
struct RangeDigests {
    /** The bucket after the last one that the digests cover. */
    1: i32 end_bucket,
    /** The digest of each bucket that is not empty. A bucket's number is the top 16 bits of its points. */
    2: map<i32, i64> buckets,
}

/** A request, during a rebalance, for a page of the keys that the puller replicates. */
struct Pull {
    1: NodeId puller,
    2: i64 placement_id,
    /** The placement whose keys the puller holds already, if there is one. */
    3: optional i64 read_placement_id,
    /** The processes that the puller considers down. */
    4: list<NodeId> down,
    5: Cursor cursor,
    /** The digests of the puller's entries. The page ends at `end_bucket` at the latest. */
    7: optional RangeDigests range_digests,
}

/** One page of the keys that the puller replicates. */
struct Page {
    1: list<KeyValue> pairs,
    /** The cursor for the next page. It is absent in the last page. */
    2: optional Cursor next_page,
    /** True if the source is busy with clients. The puller should pause between pages. */
    3: bool busy,
    /** The buckets of `range_digests` that were left out because their digests match. */
    5: optional list<i32> same_in_range,
}

/** The cached result of a recent write, with which a replica answers retries of that write. */
struct RecentWrite {
    /** The id of the write. Its `age` says how long ago the result became known. */
    1: WriteId id,
    /** The point of the key on the ring: the first four bytes of the key's MD5. */
    2: i32 point,
    /** This field and the next two are as in `WriteResult`. */
    3: i64 version,
    4: bool existed,
    5: bool differs,
    /** True if the write was rolled back. */
    6: bool is_undone,
    /**
     * True if the source read this result from disk while the cluster restarts. The write has taken
     * effect only if its key still has this version once the puller has copied all keys.
     */
    7: bool is_from_disk,
    /** For an increment, the key's number directly after it. */
    8: optional i64 number,
}

/** One page of cached results for the keys that the puller replicates. */
struct RecentWrites {
    1: list<RecentWrite> writes,
    /** Where the next page starts. It is absent in the last page. */
    2: optional i64 next_place,
    /**
     * How many milliseconds ago the cluster restarted from disk. The results of writes that began
     * earlier may be lost. It is absent once no such write can still be retried.
     */
    3: optional i64 restored_for,
    /** True if the source honours `Copy.replaces`, and so forgets the results of skipped writes. */
    4: optional bool forgets_skipped,
}

/** The keys with a prefix whose writes a node has committed since the caller's previous call. */
struct CommittedKeys {
    1: required list<binary> keys,
    /** This field and the next are the arguments for the next call. */
    2: required i64 log,
    3: required i64 position,
    /** True if the node cannot tell all keys that have changed since the previous call. */
    4: required bool has_gap,
    /** The id of the node's placement, if the node is settled and serves clients. */
    5: optional i64 settled_in,
}

/** A voting member. */
struct Seat {
    /** A random id, which belongs to the data directory if `is_durable`, and else to the process. */
    1: i64 voter,
    2: NodeId node,
    3: bool is_durable,
    /** True if the member is leaving. It still votes, but is not in the placement. */
    4: bool is_leaving,
    /** True if the member is leaving for good, and keeps no vote. */
    5: optional bool is_retiring,
}

/** The id of a configuration. Ids are ordered field by field, with `founder` compared as unsigned. */
struct Stamp {
    1: i64 era,
    2: i64 epoch,
    3: i64 founder,
}

/**
 * The voting members of one epoch, which choose the next configuration by Paxos. If `seats` is empty,
 * the cluster runs without consensus and its placements follow gossip.
 */
struct Configuration {
    1: Stamp stamp,
    2: list<Seat> seats,
    /** Members that were removed since the store last settled. They may return with keys. */
    3: list<Seat> absent,
    /** The first standby. A standby is away or too faulty to be a member, but has a vote. */
    4: optional Seat tie_breaker,
    /** The other standbys. There are none without `cluster_size`. */
    5: optional list<Seat> more_standbys,
    /** The number of voters below which the cluster does not shrink by itself. */
    6: optional i32 cluster_size,
    /** A lower bound on the number of members in each placement since the store last settled. */
    7: optional i32 smallest_placement,
    /** On the log: the leader, the cut and the ranges of each member, in the encoding of the log. */
    8: optional binary layout,
}

/** A Paxos ballot, which orders the attempts to choose a configuration. */
struct Ballot {
    1: i64 round,
    2: i64 voter,
}

/** A member's state as a Paxos acceptor for the next configuration. */
struct Vote {
    1: Ballot promised,
    2: optional Ballot accepted_in,
    3: optional Configuration accepted,
}

/** What the relay adds to its reports. The relay is the first member of a large configuration. */
struct Relayed {
    /** The voters that are not in contact with the relay. It covers all other members. */
    1: list<i64> uncovered,
    /** The relay has had contact with every covered member within this many milliseconds. */
    2: i32 contact_age_ms,
    /** In a reply, the caller may serve for this many milliseconds from the start of the call. */
    3: i32 lease_ms,
}

/** A node's whole state in the consensus. Fields from 7 on refer to the configuration in `stamp`. */
struct Report {
    /** The name of the sender's cluster. */
    1: string network,
    /** The sender as the voting member that it is, or asks to become. */
    2: Seat sender,
    /** The generation of the sender's record in the gossiped membership. */
    3: i64 gossip_generation,
    /** True if the sender's process is exiting. */
    4: bool is_goodbye,
    5: Stamp stamp,
    /** The configuration itself. It is left out if the receiver is known to have it. */
    6: optional Configuration configuration,
    7: Vote vote,
    /** True once the sender's leases to all members that the accepted configuration removes have expired. */
    8: bool vote_counts,
    /** The voters with which the sender has had no contact for a long time. */
    9: list<i64> unheard,
    /** Processes that have exited, and whose votes are on disk, so that they may return. */
    10: list<NodeId> exited,
    /** Processes that have exited and whose votes are lost for good. */
    11: list<NodeId> lost,
    /** Members that an operator has declared gone. */
    12: list<NodeId> declared,
    /** While placements follow gossip, the last placement in which the sender served. */
    13: list<NodeId> served,
    /** In a reply, true if the sender grants the caller a lease for two seconds from the start of the call. */
    14: bool grants,
    /** True if the sender relies on the relay, and needs no regular calls from other resting members. */
    15: optional bool is_resting,
    /** Set if the sender is the relay. */
    16: optional Relayed relayed,
    /** In a reply to the relay, true if the grant also applies to every member that the request covers. */
    17: optional bool grants_covered,
    /** True if the sender is out of service, so that it only votes. */
    18: optional bool is_out_of_service,
    /** True if the sender does not use consensus, and has keys of the store and enough members to serve them. */
    19: optional bool holds_store,
    /** As in `locator.Gossip`. */
    20: optional i32 protocol,
    /** The sender's `--cluster-size`, or 0. */
    21: optional i32 cluster_size,
    /** A majority of the voters that were lost while another member still held a lease. */
    22: optional list<NodeId> outlived,
    /** On the log: the sender's epoch and its seal, in the encoding of the log. */
    23: optional binary claim,
}

/** The contents of the file `promises` in a data directory. */
struct Promises {
    1: string network,
    2: i64 voter,
    3: i64 generation,
    4: Configuration configuration,
    5: Vote vote,
    /** The generations that the node had before `generation`, oldest first. The oldest are dropped. */
    6: optional list<i64> earlier_generations,
}

service Store extends locator.Locator {
    /* ---------- Part 1: methods for clients ---------- */

    /* Keys and values are `string` in the original and `binary` here. Both have the same encoding. */
    /* `write` is not called `set`, because the Thrift compiler reserves that word. */

    /** The read of 2009. It returns an empty value for a missing key. Prefer `fetch`. */
    binary get(1: binary key),
    /** The write of 2009, which is not acknowledged. Prefer `write`. */
    oneway void put(1: binary key, 2: binary value),

    /** Writes a value, and returns its version once all replicas have it. */
    i64 write(1: binary key, 2: binary value) throws (1: Refused refused),
    /**
     * Reads a key. The result has no value if the key is missing. Like all reads of whole values, it is refused as
     * OVER_LIMIT for a Redis collection of more than 16 MiB.
     */
    ReadResult fetch(1: binary key) throws (1: Refused refused),
    /** Deletes a key, and returns true if it had a value. */
    bool unset(1: binary key) throws (1: Refused refused),

    /**
     * Writes a value only if the key has the given version, as returned by `fetch`. Version 0 means
     * only if the key has no value. If the condition is not met, the result has `differs` set.
     *
     * Conditions are refused while the cluster has legacy nodes, whose puts have no versions. Each call
     * is a separate write. To retry safely after a broken connection, use `write_many` with an id.
     */
    WriteResult write_if(1: binary key, 2: binary value, 3: i64 version) throws (1: Refused refused),
    /** Deletes a key on the same condition as `write_if`. */
    WriteResult unset_if(1: binary key, 2: i64 version) throws (1: Refused refused),

    /**
     * Adds `amount` to a counter, and returns the new number. If this creates the key, it expires after
     * `ttl` milliseconds, or never if `ttl` is 0. `UpdateKind` describes this method and the next two.
     *
     * Each call is a separate write. To retry safely after a broken connection, or to add a condition to
     * one of the next two methods, use `update_many`.
     */
    i64 increment(1: binary key, 2: i64 amount, 3: i64 ttl) throws (1: Refused refused),
    /** Makes a value expire after `ttl` milliseconds, or never if `ttl` is 0. Returns false if there is none. */
    bool touch(1: binary key, 2: i64 ttl) throws (1: Refused refused),
    /** Writes a value that keeps the key's expiry, and returns its version. */
    i64 write_keeping_ttl(1: binary key, 2: binary value) throws (1: Refused refused),

    /**
     * Writes or deletes several keys, and returns one result for each write. The call is not atomic:
     * each write succeeds or fails by itself. If the call throws, it has written nothing.
     */
    list<WriteResult> write_many(1: list<Write> writes) throws (1: Refused refused),
    /** Works like `write_many`, but also takes increments, touches and writes that keep the expiry. */
    list<WriteResult> update_many(1: list<Update> updates) throws (1: Refused refused),
    /**
     * Reads several keys. If their values do not fit into one reply, it returns results for the first
     * keys only (at least one). Ask again for the rest.
     */
    list<ReadResult> fetch_many(1: list<binary> keys) throws (1: Refused refused),
    /**
     * Makes all writes at one instant if all comparisons hold at that instant, and otherwise none. The keys
     * may be on any nodes, and each may be written once. Of a write, only `key`, `value`, `ttl` and
     * `if_version` count. Attempts with the same `id` take effect once if they arrive within a minute.
     * An id whose numbers are both 0 does without that, and saves a write.
     */
    TransactionResult write_atomically(1: list<Comparison> comparisons, 2: list<Write> writes, 3: WriteId id)
        throws (1: Refused refused),
    /** Reads several keys at one instant. It is refused if their values do not fit into one reply. */
    list<ReadResult> fetch_atomically(1: list<binary> keys) throws (1: Refused refused),
    /**
     * Lists the keys that start with `prefix`, in byte order. A page has at most `limit` keys, and
     * never more than 65,536 keys or 4 MiB. Pass an empty cursor for the first page, and the cursor of
     * the previous page after that. A key that has a value throughout the listing appears exactly once.
     *
     * The call is refused if a member does not answer within ten seconds, or if keys may be beyond a
     * network partition.
     *
     * The keys of the Redis databases 1 to 15 start with "@db-k7q2x9vw4m/". Listings and watches include
     * them only if `prefix` starts with that too. The exception is a `scan` without a prefix.
     */
    KeyPage list_keys(1: binary prefix, 2: binary cursor, 3: i32 limit) throws (1: Refused refused),
    /**
     * Works like `list_keys`, but returns the values too, and all pages show the store at one instant. Set only the
     * `prefix` of the first range. That call takes a snapshot, which holds up all writes for a moment, and the last
     * page drops it. If a call is refused as ABORTED, the snapshot is lost, and the listing must start again. With
     * `has_all_databases`, a listing without a prefix goes on with the keys of the Redis databases 1 to 15.
     */
    PairPage list_pairs(1: KeyRange range, 2: bool has_all_databases) throws (1: Refused refused),

    /**
     * Reads a key like `fetch`, but first waits until its version differs from `version`. For this
     * comparison, a key without a value has version 0. A deletion and an expiry count as changes.
     *
     * The call waits for at most `timeout` milliseconds, and never for more than five seconds. It also
     * returns early when the members change. Call it again if the version is still the same. This
     * method and the next are refused as UNSUPPORTED while the cluster has legacy nodes, and
     * as OVER_LIMIT if the node has too many watchers.
     */
    ReadResult wait_for_change(1: binary key, 2: i64 version, 3: i32 timeout) throws (1: Refused refused),
    /**
     * Waits until a key that starts with `prefix` may have changed, with the same `timeout` as above.
     * Pass an empty cursor at first, and the cursor of the previous reply after that. Stay with one
     * node if you can, because another node answers with `must_list`.
     *
     * An expiry is reported once the expired value is deleted. To learn of it sooner, read the key
     * when `ChangedKeys.date` has reached its expiry time.
     */
    ChangedKeys wait_for_prefix(1: binary prefix, 2: binary cursor, 3: i32 timeout) throws (1: Refused refused),
    /**
     * Waits in the queue of a lock. Returns true when the key has no value and the caller is next. The
     * caller must then take the lock with a conditional write, which can still fail. After false, call again.
     *
     * The queue is ordered by `waited`, the milliseconds since the caller began to wait for the lock. The
     * timeout and the refusals are as in `wait_for_change`. Only nodes set `is_forwarded`.
     */
    bool wait_for_lock(1: binary key, 2: i64 waited, 3: i32 timeout, 4: bool is_forwarded)
        throws (1: Refused refused),

    /* ---------- Part 2: methods for routing clients and status commands ---------- */

    /** Returns the members of the cluster. A node that has not joined its cluster yet refuses the call. */
    Topology topology() throws (1: Refused refused),
    /**
     * Returns the next page of the keys in `range` for which this node is the primary. The call is
     * refused unless the node is settled in the given placement (see `stats`), so a client that scans
     * all members with the same placement id sees every key once. If keys may be beyond a network
     * partition, it throws an application exception instead, because asking again would not help.
     */
    ScannedKeys scan(1: i64 placement_id, 2: Cursor cursor, 3: KeyRange range, 4: bool with_values)
        throws (1: Refused refused),
    /**
     * Takes one step of a snapshot of the keys for which this node is the primary. Choose `id` at random, and
     * complete each step at all members before the next. A change of the members ends the snapshot.
     */
    void take_snapshot(1: i64 placement_id, 2: i64 id, 3: SnapshotStep step) throws (1: Refused refused),
    /**
     * Works like `scan`, but returns the first keys of `range` in byte order, at most `limit` of them.
     * To continue, set `range.first` to the page's `next_key`.
     */
    SortedKeys scan_sorted(1: i64 placement_id, 2: KeyRange range, 3: i32 limit, 4: bool with_values)
        throws (1: Refused refused),
    /** Works like `fetch`, but returns a value of more than 16 MiB as a link for `read_piece` at this node. */
    ReadResult fetch_link(1: binary key) throws (1: Refused refused),
    /**
     * Returns the records of a large value from the position `first` on, in about `max_bytes`. The node keeps the
     * version `id` of the content for some seconds after it has returned the link or a piece.
     */
    binary read_piece(1: binary key, 2: binary id, 3: i32 first, 4: i32 max_bytes) throws (1: Refused refused),
    /**
     * Gives this node the records of a large collection from the position `first` on. Send all pieces in order, and
     * then call `write_link`. The node drops them after half a minute without a call.
     */
    void write_piece(1: binary key, 2: binary link, 3: i32 first, 4: binary records) throws (1: Refused refused),
    /** Works like `write_many` for one write, whose value is the link that was passed to `write_piece`. */
    WriteResult write_link(1: Write request) throws (1: Refused refused),
    /**
     * Executes writes at their primary, which assigns their versions. `generation` names the process
     * that the caller expects. A process that has been declared down since then does nothing, because
     * the caller may have turned to another primary. With no writes, the call just returns the clock.
     */
    PrimaryReply write_as_primary(1: list<Write> writes, 2: i64 generation) throws (1: Refused refused),
    /** Works like `write_as_primary`, but takes updates. */
    PrimaryReply update_as_primary(1: list<Update> updates, 2: i64 generation) throws (1: Refused refused),
    /**
     * Returns the state of this node. If `count_primary` is true, it also sets `primary_keys`. A user without the
     * right `monitor` must pass false, and learns only how the cluster is configured and whether it is settled.
     */
    NodeStats stats(1: bool count_primary),
    /** Returns what this node holds for a key, whether or not it is one of the key's replicas. */
    HeldCopy held_copy(1: binary key),
    /**
     * Stops keeping tombstones for former legacy nodes, and forgets the keys that the cluster has given up. The
     * operator promises that their holders will not return. The node refuses unless it is settled.
     */
    void forget_directories() throws (1: Refused refused),
    /**
     * Makes the node hand over its keys, give up its vote and exit. It refuses unless the other members can go on
     * without it. Like `die`, this needs TLS or a caller on the node's own host.
     */
    void retire() throws (1: Refused refused),

    /* ---------- Part 3: methods that nodes call on each other ---------- */

    /* With TLS, these methods need a node's certificate. */

    /**
     * Stores writes at a replica. `placement_id` is the primary's current placement. All writes of the
     * primary with a sequence number below `finished` are committed, so the replica may serve them.
     */
    ReplicateResult replicate(1: NodeId primary, 2: list<Copy> copies, 3: i64 placement_id, 4: i64 finished),
    /**
     * Waits up to half a second for the process of this generation to commit its write with this
     * sequence number. Returns true if the write is committed.
     */
    bool wait_until_finished(1: i64 generation, 2: i64 sequence) throws (1: Refused refused),
    /**
     * Looks writes up in this node's result cache. Version 0 in a result means that the node does not
     * know the write, and -2 means that the result is not certain yet.
     */
    list<WriteResult> recall_writes(1: list<WriteId> ids) throws (1: Refused refused),
    /**
     * Reads keys from this node's own table, as their replica in the given placement. Large values are links. The
     * list ends early when the reply is full, or before a key whose write stays pending.
     */
    list<ReadResult> fetch_as_owner(1: list<binary> keys, 2: i64 placement_id) throws (1: Refused refused),
    /** Returns the chunk of a large value that has `count` records from the position `first` on. */
    binary read_chunk(1: binary key, 2: binary id, 3: i32 first, 4: i32 count, 5: bool wants_all)
        throws (1: Refused refused),
    /** A forwarded `wait_for_change`. It is refused unless this node is the key's first live replica. */
    ReadResult wait_as_owner(1: binary key, 2: i64 version, 3: i32 timeout) throws (1: Refused refused),
    /**
     * Waits up to five seconds for this node to commit a write of a key that starts with `prefix`. The
     * node keeps a log of these keys for as long as the calls continue. `log` is 0 in the first call.
     */
    CommittedKeys wait_for_commits(1: binary prefix, 2: i64 log, 3: i64 position) throws (1: Refused refused),
    /** Exchanges votes and leases. */
    Report report(1: Report report) throws (1: Refused refused),
    /** Exchanges the progress of the rebalance. */
    StatusReply rebalance_status(1: RebalanceStatus status, 2: bool wants_history) throws (1: Refused refused),
    /** Returns a page of the keys that the puller replicates. */
    Page pull(1: Pull pull) throws (1: Refused refused),
    /**
     * Returns a page of cached write results for the keys of `pull`. The puller calls this after it has
     * copied all keys, with `place` 0 at first and `next_place` after that.
     */
    RecentWrites pull_writes(1: Pull pull, 2: i64 place) throws (1: Refused refused),
    /** Counts the keys for which this node is the primary, by database. It is refused like `scan`. */
    list<KeyCount> count_keys(1: i64 placement_id) throws (1: Refused refused),
    /** Works like `scan`, but starts with the key `first` at `point`, and returns at most `limit` keys. */
    RingKeys scan_from(1: i64 placement_id, 2: i32 point, 3: binary first, 4: binary prefix, 5: i32 limit)
        throws (1: Refused refused),
    /**
     * Waits until the earlier turns for a busy key have ended, and reads the key at its primary. The turn
     * ends with the write `id`, or after `millis`. If it is exclusive, other writes must retry until then.
     * A refusal only means that the caller must read the key in the ordinary way.
     */
    ReadResult take_turn(1: binary key, 2: WriteId id, 3: i32 millis, 4: bool is_exclusive)
        throws (1: Refused refused),
    /** Ends a turn whose write will not be made. */
    void end_turn(1: binary key, 2: WriteId id),
    /**
     * Works like `take_turn` for each key in order, but reads none. A turn ends with any write whose id has
     * the same origin, unless that write is a LOCK.
     */
    void take_turns(1: list<binary> keys, 2: WriteId id, 3: i32 millis, 4: bool is_exclusive)
        throws (1: Refused refused),
    /** Works like `end_turn` for several keys. */
    void end_turns(1: list<binary> keys, 2: WriteId id),
    /**
     * Passes messages to this node's Redis port, and returns the answers to the first ones. The rest must be repeated.
     * The messages of a `link` are numbered, here from `first` on, so that none is passed on twice.
     * A process of another generation drops them.
     */
    list<BusAnswer> deliver(1: i64 generation, 2: i64 link, 3: i64 first, 4: list<BusMessage> messages),
    /**
     * Waits until the writes that this node has begun are committed. The node refuses unless it is settled in this
     * placement and knows of no missing member.
     */
    FinishedWrites finish_writes(1: i64 placement_id) throws (1: Refused refused),
    /**
     * Promises that this node will never need the tombstones that are older than the caller's `finish_writes` calls.
     * `finished` has the number from each member's reply, in the order of the placement.
     */
    void clear_tombstones(1: i64 placement_id, 2: list<i64> finished) throws (1: Refused refused),
    /**
     * Returns the positions of the `values` of which this node has neither a value nor a later tombstone. Only their
     * keys and versions are set. The node refuses unless it has this generation and this base.
     */
    list<i32> vet(1: i64 generation, 2: TermId base, 3: list<KeyValue> values) throws (1: Refused refused),
    /**
     * Evicts about so many bytes of the cache keys that have this node as their primary and `replica` as a replica.
     * Returns the number of evicted keys, or -1 if there are no such keys.
     */
    i32 evict(1: NodeId replica, 2: i64 bytes),
    /**
     * Returns for each key how many milliseconds ago this node last read its present value, or -1 if it has not. Only
     * a node with a cache records these times.
     */
    list<i64> idle_times(1: list<binary> keys),
    /** Reports commits in the same way as `replicate`, for a primary that has no further writes to send. */
    void mark_committed(1: NodeId primary, 2: i64 finished),
    /** On the log: turns this connection into a link between a member and its leader, once the reply is sent. */
    void open_link(),
    /** On the log: reads rows for the leader or for a new replica. Both sides use the encoding of the log. */
    binary ask(1: binary question) throws (1: Refused refused),
    /**
     * On the log: says that another store has a member at the address of the called node, which may then stop as a
     * second store. The caller is a data directory that refuses to join. Of `store`, only the id, the era and the
     * number of voters are set.
     */
    void claim_address(1: string network, 2: NodeStats store),
}
