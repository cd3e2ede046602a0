//! The guide, with one page for each topic. The pages that a new user needs first are at the top.
//!
//! | topic | page |
//! |---|---|
//! | Start a few nodes and see what happens when they fail | [`start`] |
//! | Spread files or jobs over several machines | [`work`] |
//! | Connect nodes on several hosts into a cluster | [`joining`] |
//! | Install, run as a service or in a container, stop and restart | [`operations`] |
//! | Upgrade or downgrade a cluster, and see what stays compatible | [`upgrades`] |
//! | Encrypt connections and authenticate nodes and clients | [`tls`] |
//! | Check whether a store is healthy | [`status`] |
//! | Set up alerts, metrics and the status page | [`monitoring`] |
//! | Back up, list and delete keys | [`backup`] |
//! | Import CSV, TSV or JSON Lines | [`import`] |
//! | Keep keys on disk and restart after a power cut | [`durability`] |
//! | Use a store or share work from Python | [`python`] |
//! | Build a rate limiter, sessions, live configuration or leader election | [`recipes`] |
//! | Use a store from any Redis client | [`redis`] |
//! | Use a store from Rust and other languages | [`rust`] |
//! | Learn what reads and writes guarantee, including conditional writes, counters and expiry | [`consistency`] |
//! | Learn what happens when nodes crash, hang or lose contact | [`failures`] |
//! | Learn what happens when a node runs, but is slow or cannot be called | [`health`] |
//! | Learn what happens when a clock is wrong or a machine sleeps | [`clocks`] |
//! | Let only the majority serve during a network partition | [`splits`] |
//! | Spread replicas over racks or buildings | [`zones`] |
//! | Look up a limit | [`limits`] |
//! | Compare and measure performance | [`performance`] |
//! | Work with legacy nodes, which run the Python program of 2009 | [`original`] |
//! | Look up a term | [`glossary`] |
//! | Understand how the system is built and why it is correct | [`architecture`] |
//! | Run the tests, and add an RPC, an option, a metric or a scenario | [`contributing`] |
//! | Test whole nodes in a deterministic simulation | [`simulator`] |

// Each Markdown file ends with link definitions such as `[tls]: tls.md`, which work for people who read the
// files directly. In rustdoc each page is a module, so the links must lead to modules instead. Markdown uses
// the first definition of a link, so this macro puts a definition for every module in front of each page.
macro_rules! pages {
    (all $($page:ident)*) => { pages!(each [$($page)*] $($page)*); };
    (each $all:tt $($page:ident)*) => { $(pages!(one $page $all);)* };
    (one $page:ident [$($other:ident)*]) => {
        #[doc = concat!($("[", stringify!($other), "]: crate::guide::", stringify!($other), "\n"),*)]
        #[doc = include_str!(concat!("guide/", stringify!($page), ".md"))]
        pub mod $page {}
    };
}

pages! {
    all start joining operations upgrades tls status monitoring backup import durability rust
    consistency failures health clocks splits zones limits performance contributing original architecture
    python work simulator glossary recipes redis
}
