//! Tests the Redis port with real clients, libraries and tools in their default settings. `THRIFTY_PYTHON` names a
//! Python with the packages of `requirements.txt`, and `THRIFTY_NODE` a directory in which npm has installed those
//! of `package.json`.

use std::env;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use crate::common::certificates::{Certificates, with};
use crate::common::http::{metric, send};
use crate::common::network::free_port;
use crate::common::stores::Stores;
use crate::common::{NodeProcess, SOON, command_path, console, eventually, pipe, skip};
use crate::{REDIS, connect, is_installed, port_of, start};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[track_caller]
fn succeed(command: &mut Command, input: &str) -> String {
    let output = pipe(command, input.as_bytes());
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn has_tools() -> bool {
    is_installed("redis-cli", Command::new("redis-cli").arg("--version"))
}

/// Returns the command that runs a script of this directory, or `None` if `package` is not installed.
fn script(file: &str, package: &str) -> Option<Command> {
    let (interpreter, flag, import) = if file.ends_with(".py") {
        let python = env::var("THRIFTY_PYTHON").unwrap_or("python3".into());
        (python, "-c", format!("import redis, {package}"))
    } else {
        ("node".to_owned(), "-e", format!("require('{package}')"))
    };
    let modules = env::var("THRIFTY_NODE").unwrap_or_default() + "/node_modules";
    let command = |arguments: &[&str]| {
        let mut command = Command::new(&interpreter);
        command.env("NODE_PATH", &modules).args(arguments);
        command
    };
    if !is_installed(package, &mut command(&[flag, &import])) {
        return None;
    }
    Some(command(&[&format!("{ROOT}/tests/redis/{file}")]))
}

/// Runs one function of a script against a new cluster of two nodes, if `package` is installed.
fn run(file: &str, package: &str, function: &str) {
    if let Some(mut script) = script(file, package) {
        let stores = Stores::start(2, &REDIS);
        let ports = stores.nodes.iter().map(|node| port_of(node).to_string());
        succeed(script.arg(function).args(ports), "");
    }
}

/// Starts a node that has two keys in database 0 and one in database 1, and has had two hits and one miss.
fn start_used_node() -> NodeProcess {
    let node = start(&[]);
    let mut client = connect(&node);
    client.pipeline(&["SET fruit apple EX 600", "SET count 1"]);
    client.pipeline(&["GET fruit", "GET count", "GET nothing"]);
    assert_eq!(
        client.pipeline(&["SELECT 1", "SET fruit pineapple"]),
        ["+OK"; 2]
    );
    node
}

#[test]
fn the_tools_of_redis_work() {
    if !has_tools() {
        return;
    }
    let node = start(&[]);
    let port = port_of(&node).to_string();
    let cli = |arguments: &[&str], input| {
        succeed(
            Command::new("redis-cli")
                .args(["-p", &port])
                .args(arguments),
            input,
        )
    };
    assert!(cli(&["--pipe"], "SET a 1\r\nINCR a\r\n").contains("errors: 0, replies: 2"));
    assert_eq!(cli(&["-3", "get", "a"], ""), "2\n");
    assert_eq!(cli(&["--scan"], ""), "a\n");
    let mut benchmark = Command::new("redis-benchmark");
    benchmark.args(["-p", &port]);
    benchmark.args("-q -n 200 -c 5 -P 4 -t ping,set,get,incr,mset".split(' '));
    succeed(&mut benchmark, "");
    assert_eq!(cli(&["get", "counter:__rand_int__"], ""), "200\n");
}

#[test]
fn redis_cli_finds_the_biggest_key_and_shows_statistics() {
    if !has_tools() {
        return;
    }
    let node = start_used_node();
    let port = port_of(&node).to_string();
    let report = succeed(
        Command::new("redis-cli").args(["-p", &port, "--bigkeys"]),
        "",
    );
    assert!(report.contains("2 strings with 6 bytes"), "{report}");
    let is_biggest = |line: &str| line.contains("fruit") && line.ends_with("has 5 bytes");
    assert!(report.lines().any(is_biggest), "{report}");

    // The tool never ends, and buffers its output. The short interval fills the buffer quickly.
    let mut stat = Command::new("redis-cli");
    stat.args(["-p", &port, "--stat", "-i", "0.001"]);
    let mut stat = stat.stdout(Stdio::piped()).spawn().unwrap();
    let row = BufReader::new(stat.stdout.take().unwrap()).lines().nth(2);
    stat.kill().unwrap();
    stat.wait().unwrap();
    let row = row.expect("a row below the headings").unwrap();
    // The first column counts the keys. A field that `INFO` lacks shows as a negative number.
    assert!(row.starts_with("3 ") && !row.contains('-'), "{row}");
}

#[test]
fn the_exporter_reports_keys_hits_misses_and_commands() {
    const EXPORTER: &str = "prometheus-redis-exporter";
    if !is_installed(EXPORTER, Command::new(EXPORTER).arg("--version")) {
        return;
    }
    let node = start_used_node();
    let at = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(EXPORTER);
    command.arg(format!("--redis.addr=127.0.0.1:{}", port_of(&node)));
    command.arg(format!("--web.listen-address={at}"));
    let _exporter = NodeProcess::spawn_command(command, EXPORTER.to_owned());
    eventually("the exporter listens", SOON, || {
        TcpStream::connect(&at).is_ok()
    });
    // With HTTP/1.1 the body would come in chunks.
    let metrics = send(&at, b"GET /metrics HTTP/1.0\r\n\r\n").unwrap().body;
    for (name, value) in [
        ("redis_up", 1.0),
        (r#"redis_db_keys{db="db0"}"#, 2.0),
        (r#"redis_db_keys{db="db1"}"#, 1.0),
        ("redis_db_keys_expiring", 1.0),
        ("redis_keyspace_hits_total", 2.0),
        ("redis_keyspace_misses_total", 1.0),
        (r#"redis_commands_total{cmd="get"}"#, 3.0),
        (r#"redis_commands_total{cmd="set"}"#, 3.0),
    ] {
        assert_eq!(metric(&metrics, name), value, "{name} in {metrics}");
    }
}

#[test]
fn the_commands_of_the_guide_print_what_it_shows() {
    let _ports = crate::common::network::default_ports();
    if !has_tools() {
        return;
    }
    if ![6379, 9900]
        .into_iter()
        .all(crate::common::network::is_free)
    {
        return skip("the ports 6379 and 9900 are not both free");
    }
    let clone = tempfile::tempdir().unwrap();
    let commands = std::path::Path::new(command_path("storeserver")).parent();
    std::fs::create_dir(clone.path().join("target")).unwrap();
    std::os::unix::fs::symlink(commands.unwrap(), clone.path().join("target/debug")).unwrap();
    let typed = |command: &str| {
        let wait = "\nuntil grep -qs 'Starting the server' target/1.log; do sleep 0.05; done";
        Some(command.to_owned() + if command.ends_with('&') { wait } else { "" })
    };
    let in_clone = |shell: &mut Command| {
        shell.current_dir(clone.path()).env_remove("RUST_LOG");
    };
    let page = include_str!("../../src/guide/redis.md");
    assert!(console::run_page(page, in_clone, typed, |line: &str| line.to_owned()) >= 3);
}

#[test]
fn redis_py_works_over_tls() {
    if let Some(mut script) = script("clients.py", "redis") {
        let certificates = Certificates::new();
        let node = start(&with(&[], &certificates.options("node")));
        let port = port_of(&node).to_string();
        succeed(script.args(["tls", &port, &certificates.path("")]), "");
    }
}

#[test]
fn redis_py_and_ioredis_log_in_over_tls_with_just_a_url() {
    let certificates = Certificates::new();
    let [users, ca] = ["users", "ca.pem"].map(|file| certificates.path(file));
    let hash = succeed(
        Command::new(command_path("storeserver")).arg("--hash-password"),
        "secret",
    );
    std::fs::write(&users, format!("shop write@2=shop:* password={hash}")).unwrap();
    let node = start(&with(
        &["--users", &users, "--redis-client-certs=optional"],
        &certificates.options("node"),
    ));
    let url = format!("rediss://shop:secret@127.0.0.1:{}/2", port_of(&node));
    if let Some(mut script) = script("clients.py", "redis") {
        succeed(
            script.args(["login", &format!("{url}?ssl_ca_certs={ca}")]),
            "",
        );
    }
    if let Some(mut script) = script("clients.js", "ioredis") {
        succeed(
            script.args(["login", &url]).env("NODE_EXTRA_CA_CERTS", ca),
            "",
        );
    }
}

#[test]
fn redis_py_works() {
    run("clients.py", "redis", "plain");
}

#[test]
fn redis_py_sends_transactions_on_several_keys() {
    run("clients.py", "redis", "batches");
}

#[test]
fn a_refused_watch_does_not_break_the_next_user_of_a_pool() {
    run("clients.py", "redis", "refused_watch");
}

#[test]
fn the_lock_of_redis_py_excludes_clients_of_other_nodes() {
    run("clients.py", "redis", "lock");
}

#[test]
fn a_script_that_redis_py_has_registered_runs_at_any_node() {
    run("clients.py", "redis", "scripts");
}

#[test]
fn redis_py_receives_messages_from_another_node_in_both_protocols() {
    run("clients.py", "redis", "pubsub");
}

#[test]
fn the_cache_of_django_works() {
    run("applications.py", "django", "django_cache");
    run("applications.py", "django", "django_cache_batches");
}

#[test]
fn django_shares_sessions_between_nodes() {
    run("applications.py", "django", "django_sessions");
}

#[test]
fn django_redis_works_and_leaves_database_0_alone() {
    run("applications.py", "django_redis", "django_redis");
    run("applications.py", "django_redis", "django_redis_batches");
}

#[test]
fn flask_shares_sessions_between_nodes() {
    run("applications.py", "flask_session", "flask_session");
}

#[test]
fn flask_serves_a_page_that_was_cached_at_another_node() {
    run("applications.py", "flask_caching", "flask_caching");
}

#[test]
fn flask_limiter_trips_at_its_limit() {
    run("applications.py", "flask_limiter", "flask_limiter");
}

#[test]
fn the_moving_window_of_limits_trips_at_its_limit() {
    run("applications.py", "limits", "limits_moving_window");
}

#[test]
fn the_token_bucket_of_throttled_trips_at_its_limit() {
    run("applications.py", "throttled", "throttled_token_bucket");
}

#[test]
fn pyrate_limiter_trips_at_its_limit() {
    run("applications.py", "pyrate_limiter", "pyrate_limiter");
}

#[test]
fn requests_cache_shares_responses_and_redirects_between_nodes() {
    run("applications.py", "requests_cache", "requests_cache");
}

#[test]
fn dogpile_caches_and_locks() {
    run("applications.py", "dogpile.cache", "dogpile");
    run("applications.py", "dogpile.cache", "dogpile_batches");
}

#[test]
fn aiocache_caches_and_locks() {
    run("applications.py", "aiocache", "aiocache");
    run("applications.py", "aiocache", "aiocache_batches");
}

#[test]
fn a_result_of_celery_reaches_a_caller_at_another_node() {
    run("applications.py", "celery", "celery");
}

#[test]
fn the_sliding_counters_of_limits_and_throttled_trip_at_their_limits() {
    run("applications.py", "limits", "limits_sliding_counter");
    run("applications.py", "throttled", "throttled_sliding_window");
}

#[test]
fn apscheduler_runs_a_job_that_was_added_at_another_node() {
    run("applications.py", "apscheduler", "apscheduler");
}

#[test]
fn cacheops_drops_the_queries_that_a_change_affects() {
    // The package itself cannot be imported before Django has its settings.
    run("applications.py", "django", "cacheops");
}

#[test]
fn fastapi_cache_clears_a_namespace() {
    run("applications.py", "fastapi_cache", "fastapi_cache");
}

#[test]
fn the_store_of_langchain_works() {
    run("applications.py", "langchain_community", "langchain");
}

#[test]
fn two_workers_of_arq_run_each_job_once() {
    run("applications.py", "arq", "arq");
}

#[test]
fn celery_retries_delays_and_recovers_jobs() {
    run("job_queues.py", "celery", "celery");
}

#[test]
fn rq_retries_delays_and_recovers_jobs() {
    run("job_queues.py", "rq", "rq");
}

#[test]
fn bullmq_retries_delays_orders_and_recovers_jobs() {
    run("job_queues.js", "bullmq", "bullmq");
}

#[test]
fn ioredis_and_node_redis_work() {
    run("clients.js", "ioredis", "plain");
}

#[test]
fn express_shares_sessions_between_nodes() {
    run("clients.js", "express-session", "connectRedis");
}

#[test]
fn rate_limit_redis_trips_at_its_limit() {
    run("clients.js", "rate-limit-redis", "rateLimitRedis");
}

#[test]
fn rate_limiter_flexible_trips_at_its_limit() {
    run("clients.js", "rate-limiter-flexible", "rateLimiterFlexible");
}

#[test]
fn the_throttler_of_nestjs_trips_at_its_limit() {
    run(
        "clients.js",
        "@nest-lab/throttler-storage-redis",
        "nestThrottler",
    );
}

#[test]
fn redlock_excludes_clients_of_other_nodes() {
    run("clients.js", "redlock", "redlock");
}

#[test]
fn redis_semaphore_admits_as_many_holders_as_its_limit() {
    run("clients.js", "redis-semaphore", "redisSemaphore");
}

#[test]
fn the_cache_handler_for_next_js_drops_only_the_pages_with_a_tag() {
    run(
        "clients.js",
        "@fortedigital/nextjs-cache-handler/redis-strings",
        "nextCacheHandler",
    );
}

#[test]
fn keyv_works() {
    run("clients.js", "@keyv/redis", "keyv");
    run("clients.js", "@keyv/redis", "keyvBatches");
}

#[test]
fn socket_io_reaches_the_sockets_of_another_server() {
    run("clients.js", "socket.io", "socketIo");
}
