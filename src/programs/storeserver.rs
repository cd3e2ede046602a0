//! `storeserver`: runs a store node, which is a location node that also holds keys.

mod rescue;

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::auth::Users;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::StoreSyncProcessor;
use crate::node::Node;
use crate::node::endpoint::BindOptions;
use crate::programs::cli::{self, MemoryPlan, NodeOptions, RedisOptions, UserOptions};
use crate::protocol::SERVICE;
use crate::protocol::databases::DATABASES;
use crate::protocol::limits::{DEFAULT_COLLECTION, MAX_KEY, MAX_VALUE, StoreLimits};
use crate::redis::{Engine, RedisServer};
use crate::service::handler::serve;
use crate::store::CacheKeys;
use crate::store::durable::directory::Directory;
use crate::store::durable::engine::SyncMode;
use crate::store::durable::provenance::Origin;
use crate::store::log_store::{LogStore, Settings};
use crate::store::store::Store;
use crate::store::stored::Stored;
use crate::store::thrift_port::StoreHandler;
use crate::store::work_memory::WorkMemory;
use crate::sys::{memory_limit, processors};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{ArgGroup, Parser};
use log::{info, warn};
use nix::sys::stat::{Mode, umask};

/// The number of ports that the node tries, from 9900 upward. The legacy `storeserver` tries as many.
const PORTS: u16 = 25;

/// Each arena of the allocator keeps some freed memory, so a small container on a large host gets only a few.
const MEMORY_PER_ARENA: u64 = 128 << 20;

const EXAMPLES: &[&str] = &[
    "storeserver                           # on one host, in several terminals",
    "storeserver --data DIR -h A,B,C       # on each of the hosts A, B and C",
];

/// Run a store node, which holds a share of the keys and forwards requests for all other keys
///
/// When the node leaves the cluster, it hands its keys over to other nodes before it exits. If the handover
/// fails, it exits with status 4. Without --data, it then saves its keys to a file for `storeload`, in the working
/// directory or in $STATE_DIRECTORY.
#[derive(Parser)]
#[command(name = "storeserver", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, cli::STORE_STATUSES))]
#[command(group = ArgGroup::new("cache").multiple(true))]
struct Options {
    /// Replicas of each key [default: the cluster's, or 3]
    ///
    /// All nodes in a cluster use the same number. With 1 replica, keys are placed on the same nodes as in
    /// a cluster of legacy nodes (the Python program of 2009). To change the number in a cluster that uses
    /// --data, stop all nodes and start them all with the new number.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    replicas: Option<u16>,

    /// Has no effect
    ///
    /// In a network partition, only a side with a majority serves. The option is accepted so that existing command
    /// lines keep working.
    #[arg(long = "on-split", value_name = "WHAT", value_parser = on_split(), hide_short_help = true)]
    _on_split: Option<String>,

    /// Also keep the keys on disk, in this directory
    ///
    /// The keys then survive a power failure. Each node needs its own directory, and creates it if necessary. A
    /// write is acknowledged once it is on disk at every replica of the key. A node that restarts with the same
    /// directory keeps its identity, even if its address has changed. A copy of the directory joins the cluster
    /// only if it has taken the original's place or -h names a member, and never while the original node is
    /// running.
    #[arg(long, value_name = "DIR", help_heading = "Data directory")]
    data: Option<PathBuf>,

