//! Tests that small mistakes in options and environment variables are either tolerated or explained.

use crate::common::namespace::Namespace;
use crate::common::network::free_high_port;
use crate::common::{NodeProcess, ended, run, skip};
use crate::shell::Shell;

#[test]
fn an_empty_variable_is_unset_and_a_wrong_one_is_named() {
    let shell = Shell::new();
    let no_store = NodeProcess::start_bootstrap("location");
    shell.run(
        0,
        "THRIFTY_TLS_CERT= THRIFTY_TLS_KEY= THRIFTY_TLS_CA= storelist",
    );
    shell.run(0, "THRIFTY_PEER= storeload --check");
    shell.says(
        2,
        "THRIFTY_TLS_CERT=no.pem storelist --tls-key k --tls-ca c",
        "from THRIFTY_TLS_CERT",
    );
    for (status, peer) in [(2, "a:b"), (3, no_store.at())] {
        shell.says(
            status,
            &format!("THRIFTY_PEER={peer} storelist"),
            "from THRIFTY_PEER",
        );
        let (_, typed) = shell.run(status, &format!("storelist -h {peer}"));
        assert!(!typed.contains("THRIFTY"), "{typed}");
    }
}

#[test]
fn peers_may_have_spaces_between_them_but_a_prefix_never_becomes_one() {
    let shell = Shell::new();
    shell.run(0, "storeload --check -h 'one, two:9901'");
    shell.run(0, "storeload --check -h one, $THRIFTY_PEER /dev/null");
    shell.says(2, "storelist -h $THRIFTY_PEER, tmp", "in quotes");
    shell.says(2, "storelist -h", "use --help");
}

#[test]
fn a_node_does_not_start_with_the_promise_to_serve_without_a_majority() {
    Shell::new().says(2, "storeserver --on-split continue", "remove this option");
}

#[test]
fn a_misplaced_word_gets_a_tip() {
    let shell = Shell::new();
    shell.says(2, "storeget -p 9901 a", "as in -h localhost:9901");
    shell.says(2, "storeserver localhost:9900", "put -h before");
    shell.says(2, "storeserver 9901", "--port 9901");
    shell.says(2, "storework -I{} job -- true", "leave this option out");
    assert!(
        !shell
            .run(2, "storework --retires 2 job -- true")
            .1
            .contains("go after --")
    );
    shell.says(2, "storework job gzip", "put -- before");
    shell.says(2, "storework job gzip -t", "go after --");
    shell.says(2, "storeput a hello world", "quote an argument");
}

#[test]
fn a_command_that_calls_another_port_of_a_node_is_told_so() {
    let [redis, http] = [(); 2].map(|()| format!("127.0.0.1:{}", free_high_port()));
    let _node = NodeProcess::start(
        "storeserver",
        &["--bootstrap", "--redis", &redis, "--http", &http],
    );
    for (peer, words) in [
        (redis, "this is a Redis port"),
        (http, "this is an HTTP port"),
    ] {
        let (_, errors) = ended(&run("storeget", &["-h", &peer, "a"]));
        assert!(errors.contains(words), "{errors}");
    }
}

#[test]
fn a_node_on_loopback_and_a_node_on_another_host_do_not_join_one_cluster() {
    let (near, far) = match (Namespace::new("near"), Namespace::new("far")) {
        (Ok(near), Ok(far)) => (near, far),
        (Err(why), _) | (_, Err(why)) => return skip(why),
    };
    near.ip_batch(&[format!(
        "link add wire type veth peer name wire netns {}",
        far.name()
    )])
    .unwrap();
    for (host, number) in [(&near, 10), (&far, 11)] {
        host.ip_batch(&[
            format!("address add 192.0.2.{number}/24 dev wire"),
            "link set wire up".into(),
        ])
        .unwrap();
    }
    let start = |host: &Namespace, arguments: &str| {
        let mut command = host.command("storeserver");
        command.args(arguments.split_whitespace());
        NodeProcess::spawn_command(command, arguments.into())
    };
    let mut first = start(
        &near,
        "--bind 0.0.0.0 --advertise 192.0.2.10 --trust 192.0.2.11",
    );
    first.wait_until_it_serves();
    assert!(first.says("TLS is not enabled: every host in 192.0.2.11/32 can"));

    let mut local = start(&near, "");
    local.wait_until_it_serves();
    first.wait_for("added 127.0.0.1:9901");
    let mut refused = start(&far, "-h 192.0.2.10");
    refused.wait_for("advertises 127.0.0.1:9901, a loopback address");
    assert_eq!(refused.wait().code(), Some(3));
    assert!(local.interrupt().success());

    let _remote = start(&far, "-h 192.0.2.10");
    first.wait_for("added 192.0.2.11:9900");
    let mut refused = start(&near, "");
    refused.wait_for("add --advertise with an address of this host, such as 192.0.2.10");
    assert_eq!(refused.wait().code(), Some(2));
    start(&near, "--advertise 192.0.2.10").wait_until_it_serves();
}

