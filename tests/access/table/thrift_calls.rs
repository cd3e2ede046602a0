//! `Calls`: valid arguments for each request of the Thrift table, and the result that shows that it has worked.

use std::net::TcpListener;

use thrifty_p2p::client::RingClient;
use thrifty_p2p::diststore::{
    Ballot, BusMessage, BusTopic, Comparison, Copy, Cursor, KeyRange, KeyValue, LinkedWrite,
    NodeId, PrimaryReply, Pull, RebalanceStatus, Refused, ReplicateResult, Report, Round, Seat,
    SnapshotStep, Stamp, StoreSyncClient, TStoreSyncClient, TermId, Update, UpdateKind, Vote,
    Write, WriteId, WriteResult,
};
use thrifty_p2p::locator::{Gossip, Location, Member, Status, TBaseSyncClient, TLocatorSyncClient};
use thrifty_p2p::protocol::PROTOCOL;
use thrifty_p2p::protocol::placement::Key;
use thrifty_p2p::rpc::dialer::{Input, Output, Timeouts};
use thrifty_p2p::testing::protocol::stripe_of;

use crate::common::{NodeProcess, SOON, eventually, large_list};
use crate::site::Site;

type Client = StoreSyncClient<Input, Output>;

const KEY: &[u8] = b"a:k";
/// The value of `KEY` before each request.
const OLD: &[u8] = b"1";
/// The value that the requests write.
const NEW: &[u8] = b"2";
/// The sequence number of the replicated write, which the real writes of the peer never reach.
const SEQUENCE: i64 = 1 << 40;

/// Makes requests in a settled cluster of two nodes.
pub struct Calls<'a> {
    /// The node that gets the requests, which is the primary of `KEY`.
    pub node: &'a NodeProcess,
    /// A connection to `node` that has every right.
    trusted: Client,
    generation: i64,
    /// The other member. The calls between nodes are made in its name.
    peer: NodeId,
    network: String,
    placement: i64,
    /// The version of `OLD`.
    version: i64,
    /// The length of the node's log before the request.
    log_position: usize,
    /// A port at which no member listens. Each request has a new one.
    outsider: TcpListener,
}

