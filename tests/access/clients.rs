//! Tests what restricted users see through the commands and the clients.

use std::fs;

use thrifty_p2p::client::RingClient;
use thrifty_p2p::diststore::{Cursor, KeyRange, StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::rpc::dialer::Timeouts;

use crate::site::Site;

#[test]
fn the_commands_work_within_a_prefix_and_exit_with_status_7_outside_it() {
    let site = Site::new("shop write=shop:*\nblog write=blog:*\nowner read=*");
    let [node, _second, _third] = site.start_cluster();
    let pairs = site.certificates.path("pairs.tsv");
    fs::write(&pairs, "shop:b\t2\n").unwrap();
    assert_eq!(site.run(&node, "owner", "storelist --count").0, Some(0));
    let assert_denied = |user: &str, line: &str| {
        let (status, errors) = site.run(&node, user, line);
        assert_eq!(status, Some(7), "{line} by {user}: {errors}");
        assert!(
            errors.contains(&format!("\"{user}\"")) && errors.contains("lacks"),
            "{errors}"
        );
    };
    for line in [
        "storeput shop:a 1",
        "storeget shop:a",
        &format!("storeload {pairs}"),
        "storelist shop:",
        "storedump --prefix shop:",
        "storestatus --explain shop:a",
        "storelock shop:lock -- true",
        "storedel shop:a",
        "storedel --yes --prefix shop:",
    ] {
        assert_denied("blog", line);
        assert_denied("stranger", line);
        let (status, errors) = site.run(&node, "shop", line);
        assert_eq!(status, Some(0), "{line}: {errors}");
    }
    for line in [
        "storelist",
        "storedump",
        "storeprimer",
        "storebench",
        "storetest",
        "storework --status nightly",
        &format!("storework -a {pairs} nightly -- true"),
        "storeget --watch a",
        "storelist --watch a",
        "storestatus --wait",
        "storestatus --watch",
        "storestatus --declare-gone 127.0.0.1:1",
        "storestatus --forget-directories",
        &format!("locationstatus --leave {}", node.at()),
        &format!("storestatus --retire {}", node.at()),
    ] {
        assert_denied("shop", line);
    }
}

#[test]
fn a_denied_write_does_not_fail_the_writes_of_other_threads() {
    let site = Site::new("shop write=shop:*");
    let node = site.start();
    let client = RingClient::of(site.dialer("shop"), &node.location).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..50 {
                    client.increment(b"shop:count", 1, None).unwrap();
                    let denial = client.put(b"blog:a", b"1").unwrap_err();
                    assert!(
                        denial.is_denied() && !denial.may_have_taken_effect(),
                        "{denial}"
                    );
                    assert!(client.get(b"shop:count").unwrap().is_some());
                    assert!(client.get(b"blog:a").unwrap_err().is_denied());
                }
            });
        }
    });
    assert_eq!(
        site.redis(&node, Some("node"))
            .call("mget shop:count blog:a"),
        "[\"200, $-1]"
    );
    node.wait_for("the user \"shop\" lacks the right write=blog:a");
}

#[test]
fn a_denial_aborts_its_transaction_and_keeps_its_place_in_a_pipeline() {
    let site = Site::new("shop write=a");
    let node = site.start();
    let mut shop = site.redis(&node, Some("shop"));
    for (commands, codes) in [
        ("set a 1, mset a 2 b 2, incr a", "+OK -NOPERM :2"),
        (
            "multi, incr a, publish b 1, exec",
            "+OK +QUEUED -NOPERM -EXECABORT",
        ),
        (
            "watch b, multi, incr a, exec, get a",
            "-NOPERM +OK +QUEUED -EXECABORT \"2",
        ),
    ] {
        let replies = shop.pipeline(&Vec::from_iter(commands.split(", ")));
        assert_eq!(
            Vec::from_iter(replies.iter().flat_map(|reply| reply.split(' ').next())).join(" "),
            codes
        );
    }
    assert_eq!(site.metric(&node, "access_denials_total"), 3);
}

#[test]
fn neither_a_cursor_nor_a_count_reveals_the_keys_of_others() {
    let site = Site::new("shop read=shop:* read@1=*");
    let node = site.start();
    let mut all = site.redis(&node, Some("node"));
    // A page of a scan ends after 50,000 keys. These keys are not hashed, so they all lie in one stripe.
    for thousand in 0..51 {
        let pairs = (0..1000).map(|n| format!(" {:08x}{:024} 1", thousand * 1000 + n, 0));
        assert_eq!(
            all.call(&format!("mset{}", String::from_iter(pairs))),
            "+OK"
        );
    }
    all.pipeline(&["set shop:a 1", "select 1", "set b 1"]);
    let counts = site.redis(&node, Some("shop")).call("info keyspace");
    assert!(
        counts.contains("db1:keys=1,") && !counts.contains("db0"),
        "{counts}"
    );

    let mut shop = site
        .dialer("shop")
        .connect(Timeouts::default(), StoreSyncClient::new, &node.location)
        .unwrap();
    let stats = shop.stats(false).unwrap();
    assert_eq!((stats.keys, stats.bytes), (Some(0), Some(0)));
    let (mut next, mut keys) = (Some(Cursor::new(0, None)), Vec::new());
    while let Some(cursor) = next {
        assert!(
            cursor
                .after
                .as_ref()
                .is_none_or(|key| key.starts_with(b"shop:")),
            "{cursor:?}"
        );
        let range = KeyRange::new(b"shop:".to_vec(), Vec::new(), None, None, None, None);
        let page = shop
            .scan(stats.placement_id.unwrap(), cursor, range, false)
            .unwrap();
        keys.extend(page.keys.into_iter().map(|listed| listed.key));
        next = page.next_page;
    }
    assert_eq!(keys, [b"shop:a"]);
}