    /// Intended number of machines [default: 3, once the cluster has had three]
    ///
    /// The cluster never shrinks below N voters by itself, and a new store is founded only when N empty nodes have met.
    /// With 3 and at least two replicas, any two intact directories serve every acknowledged write, in whatever order
    /// the nodes were stopped, and one node never serves alone. Give all nodes the same number; a rolling restart
    /// changes it.
    #[arg(long, value_name = "N", requires = "data", value_parser = clap::value_parser!(u16).range(1..=999),
        help_heading = "Data directory")]
    cluster_size: Option<u16>,

    /// When to fsync
    ///
    /// With `always`, every write is synced before it is acknowledged. With `interval`, writes are synced
    /// once a second, so a power failure can lose the writes of the last second.
    #[arg(long, value_name = "WHEN", value_parser = ["always", "interval"], default_value = "always",
        requires = "data", help_heading = "Data directory")]
    sync: String,

    /// Do not wait for missing members after a full restart
    ///
    /// Use this option on a node that still has its keys, if other members have lost their disks. Before you use
    /// it, start all remaining members.
    /// Keys that were stored only on the missing members will be absent. If a missing member returns later,
    /// values written in the meantime replace the old values on that member.
    #[arg(long, requires = "data", help_heading = "Data directory")]
    force_bootstrap: bool,

    /// Open a copy of a directory as a new cluster NAME
    ///
    /// Use this option to inspect a backup or to rehearse a restore. The directory permanently becomes part of
    /// the new cluster, and the node never contacts the original cluster. Without -h, the node at once serves
    /// the keys in this one directory. To restore the directories of several nodes, start them all with the
    /// same name and the same -h list. The option has no effect once the directory belongs to the new cluster.
    #[arg(long, value_name = "NAME", requires = "data", conflicts_with = "network",
        value_parser = cli::network_name, help_heading = "Data directory")]
    restore_as: Option<String>,

    /// Let --restore-as convert an original directory
    ///
    /// The node can then never return to its former cluster with this directory. A snapshot of a whole disk or
    /// file system needs this option too, because it looks like the original.
    #[arg(long, requires = "restore_as", help_heading = "Data directory")]
    restore_in_place: bool,

    /// Maximum size of a key, such as 500 or 1kb
    #[arg(long, value_name = "SIZE", default_value_t = MAX_KEY, help_heading = "Limits",
        value_parser = cli::size_in(1..=MAX_KEY))]
    max_key: usize,

    /// Maximum size of a value [default: 16mb, and 256mb for a Redis collection]
    ///
    /// A hash, a set, a sorted set or a list can have up to 1gb. A string or a single item can have up to 16mb, and
    /// must be at least 128 KiB smaller than --max-message-size.
    #[arg(long, value_name = "SIZE", help_heading = "Limits", value_parser = cli::size)]
    max_value: Option<usize>,

    /// Memory for keys and values; 0 is unlimited [default: what its cgroup allows]
    ///
    /// At the limit, the node evicts the keys that --evict-prefix and --evict-db name. If there are none, it refuses
    /// writes until keys are deleted or expire. In a container or service with a memory limit (a cgroup), the node also
    /// counts as full when the process nears that limit. Elsewhere there is no default, and in the worst case the
    /// process takes 1.6 times this limit, plus --max-work-memory, 350 MiB, 8 MiB for each processor and 128 KiB for
    /// each connection.
    ///
    /// Every size can have a unit, as in 2gb. As in Redis, kb, mb and gb are powers of 1024, and k, m and g are
    /// powers of 1000. You can also write 2GiB or 2Gi.
    #[arg(long, value_name = "SIZE", help_heading = "Limits", value_parser = cli::size)]
    max_memory: Option<usize>,

    /// Treat the keys with this prefix as a cache
    ///
    /// The least recently used keys are evicted first. When a replica nears its --max-memory, such keys are deleted
    /// on all replicas. The prefix applies to the keys of Thrift clients and of the Redis database 0. You can
    /// repeat this option. Use the same values on all nodes.
    #[arg(long, value_name = "PREFIX", group = "cache", help_heading = "Limits",
        value_parser = cache_prefix)]
    evict_prefix: Vec<String>,

    /// Treat this Redis database as a cache
    ///
    /// This works like --evict-prefix. Database 0 also has the keys of Thrift clients.
    #[arg(long, value_name = "N", group = "cache", help_heading = "Limits",
        value_parser = clap::value_parser!(u8).range(0..DATABASES as i64))]
    evict_db: Vec<u8>,

    /// Never evict the keys with this prefix
    ///
    /// The prefix applies to all databases. Use this option if a Redis client keeps locks or sessions among the
    /// keys of its cache. The locks of storelock and of the Rust and Python clients are never evicted anyway. You
    /// can repeat this option.
    #[arg(long, value_name = "PREFIX", requires = "cache", help_heading = "Limits", value_parser = cache_prefix)]
    never_evict: Vec<String>,

    /// Memory for requests in progress [default: 320 MiB plus an eighth of --max-memory, or no limit without it]
    ///
    /// Large requests wait while this memory is in use, and a request that could never fit is refused. The limit
    /// must be at least 20 times --max-value, and at least 64 MiB. The default is at most a third of a cgroup's memory,
    /// and the largest request may then also borrow the memory that keys and values leave free.
    #[arg(long, value_name = "SIZE", help_heading = "Limits", value_parser = cli::size)]
    max_work_memory: Option<usize>,

    /// Delay before each page of keys is copied to another node (for tests)
    #[cfg(feature = "testing")]
    #[arg(long, value_name = "MILLIS", hide = true)]
    page_delay: Option<u64>,

    /// Run the store on one log (experimental)
    #[arg(long, hide = true, env = "THRIFTY_ONE_LOG")]
    one_log: bool,

    #[command(flatten, next_help_heading = "Redis protocol")]
    redis: RedisOptions,

    #[command(flatten)]
    users: UserOptions,

    /// Read a password from stdin, print its hash and exit
    ///
    /// Add password=HASH to a line of the --users file to let that user log in on the Redis port.
    #[arg(long, help_heading = "Users")]
    hash_password: bool,

    #[command(flatten, next_help_heading = None)]
    node: NodeOptions,
}

