//! The guide: one page for each topic, in the order in which a new user needs them.
//!
//! | to | read |
//! |---|---|
//! | start nodes, lose one, break a store on purpose | [`start`] |
//! | spread files or jobs over machines | [`work`] |
//! | know what each program does, and its exit statuses | [`programs`] |
//! | connect nodes on several hosts | [`joining`] |
//! | install, run as a service or in a container, stop, restart | [`operations`] |
//! | upgrade, go back, know what stays compatible | [`upgrades`] |
//! | encrypt, and keep strangers out | [`tls`] |
//! | see whether the store is whole | [`status`] |
//! | have alarms, metrics, a page in the browser | [`monitoring`] |
//! | back up, list and delete keys | [`backup`] |
//! | load CSV, TSV or JSON Lines | [`import`] |
//! | keep keys on disk, and start again after a power cut | [`durability`] |
//! | use a store, or take a share of work, in Python | [`python`] |
//! | call a store from Rust and other languages | [`clients`] |
//! | put a Thrift service of your own on the network | [`services`] |
//! | know what reads and writes promise; conditions, expiry | [`consistency`] |
//! | know what happens when nodes die, hang or are split | [`failures`] |
//! | know what a wrong clock or a suspend does | [`clocks`] |
//! | let only one side of a split serve | [`splits`] |
//! | spread copies over racks or buildings | [`zones`] |
//! | look up a limit | [`limits`] |
//! | compare and measure its speed | [`performance`] |
//! | run the tests | [`contributing`] |
//! | run whole nodes under a seed | [`simulator`] |
//! | work with nodes of the program of 2009 | [`original`] |
//! | know how it is built | [`architecture`] |

// Links in the files end in definitions such as `[tls]: tls.md`, for readers of the files. Of two definitions the first
// one counts. So here, where each page is a module, definitions of all modules come before the page.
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
    all start programs joining operations upgrades tls status monitoring backup import durability clients services
    consistency failures clocks splits zones limits performance contributing original architecture
    python work simulator
}
