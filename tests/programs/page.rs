//! Tests, in a real browser, that a node's web page shows what happens in the cluster.
//!
//! Drives Chromium (Debian: `chromium`) by `page/browser.py`, which needs the Python package
//! `websocket-client` (`THRIFTY_PYTHON` names the Python). Skipped, with a message, without them.
//! Pictures are kept in `target/page`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use crate::common::http::{HTTP, get_json, http_of};
use crate::common::load::bound;
use crate::common::stores::{Stores, redis_port};
use crate::common::{NodeProcess, SOON, eventually, network, skip};
use serde_json::{Value, json};
use tempfile::TempDir;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::locator::{Gossip, Location, LocatorSyncClient, TLocatorSyncClient};
use thrifty_p2p::rpc::dialer::call;

/// How soon a change must be seen on a machine that does nothing else.
const SEEN: Duration = Duration::from_secs(3);

/// A name that would run a script if it were taken for HTML.
const HOSTILE: &str = "<img src=x onerror=document.title='attacked'>";

/// A page that is open in a browser, which is ended when this is dropped.
struct Browser {
    driver: Child,
    commands: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
    _profile: TempDir,
}

impl Browser {
    /// Opens the page of a node. None, with a message, if a tool is missing.
    fn open(node: &NodeProcess) -> Option<Browser> {
        let python = std::env::var("THRIFTY_PYTHON").unwrap_or_else(|_| "python3".into());
        let runs = |program: &str, arguments: &[&str]| {
            let output = Command::new(program).args(arguments).output();
            output.is_ok_and(|output| output.status.success())
        };
        if !runs("chromium", &["--version"]) || !runs(&python, &["-c", "import websocket"]) {
            skip("needs Chromium and a Python with the package websocket-client");
            return None;
        }
        let profile = tempfile::tempdir().unwrap();
        let script = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/programs/page/browser.py"
        );
        let mut driver = Command::new(python)
            .args([script, "chromium"])
            .arg(profile.path())
            .arg(format!("http://{}/", http_of(node)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        Some(Browser {
            commands: driver.stdin.take(),
            answers: BufReader::new(driver.stdout.take().unwrap()),
            driver,
            _profile: profile,
        })
    }

    fn command(&mut self, command: &Value) -> Value {
        writeln!(self.commands.as_mut().unwrap(), "{command}").unwrap();
        let mut answer = String::new();
        self.answers.read_line(&mut answer).unwrap();
        serde_json::from_str(&answer).unwrap_or_else(|_| panic!("no answer to {command}"))
    }

    fn eval(&mut self, script: &str) -> Value {
        self.command(&json!({ "eval": script }))
    }

    /// Waits until the page is so, for `time` at most after `began`.
    fn sees(&mut self, script: &str, began: Instant, time: Duration) {
        let left = time.saturating_sub(began.elapsed()).as_secs_f64();
        let seen = self.command(&json!({ "wait": script, "seconds": left }));
        let shown = self.eval("document.body.innerText");
        assert!(!seen.is_null(), "not within {time:?}: {script}\n{shown}");
        eprintln!(
            "seen after {:.2} s: {script}",
            began.elapsed().as_secs_f64()
        );
    }

    /// Takes a picture. Returns how wide the page is in it.
    fn picture(&mut self, name: &str, width: u32, height: u32, dark: bool, scale: f64) -> u64 {
        let directory = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/target/page"));
        std::fs::create_dir_all(&directory).unwrap();
        let file = directory.join(name);
        let mut command = json!({ "shot": file, "width": width, "height": height, "dark": dark });
        command["scale"] = scale.into();
        self.command(&command).as_u64().unwrap()
    }

    /// Nothing was logged, no unknown number is shown as one, and nothing was asked of another server.
    fn check(&mut self, node: &NodeProcess) {
        assert_eq!(
            self.eval("document.body.innerText.match(/.*(NaN|undefined).*/)"),
            Value::Null
        );
        let report = self.command(&json!({ "report": true }));
        assert_eq!(report["console"], json!([]));
        let own = format!("http://{}/", http_of(node));
        let requests = report["requests"].as_array().unwrap();
        let is_own = |url: &Value| {
            let url = url.as_str().unwrap();
            url.starts_with(&own) || url.starts_with("data:") || url == "about:blank"
        };
        assert!(
            requests.len() > 1 && requests.iter().all(is_own),
            "{requests:?}"
        );
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The script ends, and with it the browser.
        self.commands = None;
        let _ = self.driver.wait();
    }
}

/// Returns a script that checks whether this text is on the page.
fn text(text: &str) -> String {
    format!("document.body.innerText.includes({})", json!(text))
}

/// Returns a script that looks up a key.
fn ask(key: &str) -> String {
    format!(
        "byId('key').value = {}; byId('key-form').requestSubmit(); true",
        json!(key)
    )
}

/// Returns a script that chooses an entry of a menu.
fn choose(menu: &str, value: &str) -> String {
    format!("byId('{menu}').value = '{value}'; byId('{menu}').dispatchEvent(new Event('change'))")
}

/// A script that moves the pointer along a chart, and returns the four numbers that are shown at each sample.
const READ_CHARTS: &str = "sampleTimes().map((_, i, all) => {
    const plot = document.querySelector('.plot'), { left, width } = plot.getBoundingClientRect();
    const clientX = left + width * (i + 0.5) / all.length;
    plot.dispatchEvent(new PointerEvent('pointermove', { bubbles: true, clientX }));
    return [...document.querySelectorAll('.value b')].map(value => value.textContent).join('|');
})";

