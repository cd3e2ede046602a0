/**
 * The location service. Every node knows all members of its cluster, and uses consistent hashing
 * to find the node that owns a key.
 *
 * The names, their order and the field ids up to `get_node` come from the original thrifty-p2p, a
 * Python program of 2009. They never change, because nodes that run that program ("legacy nodes")
 * can be members of the same cluster. The methods after `get_node` are additions. A legacy node
 * answers them with "unknown method", and its peers then call only the original methods on it.
 *
 * A caller that lacks a right gets an application exception whose message starts with "access denied: ". These words
 * never change. The call has then done nothing. A oneway call is dropped.
 *
 * Without TLS, a node reads nothing from a host that it does not trust. It sends such an exception at once, as the
 * reply to `service_types` with the sequence number 1, and closes the connection. The message then goes on with "the
 * node does not trust ".
 *
 * In the names of fields and methods, "network" means the cluster.
 */

/** The address and port of a node. Read the 16 bits of `port` as an unsigned number. */
struct Location {
    1: string address,
    2: i16 port,
}

/** The state of a member. If two records have the same incarnation, the higher status wins. */
enum Status {
    ALIVE = 0,
    SUSPECT = 1,
    DOWN = 2,
    LEFT = 3,
}

/**
 * What one node knows about one member. When two records of the same location are merged, the
 * record with the larger (incarnation, status) wins.
 */
struct Member {
    1: Location location,
    /** The version of the record. The member raises it when it starts and when it refutes a
     * suspicion. */
    2: i64 incarnation,
    3: Status status,
    /** The incarnation with which the process became a member. It changes when the process restarts
     * or returns after being declared down, but not when it refutes a suspicion. It is 0 for a
     * legacy node. */
    4: i64 generation,
    /** Labels that the operator gave the member, such as its `zone`, at most 4 KiB in total. The
     * member sets its own tags, and they do not change while it runs. A legacy node has no tags. */
    5: optional map<string, string> tags,
    /** For a member that is down or has left: the milliseconds until the sender deletes this record.
     * A receiver that did not have the record yet deletes it at the same time. */
    6: optional i64 forget_in,
    /** True if the member is DOWN and its process is known to have exited. Otherwise a DOWN member
     * may still be running. */
    7: optional bool has_ended,
    /** Set if the member is DOWN because it has taken itself out of service. It describes what its
     * peers found wrong with it. Such a member has stopped serving, but keeps gossiping. */
    8: optional string fault,
}

/** The networks whose hosts a node accepts without TLS. A node without a list of its own adopts a member's. */
struct TrustList {
    /** At most 256 networks, such as "192.0.2.0/24". */
    1: list<string> networks,
    /** The node that was started with the list. Only that node can change an adopted list. */
    2: optional Location origin,
}

/** The membership information that one node sends to another. */
struct Gossip {
    1: Location sender,
    /** The cluster name: the service type, a slash and the cluster id. A node that is still joining
     * may send only the service type, and then adopts the id of its peer. Clusters with different
     * names do not merge. */
    2: string network,
    /** The sum of the hashes of all live members' records. Nodes with equal digests have equal rings. */
    3: i64 membership_digest,
    /** Recent changes, corrections to the receiver's records, or all records of the sender. */
    4: list<Member> members,
    /** True in a request if `members` holds all records of the sender. The reply then holds the
     * records that the sender lacks. */
    5: bool full,
    /** True in a reply if the request changed the member table of the replying node. */
    6: bool learned,
    /** Set in the reply to `members` while the sender has not joined a cluster yet. It is the peer
     * through which the sender is trying to join. Other nodes do not join through such a sender. */
    7: optional Location joins,
    /** In the reply to `exchange`: asks the caller to have the health of this member reviewed. The
     * member is the sender of the reply. */
    8: optional Location review,
    /** In a reply, the fault for which the examiners want the caller to go out of service (see `health_verdict`). */
    9: optional string verdict,
    /** The number of the protocol between the nodes of the sender's service, if it has one. Nodes with different
     * numbers refuse each other. */
    10: optional i32 protocol,
    /** The sender's list, if it has one. */
    11: optional TrustList trust,
}

/** The kinds of membership events that `events` returns, as seen by the node that was called. */
enum EventKind {
    /** The member was added to the ring. */
    JOINED = 0,
    /** The member announced that it is leaving, and was removed from the ring. */
    LEFT = 1,
    /** The member does not reply. It will be declared down unless it refutes the suspicion in time. */
    SUSPECTED = 2,
    /** The member has refuted a suspicion by showing that it is alive. */
    REFUTED = 3,
    /** The member could not be reached, and was removed from the ring. */
    DOWN = 4,
    /** The member's process has restarted, or has returned after being declared down. */
    RESTARTED = 5,
    /** The member's tags differ from the tags of the previous process at the same location. */
    TAGS_CHANGED = 6,
    /** Some keys have a new owner. The field `moved` says how many. */
    RING_CHANGED = 7,
    /** Any other membership message that the node has logged. The field `text` has the message. */
    NOTICE = 8,
}

/** A membership event. */
struct Event {
    /** The sequence number, which grows by one with each event. Numbers from different nodes or
     * processes cannot be compared. */
    1: i64 sequence,
    /** The time at which the node logged the event, in milliseconds since 1970. */
    2: i64 at,
    3: EventKind kind,
    4: optional Location location,
    /** The member's tags, if the member was added or removed, has restarted, or has new tags. */
    5: optional map<string, string> tags,
    /** For RING_CHANGED: the fraction of all keys that have a new owner, from 0 to 1. */
    6: optional double moved,
    /** The event as a line of the node's log. */
    7: string text,
}

