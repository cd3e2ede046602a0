//! Tests passwords on the Redis port.

use std::fs;
use std::io::Write;
use std::time::{Duration, Instant};

use crate::resp::{encode, eval};
use crate::site::{Site, password};

#[test]
fn a_password_replaces_the_certificate_until_the_connection_is_reset() {
    let site = Site::new(&format!(
        "shop\ndefault {}\nblog {}",
        password("one"),
        password("two")
    ));
    let node = site.start();
    let mut client = site.redis(&node, Some("shop"));
    for (commands, user) in [
        (&["auth shop one"][..], "shop"),
        (&["multi", "auth one", "exec"], "default"),
        (&["hello 3 auth blog two"], "blog"),
        (&["reset"], "shop"),
    ] {
        client.pipeline(commands);
        assert!(
            client
                .call("client info")
                .contains(&format!(" user={user} ")),
            "{commands:?}"
        );
    }
    assert!(
        site.redis(&node, None)
            .pipeline(&["auth one", "reset", "ping"])[2]
            .starts_with("-NOAUTH")
    );
}

#[test]
fn failed_logins_are_slow_and_counted_while_the_right_password_gets_through() {
    let site = Site::new(&format!("shop {}", password("right")));
    let node = site.start();
    let began = Instant::now();
    let guesses = [
        "auth shop guess",
        "auth guess shop",
        "hello 3 auth shop guess",
    ];
    let mut guessers = [(); 10].map(|()| site.redis(&node, None));
    for guesser in &mut guessers {
        guesser
            .0
            .get_mut()
            .write_all(&guesses.map(encode).concat())
            .unwrap();
    }
    assert_eq!(site.redis(&node, None).call("auth shop right"), "+OK");
    for seconds in 1..=3 {
        for guesser in &mut guessers {
            assert!(guesser.receive().unwrap().starts_with("-WRONGPASS"));
            assert!(began.elapsed() >= Duration::from_secs(seconds));
        }
    }
    assert_eq!(site.metric(&node, "failed_logins_total"), 30);
    node.wait_for("wrong password for the user \"shop\"");
    node.wait_for("there is no such user");
    assert!(!node.says("guess"));
}

#[test]
fn a_client_needs_a_certificate_unless_the_option_lets_a_password_suffice() {
    let site = Site::new("");
    let file = site.certificates.path("password");
    fs::write(&file, "secret").unwrap();
    let strict = site.start_with(&["--bootstrap", "--redis-password-file", &file]);
    assert!(site.redis(&strict, None).try_call("auth secret").is_err());
    strict.wait_for("the Redis password does not protect the Thrift port");
    let lenient = site.start_with(&[
        "--bootstrap",
        "--redis-password-file",
        &file,
        "--redis-client-certs=optional",
    ]);
    for certificate in [None, Some("client")] {
        let replies = site
            .redis(&lenient, certificate)
            .pipeline(&["ping", "auth secret", "ping"]);
        assert_eq!(
            replies,
            ["-NOAUTH Authentication required.", "+OK", "+PONG"]
        );
    }
}

#[test]
fn a_password_that_was_saved_on_windows_is_the_one_that_was_typed() {
    let saved = "\u{feff}secret\r\n";
    let site = Site::new(&format!("default {}", password(saved)));
    assert_eq!(site.redis(&site.start(), None).call("auth secret"), "+OK");
    let file = site.certificates.path("password");
    fs::write(&file, saved).unwrap();
    let node = site.start_with(&["--bootstrap", "--redis-password-file", &file]);
    let logins = ["auth secret", "auth \u{feff}secret"];
    assert_eq!(
        site.redis(&node, Some("client")).pipeline(&logins),
        ["+OK"; 2]
    );
}

#[test]
fn a_file_of_a4b07b1_keeps_its_passwords_and_rights() {
    check_released_file(include_str!("../data/released/a4b07b1.users"));
}

#[test]
fn a_file_of_e285748_keeps_its_passwords_and_rights() {
    // The file names its nodes, so it must name this one too.
    check_released_file(concat!(
        "node node\n",
        include_str!("../data/released/e285748.users")
    ));
}

fn check_released_file(users: &str) {
    let site = Site::new(users);
    let node = site.start();
    let mut blog = site.redis(&node, None);
    assert_eq!(blog.call("auth blog example-password"), "+OK");
    assert!(blog.call("set k v").starts_with("-NOPERM"));
    assert_eq!(blog.pipeline(&["select 1", "set k v"]), ["+OK"; 2]);
    let mut shop = site.redis(&node, Some("shop"));
    let allowed = ["set shop:k v", "get config:k", "publish news.a m"];
    assert_eq!(shop.pipeline(&allowed), ["+OK", "$-1", ":0"]);
    assert!(shop.call("set config:k v").starts_with("-NOPERM"));
    assert!(site.get(&node, Some("board"), "/metrics").contains(" 200 "));
    assert_eq!(site.redis(&node, Some("ops")).call("flushall"), "+OK");
}

#[test]
fn the_leader_of_the_log_runs_a_script_with_the_rights_that_its_user_has_at_another_node() {
    let site = Site::new("shop write=a:*\n");
    let leader = site.start_with(&["--one-log", "--bootstrap"]);
    let origin = site.start_with(&["--one-log", "--host", leader.at(), "--users", &site.users]);
    let nodes = [leader, origin];
    site.settle(&nodes);
    let mut shop = site.redis(&nodes[1], Some("shop"));
    let set = |key| eval(&format!("return redis.call('set', '{key}', 1)"), "0");
    assert_eq!(shop.call(&set("a:1")), "+OK");
    assert!(shop.call(&set("b:1")).starts_with("-NOPERM"));
    assert!(shop.pipeline(&["MULTI", &set("b:2"), "EXEC"])[2].contains("NOPERM"));
    assert_eq!(site.redis(&nodes[0], Some("node")).call("DBSIZE"), ":1");
}
