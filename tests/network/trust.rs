//! Tests that every port is closed to other hosts, and that files and discovery are closed to other users.
//!
//! Needs root and `ip` for network namespaces, which stand for two machines.

use std::fs::{self, Permissions};
use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::common::certificates::Certificates;
use crate::common::entered::Entered;
use crate::common::http::{get, http_of, send};
use crate::common::namespace::Namespace;
use crate::common::{NodeProcess, SOON, command_path, ended, skip};
use crate::local_methods::{FAR, NEAR, two_hosts};

const NEAR_6: &str = "fd98::1";
const FAR_6: &str = "fd98::2";

/// Two hosts with IPv4 and IPv6.
fn dual_hosts() -> Option<[Namespace; 2]> {
    let hosts = two_hosts()?;
    for (host, address) in hosts.iter().zip([NEAR_6, FAR_6]) {
        if let Err(why) = host.ip_batch(&[format!("address add {address}/64 dev link0 nodad")]) {
            skip(format!("no IPv6: {why}"));
            return None;
        }
    }
    Some(hosts)
}

fn spawn(host: &Namespace, name: &str, options: &str) -> NodeProcess {
    let mut command = host.command(name);
    command.args(options.split_whitespace());
    NodeProcess::spawn_command(command, format!("{name} {options}"))
}

fn start(host: &Namespace, name: &str, options: &str) -> NodeProcess {
    let mut node = spawn(host, name, options);
    node.wait_until_it_serves();
    node
}

/// The status and the errors of a command on a host.
fn run(host: &Namespace, name: &str, options: &str) -> (Option<i32>, String) {
    ended(
        &host
            .command(name)
            .args(options.split_whitespace())
            .output()
            .unwrap(),
    )
}

fn socket(address: &str, port: u16) -> String {
    SocketAddr::new(address.parse().unwrap(), port).to_string()
}

#[test]
fn another_host_gets_only_the_health_checks_and_is_told_what_to_add() {
    let Some([near, far]) = dual_hosts() else {
        return;
    };
    for (name, own, other) in [("storeserver", NEAR, FAR), ("location", NEAR_6, FAR_6)] {
        // The HTTP port takes both families, and so sees an IPv4 host at a mapped address.
        let options = format!("--bootstrap -p 9900 --advertise {own} --http [::]:9980");
        let (mut node, advice) = (start(&near, name, &options), format!("--trust {other} "));
        let ask = |host| run(host, "locatekeys", &format!("-h {own} key"));
        assert_eq!(ask(&near).0, Some(0));
        let (status, why) = ask(&far);
        assert!(status == Some(7) && why.contains(&advice), "{why}");

        let _far = Entered::enter(&far).unwrap();
        for _ in 0..50 {
            // The refusal does not wait for a call.
            let mut stranger = TcpStream::connect(socket(own, 9900)).unwrap();
            stranger.set_read_timeout(Some(SOON)).unwrap();
            let mut refusal = Vec::new();
            stranger.read_to_end(&mut refusal).unwrap();
            assert!(String::from_utf8_lossy(&refusal).contains(&advice));
        }
        let http = socket(own, 9980);
        for path in ["/", "/status.json", "/metrics", "/key.json?a"] {
            let answer = get(&http, path);
            assert!(
                answer.status == 403 && answer.body.contains(&advice),
                "{path}"
            );
        }
        assert_eq!(get(&http, "/livez").status, 200);
        node.wait_for("at its HTTP port");
        let logged = node
            .lines()
            .into_iter()
            .filter(|line| line.contains(&advice));
        assert_eq!(logged.count(), 2, "one line for each port");

        node.kill();
        let _node = start(
            &near,
            name,
            &format!("{options} --trust 10.98.0.0/24,fd98::/64"),
        );
        assert_eq!(ask(&far).0, Some(0));
        assert_eq!(get(&http, "/metrics").status, 200);
    }
}

#[test]
fn a_node_that_refuses_this_host_is_neither_awaited_nor_declared_gone() {
    let Some([near, far]) = two_hosts() else {
        return;
    };
    let _nodes = [(&near, NEAR), (&far, FAR)].map(|(host, own)| {
        start(
            host,
            "storeserver",
            &format!("--bootstrap -p 9900 --advertise {own}"),
        )
    });
    assert_eq!(
        run(&far, "storestatus", &format!("-h {NEAR} --wait")).0,
        Some(7)
    );
    let (status, why) = run(
        &far,
        "storestatus",
        &format!("-h {FAR} --declare-gone {NEAR}:9900"),
    );
    assert!(status == Some(2) && why.contains("it is running"), "{why}");
}

