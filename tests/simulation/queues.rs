//! Producers and blocked consumers of job queues, and the judge of what they were told.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use log::info;
use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use crate::kernel::{Host, address_of, any, below, eventually, ms, sleep, up_to};
use crate::scenarios::redis::resp::Resp;
use crate::workload::{CLIENTS, Workload};

/// The ways to take jobs. The last two lose none even if their connection breaks.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Style {
    Pop,
    PopFromEither,
    PopSorted,
    Move,
    Group,
}

const STYLES: [Style; 5] = [
    Style::Pop,
    Style::PopFromEither,
    Style::PopSorted,
    Style::Move,
    Style::Group,
];

#[derive(Default)]
struct Book {
    count: usize,
    acknowledged: BTreeSet<usize>,
    refused: BTreeSet<usize>,
    delivered: BTreeSet<usize>,
    /// The pops whose outcome is unknown.
    unanswered: usize,
}

struct Queue {
    style: Style,
    key: String,
    book: Mutex<Book>,
}

pub struct Queues {
    all: Vec<Queue>,
    is_producing: AtomicBool,
    is_consuming: AtomicBool,
}

fn connect(host: Host) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(address_of(host), 6379).into(), ms(1_000))?;
    stream.set_read_timeout(Some(ms(60_000)))?;
    Ok(stream)
}

fn call(host: Host, command: &str) -> io::Result<String> {
    Resp::new(&connect(host)?).try_call(command)
}

fn jobs_in(reply: &str) -> Vec<usize> {
    let words = reply.split(|c: char| !c.is_alphanumeric());
    words
        .filter_map(|word| word.strip_prefix("job")?.parse().ok())
        .collect()
}

/// Returns the ids and the names of the clients that wait at a node.
fn waiters(host: Host) -> Vec<(String, String)> {
    let field = |line: &str, name: &str| {
        line.split(name)
            .nth(1)
            .unwrap()
            .split(' ')
            .next()
            .unwrap()
            .to_owned()
    };
    let clients = call(host, "CLIENT LIST").unwrap_or_default();
    let blocked = clients.lines().filter(|line| line.contains("flags=b"));
    blocked
        .map(|line| (field(line, "id="), field(line, " name=")))
        .collect()
}

impl Queue {
    fn push(&self, host: Host) {
        let (key, job) = (&self.key, {
            let mut book = self.book.lock().unwrap();
            book.count += 1;
            book.count
        });
        let command = match self.style {
            Style::Pop | Style::Move => format!("RPUSH {key} job{job}"),
            Style::PopFromEither => format!("LPUSH {key}{} job{job}", any(&["", ":low"])),
            Style::PopSorted => format!("ZADD {key} {} job{job}", below(3)),
            Style::Group => format!("XADD {key} * name job{job}"),
        };
        let reply = call(host, &command);
        let mut book = self.book.lock().unwrap();
        match reply {
            Ok(reply) if !reply.starts_with('-') => _ = book.acknowledged.insert(job),
            Ok(reply) if !reply.starts_with("-OUTCOMEUNKNOWN") => _ = book.refused.insert(job),
            _ => (),
        }
    }

    /// Takes jobs over one connection, until that breaks or `may_continue` returns false.
    fn consume(&self, host: Host, seconds: u64, may_continue: impl Fn() -> bool) -> io::Result<()> {
        let (stream, key) = (connect(host)?, &self.key);
        let mut redis = Resp::new(&stream);
        redis.try_call(&format!("CLIENT SETNAME {key}"))?;
        let command = match self.style {
            Style::Pop => format!("BLPOP {key} {seconds}"),
            Style::PopFromEither => format!("BRPOP {key} {key}:low {seconds}"),
            Style::PopSorted => format!("BZMPOP {seconds} 1 {key} MIN"),
            Style::Move => format!("BLMOVE {key} {key}:taken LEFT RIGHT {seconds}"),
            Style::Group => {
                format!("XREADGROUP GROUP g at{host} COUNT 2 BLOCK {seconds}000 STREAMS {key} >")
            }
        };
        while may_continue() {
            let reply = redis.try_call(&command);
            let mut book = self.book.lock().unwrap();
            book.unanswered += usize::from(
                reply
                    .as_ref()
                    .map_or(true, |it| it.starts_with("-OUTCOMEUNKNOWN")),
            );
            let reply = reply?;
            for job in jobs_in(&reply) {
                assert!(
                    book.delivered.insert(job),
                    "{key} has delivered job {job} twice"
                );
            }
            drop(book);
            sleep(if reply.starts_with('-') {
                ms(500)
            } else {
                up_to(20)
            });
        }
        Ok(())
    }

    /// Waits for the rounds that a node is running on this queue. The script queues behind them, and wakes nobody.
    fn wait_for_rounds(&self, host: Host) {
        let key = &self.key;
        _ = call(
            host,
            &format!("EVAL redis.call('EXISTS',unpack(KEYS)) 2 {key} {key}:low"),
        );
    }

