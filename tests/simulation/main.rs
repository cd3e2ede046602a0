//! The simulator, which runs unmodified nodes and clients in scenarios that a seed makes repeatable.
//!
//! | module | what it is |
//! |---|---|
//! | `kernel` | threads, virtual time, clocks, disks and a network, behind `thrifty_p2p::testing::sys` |
//! | `rows` | a database in memory, which is faster than the real one |
//! | `cluster` | hosts that run `storeserver`, and their faults |
//! | `defect` | faults that leave a node running but hard to use |
//! | `legacy_handler`, `legacy_messages`, `later_methods` | the stand-in for a node of the original |
//! | `judge`, `workload` | what clients were told, and clients that make many calls |
//! | `counters` | what increments were told, and whether each counts once |
//! | `watcher` | a client that watches a key or a prefix |
//! | `lockers` | clients that contend for a lock, and their judge |
//! | `queues` | producers and blocked consumers of jobs, and their judge |
//! | `meter` | steady clients that measure the rate at which nodes serve |
//! | `scene`, `attempts` | single calls of one key, for a chosen order of events |
//! | `seeds`, `run`, `story` | which seeds run, a process for each, and what it prints |
//! | `scenarios` | the tests |
//!
//! Tests with real processes cover what is not simulated:
//!
//! * the database's own thread (`store/power_cuts.rs`, `store/data_directory.rs`, `store/full_disks.rs`),
//! * signals to process 1, and `nohup` (`faults/container.rs`, `network_processes.rs`),
//! * a parent that runs beside its fork (`store/forks.rs`),
//! * clocks during a suspend (`store/clocks.rs`),
//! * limits on threads and descriptors (`faults/host.rs`),
//! * the cost of computation (`store/busy_host.rs`).
//!
//! `src/guide/contributing.md` explains how to repeat a run and how to add a scenario.

#![cfg(target_os = "linux")]

#[path = "../common/long.rs"]
mod long;
#[macro_use]
mod seeds;

mod attempts;
mod churn;
mod cluster;
mod counters;
mod defect;
mod inventory;
mod judge;
mod kernel;
#[path = "../common/later_methods.rs"]
mod later_methods;
#[path = "../common/legacy_handler.rs"]
mod legacy_handler;
#[path = "../common/legacy_messages.rs"]
mod legacy_messages;
#[path = "../../examples/consistency/linearizable.rs"]
mod linearizable;
mod lockers;
mod meter;
mod queues;
mod rows;
mod run;
mod scenarios;
mod scene;
mod story;
mod trial;
mod watcher;
mod workload;
