//! Seeds: one valid input of each kind. Messages are as our own stubs write them.

use std::collections::BTreeMap;

use thrift::protocol::{
    TBinaryInputProtocol, TBinaryOutputProtocol, TFieldIdentifier, TListIdentifier,
    TMessageIdentifier, TMessageType, TOutputProtocol, TSerializable, TType,
};
use thrifty_p2p::diststore::{
    AbsentMember, Ballot, BaseTerm, Branch, BusAnswer, BusMessage, BusTopic, ChangedKeys,
    CommittedKeys, Comparison, Configuration, Copy, Cursor, FinishedWrites, Gap, HeldCopy,
    KeyCount, KeyPage, KeyRange, KeyValue, Knowledge, Lineage, LineageReport, LinkedWrite,
    ListedKey, NodeId, NodeStats, Page, Phase, PlacementHistory, PrimaryReply, Pull, ReadResult,
    RebalanceStatus, RecentWrite, RecentWrites, RedisStats, Refused, Rejection, Relayed,
    ReplicateResult, Report, RequestCounts, RingKeys, Saved, ScannedKeys, Seat, ServerStats,
    SnapshotStep, SortedKeys, Stamp, StatusReply, StoreSyncClient, TStoreSyncClient, Term, TermId,
    Topology, TrafficHistory, TrafficSample, TransactionResult, Update, UpdateKind, Vote, Write,
    WriteId, WriteResult,
};
use thrifty_p2p::locator::{
    Event, EventKind, Events, Gossip, HealthFinding, HealthProbeReply, Location, Member,
    NetworkTime, Status, TBaseSyncClient, TLocatorSyncClient, TimeSource,
};
use thrifty_p2p::protocol::PROTOCOL;
use thrifty_p2p::protocol::placement;
use thrifty_p2p::testing::protocol::stripe_of;

use crate::common::large_list;

/// A name and an input.
type Seed = (String, Vec<u8>);

const UNIX_MILLIS: i64 = 1_763_000_000_000;
const VERSION: i64 = UNIX_MILLIS << 20;
const EXPIRES_AT: i64 = UNIX_MILLIS + 60_000;
const PLACEMENT_ID: i64 = 0x0123_4567_89ab_cdef;

/// The cluster name of the fuzzed stores.
pub const CLUSTER: &str = "diststore.Store/7";

/// Stands for the generation of the node that gets the input, which a corpus cannot know.
pub const OWN_GENERATION: i64 = i64::from_be_bytes(*b"own gen.");

/// The seeds of the corpus file with this name.
pub fn seeds(corpus: &str) -> Vec<Seed> {
    match corpus {
        "requests" => requests(),
        "replies" => replies(),
        "lines" => lines(),
        "redis" => redis(),
        _ => addresses(),
    }
}

fn redis() -> Vec<Seed> {
    let seeds = [
        (
            "array",
            "*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$10\r\nsome value\r\n",
        ),
        ("pipeline", "*1\r\n$4\r\nPING\r\n*0\r\nGET key\r\n*-1\r\n"),
        ("quotes", "SET \"a \\x41\\n\" 'it\\'s'\n"),
    ];
    seeds.map(|(name, text)| (name.into(), text.into())).into()
}

fn location(port: i16) -> Location {
    Location::new("127.0.0.1".to_owned(), port)
}

fn process(port: i16) -> NodeId {
    NodeId::new(location(port), UNIX_MILLIS, 7)
}

/// The tags of a member.
fn tags() -> BTreeMap<String, String> {
    BTreeMap::from([("zone".to_owned(), "b1".to_owned())])
}

/// The gossip of a request, which asks for all records.
fn gossip(network: &str) -> Gossip {
    let statuses = [Status::ALIVE, Status::SUSPECT, Status::DOWN, Status::LEFT];
    let member = |(port, status)| {
        Member::new(
            location(port),
            UNIX_MILLIS,
            status,
            UNIX_MILLIS - 1,
            tags(),
            60_000,
            status == Status::DOWN,
            None,
        )
    };
    let members: Vec<_> = (9901..).zip(statuses).map(member).collect();
    Gossip {
        sender: Some(location(9901)),
        network: Some(network.into()),
        membership_digest: Some(PLACEMENT_ID),
        members: Some(members),
        full: Some(true),
        protocol: network.starts_with("diststore").then_some(PROTOCOL),
        ..Gossip::default()
    }
}

