//! Tests that `storeload` copies a real Redis server, and that `storedump` brings the keys back.

use std::io::{self, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread;

use crate::common::certificates::Certificates;
use crate::common::network::free_high_port;
use crate::common::{NodeProcess, command_path, console, ended, skip};
use crate::reference::{Reference, program};
use crate::resp::{Resp, encode, eval};
use crate::{connect, connect_to, is_installed, port_of, start};

/// A Redis server, a store of one node, and a shell in the server's directory.
struct Move {
    server: Reference,
    node: NodeProcess,
}

impl Move {
    fn new(options: &str) -> Option<Move> {
        if !is_installed("redis-cli", Command::new("redis-cli").arg("--version")) {
            return None;
        }
        Some(Move {
            server: Reference::start(options)?,
            node: start(&[]),
        })
    }

    /// Sends commands, separated by commas, to Redis. Returns the last reply.
    #[track_caller]
    fn redis(&self, commands: &str) -> String {
        let commands = Vec::from_iter(commands.split(", "));
        let mut replies = connect_to(self.server.port).unwrap().pipeline(&commands);
        assert!(
            !replies.iter().any(|reply| reply.starts_with('-')),
            "{replies:?}"
        );
        replies.pop().unwrap()
    }

    fn prepare(&self, shell: &mut Command) {
        let commands = Path::new(command_path("storeload")).parent().unwrap();
        let path = format!("{}:{}", commands.display(), std::env::var("PATH").unwrap());
        shell
            .env("PATH", path)
            .env("THRIFTY_PEER", self.node.at())
            .env("AT", format!("127.0.0.1:{}", self.server.port))
            .env_remove("RUST_LOG")
            .current_dir(&self.server.directory);
    }

    /// Runs a line in which `$AT` is the address of Redis. Checks its status and a part of its output, and returns all.
    #[track_caller]
    fn says(&self, status: i32, line: &str, words: &str) -> String {
        let mut shell = Command::new("sh");
        self.prepare(shell.args(["-ec", &format!("exec >&2; {line}")]));
        let (code, output) = ended(&shell.output().unwrap());
        assert_eq!(code, Some(status), "{line}: {output}");
        assert!(output.contains(words), "{line}: {output}");
        assert!(!output.contains("secret"), "{line}: {output}");
        output
    }
}

const LOAD: &str = "storeload redis://$AT";
const BACK: &str = "storedump --format redis | redis-cli -u redis://$AT --pipe";
const BACK_IN_SCRIPTS: &str = "storedump --format redis-eval | redis-cli -u redis://$AT --pipe";

#[test]
fn all_types_databases_and_expiries_survive_the_way_there_and_back() {
    let Some(mut scene) = Move::new("--enable-debug-command yes") else {
        return;
    };
    // The last string has the bytes of a stored list.
    let fill = r"local b = '\0\255\r\n'
        for i = 1,1500 do redis.call('set',b..i,b) end
        for i = 1,10001 do redis.call('rpush','list',i % 7) end
        redis.call('hset','hash',b,b,'','') redis.call('sadd','set',b,'') redis.call('set','','')
        redis.call('zadd','zset','inf',b,'-inf','a',0.1,'b',1e300,'c',1e-300,'d')
        redis.call('set','fake',
            '\153\156\42\122\121\122\15\242\248\208\149\58\136\62\192\21\4\1\28\0\0\0\1\2\1\2ab')";
    scene.redis(&eval(fill, "0"));
    scene.redis("pexpire hash 9000000, pfadd visitors a, select 15, set hash other px 9000000");
    let digest = scene.redis("debug digest");

    scene.says(0, "storeload --check redis://$AT", "can copy 1508 keys");
    scene.says(0, "storeload redis://$AT?db=15", "copied 1 key\n");
    assert_eq!(connect(&scene.node).call("dbsize"), ":0");
    scene.says(0, LOAD, "copied 1508 keys");
    let replies = connect(&scene.node).pipeline(&["type fake", "zscore zset a", "llen list"]);
    assert_eq!(replies, ["+string", "\"-inf", ":10001"]);

    let first = std::mem::replace(&mut scene.node, start(&[]));
    scene.says(
        0,
        &format!("storeload redis://127.0.0.1:{}", port_of(&first)),
        "copied 1508 keys",
    );

    scene.redis("acl setuser writer on nopass ~* +@write +select +ping +echo");
    let without_scripts = &BACK.replace("$AT", "writer:any@$AT");
    for line in [without_scripts, BACK_IN_SCRIPTS] {
        scene.redis("flushall, rpush list old, set hash old, sadd set old, expire set 1000");
        scene.says(0, line, "errors: 0");
        assert_eq!(scene.redis("debug digest"), digest);
        for command in ["ttl hash", "select 15, ttl hash"] {
            let ttl: u32 = scene.redis(command)[1..].parse().unwrap();
            assert!(ttl.abs_diff(9000) < 300, "{ttl}");
        }
    }
}

#[test]
fn streams_keep_their_groups_and_pending_entries_on_the_way_there_and_back() {
    let Some(mut scene) = Move::new("") else {
        return;
    };
    let fill = r"for i = 1,700 do redis.call('xadd','s',i,'\0\255',i,'','') end";
    let prepare = format!(
        "{}, xgroup create s g 0, xgroup create s late $, xgroup createconsumer s late idle, \
         xreadgroup group g a count 5 streams s >, xreadgroup group g bb count 300 streams s >, xack s g 7, \
         xclaim s g a 0 9 retrycount 4, xdel s 2, xdel s 10, xtrim s minid 4, xdel s 700, \
         xadd trimmed 1 a b, xadd trimmed 2 a b, xgroup create trimmed g 0, xreadgroup group g a streams trimmed >, \
         xtrim trimmed maxlen 0, xadd empty maxlen 0 5-5 a b, xadd gap 1 a b, xadd gap 2 a b, xadd gap 3 a b, \
         xgroup create gap g 0, xreadgroup group g a streams gap >, xdel gap 2, xsetid gap 3 entriesadded 2 maxdeletedid 0-1, \
         xgroup create new g $ mkstream",
        eval(fill, "0")
    );
    scene.redis(&format!("{prepare}, select 3, {prepare}"));
    let describe = |mut client: Resp<TcpStream>| {
        let keys = ["s", "trimmed", "empty", "gap", "new"]
            .map(|key| format!("xinfo stream {key} full count 0"));
        let replies = client
            .pipeline(&[&keys[..], &["select 3".into()], &keys].concat())
            .join(", ");
        // The way back cannot set the dates of consumers, and Redis 7.0 has only one of them.
        let (mut kept, mut parts) = (Vec::new(), replies.split(", "));
        while let Some(part) = parts.next() {
            if part.starts_with("\"radix") || part.ends_with("-time") {
                parts.next();
            } else {
                kept.push(part);
            }
        }
        kept.join(", ")
    };
    let expected = describe(connect_to(scene.server.port).unwrap());
    scene.says(0, LOAD, "copied 10 keys");
    let first = std::mem::replace(&mut scene.node, start(&[]));
    scene.says(
        0,
        &format!("storeload redis://127.0.0.1:{}", port_of(&first)),
        "copied 10 keys",
    );
    assert_eq!(describe(connect(&scene.node)), expected);
    for line in [BACK, BACK_IN_SCRIPTS] {
        scene.redis("flushall, xadd s * old 1");
        scene.says(0, line, "errors: 0");
        assert_eq!(describe(connect_to(scene.server.port).unwrap()), expected);
    }
}

#[test]
fn a_hyperloglog_keeps_the_count_of_redis_while_it_moves_and_grows() {
    let Some(scene) = Move::new("") else { return };
    let mut store = connect(&scene.node);
    for size in [1, 30, 300, 600, 3_000, 40_000] {
        let elements = |side| {
            Vec::from_iter((0..size).map(|number| format!("{side}{size}/{number}"))).join(" ")
        };
        let (there, here) = (elements("a"), elements("a-longer-element"));
        scene.redis(&format!("pfadd moved {there}, pfcount moved"));
        scene.says(0, LOAD, "copied");
        store.call(&format!("pfadd moved {here}"));
        scene.says(0, BACK, "errors: 0");
        let expected = scene.redis(&format!("pfadd control {there} {here}, pfcount control"));
        assert_eq!(store.call("pfcount moved"), expected);
        assert_eq!(scene.redis("pfcount moved"), expected);
    }
}

#[test]
fn a_dump_that_fails_makes_redis_cli_fail() {
    let Some(mut scene) = Move::new("") else {
        return;
    };
    for line in [BACK, BACK_IN_SCRIPTS] {
        scene.node = start(&[]);
        scene.says(0, line, "errors: 0");
        scene.says(0, "storeput @db-k7q2x9vw4m/16/a 1; storeput b 2", "");
        scene.says(1, line, "left out the key @db-k7q2x9vw4m/16/a");
        assert_eq!(scene.redis("getdel b"), "\"2");
        scene.node.kill();
        scene.says(1, line, "nothing listens");
    }
}

#[test]
fn keys_that_cannot_be_copied_are_named_and_the_others_are_copied() {
    let Some(scene) = Move::new("--databases 20") else {
        return;
    };
    scene.redis("set good 1, setrange large 16777216 x, set @db-k7q2x9vw4m/1/a 1");
    scene.redis(&format!(
        "set {} 1, select 16, set far 1",
        "k".repeat(65_532)
    ));
    let lists = "local s = string.rep('x',2^20) for i = 1,274 do redis.call('rpush',i > 17 and 'huge' or 'long',s) end";
    scene.redis(&eval(lists, "0"));
    let mut expected = vec![
        "database 0, key \"large\": the value is too large",
        "\"huge\": the value is too large",
        "1/a\": the store reserves",
        "kk…\": the key is longer",
        "database 16, key \"far\"",
    ];
    if scene.redis("command info hexpire").contains("hexpire") {
        scene.redis("hset fields a 1 b 2, hexpire fields 1000 fields 1 b");
        expected.push("\"fields\": the hash has fields that expire");
    } else {
        skip(format!("{} has no hash fields that expire", program()));
    }
    let summary = format!(" 2 keys; cannot copy {} keys\n", expected.len());
    for (status, option, stored) in [(2, "--check", ":0"), (2, "", ":2"), (0, "--skip-bad", ":2")] {
        let output = scene.says(status, &format!("{LOAD} {option}"), &summary);
        assert!(
            expected.iter().all(|line| output.contains(line)),
            "{output}"
        );
        assert_eq!(connect(&scene.node).call("dbsize"), stored);
    }
}

#[test]
fn keys_beyond_the_limits_of_a_node_can_be_skipped() {
    let Some(mut scene) = Move::new("") else {
        return;
    };
    scene.node = start(&["--max-value=1000"]);
    let fill = "for i = 1,3000 do redis.call('setrange',i,i % 100 == 0 and 1000 or 0,'x') end";
    scene.redis(&eval(fill, "0"));
    scene.says(4, LOAD, "stopped early");
    let summary = "copied 2970 keys; cannot copy 30 keys";
    let output = scene.says(0, &format!("{LOAD} --skip-bad"), summary);
    assert_eq!(output.matches("00\": ").count(), 30, "{output}");
    assert_eq!(connect(&scene.node).call("dbsize"), ":2970");
}

#[test]
fn a_user_who_may_only_read_copies_what_it_may_and_no_password_is_shown() {
    let Some(scene) = Move::new("") else { return };
    scene.redis(
        "hset a f 1, set b 2, select 3, set a 3, acl setuser all on >secret ~* +@read +select -memory, \
         acl setuser some on >secret ~a +@read +info, acl setuser bare on >secret ~* +@read, \
         config set requirepass secret",
    );
    scene.says(7, LOAD, "REDISCLI_AUTH");
    scene.says(7, "storeload redis://all:secret2@$AT", "WRONGPASS");
    for line in [
        "storeload redis://secret@$AT",
        "REDISCLI_AUTH=secret storeload redis://all@$AT",
        "echo secret >f; REDISCLI_AUTH=other storeload redis://$AT --source-user all --source-password-file f",
    ] {
        scene.says(0, line, "copied 3 keys");
    }
    let output = scene.says(
        2,
        "storeload redis://some:secret@$AT",
        "copied 1 key; cannot copy 2 keys",
    );
    assert!(
        output.contains("\"b\": NOPERM") && output.contains("database 3, with 1 key: NOPERM"),
        "{output}"
    );
    scene.says(2, "storeload redis://bare:secret@$AT", "such as /0");
    scene.says(0, "storeload redis://bare:secret@$AT/0", "copied 2 keys");
    scene.says(2, "storeload redis://:secret@$AT --trim", "with a URL");
    scene.says(2, "storeload -h redis://:secret@$AT", "not a URL");
    scene.says(2, "storeload copy redis://:secret@$AT", "unexpected");
    scene.says(2, "storedump redis://:secret@$AT", "--format redis-eval");
}

#[test]
fn a_server_with_tls_is_copied_only_if_its_certificate_is_trusted() {
    let (certificates, port) = (Certificates::new(), free_high_port());
    let files = certificates.path("");
    let Some(scene) = Move::new(&format!(
        "--bind 127.0.0.1 127.0.0.2 --tls-port {port} --tls-protocols TLSv1.2 --tls-cert-file {files}node.pem \
         --tls-key-file {files}node.key --tls-ca-cert-file {files}ca.pem"
    )) else {
        return;
    };
    scene.redis("set a 1");
    let me = "--source-cert client.pem --source-key client.key";
    for (status, system, host, options, words) in [
        (0, "ca.pem", 1, me, "copied 1 key"),
        (3, "ca.pem", 1, "", "--source-cert"),
        (3, "client.pem", 1, me, "--source-ca"),
        (
            0,
            "client.pem",
            1,
            &format!("{me} --source-ca ca.pem"),
            "copied 1 key",
        ),
        (
            3,
            "ca.pem",
            2,
            &format!("{me} --source-ca ca.pem"),
            "--source-any-name",
        ),
        (
            0,
            "ca.pem",
            2,
            &format!("{me} --source-ca ca.pem --source-any-name"),
            "copied 1 key",
        ),
    ] {
        let line = format!(
            "cd {files}; SSL_CERT_FILE={system} storeload rediss://127.0.0.{host}:{port} {options}"
        );
        scene.says(status, &line, words);
    }
    scene.says(
        3,
        &format!("storeload redis://127.0.0.1:{port}"),
        "rediss://",
    );
}

#[test]
fn a_server_that_may_lack_keys_is_refused() {
    for (options, words) in [
        (
            "--cluster-enabled yes --rename-command info hidden --cluster-port",
            "is in cluster mode",
        ),
        ("--replicaof 127.0.0.1", "not in sync"),
    ] {
        if let Some(scene) = Move::new(&format!("{options} {}", free_high_port())) {
            scene.says(2, LOAD, words);
        }
    }
}

#[test]
fn a_replica_that_has_never_synced_is_refused_even_if_it_hides_its_state() {
    let Some(scene) = Move::new(&format!("--replicaof 127.0.0.1 {}", free_high_port())) else {
        return;
    };
    for right in ["+role", "-role"] {
        scene.redis(&format!(
            "acl setuser me on >secret ~* +@read +select {right}"
        ));
        scene.says(2, "storeload redis://me:secret@$AT", "not in sync");
    }
}

#[test]
fn the_certificates_of_plain_openssl_are_accepted_but_only_from_the_given_issuer() {
    let Some(scene) = Move::new("") else { return };
    scene.redis("set a 1");
    let script = "key='-nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256'
        for name in ca twin; do openssl req -x509 $key -subj /CN=ca -keyout $name.key -out $name.crt; done
        openssl req -x509 $key -subj /CN=localhost -CA ca.crt -CAkey ca.key -keyout sub.key -out sub.crt
        openssl req -x509 $key -subj /CN=bound -addext 'nameConstraints=permitted;DNS:a.test' \
            -keyout bound.key -out bound.crt
        openssl req -x509 $key -subj /CN=localhost -addext basicConstraints=CA:FALSE -CA bound.crt -CAkey bound.key \
            -keyout outside.key -out outside.crt
        openssl req -new -nodes -newkey rsa:2048 -subj /CN=localhost -keyout plain.key -out request
        openssl x509 -req -in request -CA ca.crt -CAkey ca.key -out plain.crt
        openssl x509 -req -in request -CA ca.crt -CAkey ca.key -days -1 -out old.crt; cp plain.key old.key";
    scene.says(0, script, "");
    let port = free_high_port();
    for protocol in ["TLSv1.2", "TLSv1.3"] {
        for (server, host, ca, status, words) in [
            ("ca", "127.0.0.1", "ca.crt", 0, "copied 1 key"),
            (
                "ca",
                "localhost",
                "twin.crt --source-any-name",
                3,
                "must hold the CA",
            ),
            ("sub", "localhost", "ca.crt", 0, "copied 1 key"),
            ("plain", "localhost", "ca.crt", 0, "copied 1 key"),
            ("plain", "localhost", "plain.crt", 0, "copied 1 key"),
            ("plain", "127.0.0.1", "ca.crt", 3, "--source-any-name"),
            (
                "plain",
                "127.0.0.1",
                "ca.crt --source-any-name",
                0,
                "copied 1 key",
            ),
            ("plain", "localhost", "twin.crt", 3, "must hold the CA"),
            ("outside", "localhost", "bound.crt", 3, "must hold the CA"),
            ("old", "localhost", "ca.crt", 3, "renew"),
        ] {
            scene.redis(&format!(
                "config set tls-cert-file {server}.crt tls-key-file {server}.key tls-ca-cert-file ca.crt \
                 tls-protocols {protocol} tls-port {port}"
            ));
            let me = "--source-cert plain.crt --source-key plain.key";
            scene.says(
                status,
                &format!("storeload rediss://{host}:{port} {me} --source-ca {ca}"),
                words,
            );
        }
    }
}

#[test]
fn the_keys_of_a_database_that_the_server_lacks_land_in_no_other() {
    let Some(scene) = Move::new("--databases 2") else {
        return;
    };
    let mut store = connect(&scene.node);
    for database in 0..3 {
        store.call(&format!("select {database}"));
        store.pipeline(&Vec::from_iter(
            (0..20).map(|key| format!("set {key} {database}")),
        ));
        store.call(&format!("rpush list{database}{}", " x".repeat(10_000)));
    }
    for line in [BACK, BACK_IN_SCRIPTS] {
        scene.redis("flushall");
        scene.says(1, line, "DB index is out of range");
        for database in 0..2 {
            let ask = |command: &str| scene.redis(&format!("select {database}, {command}"));
            assert!((0..20).all(|key| ask(&format!("get {key}")) == format!("\"{database}")));
            assert_eq!(
                [ask("dbsize"), ask(&format!("llen list{database}"))],
                [":21", ":10000"]
            );
        }
    }
    let other = start(&[]);
    scene.says(
        0,
        &format!("AT=127.0.0.1:{}; {BACK_IN_SCRIPTS}", port_of(&other)),
        "errors: 0",
    );
    assert_eq!(
        connect(&other).pipeline(&["select 2", "llen list2"])[1],
        ":10000"
    );
}

/// Returns a line that loads through a proxy. Its connections go to these ports in turn, and each is dropped when
/// `passes` returns false for a command.
fn load_through_proxy(
    ports: Vec<u16>,
    mut passes: impl FnMut(&str) -> bool + Send + 'static,
) -> String {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("storeload redis://{}", proxy.local_addr().unwrap());
    thread::spawn(move || -> io::Result<()> {
        for port in ports {
            let (mut client, mut server) =
                (proxy.accept()?.0, TcpStream::connect(("127.0.0.1", port))?);
            let (mut requests, mut replies) = (Resp::new(client.try_clone()?), server.try_clone()?);
            thread::spawn(move || {
                let _ = io::copy(&mut replies, &mut client);
                client.shutdown(Shutdown::Both)
            });
            loop {
                let command = requests.receive()?.replace(['[', ']', '"', ','], "");
                if !passes(&command) {
                    break;
                }
                server.write_all(&encode(&command))?;
            }
            server.shutdown(Shutdown::Both)?;
        }
        Ok(())
    });
    line
}

#[test]
fn keys_may_change_at_every_step() {
    let Some(scene) = Move::new("") else { return };
    for step in ["TYPE", "STRLEN", "GET"] {
        scene.redis("mset gone 1 changed 2");
        let (port, mut changes) = (
            scene.server.port,
            Some(["del gone changed", "sadd changed a"]),
        );
        let line = load_through_proxy(vec![port], move |command| {
            if let Some(changes) = changes.take_if(|_| command.starts_with(step)) {
                connect_to(port).unwrap().pipeline(&changes);
            }
            true
        });
        scene.says(0, &line, "copied 1 key\n");
        assert_eq!(connect(&scene.node).call("spop changed"), "\"a");
    }
}

#[test]
fn a_copy_goes_on_after_a_dropped_connection_but_only_with_the_same_server() {
    for options in ["", "--rename-command info hidden"] {
        let (Some(scene), Some(other)) = (Move::new(options), Move::new(options)) else {
            return;
        };
        let fill = eval("for i = 1,1500 do redis.call('set',i,i) end", "0");
        for server in [&scene, &other] {
            server.redis(&format!("{fill}, select 2, {fill}"));
        }
        let (port, mut steps) = (
            scene.server.port,
            "TYPE,GET,PTTL,SELECT 2,SCAN,STRLEN,GET,HELLO"
                .split(',')
                .peekable(),
        );
        let line = load_through_proxy(vec![port; 9], move |command| {
            steps.next_if(|step| command.starts_with(step)).is_none()
        });
        scene.says(0, &line, "copied 3000 keys");
        assert_eq!(
            connect(&scene.node).pipeline(&["dbsize", "select 2", "dbsize"]),
            [":1500", "+OK", ":1500"]
        );
        let mut has_scanned = false;
        let to_first_scan = move |command: &str| {
            !command.starts_with("SCAN") || std::mem::replace(&mut has_scanned, true)
        };
        scene.says(
            4,
            &load_through_proxy(vec![port, other.server.port], to_first_scan),
            "stopped early",
        );
        for (next, words) in [(other.server.port, "restarted"), (port, "stopped early")] {
            let ports = [vec![port], vec![next; 9]].concat();
            scene.says(
                4,
                &load_through_proxy(ports, |command| !command.starts_with("GET")),
                words,
            );
        }
    }
}

#[test]
fn a_server_that_stays_away_ends_the_copy() {
    long_test!();
    let Some(scene) = Move::new("") else { return };
    let line = load_through_proxy(vec![scene.server.port], |command| {
        !command.starts_with("SCAN")
    });
    scene.says(4, &line, "stopped early");
}

#[test]
fn the_files_of_redis_are_recognized_and_the_advice_loads_them() {
    let Some(scene) = Move::new("--appendonly yes --appendfsync always") else {
        return;
    };
    scene.redis("set a 1, save, set b 2");
    scene.says(2, "gzip <dump.rdb | storeload", "(RDB)");
    for file in ["*.manifest", "*.base.rdb", "*.incr.aof", ".."] {
        scene.says(2, &format!("storeload appendonlydir/{file}"), "(AOF)");
    }
    for (file, copied) in [
        ("dump.rdb", "copied 1 key"),
        ("appendonlydir", "copied 2 keys"),
    ] {
        let advice = scene.says(2, &format!("storeload {file}"), "into an empty directory");
        let port = free_high_port();
        let advice = advice
            .replace("6390", &port.to_string())
            .replace("redis-server", &program());
        let parts = Vec::from_iter(advice.split('`'));
        let (server, load) = (parts[1], parts[3]);
        let line = format!(
            "mkdir {port}; cp -r {file} {port}; cd {port}; timeout 60 {server} >log & trap 'kill $!' EXIT; \
             until grep -qs 'Ready to accept' log; do kill -0 $!; sleep 0.05; done; {load}"
        );
        scene.says(0, &line, copied);
    }
}

#[test]
fn the_guide_leads_from_redis_to_the_store_and_back() {
    let Some(scene) = Move::new("") else { return };
    scene.redis("set a 1, hset b f 2, setrange video 16777216 x");
    let (redis, store) = (format!("127.0.0.1:{}", scene.server.port), scene.node.at());
    let typed = |command: &str| {
        Some(
            command
                .replace("old:6379", &redis)
                .replace("new:9900", store),
        )
    };
    let page = include_str!("../../src/guide/applications.md");
    assert_eq!(
        console::run_page(page, |shell| scene.prepare(shell), typed, str::to_owned),
        3
    );
}