/** The reply to `events`. */
struct Events {
    1: list<Event> events,
    /** The sequence number of the latest event. Pass it as `after` in the next call. */
    2: i64 last,
    /** True if some of the requested events are not available. Call `members` for the current state. */
    3: bool is_gap,
}

/** Where a node got its time from. A node adopts the time of a peer whose source has a higher value. */
enum TimeSource {
    /** The wall clock of the node's host. The node has not joined a cluster yet. */
    HOST = 0,
    /** An estimate from saved times and wall clocks, used while a whole cluster restarts from disk. */
    DISK = 1,
    /** The time of the running cluster. */
    NETWORK = 2,
}

/** The clocks of a node, in milliseconds since 1970. */
struct NetworkTime {
    /** The cluster name, as in `Gossip`. */
    1: string network,
    2: TimeSource source,
    /** The cluster time, on which incarnations and versions are based. It started as the wall-clock
     * time of the first node, and is not affected when a wall clock is set forward or back. */
    3: i64 time,
    /** If the source is DISK: a lower bound for the cluster time, which some node has already seen. */
    4: i64 earliest,
    /** The wall-clock time of the node's host. */
    5: i64 date,
}

/** The reply to `health_probe`. */
struct HealthProbeReply {
    /** The padding of the request, cut to at most 12,000 bytes. */
    1: binary padding,
    /** How long a write currently waits for the node's disk, in microseconds. It is 0 if writes do
     * not wait for a disk. */
    2: i64 sync_micros,
    /** True if none of the node's own calls has been answered recently. */
    3: bool is_isolated,
    /** True if the node is sending or receiving much data for a rebalance, which may slow it down. */
    4: bool is_transferring,
    /** True if the node refuses values because its disk is full. */
    5: optional bool is_disk_full,
    /** True if the node has the disk space to take over from a member whose disk is full. */
    6: optional bool has_spare_room,
}

/** The reply to `health_examine`. A member that is not healthy and has no fault could not be judged. */
struct HealthFinding {
    1: bool is_healthy,
    /** What is wrong with the member, for example "it accepts no connections". */
    2: optional string fault,
    /** True if the cluster can continue without the member, which is faulty or out of service. */
    3: bool can_be_spared,
}

service Base {
    void ping(),
    string service_type(),
    /** Returns the type of the service and the types that it extends, with the base type first. */
    list<string> service_types(),
    oneway void debug(),
    oneway void die(),
}

service Locator extends Base {
    oneway void join(1: Location location),
    oneway void remove(1: Location location, 2: list<Location> authorities),
    oneway void add(1: Location location, 2: list<Location> authorities),
    list<Location> get_all(),
    /**
     * Returns the owner of a key. The bytes of the key are hashed unchanged. The original interface
     * declares the key as `string`, which is the same as `binary` on the wire.
     */
    Location get_node(1: binary key),

    /**
     * Exchanges membership records. This one call serves as heartbeat, gossip and anti-entropy. The
     * reply holds corrections to the caller's records, recent changes, and the node's digest.
     */
    Gossip exchange(1: Gossip gossip),
    /** Returns all member records of the node without changing them. Meant for status tools. */
    Gossip members(),
    /**
     * Returns true if the node can reach `location` right now. A caller uses this as an indirect
     * probe before it suspects a member. Unless the caller has a node's certificate, `location` must be a
     * known member or, without TLS, have the caller's own address. With TLS, a location counts as
     * unreachable if it denies the node or is denied by it.
     */
    bool ping_req(1: Location location),
    /**
     * Turns this connection into a tunnel to the member at `location`, for a caller that cannot reach
     * that member directly. After returning true, the node relays all bytes in both directions.
     * Returns false, and leaves the connection as it was, if the node does not know the member, cannot
     * reach it, or (without TLS) runs on the same host as the member. Without TLS, it also returns false
     * unless the caller is on the host of a member.
     */
    bool tunnel(1: Location location),
    /**
     * Lets an operator declare that a down member is gone for good, when there is no proof that its
     * process has exited. The operator promises that the member will never return with its data.
     * Returns false if the node knows no such member.
     */
    bool declare_gone(1: Location location),
    /**
     * Returns the events whose sequence numbers are greater than `after`. A node keeps its latest
     * 1,000 events. Pass 0 to get all of them, or a negative number to get only `last`. If there is no
     * new event, the call waits for up to `timeout_ms`, but at most 30 s. It fails if 256 callers are
     * already waiting.
     */
    Events events(1: i64 after, 2: i32 timeout_ms),
    /** Returns the node's clocks. */
    NetworkTime network_time(),
    /** Does nothing, but needs the same right as `die`, which has no reply that could report a denial. */
    void check_admin(),
    /** Returns the node's list, which has no networks if it has neither been given nor adopted any. */
    TrustList trust_list(),

    /*
     * The health checks, with which nodes take a member out of service when they cannot use it.
     */

    /** Measures the node. The padding shows whether large messages get through in both directions. */
    HealthProbeReply health_probe(1: binary padding),
    /**
     * Probes the member at `location` and some of its peers for about two seconds, and compares
     * them. `network` is the caller's cluster name. If `admitted_fault` is not empty, the member has
     * reported that fault itself, and the node only says whether it can be spared. Fails if
     * `location` is not a member.
     */
    HealthFinding health_examine(1: string network, 2: Location location, 3: string admitted_fault),
    /**
     * Tells the process of this `generation` that most of its examiners have found a fault in it. If
     * `can_be_spared` is true and the process agrees, it takes itself out of service.
     */
    void health_verdict(1: i64 generation, 2: string fault, 3: bool can_be_spared),
}