#[test]
fn the_page_opens_with_earlier_redis_traffic_and_says_which_nodes_it_covers() {
    let mut stores = Stores::start(2, &[&HTTP[..], &["--redis", "0"]].concat());
    let other = stores.nodes[1].at().to_owned();
    let mut redis = TcpStream::connect(("127.0.0.1", redis_port(&stores.nodes[1]))).unwrap();
    redis
        .write_all(b"SET a 1\nSELECT 3\nSET a 1 EX 36000\nMGET a a a b\n")
        .unwrap();
    eventually("the reads are in a sample", SOON, || {
        let status = get_json(&http_of(&stores.nodes[0]), "/status.json");
        status["history"].to_string().contains("\"misses\":1")
    });
    let Some(mut browser) = Browser::open(&stores.nodes[0]) else {
        return;
    };
    let now = Instant::now;
    browser.sees(&text("Redis traffic of the whole cluster"), now(), SOON);
    let has_reads = format!("{READ_CHARTS}.some(numbers => /[|]75.0 %[|][0-9]/.test(numbers))");
    browser.sees(&has_reads, now(), SOON);
    // The 99th of 100 requests lies halfway through the bucket from 0.5 to 1 ms.
    assert_eq!(
        browser.eval("slowest(percentile99([98, 0, 0, 2]))"),
        "0.75 ms"
    );
    browser.picture("traffic.png", 1280, 720, false, 1.0);
    assert_eq!(
        browser.eval("byId('nodes').getBoundingClientRect().bottom < 720"),
        true
    );
    browser.eval(&choose("charted", stores.nodes[0].at()));
    assert_eq!(browser.eval(&has_reads), false);
    browser.eval(&choose("charted", ""));

    browser.eval(&ask("a"));
    for (database, summary) in [
        ("0", "The key exists in database 0 and does not expire."),
        ("3", "The key exists in database 3 and expires in 9 h."),
        ("15", "There is no such key in database 15."),
    ] {
        browser.eval(&choose("database", database));
        browser.sees(&text(summary), now(), SOON);
    }
    browser.eval(&ask(&"é".repeat(510)));
    browser.sees(&text("the key is too long"), now(), SOON);

    // The page keeps the samples of a process that has ended.
    let dead = stores.kill(1);
    stores.restart(&dead);
    let is_new =
        format!("status.nodes.find(node => node.location === '{other}')?.redis?.hits === 0");
    browser.sees(&is_new, now(), SOON);
    assert_eq!(browser.eval(&has_reads), true);

    // This node reports no history.
    let _plain = NodeProcess::start("storeserver", &["-h", stores.nodes[0].at()]);
    browser.sees(&text("Redis traffic of 2 of 3 nodes"), now(), SOON);
    browser.sees(&text("No figures from node 3 (neither"), now(), SOON);
    browser.check(&stores.nodes[0]);
}

