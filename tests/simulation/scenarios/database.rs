//! Tests data directories with the real database, including power cuts that tear its journal.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use crate::cluster::{Cluster, DATABASE, client, stats};
use crate::judge::Judge;
use crate::kernel::{Health, eventually, ms, now, sleep};
use crate::run::simulate;
use crate::story::has_logged;

const JOURNAL: &str = "1/rows/0.jnl";

#[test]
fn a_torn_write_is_dropped_and_none_before_it() {
    simulate(1, || {
        let (mut cluster, judge) = (Cluster::of(1, DATABASE), Judge::default());
        while !has_logged(1, "of an incomplete write") {
            assert!(now() < ms(600_000), "no write is torn");
            judge.put(&client(1), "key").unwrap();
            cluster.set_disk(1, Health::Stalled);
            client(1).put(b"torn", &[1; 2_000]).unwrap_err();
            cluster.cut_power(1);
            cluster.set_disk(1, Health::Good);
            cluster.start(1);
            cluster.settle();
            judge.read(&client(1), "key").unwrap();
            judge.check();
        }
    });
}

#[test]
fn a_database_of_a_later_format_is_refused_and_keeps_its_journal() {
    simulate(1, || {
        let mut cluster = Cluster::of(1, DATABASE);
        cluster.kill(1);
        fs::write("1/rows/version", b"FJL\x04").unwrap();
        fs::write(JOURNAL, b"a batch of format 4").unwrap();
        cluster.start(1);
        assert_eq!(cluster.wait_for_end(1), 4);
        assert!(has_logged(1, "has format 4"));
        assert_eq!(fs::read(JOURNAL).unwrap(), b"a batch of format 4");
    });
}

#[test]
fn damage_before_the_last_sync_of_an_interval_is_not_taken_for_a_torn_write() {
    simulate(1, || {
        let mut cluster = Cluster::of(1, &format!("{DATABASE} --sync interval"));
        (0..3).for_each(|key| client(1).put(&[key], b"value").unwrap());
        sleep(ms(1_500));
        cluster.kill(1);
        let journal = File::options().write(true).open(JOURNAL).unwrap();
        journal.write_all_at(b"damage", 40).unwrap();
        cluster.start(1);
        assert!(!eventually(ms(1_000), || stats(1).is_some()));
        assert!(cluster.end(1) == Some(4) && has_logged(1, "0.jnl is damaged at byte 0"));
    });
}
