//! Checks that a history of transactions on lists is strictly serializable.
//!
//! A transaction reads whole lists, and then appends a number that is unique to it to some lists. The longest read of a
//! list therefore reveals the order of all its writes, and each read reveals its place in that order. The history is
//! correct if these orders and the order in real time have no cycle. The idea is from Elle, by Kingsbury and Alvaro.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The client was told that the transaction has had no effect.
    Failed,
    Unknown,
}

#[derive(Debug, Clone)]
pub struct Transaction {
    /// What it appends.
    pub number: u64,
    pub start: Duration,
    pub end: Duration,
    pub outcome: Outcome,
    /// Each list as it was before the appends. It is empty unless the transaction is done.
    pub reads: Vec<(String, Vec<u64>)>,
    pub appends: Vec<String>,
}

/// Returns what is wrong with a history, which must end with a read of every list.
pub fn check(history: &[Transaction]) -> Result<(), String> {
    let positions = BTreeMap::from_iter(history.iter().zip(0..).map(|(it, nth)| (it.number, nth)));
    let orders = orders_of_writes(history)?;
    let mut graph = vec![BTreeSet::new(); history.len()];
    let mut appended = vec![0; history.len()];
    for (list, order) in &orders {
        for number in *order {
            let writer = positions.get(number).map(|nth| &history[*nth]);
            if !writer.is_some_and(|it| {
                it.outcome != Outcome::Failed && it.appends.iter().any(|own| own == list)
            }) {
                return Err(format!(
                    "{list} has {number}, which {writer:?} has not written"
                ));
            }
            appended[positions[number]] += 1;
        }
        for pair in order.windows(2) {
            graph[positions[&pair[0]]].insert(positions[&pair[1]]);
        }
    }
    for (nth, transaction) in history.iter().enumerate() {
        let may_be_absent = transaction.outcome != Outcome::Done && appended[nth] == 0;
        if appended[nth] != transaction.appends.len() && !may_be_absent {
            return Err(format!(
                "{transaction:?} has taken effect {} times",
                appended[nth]
            ));
        }
        for (list, read) in &transaction.reads {
            if let Some(last) = read.last() {
                graph[positions[last]].insert(nth);
            }
            let next = orders[list.as_str()]
                .get(read.len())
                .map(|number| positions[number]);
            graph[nth].extend(next.filter(|next| *next != nth));
        }
    }
    add_real_time(history, &mut graph);
    match find_cycle(&graph) {
        None => Ok(()),
        Some(cycle) => {
            let lines = cycle
                .iter()
                .filter_map(|nth| history.get(*nth))
                .map(describe);
            Err(format!(
                "each of these must precede the next, and the last the first:\n{}",
                String::from_iter(lines)
            ))
        }
    }
}

fn describe(it: &Transaction) -> String {
    let reads = Vec::from_iter(it.reads.iter().map(|(list, read)| (list, read.last())));
    format!(
        "{} from {:?} to {:?} is {:?}, reads up to {reads:?} and appends to {:?}\n",
        it.number, it.start, it.end, it.outcome, it.appends
    )
}

/// Returns the longest read of each list, of which all other reads must be prefixes.
fn orders_of_writes(history: &[Transaction]) -> Result<BTreeMap<&str, &[u64]>, String> {
    let mut orders = BTreeMap::<&str, &[u64]>::new();
    for (list, read) in history.iter().flat_map(|it| &it.reads) {
        let longest = orders.entry(list).or_default();
        if read.starts_with(longest) {
            *longest = read;
        } else if !longest.starts_with(read) {
            return Err(format!("{list} was read as {read:?} and as {longest:?}"));
        }
    }
    Ok(orders)
}