impl Options {
    fn limits(&self, memory: usize) -> StoreLimits {
        let limits = StoreLimits {
            key: self.max_key,
            value: self.max_value.unwrap_or(MAX_VALUE),
            memory,
        };
        limits.within(self.node.limits.max_message())
    }

    fn sync_mode(&self) -> SyncMode {
        match self.sync.as_str() {
            "interval" => SyncMode::Interval,
            _ => SyncMode::Always,
        }
    }

    fn cache_keys(&self) -> Result<CacheKeys, Error> {
        let mut keys = CacheKeys::default();
        for prefix in &self.evict_prefix {
            keys.add_prefix(prefix.as_bytes());
        }
        for number in &self.evict_db {
            keys.add_database(*number)?;
        }
        for prefix in &self.never_evict {
            keys.exclude(prefix.as_bytes());
        }
        Ok(keys)
    }
}

/// Accepts `stop`, and explains why `continue` is refused.
fn on_split() -> impl TypedValueParser<Value = String> {
    let modes = [
        PossibleValue::new("stop"),
        PossibleValue::new("continue").hide(true),
    ];
    PossibleValuesParser::new(modes).try_map(|mode| match mode.as_str() {
        "stop" => Ok(mode),
        _ => Err(
            "remove this option. That mode lost acknowledged writes, so now only a majority serves",
        ),
    })
}

/// Refuses an empty prefix, which is what a shell makes of a variable that is not set.
fn cache_prefix(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        return Err(
            "an empty prefix would cover all keys; to evict from all keys, use --evict-db 0",
        );
    }
    Ok(text.to_owned())
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    let affordable = memory_limit().map_or(usize::MAX, |bytes| (bytes / MEMORY_PER_ARENA) as usize);
    cli::allocator::tune(affordable.clamp(2, 2 * processors()));
    // The storage engine creates most files of a data directory, and has no setting for their modes.
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    cli::run(false, |options: Options| {
        if options.hash_password {
            return cli::print_password_hash();
        }
        run(&options, Directory::open)
    })
}

/// Runs the command in the simulator with the given command line. If `engine` is given, it replaces the database.
#[cfg(feature = "testing")]
pub fn simulate(
    line: &str,
    engine: Option<std::sync::Arc<dyn crate::store::durable::engine::Engine>>,
) -> Result<(), Error> {
    let options = Options::parse_from(line.split_whitespace());
    run(&options, |path, sync, network| match engine {
        Some(engine) => Directory::open_with(path, sync, network, |_, _| Ok(engine)),
        None => Directory::open(path, sync, network),
    })
}

/// Fails if `--restore-as` would take a node's original directory away from its cluster without consent.
///
/// `original_of` is the cluster of the directory, unless that is a copy.
fn refuse_to_convert(options: &Options, original_of: Option<&str>) -> Result<(), Error> {
    if let (Some(path), Some(name)) = (&options.data, &options.restore_as)
        && !options.restore_in_place
        && let Some(network) = original_of
        && network != format!("{SERVICE}/{name}")
    {
        return Err(Error::Usage(format!(
            "{} looks like the original data directory of a node in the cluster {network}, and --restore-as \
             would remove it from the cluster for good. Make a copy with `cp -a` and open the copy. To \
             convert this directory itself, for example because it is a disk snapshot, add --restore-in-place",
            path.display()
        )));
    }
    Ok(())
}

/// Creates the node. `is_recovered` is true if its data directory names a cluster.
fn bind_node(options: &Options, bind: &mut BindOptions, is_recovered: bool) -> Result<Node, Error> {
    if !is_recovered {
        options.node.wait_for_route(bind)?;
    } else if let Err(e) = options.node.choose_route(bind) {
        // A node with saved state can start anyway, because its directory lists the other members.
        warn!("{e}");
    }
    let node = Node::bind(bind, SERVICE)?;
    // The running store would merge into the new one, and serve its empty table until the keys were copied.
    if options.node.may_reuse_cluster_id() {
        node.expect_callers();
    }
    if !options.node.asks_for_own_cluster() && options.restore_as.is_none() {
        node.heed_foreign_callers();
    }
    Ok(node)
}

