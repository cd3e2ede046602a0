//! Tests what the slow log and `MONITOR` reveal to each user.

use crate::site::{Site, password};

#[test]
fn the_slow_log_shows_arguments_only_to_their_user_and_to_an_admin_who_may_read_everything() {
    let site =
        Site::new("shop write=*\nblog write@1=*\nwatcher monitor\nadmin admin\nops admin read@*=*");
    let node = site.start();
    let call = |user, command| site.redis(&node, Some(user)).call(command);
    call("admin", "CONFIG SET slowlog-log-slower-than 0");
    call("shop", "SET card 1234");
    assert_eq!(call("blog", "SLOWLOG GET"), "[]");
    for (users, words) in [
        (["shop", "ops"], "[\"SET, \"card, \"1234]"),
        (["watcher", "admin"], "[\"SET, \"(redacted), \"(redacted)]"),
    ] {
        for user in users {
            assert!(call(user, "SLOWLOG GET").contains(words), "{user}");
        }
    }
}

#[test]
fn a_monitor_cannot_outlive_the_rights_of_its_user() {
    let shop = format!("shop {}", password("secret"));
    let site = Site::new(&format!("{shop}\nops admin read@*=*"));
    let node = site.start();
    let mut monitor = site.redis(&node, Some("ops"));
    assert!(
        monitor.pipeline(&["MULTI", "AUTH shop secret", "MONITOR", "EXEC"])[3]
            .starts_with("-EXECABORT")
    );
    assert_eq!(monitor.call("MONITOR"), "+OK");
    assert!(
        monitor
            .call("AUTH shop secret")
            .contains("cannot change its user")
    );
    assert!(
        monitor
            .receive()
            .unwrap()
            .ends_with("\"AUTH\" \"(redacted)\" \"(redacted)\"")
    );
    site.change(&node, &format!("{shop}\nops admin"));
    assert!(monitor.try_call("PING").is_err());
}

#[test]
fn the_status_shows_denials_and_failed_logins_without_keys_or_passwords() {
    let site = Site::new(&format!("shop read=* {}", password("right")));
    let node = site.start();
    let mut client = site.redis(&node, Some("shop"));
    client.pipeline(&["SET secret 1"; 414]);
    client.call("AUTH shop secret");
    let status = site.status(&node).table();
    for words in [
        "denied set to \"shop\" 414 times",
        "denied a login 1 time: wrong password",
    ] {
        assert!(
            status.contains(words) && !status.contains("secret"),
            "{status}"
        );
    }
}
