//! `Inventory`: small changes to large values of every type, and the checks that none is lost, repeated or torn.
//!
//! | keys | changes | what must hold |
//! |---|---|---|
//! | the four collections and a bitmap | add or remove an item in all of them | All have the same items. |
//! | a queue | push, pop and expire | Its items keep their order. |
//! | a copy of the queue | copy, rename, trim and delete | It holds only what has been pushed. |
//!
//! In the end, every item that was added has been removed at most once, or else is still there.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Mutex;

use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use crate::kernel::{Host, address_of, any, below, ms};
use crate::scenarios::redis::resp::{Resp, encode, eval};

/// So many items make a value too long to be copied while other keys wait.
const FIRST_ITEMS: usize = 50;
/// The number of the first item. The bitmap is then large too.
const FIRST_NUMBER: usize = 10_000;

const TAKE: &str = "local n = redis.call('LPOP', 'list') if n then redis.call('HDEL', 'hash', n) \
    redis.call('SREM', 'set', n) redis.call('ZREM', 'zset', n) redis.call('SETBIT', 'bits', n, 0) end return n";

const AUDIT: [&str; 5] = [
    "LRANGE list 0 -1",
    "HKEYS hash",
    "SMEMBERS set",
    "ZRANGE zset 0 -1",
    "BITCOUNT bits",
];

type Redis<'a> = Resp<&'a TcpStream>;

/// What the clients know about the items of one list. The lock is never held while a thread blocks.
#[derive(Default)]
struct Book(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    count: usize,
    added: BTreeSet<usize>,
    refused: BTreeSet<usize>,
    taken: BTreeSet<usize>,
    unknown_takes: usize,
}

fn is_unknown(result: &io::Result<String>) -> bool {
    !result
        .as_ref()
        .is_ok_and(|reply| !reply.starts_with("-OUTCOMEUNKNOWN"))
}

fn numbers(reply: &str) -> Vec<usize> {
    let words = reply.split(|c: char| !c.is_ascii_digit());
    words.filter_map(|word| word.parse().ok()).collect()
}

impl Book {
    fn add(&self, send: impl FnOnce(usize) -> io::Result<String>) -> io::Result<String> {
        let number = {
            let mut entries = self.0.lock().unwrap();
            entries.count += 1;
            FIRST_NUMBER + entries.count
        };
        let result = send(number);
        let mut entries = self.0.lock().unwrap();
        match &result {
            _ if is_unknown(&result) => (),
            Ok(reply) if reply.starts_with('-') => _ = entries.refused.insert(number),
            _ => _ = entries.added.insert(number),
        }
        result
    }

    fn take(&self, result: io::Result<String>) -> io::Result<String> {
        let mut entries = self.0.lock().unwrap();
        entries.unknown_takes += usize::from(is_unknown(&result));
        if let Some(number) = result.as_ref().ok().and_then(|it| it.strip_prefix('"')) {
            assert!(
                entries.taken.insert(number.parse().unwrap()),
                "{number} was taken twice"
            );
        }
        result
    }

    fn check(&self, left: &[usize]) {
        let entries = self.0.lock().unwrap();
        let mut seen = entries.taken.clone();
        for number in left {
            assert!(
                seen.insert(*number),
                "{number} is there twice, or has come back"
            );
        }
        assert!(
            seen.is_disjoint(&entries.refused),
            "a refused item was added"
        );
        let lost = Vec::from_iter(entries.added.difference(&seen));
        assert!(lost.len() <= entries.unknown_takes, "{lost:?} are lost");
    }
}

#[derive(Default)]
pub struct Inventory {
    stock: Book,
    queue: Book,
}

fn connect(host: Host) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(address_of(host), 6379).into(), ms(1_000))?;
    stream.set_read_timeout(Some(ms(40_000)))?;
    Ok(stream)
}

/// Returns the reply to `EXEC`.
fn in_multi(redis: &mut Redis<'_>, commands: &[impl AsRef<str>]) -> io::Result<String> {
    let all = [
        vec!["MULTI"],
        commands.iter().map(AsRef::as_ref).collect(),
        vec!["EXEC"],
    ]
    .concat();
    let request = Vec::from_iter(all.iter().flat_map(|command| encode(command)));
    redis.0.get_mut().write_all(&request)?;
    all.iter().try_fold(String::new(), |_, _| redis.receive())
}