/// Adds a chain of further nodes, one for the end of each transaction that is done.
fn add_real_time(history: &[Transaction], graph: &mut Vec<BTreeSet<usize>>) {
    let done = history
        .iter()
        .zip(0..)
        .filter(|(it, _)| it.outcome == Outcome::Done);
    let mut ends = Vec::from_iter(done.map(|(it, nth)| (it.end, nth)));
    ends.sort();
    for (rank, (_, nth)) in ends.iter().enumerate() {
        graph[*nth].insert(history.len() + rank);
        graph.push(BTreeSet::from_iter(
            (rank + 1 < ends.len()).then_some(history.len() + rank + 1),
        ));
    }
    for (nth, transaction) in history.iter().enumerate() {
        if let Some(rank) = ends
            .partition_point(|(end, _)| *end < transaction.start)
            .checked_sub(1)
        {
            graph[history.len() + rank].insert(nth);
        }
    }
}

fn find_cycle(graph: &[BTreeSet<usize>]) -> Option<Vec<usize>> {
    let (mut is_finished, mut is_on_path) = (vec![false; graph.len()], vec![false; graph.len()]);
    for root in 0..graph.len() {
        let mut path = vec![(root, graph[root].iter())];
        while let Some((node, successors)) = path.last_mut() {
            is_on_path[*node] = true;
            match successors.find(|next| !is_finished[**next]) {
                Some(next) if is_on_path[*next] => {
                    return Some(
                        path.iter()
                            .map(|(node, _)| *node)
                            .skip_while(|node| node != next)
                            .collect(),
                    );
                }
                Some(next) => path.push((*next, graph[*next].iter())),
                None => {
                    (is_finished[*node], is_on_path[*node]) = (true, false);
                    path.pop();
                }
            }
        }
    }
    None
}

#[test]
fn the_checker_finds_each_anomaly() {
    // A transaction is its start, its end, its outcome, and then reads such as `a=12` and appends such as `a`.
    let check = |history: &str| {
        let parse = |(text, number): (&str, u64)| {
            let words = Vec::from_iter(text.split(' '));
            let [start, end] = [0, 1].map(|nth| Duration::from_secs(words[nth].parse().unwrap()));
            let digits = |text: &str| text.bytes().map(|digit| u64::from(digit - b'0')).collect();
            let reads = words[3..].iter().filter_map(|word| word.split_once('='));
            Transaction {
                number,
                start,
                end,
                outcome: [Outcome::Done, Outcome::Failed, Outcome::Unknown]
                    ["+-?".find(words[2]).unwrap()],
                reads: reads
                    .map(|(list, read)| (list.into(), digits(read)))
                    .collect(),
                appends: words[3..]
                    .iter()
                    .filter(|word| word.len() == 1)
                    .map(|word| word.to_string())
                    .collect(),
            }
        };
        check(&Vec::from_iter(history.split(", ").zip(1..).map(parse)))
    };
    assert_eq!(
        check("0 2 + a b, 1 3 + a=1 b=1 a, 0 1 ? a b, 0 1 - b, 5 6 + a=12 b=1"),
        Ok(())
    );
    assert_eq!(check("0 1 ? a b, 2 3 + a= b=, 5 6 + a=1 b=1"), Ok(()));
    let anomalies = [
        ("a lost write", "0 1 + a, 5 6 + a="),
        ("a repeated write", "0 1 + a, 5 6 + a=11"),
        ("a write that was refused", "0 1 - a, 5 6 + a=1"),
        ("half a transaction", "0 1 ? a b, 5 6 + a=1 b="),
        ("a torn read", "0 3 + a b, 1 2 + a=1 b=, 5 6 + a=1 b=1"),
        ("write skew", "0 3 + a= b, 0 3 + b= a, 5 6 + a=2 b=1"),
        ("a lost update", "0 3 + a= a, 0 3 + a= a, 5 6 + a=12"),
        ("a stale read", "0 1 + a, 2 3 + a=, 5 6 + a=1"),
        ("two orders", "0 3 + a b, 0 3 + a b, 5 6 + a=12 b=21"),
        ("a fork", "0 3 + a, 0 3 + a, 1 2 + a=2, 5 6 + a=12"),
    ];
    for (name, history) in anomalies {
        assert!(check(history).is_err(), "{name} passes");
    }
}