    /// Returns the jobs that wait, and those that the queue has recorded as taken.
    fn contents(&self, host: Host) -> Option<[Vec<usize>; 2]> {
        let read = |command: String| {
            call(host, &command)
                .ok()
                .filter(|reply| !reply.starts_with('-'))
        };
        let (key, list) = (&self.key, |key: String| read(format!("LRANGE {key} 0 -1")));
        let contents = match self.style {
            Style::Pop | Style::PopFromEither => [
                list(key.clone())? + &list(format!("{key}:low"))?,
                String::new(),
            ],
            Style::PopSorted => [read(format!("ZRANGE {key} 0 -1"))?, String::new()],
            Style::Move => [list(key.clone())?, list(format!("{key}:taken"))?],
            Style::Group => {
                let summary = read(format!("XPENDING {key} g"))?;
                let pending: usize = summary[2..].split(',').next()?.parse().unwrap();
                let mut taken = jobs_in(&read(format!("XRANGE {key} - +"))?);
                return Some([taken.split_off(pending), taken]);
            }
        };
        Some(contents.map(|reply| jobs_in(&reply)))
    }

    fn check(&self, host: Host) {
        let (key, [waiting, taken]) = (
            &self.key,
            self.contents(host).expect("a settled cluster serves"),
        );
        let book = self.book.lock().unwrap();
        let (mut found, mut may_be_lost) = (book.delivered.clone(), book.unanswered);
        if matches!(self.style, Style::Move | Style::Group) {
            (found, may_be_lost) = (BTreeSet::from_iter(taken.iter().copied()), 0);
            assert!(
                found.len() == taken.len() && found.is_superset(&book.delivered),
                "{key} has taken {taken:?}"
            );
        }
        for job in waiting {
            assert!(found.insert(job), "{key} has job {job} twice");
        }
        let lost = Vec::from_iter(book.acknowledged.difference(&found));
        assert!(
            lost.len() <= may_be_lost,
            "{key} has lost the jobs {lost:?}"
        );
        assert!(
            found.is_disjoint(&book.refused),
            "{key} has a job that was refused"
        );
    }
}

impl Queues {
    /// Creates two queues of each style, and starts a producer.
    pub fn start(workload: &Workload, host: Host) -> Arc<Queues> {
        let all = STYLES
            .iter()
            .cycle()
            .zip(0..10)
            .map(|(style, number)| Queue {
                style: *style,
                key: format!("{style:?}{number}"),
                book: Mutex::default(),
            });
        let queues = Arc::new(Queues {
            all: all.collect(),
            is_producing: AtomicBool::new(true),
            is_consuming: AtomicBool::new(true),
        });
        for queue in queues
            .all
            .iter()
            .filter(|queue| queue.style == Style::Group)
        {
            assert_eq!(
                call(host, &format!("XGROUP CREATE {} g 0 MKSTREAM", queue.key)).unwrap(),
                "+OK"
            );
        }
        for client in &CLIENTS[..2] {
            let queues = queues.clone();
            workload.spawn(*client, move |workload| {
                while queues.is_producing.load(Relaxed) {
                    let queue = &queues.all[below(queues.all.len())];
                    (0..any(&[1, 1, 4])).for_each(|_| queue.push(workload.any_node()));
                    sleep(up_to(500));
                }
            });
        }
        queues
    }

    /// Starts a consumer of each queue at a random node. Those of half the queues wait without a timeout.
    pub fn add_consumers(self: &Arc<Self>, workload: &Workload) {
        for nth in 0..self.all.len() {
            let queues = self.clone();
            workload.spawn(any(&CLIENTS), move |workload| {
                let may_continue = || queues.is_consuming.load(Relaxed);
                let seconds = [0, 1][nth / STYLES.len()];
                _ = queues.all[nth].consume(workload.any_node(), seconds, may_continue);
            });
        }
    }

    /// Adds a job to each queue of a settled cluster. It must be taken well before any safety net could matter.
    pub fn assert_no_waiter_sleeps(&self, hosts: &[Host]) {
        self.all.iter().for_each(|queue| queue.push(any(hosts)));
        for queue in &self.all {
            let has_waiter = || {
                hosts
                    .iter()
                    .flat_map(|host| waiters(*host))
                    .any(|(_, name)| name == queue.key)
            };
            let oldest = || {
                queue
                    .contents(hosts[0])
                    .and_then(|[waiting, _]| waiting.into_iter().min())
            };
            let first = oldest();
            let moves_on = || first.is_none() || oldest() != first || !has_waiter();
            if eventually(ms(2_000), moves_on) {
                continue;
            }
            // An attempt that has lost a reply in a fault goes on until its timeout. Its waiter is not asleep.
            hosts.iter().for_each(|host| queue.wait_for_rounds(*host));
            assert!(
                eventually(ms(1_000), moves_on),
                "a waiter sleeps beside job {first:?} in {}",
                queue.key
            );
        }
    }

    /// Ends the producers and the consumers.
    pub fn stop(&self, hosts: &[Host]) {
        self.is_producing.store(false, Relaxed);
        self.is_consuming.store(false, Relaxed);
        sleep(ms(1_000));
        for host in hosts {
            for (id, _) in waiters(*host) {
                _ = call(*host, &format!("CLIENT UNBLOCK {id}"));
            }
        }
    }

    /// Checks all queues in a settled cluster, after their clients have ended.
    pub fn check(&self, host: Host) {
        self.all.iter().for_each(|queue| queue.check(host));
        let delivered: usize = self
            .all
            .iter()
            .map(|queue| queue.book.lock().unwrap().delivered.len())
            .sum();
        info!("{delivered} jobs were delivered");
        assert!(delivered > 0, "no job was delivered");
    }
}
