use std::sync::mpsc;
use std::thread;

use super::*;
use crate::sys::Mutex;

impl Item for u32 {
    fn size(&self) -> usize {
        1
    }

    fn can_join(&self, first: &u32) -> bool {
        self / 1000 == first / 1000
    }
}

const LONG: Duration = Duration::from_hours(1);

fn at(port: u16) -> Location {
    Location::new("127.0.0.1", port).unwrap()
}

fn waiting(batcher: &Batcher<u32, u32>, port: u16) -> usize {
    let shared = batcher.shared();
    let queues = shared.queues.lock();
    queues.get(&at(port)).map_or(0, |queue| queue.waiting.len())
}

/// A batcher whose calls of peer 1 say how many items they have, and end when they are told to.
fn gated(
    max_wait: Duration,
) -> (
    Arc<Batcher<u32, u32>>,
    mpsc::Receiver<usize>,
    mpsc::Sender<()>,
) {
    let (started, wait_for_start) = mpsc::channel();
    let (go_on, wait_to_go_on) = mpsc::channel();
    let gates = (Mutex::new(started), Mutex::new(wait_to_go_on));
    let batcher = Batcher::of(
        max_wait,
        1000,
        move |to: &Location, items: &[u32], on_sent: &dyn Fn()| {
            on_sent();
            if to.port() == 1 {
                gates.0.lock().send(items.len()).unwrap();
                gates.1.lock().recv().unwrap();
            }
            items.to_vec()
        },
    );
    (Arc::new(batcher), wait_for_start, go_on)
}

#[test]
fn items_that_wait_for_a_long_call_fail_with_it() {
    let batcher = Batcher::new(1, |_: &Location, items: &[u32], _: &dyn Fn()| {
        thread::sleep(2 * MAX_WAIT);
        items.iter().copied().filter(|item| *item != 2).collect()
    });
    let items = [1, 2, 3].map(|item| (at(1), item));
    assert_eq!(batcher.call(items.into()), [Some(1), None, None]);
}

#[test]
fn replies_are_in_the_order_of_the_items() {
    let batcher = Batcher::new(3, |location: &Location, items: &[u32], _: &dyn Fn()| {
        assert!(items.len() <= 3, "a batch is no larger than the maximum");
        let reply = |item| u32::from(location.port()) * 10_000 + item * 2;
        items.iter().map(reply).collect()
    });
    let port = |item| 1 + item as u16 % 3;
    let items = (0..100).map(|item| (at(port(item)), item));
    let reply = |item| Some(u32::from(port(item)) * 10_000 + item * 2);
    let expected: Vec<_> = (0..100).map(reply).collect();
    assert_eq!(batcher.call(items.collect()), expected);
    assert_eq!(batcher.call(Vec::new()), Vec::new());
}

#[test]
fn a_batch_has_only_items_that_can_join_its_first() {
    let batcher = Batcher::new(100, |_: &Location, items: &[u32], _: &dyn Fn()| {
        let first = items[0] / 1000;
        assert!(items.iter().all(|item| item / 1000 == first), "{items:?}");
        vec![items.len() as u32; items.len()]
    });
    let items = [1, 2, 1001, 3, 4, 5].map(|item| (at(1), item));
    let sizes = [2, 2, 1, 3, 3, 3].map(Some);
    assert_eq!(batcher.call(items.to_vec()), sizes);
}

#[test]
fn items_that_come_during_a_call_join_the_next_batch_and_delay_no_other_peer() {
    let (batcher, started, go_on) = gated(LONG);
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(batcher.call(vec![(at(1), 0)]), [Some(0)]));
        assert_eq!(started.recv().unwrap(), 1);
        for item in 1..8 {
            let batcher = &batcher;
            scope.spawn(move || assert_eq!(batcher.call(vec![(at(1), item)]), [Some(item)]));
        }
        while waiting(&batcher, 1) < 7 {
            thread::yield_now();
        }
        assert_eq!(batcher.call(vec![(at(2), 9)]), [Some(9)]);
        go_on.send(()).unwrap();
        assert_eq!(started.recv().unwrap(), 7);
        go_on.send(()).unwrap();
    });
}

#[test]
fn who_submits_during_a_call_does_not_wait_and_gets_the_reply_later() {
    let (batcher, started, go_on) = gated(LONG);
    let (replied, replies) = mpsc::channel::<Option<u32>>();
    let item = |item| {
        let replied = replied.clone();
        let on_reply = move |reply| replied.send(reply).unwrap();
        vec![(at(1), item, Box::new(on_reply) as OnReply<u32>)]
    };
    batcher.post(item(1));
    assert_eq!(started.recv().unwrap(), 1);
    batcher.submit(item(2));
    assert!(replies.try_recv().is_err());
    go_on.send(()).unwrap();
    assert_eq!(replies.recv().unwrap(), Some(1));
    go_on.send(()).unwrap();
    assert_eq!(replies.recv().unwrap(), Some(2));
}

#[test]
fn a_call_that_takes_long_holds_nobody_up() {
    let (batcher, started, go_on) = gated(Duration::ZERO);
    thread::scope(|scope| {
        scope.spawn(|| batcher.call(vec![(at(1), 1)]));
        assert_eq!(started.recv().unwrap(), 1);
        scope.spawn(|| batcher.call(vec![(at(1), 2)]));
        assert_eq!(started.recv().unwrap(), 1, "both calls are in flight");
        go_on.send(()).unwrap();
        go_on.send(()).unwrap();
    });
}