#[test]
fn the_first_commands_on_a_host_say_what_is_missing() {
    let host = match Namespace::new("first") {
        Ok(host) => host,
        Err(why) => return skip(why),
    };
    // The host's name does not resolve to this address.
    host.ip(&["address", "add", "192.0.2.10/32", "dev", "lo"])
        .unwrap();
    let mut node = NodeProcess::spawn_command(host.command("location"), "location".into());
    node.wait_until_it_serves();
    assert!(node.says("--advertise 192.0.2.10"));
    for (peer, words) in [
        ("", "start `storeserver`"),
        ("localhost", "must run `storeserver`"),
        ("192.0.2.10", "restart it with --advertise"),
        ("127.0.1.1", "try -h localhost"),
    ] {
        let output = host
            .command("storeput")
            .args(["a", "apple"])
            .env("THRIFTY_PEER", peer)
            .output();
        let (status, errors) = ended(&output.unwrap());
        assert!(status == Some(3) && errors.contains(words), "{errors}");
    }
}

#[test]
fn a_wrong_time_to_live_gets_an_example() {
    let shell = Shell::new();
    for (time, words) in [
        ("10", "as in 10s"),
        ("1y", "365d"),
        ("soon", "such as 90s"),
        ("-1s", "is negative"),
    ] {
        shell.says(2, &format!("storeput --ttl={time} a 1"), words);
    }
}

#[test]
fn every_size_takes_a_unit_and_a_wrong_size_is_explained() {
    let shell = Shell::new();
    for (line, words) in [
        ("storeserver --max-memory 0 --evict-db 1", "need a limit"),
        ("storeserver --max-memory 2gigs", "such as 512mb"),
        ("storeserver --max-key 1Mi", "but is 1048576"),
        ("location --max-message-size 1m", "but is 1000000"),
        ("storebench --value-size 2GiB", "but is 2147483648"),
        (
            "storeserver -p 0 --max-value 2kb --max-work-memory 64m",
            "while --max-value is 2048",
        ),
    ] {
        shell.says(2, line, words);
    }
}

#[test]
fn a_certificate_of_version_1_is_named_as_the_cause() {
    let shell = Shell::new();
    shell.write("key", rcgen::KeyPair::generate().unwrap().serialize_pem());
    shell.write("old", include_bytes!("../data/version_1.crt"));
    let line = "storelist --tls-cert old --tls-key key --tls-ca old";
    shell.says(2, line, "old cannot be used: it uses X.509 version 1");
}

#[test]
fn the_script_of_a_network_runs_beside_another_one() {
    let host = match Namespace::new("networks") {
        Ok(host) => host,
        Err(why) => return skip(why),
    };
    let twice = r#"
        unset THRIFTY_PEER
        export TMPDIR=. PROGRAMS="${PATH%%:*}"
        trap 'kill $ids; wait' EXIT
        for output in one two; do
            timeout 60 "$1/examples/network.sh" 1 >$output &
            ids="$ids $!"
            until grep -qs ctrl-C $output; do kill -0 $!; sleep 0.1; done
        done
        storedel -h 127.0.0.1:9900 A
        storeget -h 127.0.0.1:9901 A
        cat two"#;
    let (shell, root) = (Shell::new(), env!("CARGO_MANIFEST_DIR"));
    shell.write("twice", twice);
    let (printed, _) = shell.run(
        0,
        &format!("ip netns exec {} sh -e twice '{root}'", host.name()),
    );
    assert!(
        printed.contains("127.0.0.1:9901 has its status page at http://127.0.0.1:9981/"),
        "{printed}"
    );
}
