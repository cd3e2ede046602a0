//! The guide, in the order in which a new user needs its pages.
//!
//! - **Getting started:** [a tour and the commands](crate::guide::start).
//! - **Using it:** [spreading work](crate::guide::work); [Redis clients](crate::guide::redis) and
//!   [the applications that work](crate::guide::applications); [job queues](crate::guide::queues);
//!   [failover with Sentinel](crate::guide::sentinel);
//!   [Python](crate::guide::python); [Rust and other languages](crate::guide::rust);
//!   [recipes for counters, locks and watches](crate::guide::recipes).
//! - **Operating it:** [a production setup](crate::guide::production);
//!   [adding, replacing and restarting nodes](crate::guide::operations); [data on disk](crate::guide::durability);
//!   [memory and caches](crate::guide::memory); [users and security](crate::guide::security);
//!   [TLS](crate::guide::tls); [status and metrics](crate::guide::monitoring);
//!   [backup, import and export](crate::guide::backup);
//!   [upgrades and legacy nodes](crate::guide::upgrades).
//! - **Guarantees:** [the consistency model](crate::guide::consistency);
//!   [failures and partitions](crate::guide::failures);
//!   [known limits](crate::guide::limits); [measured performance](crate::guide::performance).
//! - **Internals:** [the architecture](crate::guide::architecture); [how to contribute](crate::guide::contributing);
//!   [the glossary](crate::guide::glossary).

// Each Markdown file ends with link definitions such as `[tls]: tls.md`, which work for people who read the
// files directly. In rustdoc each page is a module, so the links must lead to modules instead. Markdown uses
// the first definition of a link, so this macro puts a definition for every module in front of each page.
// A link to a section, such as `[zones]: operations.md#…`, has its definition for rustdoc in `sections.txt`.
macro_rules! pages {
    (all $($page:ident)*) => { pages!(each [$($page)*] $($page)*); };
    (each $all:tt $($page:ident)*) => { $(pages!(one $page $all);)* };
    (one $page:ident [$($other:ident)*]) => {
        #[doc = concat!($("[", stringify!($other), "]: crate::guide::", stringify!($other), "\n"),*)]
        #[doc = include_str!("sections.txt")]
        #[doc = include_str!(concat!(stringify!($page), ".md"))]
        pub mod $page {}
    };
}

pages! {
    all start
    work redis applications queues sentinel python rust recipes
    production operations durability memory security tls monitoring backup upgrades
    consistency failures limits performance
    architecture contributing glossary
}