fn additions(n: usize) -> [String; 5] {
    [
        format!("RPUSH list {n}"),
        format!("HSET hash {n} v"),
        format!("SADD set {n}"),
        format!("ZADD zset {} {n}", n % 7),
        format!("SETBIT bits {n} 1"),
    ]
}

/// Checks the reply to [`AUDIT`], and returns the items.
fn audit(reply: &str) -> Vec<usize> {
    let (collections, bits) = reply.rsplit_once("], :").expect(reply);
    let mut all = Vec::from_iter(collections.split("], [").map(numbers));
    assert_eq!(all[0], all[1], "a hash keeps the order of its fields");
    all.iter_mut().for_each(|items| items.sort());
    let is_whole = all.iter().all(|items| *items == all[0]) && numbers(bits) == [all[0].len()];
    assert!(is_whole, "an audit has found half a change: {reply}");
    all.remove(0)
}

impl Inventory {
    /// Fills the keys.
    pub fn open(host: Host) -> Inventory {
        let (inventory, stream) = (Inventory::default(), connect(host).unwrap());
        let numbers = FIRST_NUMBER + 1..=FIRST_NUMBER + FIRST_ITEMS;
        for book in [&inventory.stock, &inventory.queue] {
            *book.0.lock().unwrap() = Entries {
                count: FIRST_ITEMS,
                added: numbers.clone().collect(),
                ..Entries::default()
            };
        }
        for kind in 0..6 {
            let command = |n| {
                additions(n)
                    .get(kind)
                    .cloned()
                    .unwrap_or(format!("RPUSH queue {n}"))
            };
            let replies =
                Resp::new(&stream).pipeline(&Vec::from_iter(numbers.clone().map(command)));
            assert!(!replies.concat().contains('-'), "{replies:?}");
        }
        inventory
    }

    /// Makes up to `count` changes or checks at `host`, as long as `pause` returns true.
    pub fn work(&self, host: Host, count: usize, pause: impl Fn() -> bool) {
        let Ok(stream) = connect(host) else {
            pause();
            return;
        };
        let mut redis = Resp::new(&stream);
        for _ in 0..count {
            let result = self.step(&mut redis);
            if !pause() || result.is_err() {
                return;
            }
        }
    }

    fn step(&self, redis: &mut Redis<'_>) -> io::Result<String> {
        match below(16) {
            0 | 1 => self.stock.add(|number| in_multi(redis, &additions(number))),
            2 | 3 => self
                .stock
                .take(redis.try_call(&eval(TAKE, "5 list hash set zset bits"))),
            4 => in_multi(redis, &AUDIT).inspect(|reply| {
                if !reply.starts_with('-') {
                    audit(reply);
                }
            }),
            5..9 => self
                .queue
                .add(|number| redis.try_call(&format!("RPUSH queue {number}"))),
            9..12 => self.queue.take(redis.try_call("LPOP queue")),
            12 => redis.try_call(any(&["EXPIRE queue 100000", "PERSIST queue"])),
            13 => redis
                .try_call(any(&["LRANGE queue 0 -1", "LRANGE copy 0 -1"]))
                .inspect(|reply| {
                    let items = numbers(reply.strip_prefix('[').unwrap_or_default());
                    let first = items
                        .iter()
                        .take_while(|it| **it <= FIRST_NUMBER + FIRST_ITEMS);
                    assert!(
                        first.is_sorted() && BTreeSet::from_iter(&items).len() == items.len(),
                        "{reply}"
                    );
                }),
            _ => redis.try_call(any(&[
                "COPY queue spare REPLACE",
                "RENAME spare copy",
                "LTRIM copy 20 -1",
                "DEL copy",
            ])),
        }
    }

    /// Reads all keys in a settled cluster.
    pub fn finish(&self, host: Host) {
        let stream = connect(host).unwrap();
        let mut redis = Resp::new(&stream);
        self.stock
            .check(&audit(&in_multi(&mut redis, &AUDIT).unwrap()));
        let queue = redis.call("LRANGE queue 0 -1");
        self.queue
            .check(&numbers(queue.strip_prefix('[').expect(&queue)));
    }
}