#[test]
fn what_joins_a_queue_during_a_quick_call_does_not_wait_for_the_end_of_a_slow_one() {
    const MAX_WAIT: Duration = Duration::from_millis(200);
    let (end_slow, slow) = mpsc::channel::<()>();
    let (end_quick, quick) = mpsc::channel::<()>();
    let ends = [slow, quick].map(Mutex::new);
    let (started, wait_for_start) = mpsc::channel();
    let started = Mutex::new(started);
    let batcher = Batcher::of(
        MAX_WAIT,
        1,
        move |_: &Location, items: &[u32], _: &dyn Fn()| {
            if let Some(end) = ends.get(items[0] as usize) {
                started.lock().send(()).unwrap();
                let _ = end.lock().recv();
            }
            items.to_vec()
        },
    );
    // A sender makes the slow call.
    batcher.post(vec![(at(1), 0, Box::new(|_| ()))]);
    wait_for_start.recv().unwrap();
    thread::sleep(MAX_WAIT * 2);
    thread::scope(|scope| {
        scope.spawn(|| batcher.call(vec![(at(1), 1)]));
        wait_for_start.recv().unwrap();
        let (replied, reply) = mpsc::channel();
        batcher.post(vec![(
            at(1),
            7,
            Box::new(move |reply| replied.send(reply).unwrap()),
        )]);
        end_quick.send(()).unwrap();
        assert_eq!(reply.recv_timeout(LONG / 360), Ok(Some(7)));
        end_slow.send(()).unwrap();
    });
}

#[test]
fn replies_are_delivered_when_the_next_request_is_on_its_way() {
    let (replied, replies) = mpsc::channel::<Option<u32>>();
    let replies = Mutex::new(replies);
    let batcher = Batcher::new(1, move |_: &Location, items: &[u32], on_sent: &dyn Fn()| {
        on_sent();
        // The reply to the first call must not have to wait for the end of the second one.
        if items == [2] {
            assert_eq!(replies.lock().recv(), Ok(Some(1)));
        }
        items.to_vec()
    });
    let item = |item| {
        let replied = replied.clone();
        let on_reply = move |reply| replied.send(reply).unwrap();
        (at(1), item, Box::new(on_reply) as OnReply<u32>)
    };
    batcher.post(vec![item(1), item(2)]);
    assert_eq!(batcher.call(vec![(at(1), 3)]), [Some(3)]);
}

#[test]
fn every_call_ends_however_many_threads_send_to_however_many_peers() {
    let batcher = Batcher::new(8, |_: &Location, items: &[u32], _: &dyn Fn()| {
        items.to_vec()
    });
    thread::scope(|scope| {
        for sender in 0..16 {
            let batcher = &batcher;
            scope.spawn(move || {
                for round in 0..500 {
                    let count = 1 + (sender + round) % 4;
                    let item = |i: u32| (at(1 + ((sender + round + i) % 5) as u16), i);
                    let expected: Vec<_> = (0..count).map(Some).collect();
                    assert_eq!(batcher.call((0..count).map(item).collect()), expected);
                }
            });
        }
    });
}

#[test]
fn a_call_that_panics_leaves_no_caller_waiting() {
    let batcher = Batcher::of(LONG, 1, |_, items: &[u32], _| match items {
        [13] => panic!("as this test wants it"),
        _ => items.to_vec(),
    });
    let items = [13, 7].map(|item| (at(1), item));
    assert_eq!(batcher.call(items.to_vec()), [None, Some(7)]);
    assert_eq!(batcher.call(vec![(at(1), 7)]), [Some(7)]);
}

#[test]
fn an_item_beyond_the_replies_gets_none() {
    let short = Batcher::new(8, |_: &Location, items: &[u32], _: &dyn Fn()| {
        items[1..].to_vec()
    });
    let items = [1, 2, 3].map(|item| (at(1), item));
    assert_eq!(short.call(items.to_vec()), [Some(2), Some(3), None]);
}

#[test]
fn queues_and_senders_end_when_nothing_is_to_do() {
    let (batcher, started, go_on) = gated(LONG);
    for port in 2..=100 {
        batcher.call(vec![(at(port), 1)]);
    }
    assert!(batcher.shared().queues.lock().is_empty());
    batcher.post(vec![(at(1), 1, Box::new(|_| ()))]);
    assert_eq!(started.recv().unwrap(), 1);
    go_on.send(()).unwrap();
    while !batcher.shared().queues.lock().is_empty() {
        thread::yield_now();
    }
}

#[test]
fn a_child_does_not_wait_for_the_queues_that_its_parent_has_locked() {
    let (batcher, ..) = gated(LONG);
    let shared = batcher.shared();
    let parent = shared.for_user(User::Process(process::id() + 1));
    batcher.0.store(parent.clone());
    let _held = parent.queues.lock();
    assert!(batcher.shared().queues.try_lock().is_some());
    assert!(batcher.call(vec![(at(2), 1)])[0].is_some());
}