#[test]
fn the_page_of_a_store_shows_joins_keys_and_deaths_within_three_seconds() {
    let tag = format!("note={HOSTILE}");
    let mut stores = Stores::start(3, &[&HTTP[..], &["--tag", &tag, "--redis", "0"]].concat());
    let Some(mut browser) = Browser::open(&stores.nodes[0]) else {
        return;
    };
    let client = StoreClient::new(stores.nodes[0].location.clone());
    for number in 0..2_000 {
        client
            .put(format!("key{number}").as_bytes(), b"value")
            .unwrap();
    }
    client.put(HOSTILE.as_bytes(), b"value").unwrap();
    let now = Instant::now;
    browser.sees(&text("3 members, all agree"), now(), SOON);
    browser.sees(&text("settled, 3 copies"), now(), SOON);
    browser.sees(&text(&tag), now(), SOON);
    let differ = "Math.max(...status.nodes.map(node => Math.abs(node.share - \
        ring.shares.get(node.location)))) < 1e-9";
    browser.sees(differ, now(), bound(SEEN));
    for (name, width, height, dark) in [
        ("wide-light.png", 1600, 1200, false),
        ("wide-dark.png", 1600, 1200, true),
        ("narrow-light.png", 380, 2600, false),
        ("narrow-dark.png", 380, 2600, true),
    ] {
        let shown = browser.picture(name, width, height, dark, 1.0);
        assert!(shown <= u64::from(width), "{name} is {shown} wide");
    }

    let mut joiner = stores.spawn_joiner();
    joiner.wait_until_it_serves();
    let began = now();
    browser.sees(&text("4 members, all agree"), began, bound(SEEN));
    browser.sees(&text(&format!("added {}", joiner.at())), began, bound(SEEN));
    stores.admit(joiner);
    browser.sees(&text("modulo hashing"), now(), SOON);
    // Of four nodes, one in four keys stays.
    assert_eq!(browser.eval("move.modulo"), 0.75);
    browser.picture("join.png", 1600, 1200, false, 1.0);

    browser.eval(&ask("key7"));
    let began = now();
    browser.sees(&text("its primary is node"), began, bound(SEEN));
    let copies = "document.querySelectorAll('#copies tr').length === 4";
    browser.sees(copies, began, bound(SEEN));
    let picture = browser.picture("small.png", 1000, 640, false, 0.7);
    assert!(picture <= 1000);
    browser.eval(&ask(HOSTILE));
    browser.sees("answer?.copies?.[0].state === 'held'", now(), bound(SEEN));
    let mut redis = TcpStream::connect(("127.0.0.1", redis_port(&stores.nodes[0]))).unwrap();
    redis.write_all(b"DEL key7\nHSET key7 a 1 b 2\n").unwrap();
    browser.eval(&ask("key7"));
    browser.sees(&text("held: hash of 2 fields"), now(), SOON);
    browser.eval(&ask(""));

    // By the keyboard: the focus stays when the page is drawn again.
    let button = format!("[data-node=\"{}\"]", stores.nodes[3].at());
    let button = format!("document.querySelector('#nodes {button}')");
    browser.eval(&format!(
        "{button}.focus(); {button}.click(); drawn = status; true"
    ));
    browser.sees(
        &text("All other keys stay where they are."),
        now(),
        bound(SEEN),
    );
    browser.sees("status !== drawn", now(), bound(SEEN));
    assert_eq!(
        browser.eval(&format!("document.activeElement === {button}")),
        true
    );
    browser.picture("gone.png", 1600, 1200, false, 1.0);
    browser.eval("predicted = without(gone).shares; true");

    let dead = stores.kill(3);
    let began = now();
    let unwell = format!(
        "!status.nodes.some(node => node.location === '{}' && node.state === 'settled')",
        dead.at()
    );
    // The store may settle again between two looks of the page.
    let is_honest = "status.nodes.length === 3 || !document.querySelector('#verdict.good')";
    browser.sees(&format!("{unwell} && ({is_honest})"), began, bound(SEEN));
    browser.sees(
        &text(&format!("removed {}: it is down", dead.at())),
        began,
        SOON,
    );
    browser.sees(&text("settled, 3 copies"), began, SOON);
    let is_right = "status.nodes.every(node => \
        Math.abs(node.share - predicted.get(node.location)) < 1e-9)";
    browser.sees(is_right, now(), bound(SEEN));
    browser.picture("death.png", 1600, 1200, true, 1.0);

    // A node of another network, with a hostile name, is shown as text.
    let foreign = Gossip {
        sender: Some(Location::new("127.0.0.1".to_owned(), 1)),
        network: Some(format!("diststore.Store/{HOSTILE}")),
        membership_digest: Some(1),
        members: Some(Vec::new()),
        ..Gossip::default()
    };
    let exchange = |node: &mut LocatorSyncClient<_, _>| node.exchange(foreign);
    let _ = call(LocatorSyncClient::new, &stores.nodes[0].location, exchange);
    browser.sees(&text(HOSTILE), now(), SOON);
    assert_eq!(browser.eval("document.querySelectorAll('img').length"), 0);
    assert_ne!(browser.eval("document.title"), "attacked");
    browser.check(&stores.nodes[0]);
}