/// Returns the number of listed peers, if they must found a store together.
fn listed_founders(peers: &[Location]) -> Option<usize> {
    // Some of the listed nodes may have a store, and be out of reach. Two peers always found a store together anyway.
    Some(BTreeSet::from_iter(peers).len()).filter(|listed| *listed > 2)
}

/// Runs a node whose store is on the log, until it has left the cluster.
fn run_on_log(
    options: &Options,
    memory: &MemoryPlan,
    mut bind: BindOptions,
    (redis, users): (Option<RedisServer>, Option<Users>),
) -> Result<(), Error> {
    let stored = options
        .data
        .as_deref()
        .map(|path| Stored::open(path, options.sync_mode()));
    let (mut stored, is_forced) = (
        stored.transpose()?.unwrap_or_default(),
        options.force_bootstrap,
    );
    if let (Some(path), Some(name)) = (&options.data, &options.restore_as) {
        let own = stored
            .network()
            .filter(|_| stored.origin() == Origin::Original);
        refuse_to_convert(options, own)?;
        if stored.assign_to(&format!("{SERVICE}/{name}"))? {
            info!(
                "opening {} as a node of the separate cluster {name}",
                path.display()
            );
        }
    }
    // Without a peer, no other directory of a backup can turn up.
    let is_lone_backup = stored.origin() == Origin::OtherCluster && !options.node.names_peers();
    let is_refounding = is_lone_backup || (is_forced && stored.has_lost_votes());
    let is_returning = stored.network().is_some() && !is_refounding;
    // A variable that happens to be exported must not lead a backup into the production cluster.
    let is_copy = options.restore_as.is_some() || stored.origin() != Origin::Original;
    let ignores_peers = is_refounding || (is_copy && !options.node.names_peers());
    if let Some((_, id)) = stored.network().and_then(|it| it.split_once('/')) {
        if let Some(wanted) = bind.network.as_ref().filter(|it| *it != id) {
            return Err(Error::Data(format!(
                "the data directory belongs to the cluster {id}, not to {wanted}; check --network and --data"
            )));
        }
        bind.network = Some(id.to_owned());
    }
    let node = bind_node(options, &mut bind, is_returning || is_refounding)?;
    if let Some(users) = users {
        node.endpoint().restrict_to(users, &bind)?;
    }
    let limits = options.limits(memory.limit.unwrap_or(usize::MAX));
    let work_memory = options
        .max_work_memory
        .map(|bytes| WorkMemory::limited(bytes, limits.value))
        .transpose()?;
    let in_container = memory
        .container
        .map(|it| WorkMemory::new(Some(it.work_memory)));
    let mut peers = if ignores_peers {
        Vec::new()
    } else {
        options.node.peers(&node)
    };
    let cluster_size = options.cluster_size.map(usize::from);
    let settings = Settings {
        replicas: options.replicas.map(usize::from),
        cache: options.cache_keys()?,
        work_memory: in_container
            .or(work_memory)
            .unwrap_or_else(|| WorkMemory::beside(limits.memory)),
        container: memory.container,
        limits,
        max_collection: options.max_value.unwrap_or(DEFAULT_COLLECTION),
        cluster_size: cluster_size.unwrap_or(0),
        founders: cluster_size.or(listed_founders(&peers)).unwrap_or(1),
        is_forced,
        is_refounding,
        page_delay: cfg_select! {
            feature = "testing" => options.page_delay.map(std::time::Duration::from_millis),
            _ => None,
        },
    };
    let store = LogStore::new(node.clone(), settings, stored);
    let leaving = store.clone();
    cli::end_node_on_signals(&node, move || leaving.at_risk());
    if is_returning {
        store.rivals.find_members(&peers, is_forced)?;
    }
    // Without any peer, the node would join a store that it finds at the default ports.
    if is_returning || is_refounding {
        peers = vec![node.location().clone()];
    }
    let serve = || serve(store.clone(), StoreSyncProcessor::new, &peers);
    let served = match redis {
        Some(redis) => redis.serve_during(Engine::Log(store.clone()), serve),
        None => serve(),
    };
    match served.err().or_else(|| store.log.failure()) {
        Some(failure) if options.data.is_none() && store.own_keys() > 0 => {
            let page = |cursor: &_, range: &_| {
                store
                    .keys
                    .scan_local(cursor, range, true, usize::MAX)
                    .map_err(Error::Data)
            };
            Err(rescue::save_keys(&page, node.location(), failure))
        }
        failure => failure.map_or(Ok(()), Err),
    }
}