/// The gossip of a reply.
fn reply_gossip() -> Gossip {
    Gossip {
        full: None,
        learned: Some(true),
        ..gossip("diststore.Store")
    }
}

fn status() -> RebalanceStatus {
    RebalanceStatus {
        sender: Some(process(9901)),
        placement_id: Some(PLACEMENT_ID),
        phase: Some(Phase::SYNCED),
        admitted: Some(true),
        read_placement_id: Some(PLACEMENT_ID),
        placement_ids: Some(vec![PLACEMENT_ID, 1]),
        seen_generation: Some(UNIX_MILLIS),
        replicas: Some(3),
        sequence: Some(77),
        gave_up: Some(false),
        settlement: Some(7),
        saved: Some(saved()),
        is_forced: Some(true),
        saved_in_join: Some(saved()),
        protocol: Some(PROTOCOL),
        report: Some(LineageReport::new(true, 2, 3, 4, lineage(), true)),
        network: Some(CLUSTER.to_owned()),
        ..RebalanceStatus::default()
    }
}

fn lineage() -> Lineage {
    let (id, members) = (|| TermId::new(1, PLACEMENT_ID), || vec![process(9901)]);
    let terms = vec![Term::new(
        id(),
        Knowledge::MERGED,
        UNIX_MILLIS,
        vec![0, 2],
        id(),
        UNIX_MILLIS,
        UNIX_MILLIS,
    )];
    let gaps = vec![Gap::new(members(), members(), members(), UNIX_MILLIS, None)];
    Lineage::new(
        BaseTerm::new(id(), members(), process(9901), 3),
        terms.clone(),
        gaps.clone(),
        vec![AbsentMember::new(process(9902), 1)],
        members(),
        vec![Branch::new(terms, gaps)],
        true,
        None,
        None,
        None,
    )
}

fn saved() -> Saved {
    Saved::new(
        vec![process(9901)],
        vec![process(9900), process(9901)],
        6,
        true,
    )
}

/// A report of the consensus with all its parts, in which a vote has accepted a configuration.
fn report() -> Report {
    let member = |port: i16| Seat::new(i64::from(port), process(port), true, false, false);
    let configuration = |epoch| {
        let (stamp, members) = (Stamp::new(1, epoch, 9901), vec![member(9901), member(9902)]);
        Configuration {
            tie_breaker: Some(member(9903)),
            ..Configuration::new(
                stamp,
                members,
                vec![member(9903)],
                None,
                None,
                None,
                None,
                None,
            )
        }
    };
    let ballot = || Ballot::new(2, 9901);
    Report {
        cluster_size: Some(3),
        network: Some(CLUSTER.to_owned()),
        sender: Some(member(9901)),
        gossip_generation: Some(UNIX_MILLIS),
        is_goodbye: Some(false),
        stamp: configuration(3).stamp,
        configuration: Some(configuration(3)),
        vote: Some(Vote::new(ballot(), ballot(), configuration(4))),
        vote_counts: Some(true),
        unheard: Some(vec![9902]),
        exited: Some(vec![process(9903)]),
        lost: Some(vec![process(9904)]),
        outlived: Some(vec![process(9906)]),
        declared: Some(vec![process(9905)]),
        served: Some(vec![process(9901)]),
        grants: Some(true),
        is_resting: Some(false),
        claim: None,
        relayed: Some(Relayed::new(vec![9902], 100, 500)),
        grants_covered: Some(true),
        is_out_of_service: Some(false),
        protocol: Some(PROTOCOL),
        holds_store: Some(true),
    }
}

fn pair(value: Option<Vec<u8>>) -> KeyValue {
    KeyValue::new(b"key".to_vec(), value, VERSION, EXPIRES_AT)
}

/// A cursor is valid only with the stripe of its key.
fn cursor() -> Cursor {
    let stripe = stripe_of(placement::Key::new(b"key"));
    Cursor::new(stripe as i32, b"key".to_vec())
}