impl<'a> Calls<'a> {
    pub fn new(site: &Site, nodes: &'a [NodeProcess; 2]) -> Calls<'a> {
        let dialer = site.dialer("node");
        let ring = RingClient::of(dialer.clone(), &nodes[0].location).unwrap();
        let primary = ring.primary(KEY).unwrap();
        let mut trusted = dialer
            .connect(Timeouts::default(), Client::new, &primary)
            .unwrap();
        let (topology, stats) = (trusted.topology().unwrap(), trusted.stats(false).unwrap());
        let mut members = topology.members.unwrap();
        members.sort_by_key(|member| member.location != Some((&primary).into()));
        Calls {
            node: nodes.iter().find(|node| node.location == primary).unwrap(),
            trusted,
            generation: members[0].generation.unwrap(),
            peer: members[1].clone(),
            network: topology.network.unwrap(),
            placement: stats.placement_id.unwrap(),
            version: 0,
            log_position: 0,
            outsider: listen(),
        }
    }

    /// Creates the state in which `request` can succeed.
    pub fn prepare(&mut self, request: &str, is_allowed: bool) {
        self.version = self.trusted.write(KEY.into(), OLD.into()).unwrap();
        self.log_position = self.node.log_position();
        self.outsider = listen();
        match request {
            "wait_for_lock" => assert!(self.trusted.unset(KEY.into()).unwrap()),
            // After a denial the member would stay down, and the node would refuse other calls.
            "declare_gone" if is_allowed => {
                let down = Member::new(self.outsider(), 1, Status::DOWN, 1, None, None, None, None);
                self.trusted.exchange(self.gossip(vec![down])).unwrap();
            }
            "clear_tombstones" if is_allowed => {
                eventually("the node has swept its table", SOON, || {
                    self.trusted
                        .clear_tombstones(self.placement, vec![0, 0])
                        .is_ok()
                })
            }
            _ if request.contains("_atomically") && is_allowed => eventually(
                "an earlier caller's pause of transactions has ended",
                SOON,
                || self.trusted.fetch_atomically(vec![]).is_ok(),
            ),
            _ => (),
        }
    }

    /// Makes a request, and returns true if its result is the expected one.
    #[rustfmt::skip]
    pub fn make(&mut self, node: &mut Client, request: &str) -> thrift::Result<bool> {
        let Calls { generation, placement, version, .. } = *self;
        let (key, prefix, value) = (KEY.to_vec(), b"a:".to_vec(), NEW.to_vec());
        let database = |rest: &str| format!("@db-k7q2x9vw4m/{rest}").into_bytes();
        let range = |prefix: Vec<u8>| KeyRange::new(prefix, Vec::new(), None, None, None, None);
        let local = |prefix| KeyRange { is_local: Some(true), ..range(prefix) };
        let write = |key: Vec<u8>| Write::new(key, NEW.to_vec(), None, false, None, None, None, None);
        let update = |key| vec![Update::new(UpdateKind::PLAIN, write(key), None, None, None, None, None)];
        let commit = |node: &mut Client, compared: Vec<u8>, writes| -> thrift::Result<bool> {
            let comparison = Comparison::new(compared.clone(), if compared == KEY { version } else { 0 }, None);
            Ok(node.write_atomically(vec![comparison], writes, WriteId::new(0, 0, None))?.differs == Some(false))
        };
        Ok(match request {
            "ping" => done(node.ping())?,
            "service_type" => node.service_type()? == "diststore.Store",
            "service_types" => node.service_types()?.len() == 3,
            "get_all" => node.get_all()?.len() == 2,
            "get_node" => node.get_node(key)? == (&self.node.location).into(),
            "members" => node.members()?.network.unwrap() == self.network,
            "events" => !node.events(0, 0)?.events.unwrap().is_empty(),
            "network_time" => node.network_time()?.time > Some(0),
            "topology" => node.topology()?.members.unwrap().contains(&self.peer),
            "stats" => node.stats(false)?.stops_on_split == Some(true),
            "stats with counts" => node.stats(true)?.primary_keys > Some(0),
            "ping_req" => node.ping_req(self.peer.location.clone().unwrap())?,
            "get" => node.get(key)? == OLD,
            "fetch" => node.fetch(key)?.version == Some(version),
            "fetch in database 1" => node.fetch(database("1/a:k"))?.value.is_none(),
            "fetch_many" => node.fetch_many(vec![key])?[0].version == Some(version),
            "fetch_many with another key" => node.fetch_many(vec![key, "c:k".into()])?.len() == 2,
            "fetch_atomically" => node.fetch_atomically(vec![key])?[0].version == Some(version),
            "fetch_atomically with another key" => node.fetch_atomically(vec![key, "c:k".into()])?.len() == 2,
            "write_atomically" => commit(node, key.clone(), vec![write(key)])?,
            "write_atomically that compares another key" => commit(node, "c:none".into(), vec![write(key)])?,
            "write_atomically with another key" => commit(node, key.clone(), vec![write(key), write("c:k".into())])?,
            "take_snapshot" => done(node.take_snapshot(placement, 1, SnapshotStep::DROP))?,
            "trust_list" => node.trust_list()?.networks.is_none_or(|networks| networks.is_empty()),
            "list_pairs" => {
                let range = KeyRange { prefix: Some(prefix), ..KeyRange::default() };
                node.list_pairs(range, true)?.pairs[0].key == key
            }
            "list_pairs of all databases" => {
                let first = node.list_pairs(KeyRange::default(), true)?;
                node.list_pairs(first.next_range.unwrap(), true)?.next_range.is_none()
            }
            "list_keys" => node.list_keys(prefix, vec![], 1)?.keys[0].key == key,
            "list_keys of all keys" => node.list_keys(vec![], prefix, 1)?.keys[0].key == key,
            "list_keys in database 1" => node.list_keys(database("1/"), vec![], 1)?.keys.is_empty(),
            "list_keys of the databases 1 and 10 to 15" => node.list_keys(database("1"), vec![], 1)?.keys.is_empty(),
            "scan" => node.scan(placement, cursor(), range(prefix), true)?.keys[0].key == key,
            "scan of all keys" => !node.scan(placement, cursor(), range(vec![]), true)?.keys.is_empty(),
            "scan of one node" => node.scan(0, cursor(), local(prefix), true)?.keys[0].key == key,
            "scan of all keys of one node" => node.scan(0, cursor(), local(vec![]), true)?.keys.iter().any(|it| it.key == key),
            "scan_sorted" => node.scan_sorted(placement, range(prefix), 1, true)?.keys[0].key == key,
            "scan_sorted of all keys" => node.scan_sorted(placement, range(vec![]), 1, true)?.keys[0].key == key,
            "wait_for_change" => node.wait_for_change(key, 0, 0)?.version == Some(version),
            "wait_for_prefix" => !node.wait_for_prefix(prefix, vec![], 0)?.cursor.is_empty(),
            "held_copy" => node.held_copy(key)?.version == Some(version),
            "put" => oneway(node.put(key, value), node)?,
            "write" => node.write(key, value)? > version,
            "unset" => node.unset(key)?,
            "write_if" => written(&[node.write_if(key, value, version)?]),
            "unset_if" => written(&[node.unset_if(key, version)?]),
            "increment" => node.increment(key, 1, 0)? == 2,
            "touch" => node.touch(key, 0)?,
            "write_keeping_ttl" => node.write_keeping_ttl(key, value)? > version,
            "write_many" => written(&node.write_many(vec![write(key)])?),
            "write_many with another key" => written(&node.write_many(vec![write(key), write("c:k".into())])?),
            "update_many" => written(&node.update_many(update(key))?),
            "write_as_primary" => written_as_primary(node.write_as_primary(vec![write(key)], generation)?)?,
            "update_as_primary" => written_as_primary(node.update_as_primary(update(key), generation)?)?,
            "wait_for_lock" => node.wait_for_lock(key, 0, 5_000, true)?,
            "debug" => oneway(node.debug(), node)?,
            "die" => oneway(node.die(), node)?,
            "retire" => done(node.retire())?,
            "check_admin" => done(node.check_admin())?,
            "declare_gone" => node.declare_gone(self.outsider())?,
            "forget_directories" => done(node.forget_directories())?,
            _ => self.make_as_peer(node, request)?,
        })
    }

    /// Works like `make` for the requests that only nodes may make.
    #[rustfmt::skip]
    fn make_as_peer(&mut self, node: &mut Client, request: &str) -> thrift::Result<bool> {
        let Calls { generation, placement, version, .. } = *self;
        let (key, prefix, id) = (KEY.to_vec(), b"a:".to_vec(), WriteId::new(1, 1, None));
        let (peer, at_peer, network) = (self.peer.clone(), self.peer.location.clone().unwrap(), self.network.clone());
        let pull = Pull::new(peer.clone(), placement, None, vec![], cursor(), None);
        Ok(match request {
            "join" => oneway(node.join(self.outsider()), node)?,
            "add" => oneway(node.add(self.outsider(), vec![]), node)?,
            // This only brings the next probe of the member forward, so there is no effect to look for.
            "remove" => oneway(node.remove(at_peer, vec![]), node)?,
            "exchange" => node.exchange(self.gossip(vec![]))?.network == Some(network),
            "tunnel" => node.tunnel(at_peer.clone())? && node.members()?.sender == Some(at_peer),
            "health_probe" => node.health_probe(key.clone())?.padding == Some(key),
            "health_examine" => node.health_examine(network, at_peer, "slow".into())?.is_healthy == Some(false),
            "health_verdict" => done(node.health_verdict(generation, "slow".into(), false))?,
            // The outsider gets the ping, but does not answer it.
            "ping_req to others" => !node.ping_req(self.outsider())?,
            "replicate" => {
                let (key, value, version) = (Some("copy".into()), Some(NEW.into()), Some(version));
                let copy = Copy { key, value, version, sequence: Some(SEQUENCE), expires_at: None, ..Copy::default() };
                node.replicate(peer, vec![copy], placement, 0)? == ReplicateResult::new(placement, vec![], false, None, None)
            }
            // This commits the copy from `replicate`, which comes earlier in the table.
            "mark_committed" => done(node.mark_committed(peer, SEQUENCE + 1))?,
            "open_link" => is_not_on_log(node.open_link())?,
            "claim_address" => is_not_on_log(node.claim_address(String::new(), Default::default()))?,
            "ask" => is_not_on_log(node.ask(Vec::new()))?,
            "wait_until_finished" => node.wait_until_finished(generation, 1)?,
            "recall_writes" => node.recall_writes(vec![id])? == [WriteResult::new(0, false, None, false, None, None)],
            "fetch_as_owner" => node.fetch_as_owner(vec![key], placement)?[0].version == Some(version),
            "wait_as_owner" => node.wait_as_owner(key, 0, 0)?.version == Some(version),
            "wait_for_commits" => node.wait_for_commits(prefix, 0, 0)?.settled_in == Some(placement),
            "report" => node.report(self.report())?.configuration.is_some(),
            "rebalance_status" => node.rebalance_status(self.status(), true)?.history.is_some(),
            "pull" => !node.pull(pull)?.pairs.unwrap().is_empty(),
            "pull_writes" => node.pull_writes(pull, 0)?.forgets_skipped == Some(true),
            "count_keys" => node.count_keys(placement)?[0].keys > 0,
            "scan_from" => node.scan_from(placement, Key::new(KEY).point as i32, vec![], prefix, 9)?.keys == [key],
            "take_turn" => node.take_turn(key, id, 100, false)?.version == Some(version),
            "end_turn" => done(node.end_turn(key, id))?,
            "take_turns" => done(node.take_turns(vec![key], id, 100, false))?,
            "end_turns" => done(node.end_turns(vec![key], id))?,
            "update_many with a step" => {
                let write = Write::new(key, None, None, false, None, None, None, None);
                let mut release = Update::new(UpdateKind::RELEASE_OLD, write, None, None, None, None, None);
                release.round = Some(Round::new(1, 1, 1));
                node.update_many(vec![release])?[0].differs == Some(true)
            }
            "update_many with a link" => {
                let link = Write::new(key, large_list::link(), None, false, None, None, None, None);
                let holder = self.peer.location.clone();
                let mut update = Update::new(UpdateKind::PLAIN, None, None, None, None, None, None);
                update.linked = Some(LinkedWrite::new(link, None, holder));
                format!("{:?}", node.update_many(vec![update])?).contains("could not copy")
            }
            "fetch_link" => node.fetch_link(key)?.version == Some(version),
            "read_piece" => is_refused(node.read_piece(key, vec![0; 16], 0, 1), "that version")?,
            "read_chunk" => is_refused(node.read_chunk(key, vec![0; 16], 0, 1, false), "that version")?,
            "write_piece" => is_refused(node.write_piece(key, vec![], 0, vec![]), "malformed")?,
            "write_link" => {
                let write = Write::new(key, NEW.to_vec(), None, false, None, None, None, None);
                is_refused(node.write_link(write), "malformed")?
            }
            "deliver" => {
                let message = BusMessage::new(BusTopic::COUNT_RECEIVERS, key, vec![]);
                node.deliver(generation, 1, 0, vec![message])?.len() == 1
            }
            "finish_writes" => node.finish_writes(placement)?.finished > Some(0),
            "clear_tombstones" => done(node.clear_tombstones(placement, vec![0, 0]))?,
            "vet" => node.vet(generation, self.base(), vec![KeyValue::new(prefix, None, version, None)])? == [0],
            // The cluster has no cache keys.
            "evict" => node.evict(peer, 1)? == -1,
            "idle_times" => node.idle_times(vec![key])? == [-1],
            _ => panic!("{request} has no arguments"),
        })
    }

    /// Returns false while a request still lacks an effect that its result does not show.
    pub fn has_taken_effect(&mut self, request: &str) -> bool {
        let has_logged = |text| {
            let lines = &self.node.lines()[self.log_position..];
            lines.iter().any(|line| line.contains(text))
        };
        match request {
            "put" => self.trusted.get(KEY.into()).unwrap() == NEW,
            "debug" => has_logged("knows 2 live members"),
            "health_verdict" => has_logged("this node is faulty"),
            "join" | "add" | "ping_req to others" => self.outsider.accept().is_ok(),
            "mark_committed" => {
                let copy = self.trusted.held_copy("copy".into()).unwrap();
                copy.bytes.is_some() && copy.is_finished == Some(true)
            }
            _ => true,
        }
    }

    fn outsider(&self) -> Location {
        let port = self.outsider.local_addr().unwrap().port();
        Location::new("127.0.0.1".to_owned(), port as i16)
    }

    fn gossip(&self, members: Vec<Member>) -> Gossip {
        let (sender, network) = (self.peer.location.clone(), self.network.clone());
        Gossip::new(
            sender, network, 0, members, false, None, None, None, None, PROTOCOL, None,
        )
    }

    /// Returns the first report of a new node. A report in the peer's name would contradict the peer's own votes.
    fn report(&self) -> Report {
        let sender = NodeId::new(self.outsider(), 1, None);
        Report {
            network: Some(self.network.clone()),
            sender: Some(Seat::new(1, sender, false, false, false)),
            stamp: Some(Stamp::default()),
            vote: Some(Vote::new(Ballot::default(), None, None)),
            protocol: Some(PROTOCOL),
            ..Report::default()
        }
    }

    /// Returns the first status of a new node, which is told the whole lineage in return.
    fn status(&self) -> RebalanceStatus {
        RebalanceStatus {
            sender: Some(NodeId::new(self.outsider(), 1, None)),
            protocol: Some(PROTOCOL),
            replicas: None,
            ..RebalanceStatus::default()
        }
    }

    /// Returns the term whose keys the node holds.
    fn base(&mut self) -> TermId {
        let reply = self.trusted.rebalance_status(self.status(), false).unwrap();
        let lineage = reply.status.unwrap().report.unwrap().lineage.unwrap();
        lineage.base.unwrap().id.unwrap()
    }
}

/// Returns a cursor just before `KEY`, because a page can end before it has found any key.
fn cursor() -> Cursor {
    Cursor::new(stripe_of(Key::new(KEY)) as i32, None)
}

fn listen() -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
}