/// Runs the node until it has left the cluster.
fn run(
    options: &Options,
    open: impl FnOnce(&Path, SyncMode, Option<&str>) -> Result<Directory, Error>,
) -> Result<(), Error> {
    cli::end_while_starting();
    let memory = MemoryPlan::new(
        options.max_memory,
        options.max_work_memory,
        options.data.is_some(),
    );
    let has_cache = !options.evict_prefix.is_empty() || !options.evict_db.is_empty();
    if has_cache && memory.limit.is_none() {
        return Err(Error::Usage(
            "--evict-prefix and --evict-db need a limit on memory; set --max-memory".into(),
        ));
    }
    let mut bind = options.node.bind_options_for_any_threads(PORTS)?;
    let to_restore = options
        .data
        .as_deref()
        .filter(|_| options.restore_as.is_some());
    refuse_to_convert(
        options,
        to_restore
            .and_then(Directory::cluster_of_original)
            .as_deref(),
    )?;
    let users = options.users.load()?;
    let redis = options
        .redis
        .bind(&mut bind, &options.node.limits, users.as_ref())?;
    cli::fit_to_threads(&mut bind, redis.is_some());
    if options.one_log {
        return run_on_log(options, &memory, bind, (redis, users));
    } else if let Some(path) = options.data.as_deref().filter(|it| Stored::is_in(it)) {
        return Err(Error::Data(format!(
            "{} was made with --one-log, and needs that option",
            path.display()
        )));
    }
    let open = |path| open(path, options.sync_mode(), bind.network.as_deref());
    let mut directory = options.data.as_deref().map(open).transpose()?;
    let mut is_forced = options.force_bootstrap;
    if let (Some(directory), Some(name)) = (&mut directory, &options.restore_as)
        && directory.assign_to(&format!("{SERVICE}/{name}"))?
    {
        let path = directory.path().display();
        info!("opening {path} as a node of the separate cluster {name}");
        // Without a peer, no other directory of the backup can turn up.
        is_forced |= !options.node.names_peers();
    }
    // A variable that happens to be exported must not lead a backup into the production cluster.
    let is_copy =
        options.restore_as.is_some() || directory.as_ref().is_some_and(Directory::is_copy);
    let state = directory.as_ref().and_then(Directory::state);
    let is_recovered = state.is_some();
    if let Some((_, id)) = state.and_then(|state| state.network.split_once('/')) {
        bind.network = Some(id.to_owned());
    }
    let node = bind_node(options, &mut bind, is_recovered)?;
    if let Some(users) = users {
        node.endpoint().restrict_to(users, &bind)?;
    }
    let limits = options.limits(memory.limit.unwrap_or(usize::MAX));
    let mut store = Store::new(node.clone(), options.replicas.map(usize::from), limits);
    store.limit_collections(options.max_value.unwrap_or(DEFAULT_COLLECTION));
    store.declare_cache(options.cache_keys()?);
    if let Some(bytes) = options.max_work_memory {
        store.limit_work_memory(bytes)?;
    }
    if let Some(container) = memory.container {
        store.fit_into(container);
    }
    if let Some(size) = options.cluster_size.and_then(NonZeroU16::new) {
        store.set_cluster_size(size.into());
    }
    let mut peers = options.node.peers(&node);
    if !is_recovered
        && options.cluster_size.is_none()
        && let Some(listed) = listed_founders(&peers)
    {
        store.found_together(listed);
    }
    if let Some(directory) = directory {
        store.use_directory(directory, is_forced)?;
    }
    #[cfg(feature = "testing")]
    store.delay_pages(std::time::Duration::from_millis(
        options.page_delay.unwrap_or(0),
    ));
    let handler = StoreHandler::new(store);
    let store = handler.clone();
    cli::end_node_on_signals(&node, move || store.at_risk());
    if is_copy && !options.node.names_peers() {
        peers.clear();
    }
    if is_recovered {
        handler.find_members(&peers)?;
        peers = vec![node.location().clone()];
    }
    let serve = || serve(handler.clone(), StoreSyncProcessor::new, &peers);
    let served = match redis {
        Some(redis) => redis.serve_during(Engine::PerKey(handler.clone()), serve),
        None => serve(),
    };
    match served.err().or_else(|| handler.failure()) {
        Some(failure) if handler.volatile_keys() > 0 => Err(rescue::save_keys(
            &|cursor, range| handler.local_page(cursor, range),
            node.location(),
            failure,
        )),
        failure => failure.map_or(Ok(()), Err),
    }
}