fn listed() -> ListedKey {
    ListedKey::new(b"key".to_vec(), 5, VERSION, b"value".to_vec(), None)
}

fn write(value: Option<Vec<u8>>) -> Write {
    Write::new(
        b"key".to_vec(),
        value,
        WriteId::new(1, 2, None),
        true,
        10_000,
        9_000,
        VERSION,
        60_000,
    )
}

fn write_result(version: i64, existed: bool, differs: bool) -> WriteResult {
    WriteResult::new(version, existed, None, differs, None, None)
}

fn updates() -> Vec<Update> {
    let unconditional = Write {
        if_version: None,
        ..write(None)
    };
    let update = |kind, write, amount| Update::new(kind, write, amount, None, None, None, None);
    vec![
        update(UpdateKind::INCREMENT, unconditional, Some(-7)),
        update(UpdateKind::TOUCH, write(None), None),
        update(UpdateKind::KEEP_TTL, write(Some(b"value".to_vec())), None),
    ]
}

fn replicated_write(value: Option<Vec<u8>>) -> Copy {
    let id = WriteId::new(1, 2, None);
    Copy::new(
        b"key".to_vec(),
        value,
        VERSION,
        7,
        id,
        true,
        false,
        false,
        false,
        EXPIRES_AT,
        VERSION - 1,
        None,
        None,
        None,
    )
}

type Client<'a> =
    StoreSyncClient<TBinaryInputProtocol<&'static [u8]>, TBinaryOutputProtocol<&'a mut Vec<u8>>>;