/// Returns true if a call has passed the check of rights, and has then been refused for this reason.
fn is_refused<T>(result: thrift::Result<T>, reason: &str) -> thrift::Result<bool> {
    match result {
        Err(error) if format!("{error:?}").contains(reason) => Ok(true),
        other => other.map(|_| false),
    }
}

fn done(result: thrift::Result<()>) -> thrift::Result<bool> {
    result.map(|()| true)
}

/// Waits until a oneway call has been handled, which the reply to a ping shows.
fn oneway(sent: thrift::Result<()>, node: &mut Client) -> thrift::Result<bool> {
    done(sent.and_then(|()| node.ping()))
}

fn written(results: &[WriteResult]) -> bool {
    let is_written = |result: &WriteResult| {
        result.refused.is_none() && result.differs == Some(false) && result.version > Some(0)
    };
    !results.is_empty() && results.iter().all(is_written)
}

/// Turns a refusal into an error, because a primary denies a write in its result.
fn written_as_primary(reply: PrimaryReply) -> thrift::Result<bool> {
    let results = reply.results.unwrap();
    let (reason, kind) = (results[0].refused.clone(), results[0].refusal_kind);
    if reason.is_some() {
        return Err(Refused { reason, kind }.into());
    }
    Ok(written(&results))
}

/// Returns true if the handler has been reached, on a node that lacks the method's engine.
fn is_not_on_log<T>(result: thrift::Result<T>) -> thrift::Result<bool> {
    match result {
        Err(thrift::Error::Application(e)) if e.message.contains("does not run the log") => {
            Ok(true)
        }
        other => other.map(|_| false),
    }
}
