//! `Meter`: steady clients that measure the rate at which some nodes serve calls.
//!
//! Each node has one client, which goes through the keys in turn and pauses after each call. The pause
//! keeps a run cheap. It also means that the rate only halves when calls take about [`PAUSE`] longer.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use log::info;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::error::Error;

use crate::cluster::client;
use crate::judge::Judge;
use crate::kernel::{Host, any, below, ms, now, sleep};
use crate::linearizable::Kind;
use crate::workload::{CLIENTS, Workload};

/// The healthy nodes must serve all keys again this long after one node has become faulty.
pub const RECOVERY_TIME: Duration = ms(15_000);

const PAUSE: Duration = ms(150);

/// The time over which a rate is measured. At half of its usual rate, a client still reaches every key.
const WINDOW: Duration = ms(5_000);
const KEYS: usize = 13;

/// One write in three has a value of this size, which needs several packets on a real network.
const LARGE_VALUE: usize = 5_000;

/// The clients stop when the meter is dropped.
pub struct Meter {
    nodes: Vec<Host>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The calls that have ended, each with its node and its error. Never locked while a thread blocks.
    calls: Mutex<Vec<(Host, Result<(), String>)>>,
    is_stopped: AtomicBool,
}

/// Makes the `nth` call of a client. Three calls in four are writes.
fn make_call(judge: &Judge, client: &StoreClient, nth: usize) -> Result<(), Error> {
    let key = format!("steady{}", nth % KEYS);
    match nth % 4 {
        0 => judge.read(client, &key).map(drop),
        1 => {
            let (start, value) = (now(), judge.new_value());
            let padded = format!("{value:0LARGE_VALUE$}");
            let (result, kind) = (
                client.put(key.as_bytes(), padded.as_bytes()),
                Kind::Write(value),
            );
            judge.wrote(&key, start, kind, result.as_ref().map(|()| Some(kind)));
            result
        }
        _ => judge.put(client, &key),
    }
}

impl Meter {
    /// Starts a client for each of `nodes`. The judge of the `workload` checks their calls.
    pub fn start(workload: &Workload, nodes: &[Host]) -> Meter {
        let shared = Arc::new(Shared::default());
        for node in nodes.iter().copied() {
            let shared = shared.clone();
            workload.spawn(any(&CLIENTS), move |workload| {
                let (client, mut nth) = (client(node), below(4 * KEYS));
                while !shared.is_stopped.load(Relaxed) {
                    let result =
                        make_call(workload.judge(), &client, nth).map_err(|e| e.to_string());
                    shared.calls.lock().unwrap().push((node, result));
                    nth += 1;
                    sleep(PAUSE);
                }
            });
        }
        let nodes = nodes.to_vec();
        Meter { nodes, shared }
    }

    /// Waits for one window, and returns the calls per second at the slowest node. Panics if a call fails.
    pub fn measure(&self) -> f64 {
        self.shared.calls.lock().unwrap().clear();
        sleep(WINDOW);
        let calls = std::mem::take(&mut *self.shared.calls.lock().unwrap());
        for (node, result) in &calls {
            if let Err(e) = result {
                panic!("a call at the healthy node .{node} has failed: {e}");
            }
        }
        let count_at = |node: &Host| calls.iter().filter(|(at, _)| at == node).count();
        let counts: Vec<usize> = self.nodes.iter().map(count_at).collect();
        info!(
            "{:?} have served {counts:?} calls in {WINDOW:?}",
            self.nodes
        );
        counts.into_iter().min().unwrap() as f64 / WINDOW.as_secs_f64()
    }

    /// Checks for this many windows that no call fails, and that each node serves half of the `former` rate.
    pub fn assert_half_of(&self, former: f64, windows: usize) {
        for _ in 0..windows {
            let rate = self.measure();
            assert!(
                2.0 * rate >= former,
                "a healthy node serves {rate} calls a second instead of {former}"
            );
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Relaxed);
    }
}