#[test]
fn with_tls_a_certificate_counts_and_an_address_does_not() {
    let Some([near, far]) = dual_hosts() else {
        return;
    };
    let certificates = Certificates::new();
    let [node, client] = ["node", "client"].map(|name| certificates.options(name).join(" "));
    for (own, trust) in [(NEAR, ""), (NEAR_6, "--trust ::/0")] {
        let _node = start(
            &near,
            "storeserver",
            &format!("--bootstrap -p 9900 --advertise {own} {node} {trust}"),
        );
        assert_eq!(
            run(&far, "storeput", &format!("-h {own} a 1 {client}")).0,
            Some(0)
        );
        assert_eq!(run(&far, "storeget", &format!("-h {own} a")).0, Some(3));
    }
}

#[test]
fn members_recognize_each_other_although_their_hosts_have_other_addresses_too() {
    let Some([near, far]) = two_hosts() else {
        return;
    };
    let hosts = [(&near, "10.98.0.11"), (&far, "10.98.0.12")];
    let mut nodes = hosts.map(|(host, second)| {
        host.ip_batch(&[format!("address add {second}/24 dev link0")])
            .unwrap();
        spawn(
            host,
            "location",
            &format!("-p 9900 --advertise {second} -h 10.98.0.11,10.98.0.12"),
        )
    });
    nodes.iter_mut().for_each(NodeProcess::wait_until_it_serves);
    nodes[0].wait_for("added 10.98.0.12:9900");
    assert_eq!(run(&near, "locatekeys", "-h 10.98.0.11 key").0, Some(0));
    assert!(!nodes.iter().any(|node| node.says("does not trust")));
}

#[test]
fn the_http_port_answers_only_under_its_own_names() {
    let options = ["--bootstrap", "--http", "0", "--http-host", "Store.example"];
    let node = NodeProcess::start("location", &options);
    let ask = |host: &str, path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        send(&http_of(&node), request.as_bytes()).unwrap()
    };
    for host in [
        "localhost:80",
        "127.0.0.1",
        "[::1]:9980",
        "store.example.:1",
        "STORE.example",
    ] {
        assert_eq!(ask(host, "/status.json").status, 200, "{host}");
    }
    for host in [
        "other.example",
        "localhost.other.example:80",
        "127.0.0.1.other.example",
        "",
    ] {
        let answer = ask(host, "/status.json");
        assert!(
            answer.status == 403 && answer.body.contains("--http-host"),
            "{host}"
        );
        assert_eq!(ask(host, "/livez").status, 200);
    }
}

#[test]
fn a_data_directory_is_for_its_owner_alone() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new("sh");
    let line = "umask 022; exec $0 --bootstrap --bind 127.0.0.1 -p 0 --data data";
    command
        .args(["-c", line, command_path("storeserver")])
        .current_dir(&directory);
    let mut node = NodeProcess::spawn_command(command, line.into());
    node.wait_until_it_serves();
    assert!(node.interrupt().success());
    let mut find = Command::new("find");
    find.args(["data", "-perm", "/077", "-o", "-name", "node.json"])
        .current_dir(&directory);
    assert_eq!(find.output().unwrap().stdout, b"data/node.json\n");
}

#[test]
fn a_command_without_a_peer_finds_the_node_of_a_service_but_not_of_another_person() {
    let host = match Namespace::new("shared") {
        Ok(host) => host,
        Err(why) => return skip(why),
    };
    // The build directory may be closed to other users.
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(&directory, Permissions::from_mode(0o755)).unwrap();
    let program = directory.path().join("location");
    let mut copy = Command::new("cp");
    assert!(
        copy.arg(command_path("location"))
            .arg(&program)
            .status()
            .unwrap()
            .success()
    );
    let start_as = |user: u32, options: &[&str]| {
        let _inside = Entered::enter(&host).unwrap();
        let mut command = Command::new(&program);
        command.args(options).uid(user).gid(user);
        let mut node = NodeProcess::spawn_command(command, format!("location of {user}"));
        node.wait_until_it_serves();
        node
    };
    let _first = start_as(1001, &[]);
    let (status, why) = run(&host, "locatekeys", "key");
    assert!(
        status == Some(3) && why.contains("belongs to another user"),
        "{why}"
    );
    assert_eq!(run(&host, "locatekeys", "-h localhost key").0, Some(0));
    assert!(start_as(1001, &[]).says("Joining the network"));
    assert!(start_as(1002, &[]).says("Initiating the network"));
    let _service = start_as(61_200, &["--bind", "::"]);
    assert_eq!(run(&host, "locatekeys", "key").0, Some(0));
}
