//! Makes every request of every port as each kind of caller. An allowed request must work, and any other must be
//! denied. The requests come from the Thrift files, from `COMMAND LIST` and from the HTTP router, so a new one fails
//! the test until the table of its port has it.

mod http_port;
mod redis_port;
mod thrift_calls;
mod thrift_port;

use crate::site::{Site, password};

/// All requests are for keys and channels that start with `a:`, in database 0. The `neighbor` just misses them.
const USERS: [&str; 10] = [
    "nobody",
    "neighbor write=b:* write=a write=a:kk* write@1=* publish=b:* subscribe=b:*",
    "reader read=a:*",
    "writer write=a:*",
    "owner write=*",
    "backup read@*=*",
    "subscriber subscribe=a:*",
    "publisher publish=a:*",
    "monitor monitor",
    "admin admin",
];

// Who may make a request besides a node. The `stranger` has a certificate that is not in the file.
const ANYONE: &str =
    "stranger nobody neighbor reader writer owner backup subscriber publisher monitor admin";
const ANY_USER: &str = ANYONE.split_at("stranger ".len()).1;
const READERS: &str = "reader writer owner backup";
const WRITERS: &str = "writer owner";
const MONITORS: &str = "monitor admin";
const NODES: &str = "";

/// Each row has who may make some requests, and those requests.
type Table = &'static [(&'static str, &'static str)];

/// Returns a site with the `USERS`, who all have the password `secret`.
fn site_with_users() -> Site {
    let secret = password("secret");
    Site::new(&USERS.map(|line| format!("{line} {secret}\n")).concat())
}

fn callers() -> impl Iterator<Item = &'static str> {
    ANYONE.split(' ').chain(["node"])
}

/// Returns true if `caller` may make the requests of a row that names `who`.
fn may(caller: &str, who: &str) -> bool {
    caller == "node" || who.split(' ').any(|name| name == caller)
}

/// Returns each request of a table with those who may make it.
fn rows(table: Table) -> impl Iterator<Item = (&'static str, &'static str)> {
    table
        .iter()
        .flat_map(|(who, requests)| requests.split(", ").map(move |request| (request, *who)))
}

/// Returns the method, the last command or the path of a request.
fn name_of(request: &str) -> &str {
    let last = request.rsplit("; ").next().unwrap();
    last.split([' ', '?']).next().unwrap()
}

fn assert_covers<'a>(table: Table, names: impl Iterator<Item = &'a str>) {
    let mut count = 0;
    for name in names {
        assert!(
            rows(table).any(|(request, _)| name_of(request) == name),
            "{name} has no rule"
        );
        count += 1;
    }
    assert!(count > table.len(), "only {count} names were found");
}