/// The bytes that our stub sends for a call.
fn request<T>(name: &str, call: impl FnOnce(&mut Client<'_>) -> thrift::Result<T>) -> Seed {
    let mut bytes = Vec::new();
    let input = TBinaryInputProtocol::new(&[][..], true);
    let output = TBinaryOutputProtocol::new(&mut bytes, true);
    // The call fails, because there is no reply.
    let _ = call(&mut StoreSyncClient::new(input, output));
    (name.to_owned(), bytes)
}

/// The bytes of a call, after those of an `exchange` that tells a store of the members from port 9901 on.
fn about_a_member<T>(name: &str, call: impl FnOnce(&mut Client<'_>) -> thrift::Result<T>) -> Seed {
    let (_, exchange) = request("exchange", |c| c.exchange(gossip(CLUSTER)));
    let (name, call) = request(name, call);
    (name, [exchange, call].concat())
}

fn requests() -> Vec<Seed> {
    let key = || b"key".to_vec();
    let value = || Some(b"value".to_vec());
    let pull = || {
        Pull::new(
            process(9901),
            PLACEMENT_ID,
            0,
            vec![process(9902)],
            cursor(),
            None,
        )
    };
    let several: Vec<u8> = ["ping", "get_all", "members"]
        .iter()
        .flat_map(|name| reply_or_call(name, TMessageType::Call, None, &|_| Ok(())))
        .collect();
    vec![
        request("ping", |c| c.ping()),
        request("service_type", |c| c.service_type()),
        request("service_types", |c| c.service_types()),
        request("debug", |c| c.debug()),
        request("die", |c| c.die()),
        request("join", |c| c.join(location(9902))),
        request("remove", |c| c.remove(location(9902), vec![location(9901)])),
        request("add", |c| {
            c.add(location(9903), vec![location(9901), location(9902)])
        }),
        request("get_all", |c| c.get_all()),
        request("get_node", |c| c.get_node(key())),
        request("exchange with a locator", |c| {
            c.exchange(gossip("locator.Locator"))
        }),
        request("exchange with a store", |c| {
            c.exchange(gossip("diststore.Store"))
        }),
        request("members", |c| c.members()),
        request("ping_req", |c| c.ping_req(location(9902))),
        request("health_probe", |c| c.health_probe(vec![0; 12])),
        request("health_examine", |c| {
            c.health_examine("other".into(), location(9902), "it is slow".into())
        }),
        request("health_verdict", |c| {
            c.health_verdict(UNIX_MILLIS, "it is slow".into(), true)
        }),
        request("a verdict on a process that is needed", |c| {
            c.health_verdict(OWN_GENERATION, "it is slow".into(), false)
        }),
        about_a_member("the examination of a member", |c| {
            c.health_examine(CLUSTER.into(), location(9901), String::new())
        }),
        about_a_member("a fault that a member admits", |c| {
            c.health_examine(CLUSTER.into(), location(9901), "it is slow".into())
        }),
        about_a_member("a tunnel to a member", |c| c.tunnel(location(9901))),
        about_a_member("a member that is gone", |c| c.declare_gone(location(9903))),
        request("tunnel", |c| c.tunnel(location(9902))),
        request("declare_gone", |c| c.declare_gone(location(9903))),
        request("check_admin", |c| c.check_admin()),
        request("trust_list", |c| c.trust_list()),
        request("list_pairs", |c| c.list_pairs(snapshot_range(), true)),
        request("network_time", |c| c.network_time()),
        request("events", |c| c.events(-1, 1_000)),
        request("get", |c| c.get(key())),
        request("put", |c| c.put(key(), b"value".to_vec())),
        request("write", |c| c.write(key(), b"value".to_vec())),
        request("fetch", |c| c.fetch(key())),
        request("unset", |c| c.unset(key())),
        request("write_if", |c| {
            c.write_if(key(), b"value".to_vec(), VERSION)
        }),
        request("unset_if", |c| c.unset_if(key(), VERSION)),
        request("write_many", |c| {
            c.write_many(vec![write(value()), write(None)])
        }),
        request("increment", |c| c.increment(key(), -7, 60_000)),
        request("touch", |c| c.touch(key(), 60_000)),
        request("write_keeping_ttl", |c| {
            c.write_keeping_ttl(key(), b"value".to_vec())
        }),
        request("update_many", |c| c.update_many(updates())),
        request("update_as_primary", |c| {
            c.update_as_primary(updates(), UNIX_MILLIS)
        }),
        request("fetch_many", |c| c.fetch_many(vec![key(), Vec::new()])),
        request("list_keys", |c| c.list_keys(key(), key(), 10)),
        request("wait_for_change", |c| c.wait_for_change(key(), 7, 0)),
        request("wait_for_prefix", |c| {
            c.wait_for_prefix(key(), vec![7; 16], 0)
        }),
        request("wait_for_lock", |c| c.wait_for_lock(key(), 7, 0, false)),
        request("wait_as_owner", |c| c.wait_as_owner(key(), 7, 0)),
        request("wait_for_commits", |c| c.wait_for_commits(key(), 7, 7)),
        request("topology", |c| c.topology()),
        request("scan", |c| {
            let range = KeyRange::new(key(), key(), value(), None, None, None);
            c.scan(PLACEMENT_ID, cursor(), range, true)
        }),
        request("scan_sorted", |c| {
            let range = KeyRange::new(key(), key(), value(), None, None, None);
            c.scan_sorted(PLACEMENT_ID, range, 10, true)
        }),
        request("write_as_primary", |c| {
            c.write_as_primary(vec![write(value())], UNIX_MILLIS)
        }),
        request("replicate", |c| {
            let writes = vec![replicated_write(value()), replicated_write(None)];
            c.replicate(process(9902), writes, PLACEMENT_ID, 5)
        }),
        request("wait_until_finished", |c| {
            c.wait_until_finished(UNIX_MILLIS, 7)
        }),
        request("recall_writes", |c| {
            c.recall_writes(vec![WriteId::new(1, 2, None)])
        }),
        request("fetch_as_owner", |c| {
            c.fetch_as_owner(vec![key()], PLACEMENT_ID)
        }),
        request("count_keys", |c| c.count_keys(PLACEMENT_ID)),
        request("scan_from", |c| {
            c.scan_from(PLACEMENT_ID, 7, key(), key(), 10)
        }),
        request("take_turn", |c| {
            c.take_turn(key(), WriteId::new(1, 2, None), 1, true)
        }),
        request("end_turn", |c| c.end_turn(key(), WriteId::new(1, 2, None))),
        request("take_turns", |c| {
            c.take_turns(vec![key()], WriteId::new(1, 2, None), 1, true)
        }),
        request("end_turns", |c| {
            c.end_turns(vec![key()], WriteId::new(1, 2, None))
        }),
        request("fetch_link", |c| c.fetch_link(key())),
        request("read_piece", |c| {
            c.read_piece(key(), large_list::ID.into(), 0, 1_000)
        }),
        request("read_chunk", |c| {
            c.read_chunk(key(), large_list::ID.into(), 0, 1, true)
        }),
        request("write_piece", |c| {
            c.write_piece(key(), large_list::link(), 0, large_list::RECORDS.into())
        }),
        request("write_link", |c| {
            c.write_link(write(Some(large_list::link())))
        }),
        request("update_many with a link", |c| {
            let mut update = Update::new(UpdateKind::PLAIN, None, None, None, None, None, None);
            let write = Write {
                if_version: None,
                ..write(Some(large_list::link()))
            };
            update.linked = Some(LinkedWrite::new(
                write,
                large_list::patch(),
                Location::new("127.0.0.1".to_owned(), 1),
            ));
            c.update_many(vec![update])
        }),
        request("take_snapshot", |c| {
            c.take_snapshot(PLACEMENT_ID, 7, SnapshotStep::HOLD)
        }),
        request("fetch_atomically", |c| {
            c.fetch_atomically(vec![key(), Vec::new()])
        }),
        request("write_atomically", |c| {
            let comparisons = vec![
                Comparison::new(key(), 7, None),
                Comparison::new(key(), None, value()),
            ];
            c.write_atomically(comparisons, vec![write(value())], WriteId::new(1, 2, None))
        }),
        request("finish_writes", |c| c.finish_writes(7)),
        request("clear_tombstones", |c| c.clear_tombstones(7, vec![1])),
        request("vet", |c| {
            c.vet(UNIX_MILLIS, TermId::new(1, PLACEMENT_ID), vec![pair(None)])
        }),
        request("idle_times", |c| c.idle_times(vec![key()])),
        request("mark_committed", |c| {
            c.mark_committed(Default::default(), 7)
        }),
        request("open_link", |c| c.open_link()),
        request("ask", |c| c.ask(key())),
        request("claim_address", |c| {
            c.claim_address("network".into(), Default::default())
        }),
        request("evict", |c| c.evict(Default::default(), 7)),
        request("retire", |c| c.retire()),
        request("forget_directories", |c| c.forget_directories()),
        request("deliver", |c| {
            c.deliver(
                OWN_GENERATION,
                7,
                7,
                vec![BusMessage::new(BusTopic::PUBLISH, key(), key())],
            )
        }),
        request("report", |c| c.report(report())),
        request("rebalance_status", |c| c.rebalance_status(status(), true)),
        request("pull", |c| c.pull(pull())),
        request("pull_writes", |c| c.pull_writes(pull(), 7)),
        request("stats", |c| c.stats(true)),
        request("held_copy", |c| c.held_copy(b"key".to_vec())),
        // It comes late, because a store that is out of service refuses most calls.
        request("a verdict on this process", |c| {
            c.health_verdict(OWN_GENERATION, "it is slow".into(), true)
        }),
        ("several calls".to_owned(), several),
        (
            "ping with an old header".to_owned(),
            b"\0\0\0\x04ping\x01\0\0\0\0\0".to_vec(),
        ),
        (
            "another protocol".to_owned(),
            b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        ),
    ]
}

type Output<'a> = TBinaryOutputProtocol<&'a mut Vec<u8>>;

/// A message with at most one field and the sequence number of a first call.
fn reply_or_call(
    name: &str,
    kind: TMessageType,
    field: Option<(TType, i16)>,
    write: &dyn Fn(&mut Output<'_>) -> thrift::Result<()>,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut output = TBinaryOutputProtocol::new(&mut bytes, true);
    let header = TMessageIdentifier::new(name, kind, 1);
    let written = output.write_message_begin(&header).and_then(|()| {
        if let Some((kind, id)) = field {
            output.write_field_begin(&TFieldIdentifier::new("", kind, id))?;
            write(&mut output)?;
        }
        output.write_field_stop()
    });
    written.expect("a vector accepts everything");
    bytes
}

fn reply(name: &str, kind: TType, write: &dyn Fn(&mut Output<'_>) -> thrift::Result<()>) -> Seed {
    let bytes = reply_or_call(name, TMessageType::Reply, Some((kind, 0)), write);
    (name.to_owned(), bytes)
}

fn empty_reply(name: &str) -> Seed {
    let bytes = reply_or_call(name, TMessageType::Reply, None, &|_| Ok(()));
    (name.to_owned(), bytes)
}

fn record(name: &str, record: &impl TSerializable) -> Seed {
    reply(name, TType::Struct, &|o| record.write_to_out_protocol(o))
}

fn records(name: &str, records: &[impl TSerializable]) -> Seed {
    reply(name, TType::List, &|o| {
        o.write_list_begin(&list(TType::Struct, records.len() as i32))?;
        records
            .iter()
            .try_for_each(|record| record.write_to_out_protocol(o))
    })
}

fn replies() -> Vec<Seed> {
    let value = || Some(b"value".to_vec());
    let mut history = PlacementHistory::new(
        vec![vec![process(9901)], vec![process(9900), process(9901)]],
        read_placement_id(),
        3,
        8,
        vec![process(9901)],
        7,
        UNIX_MILLIS,
        None,
        None,
    );
    let lost = || vec![process(9901)];
    history.gaps = Some(vec![Gap::new(lost(), lost(), lost(), UNIX_MILLIS, None)]);
    let event = Event {
        sequence: Some(UNIX_MILLIS << 10),
        at: Some(UNIX_MILLIS),
        kind: Some(EventKind::RING_CHANGED),
        location: Some(location(9902)),
        tags: Some(tags()),
        moved: Some(0.25.into()),
        text: Some("a line".to_owned()),
    };
    let events = Events::new(vec![event], UNIX_MILLIS << 10, false);
    let page = Page::new(
        vec![pair(value()), pair(None)],
        cursor(),
        true,
        vec![255, -1],
    );
    let writes = RecentWrites::new(
        vec![RecentWrite::new(
            WriteId::new(1, 2, 300),
            -7,
            VERSION,
            true,
            false,
            false,
            true,
            None,
        )],
        1 << 50,
        700,
        true,
    );
    let server = ServerStats {
        open: Some(2),
        calls: Some(7),
        ..ServerStats::default()
    };
    let counts = || RequestCounts::new(vec![0, 4], 1, 800_000);
    let sample = TrafficSample::new(5_000, 5_000, counts(), counts(), 2, 1, 400);
    let stats = NodeStats {
        keys: Some(3),
        primary_keys: Some(1),
        bytes: Some(400),
        replicas: Some(3),
        phase: Some(Phase::SETTLED),
        serving: Some(true),
        placement_id: Some(PLACEMENT_ID),
        redis: Some(RedisStats::new(server.clone(), 2, 1)),
        history: Some(TrafficHistory::new(vec![sample], 1_000)),
        server: Some(server),
        silent: Some(vec![location(9901)]),
        is_stopped: Some(true),
        ..NodeStats::default()
    };
    let result = ReplicateResult::new(
        PLACEMENT_ID,
        vec![
            Rejection::new(1, "full".to_owned(), None, None, None, None, None, None),
            Rejection::new(2, "older".to_owned(), VERSION, None, None, None, None, None),
        ],
        false,
        None,
        None,
    );
    let time = NetworkTime::new(
        CLUSTER.to_owned(),
        TimeSource::DISK,
        UNIX_MILLIS,
        UNIX_MILLIS - 1,
        UNIX_MILLIS,
    );
    let sum = || WriteResult {
        number: Some(-7),
        ..write_result(VERSION, true, false)
    };
    let exception = reply_or_call(
        "get",
        TMessageType::Exception,
        Some((TType::String, 1)),
        &|o| o.write_string("Internal error"),
    );
    let refused = reply_or_call(
        "fetch",
        TMessageType::Reply,
        Some((TType::Struct, 1)),
        &|o| Refused::new("not ready".to_owned(), None).write_to_out_protocol(o),
    );
    vec![
        empty_reply("ping"),
        empty_reply("end_turn"),
        empty_reply("take_turns"),
        empty_reply("end_turns"),
        empty_reply("take_snapshot"),
        record(
            "fetch_link",
            &ReadResult::new(large_list::link(), VERSION, None),
        ),
        reply("read_piece", TType::String, &|o| {
            o.write_bytes(large_list::RECORDS)
        }),
        reply("read_chunk", TType::String, &|o| o.write_bytes(b"\0\x02bc")),
        empty_reply("write_piece"),
        record("write_link", &write_result(VERSION, true, false)),
        record("write_atomically", &TransactionResult::new(true, value())),
        records(
            "fetch_atomically",
            &[ReadResult::new(value(), VERSION, EXPIRES_AT)],
        ),
        empty_reply("check_admin"),
        record(
            "trust_list",
            &thrifty_p2p::locator::TrustList::new(
                vec!["192.0.2.0/24".to_owned()],
                Location::new("127.0.0.1".to_owned(), 1),
            ),
        ),
        record(
            "list_pairs",
            &thrifty_p2p::diststore::PairPage::new(vec![listed()], snapshot_range(), false),
        ),
        empty_reply("retire"),
        empty_reply("forget_directories"),
        reply("idle_times", TType::List, &|o| {
            o.write_list_begin(&TListIdentifier::new(TType::I64, 1))?;
            o.write_i64(7)
        }),
        empty_reply("mark_committed"),
        empty_reply("open_link"),
        empty_reply("claim_address"),
        reply("ask", TType::String, &|o| o.write_bytes(b"answer")),
        reply("evict", TType::I32, &|o| o.write_i32(7)),
        empty_reply("clear_tombstones"),
        reply("vet", TType::List, &|o| {
            o.write_list_begin(&TListIdentifier::new(TType::I32, 1))?;
            o.write_i32(0)
        }),
        reply("finish_writes", TType::Struct, &|o| {
            FinishedWrites::new(7, 7).write_to_out_protocol(o)
        }),
        reply("service_type", TType::String, &|o| {
            o.write_string("diststore.Store")
        }),
        reply("service_types", TType::List, &|o| {
            o.write_list_begin(&list(TType::String, 2))?;
            o.write_string("locator.Base")?;
            o.write_string("locator.Locator")
        }),
        reply("get_all", TType::List, &|o| {
            o.write_list_begin(&list(TType::Struct, 2))?;
            location(9901).write_to_out_protocol(o)?;
            location(9902).write_to_out_protocol(o)
        }),
        record("get_node", &location(9901)),
        record("exchange", &reply_gossip()),
        record("members", &reply_gossip()),
        record("events", &events),
        reply("ping_req", TType::Bool, &|o| o.write_bool(true)),
        reply("tunnel", TType::Bool, &|o| o.write_bool(true)),
        reply("declare_gone", TType::Bool, &|o| o.write_bool(true)),
        record("network_time", &time),
        record(
            "health_probe",
            &HealthProbeReply::new(vec![0; 12], 900, false, true, None, None),
        ),
        record(
            "health_examine",
            &HealthFinding::new(false, "it is slow".to_owned(), true),
        ),
        empty_reply("health_verdict"),
        reply("get", TType::String, &|o| o.write_bytes(b"value")),
        reply("write", TType::I64, &|o| o.write_i64(VERSION)),
        record("fetch", &ReadResult::new(value(), VERSION, EXPIRES_AT)),
        reply("unset", TType::Bool, &|o| o.write_bool(true)),
        record("write_if", &write_result(VERSION, true, true)),
        record("unset_if", &write_result(VERSION, true, false)),
        records(
            "write_many",
            &[
                write_result(VERSION, true, true),
                WriteResult::new(0, false, "full".to_owned(), false, None, None),
            ],
        ),
        records(
            "fetch_many",
            &[
                ReadResult::new(value(), VERSION, EXPIRES_AT),
                ReadResult::new(None, 0, None),
            ],
        ),
        record(
            "topology",
            &Topology::new(
                vec![process(9900), process(9901)],
                false,
                vec![process(9900)],
                "diststore.Store/7".to_owned(),
                None,
            ),
        ),
        record(
            "wait_for_prefix",
            &ChangedKeys::new(vec![b"key".to_vec()], vec![7; 16], true, UNIX_MILLIS),
        ),
        record(
            "wait_for_commits",
            &CommittedKeys::new(vec![b"key".to_vec()], 7, 7, true, PLACEMENT_ID),
        ),
        record("list_keys", &KeyPage::new(vec![listed()], b"kez".to_vec())),
        record(
            "scan",
            &ScannedKeys::new(vec![listed()], Cursor::new(9, None), true),
        ),
        record(
            "scan_sorted",
            &SortedKeys::new(vec![listed()], b"kez".to_vec(), true),
        ),
        record(
            "write_as_primary",
            &PrimaryReply::new(
                vec![
                    write_result(VERSION, true, false),
                    write_result(-1, false, false),
                ],
                77,
            ),
        ),
        reply("wait_until_finished", TType::Bool, &|o| o.write_bool(true)),
        records("recall_writes", &[write_result(-2, false, false)]),
        records("count_keys", &[KeyCount::new(2, 1, EXPIRES_AT)]),
        record(
            "scan_from",
            &RingKeys::new(vec![b"key".to_vec()], b"kez".to_vec()),
        ),
        record("take_turn", &ReadResult::new(None, VERSION, None)),
        records("deliver", &[BusAnswer::new(1, b"key".to_vec())]),
        record("replicate", &result),
        records("fetch_as_owner", &[ReadResult::new(None, VERSION, None)]),
        record("rebalance_status", &StatusReply::new(status(), history)),
        record("pull", &page),
        record("pull_writes", &writes),
        record("stats", &stats),
        reply("increment", TType::I64, &|o| o.write_i64(-7)),
        reply("touch", TType::Bool, &|o| o.write_bool(true)),
        reply("write_keeping_ttl", TType::I64, &|o| o.write_i64(VERSION)),
        records("update_many", &[sum()]),
        record("update_as_primary", &PrimaryReply::new(vec![sum()], 77)),
        record("wait_for_change", &ReadResult::new(value(), VERSION, None)),
        reply("wait_for_lock", TType::Bool, &|o| o.write_bool(true)),
        record("wait_as_owner", &ReadResult::new(None, VERSION, None)),
        record("held_copy", &HeldCopy::new(VERSION, 5, true, None, None)),
        record("report", &report()),
        ("an exception".to_owned(), exception),
        ("a refusal".to_owned(), refused),
    ]
}

fn list(of: TType, size: i32) -> thrift::protocol::TListIdentifier {
    thrift::protocol::TListIdentifier::new(of, size)
}

/// The id of the first placement in the history of [`replies`], which reads use.
fn read_placement_id() -> i64 {
    let location = "127.0.0.1:9901".parse().expect("a location");
    let node = placement::ProcessId {
        zone: Some(7),
        ..placement::ProcessId::new(location, UNIX_MILLIS)
    };
    placement::Placement::new([node]).id() as i64
}

fn addresses() -> Vec<Seed> {
    [
        "127.0.0.1:9900",
        "localhost:1",
        "[::1]:65535",
        "::1:9900",
        ":9900",
        "host:",
        "host:0",
    ]
    .iter()
    .map(|text| ((*text).to_owned(), text.as_bytes().to_vec()))
    .collect()
}

fn lines() -> Vec<Seed> {
    [
        (
            "pairs",
            &b"key\tvalue\nother\t\n\tvalue of the empty key\n"[..],
        ),
        ("escapes", b"\\t\\n\\r\\\\\t\\x00\\xff\n"),
        ("bytes as they stand", b"\xff\xfe\t\x01\n"),
        ("no newline at the end", b"key\tvalue"),
        ("no tab", b"key\n"),
        ("a second tab", b"key\tvalue\tmore\n"),
        ("a time to expire", b"key\tvalue\texpires=1763000000000\n"),
        ("a carriage return", b"key\tvalue\r\n"),
        ("no escape", b"key\\y\t\\x0g\n"),
    ]
    .map(|(name, text)| (name.to_owned(), text.to_vec()))
    .into()
}

fn snapshot_range() -> KeyRange {
    KeyRange {
        prefix: Some(b"key".into()),
        snapshot: Some(7),
        ..KeyRange::default()
    }
}