#[test]
fn the_page_is_not_green_if_one_more_failure_would_stop_the_store() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [first, second] = directories
        .each_ref()
        .map(|it| format!("--data={}", it.path().display()));
    let options = ["--replicas", "2", &first];
    let mut stores = Stores::start(1, &[&HTTP[..], &options].concat());
    let joining = ["-h", stores.nodes[0].at(), &second];
    stores.admit(NodeProcess::start("storeserver", &joining));
    stores.settle();
    let Some(mut browser) = Browser::open(&stores.nodes[0]) else {
        return;
    };
    let verdict = "✘ settled, 2 copies; one more failure would stop the store: add a node";
    browser.sees(&text(verdict), Instant::now(), SOON);
    let margin = browser.eval("document.querySelectorAll('#figures dd')[1].innerText");
    assert_eq!(margin, "0\none more stops the store");
}

#[test]
fn the_page_of_a_node_without_a_quorum_shows_its_keys_and_the_dead_members() {
    let mut stores = Stores::start(3, &HTTP);
    let Some(mut browser) = Browser::open(&stores.nodes[0]) else {
        return;
    };
    let client = StoreClient::new(stores.nodes[0].location.clone());
    for number in 0..200 {
        client.put(format!("key{number}").as_bytes(), b"").unwrap();
    }
    let now = Instant::now;
    browser.sees(&text("settled, 3 copies"), now(), SOON);

    stores.lose_majority(1);
    let states = "[...document.querySelectorAll('#nodes [data-title=State]')]\
        .map(cell => cell.innerText).sort().join() === 'down,down,no quorum'";
    browser.sees(states, now(), SOON);
    browser.sees(&text("this side refuses reads and writes"), now(), SOON);
    browser.sees(&text("No keys move without a quorum."), now(), SOON);
    let keys = browser.eval("document.querySelector('#figures dd').innerText");
    assert_eq!(keys, "≈ 200\n200 copies");
    browser.sees(&text("Thrift traffic of"), now(), SOON);
    let has_calls = format!("{READ_CHARTS}.some(numbers => parseFloat(numbers) > 0)");
    browser.sees(&has_calls, now(), SOON);
    assert_eq!(
        browser.eval("/Redis|Hit rate/.test(document.body.innerText)"),
        false
    );
    browser.picture("no-quorum.png", 1600, 1400, false, 1.0);
    browser.check(&stores.nodes[0]);
}

#[test]
fn the_picture_in_the_readme_is_small() {
    let bytes = include_bytes!("../../examples/page.png").len();
    assert!((5_000..=100_000).contains(&bytes), "it has {bytes} bytes");
}

#[test]
fn the_page_of_a_location_network_shows_its_members() {
    let first = NodeProcess::start("location", &[&["--bootstrap"], &HTTP[..]].concat());
    let Some(mut browser) = Browser::open(&first) else {
        return;
    };
    browser.sees(&text("1 member, all agree"), Instant::now(), SOON);
    let mut second = network::spawn_joiner(&first);
    second.wait_until_it_serves();
    let began = Instant::now();
    browser.sees(&text("2 members, all agree"), began, bound(SEEN));
    browser.picture("location.png", 1600, 1200, false, 1.0);
    assert_eq!(
        browser.eval("document.querySelectorAll('#nodes tbody tr').length"),
        2
    );
    assert_eq!(
        browser.eval("/traffic|Database/.test(document.body.innerText)"),
        false
    );
    browser.check(&first);
    // As behind a proxy.
    for (page, asked) in [("/one/", "/one/status.json"), ("/two", "/two/status.json")] {
        browser.eval(&format!(
            "history.replaceState(null, '', '{page}'); fetch = async url => {{ document.asked = url; }}; 0"
        ));
        browser.sees(
            &format!("document.asked === location.origin + '{asked}'"),
            Instant::now(),
            SOON,
        );
    }
}
