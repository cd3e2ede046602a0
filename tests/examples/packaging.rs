//! Tests the contents and behaviour of the packages, the archive and the container's entry point.

use std::env::consts::ARCH;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::common::namespace::Namespace;
use crate::common::{NodeProcess, SOON, command_path, ended, eventually, skip};

/// The entry point of the container.
const STORE_NODE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/packaging/store-node");

/// `PATH` with the crate's commands.
fn path() -> String {
    let commands = Path::new(command_path("storeserver")).parent().unwrap();
    let path = std::env::var("PATH").unwrap();
    format!("{}:{path}", commands.display())
}

#[test]
fn the_package_of_the_crate_has_sources_and_examples_and_no_tests() {
    let mut list = Command::new(env!("CARGO"));
    list.args(["package", "--list", "--allow-dirty", "--offline"]);
    let output = list.current_dir(env!("CARGO_MANIFEST_DIR")).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{}", ended(&output).1);
    let files = String::from_utf8(output.stdout).unwrap();
    let has = |file: &str| files.lines().any(|line| line == file);
    for file in [
        "src/lib.rs",
        "src/guide/architecture.md",
        "src/service/http/page/index.html",
        "thrift/diststore.thrift",
        "examples/python/client.py",
        "examples/storeserver.service",
        "README.md",
        "LICENSE",
        "Cargo.lock",
    ] {
        assert!(has(file), "no {file} in {files}");
    }
    assert!(!files.lines().any(|line| line.starts_with("tests/")));
}

#[test]
fn all_files_of_the_debian_package_are_there_when_it_is_made() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    // It stands for `cargo deb`, which may not be installed.
    let directory = tempfile::tempdir().unwrap();
    let cargo = directory.path().join("cargo");
    std::os::unix::fs::symlink("/bin/echo", cargo).unwrap();
    let mut script = Command::new(root.join("examples/packaging/deb"));
    script.env("PATH", format!("{}:{}", directory.path().display(), path()));
    script.env(
        "PROGRAMS",
        Path::new(command_path("storeserver")).parent().unwrap(),
    );
    let output = script.output().unwrap();
    let (status, errors) = ended(&output);
    assert_eq!(status, Some(0), "{errors}");
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(
        printed.ends_with("\ndeb --no-build --no-strip\n"),
        "{printed}"
    );
    let manifest = std::fs::read_to_string(root.join("Cargo.toml")).unwrap();
    let (_, assets) = manifest.split_once("\nassets = [\n").unwrap();
    let assets = assets
        .lines()
        .map_while(|line| line.strip_prefix("    [\""));
    let assets: Vec<&str> = assets.filter_map(|line| line.split('"').next()).collect();
    assert!(assets.len() > 7, "{assets:?}");
    let count = |directory: &str| std::fs::read_dir(root.join(directory)).unwrap().count();
    for asset in assets {
        let is_there = match asset.strip_suffix("/*") {
            // A file for each command.
            Some(directory) => count(directory) == count("src/bin"),
            None => root.join(asset).is_file(),
        };
        assert!(is_there, "{asset}");
    }
}

#[test]
fn an_archive_installs_its_commands_without_a_rust_toolchain_and_says_what_they_need() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let directory = tempfile::tempdir().unwrap();
    // It stands for gzip, which needs longer than all the rest.
    let gzip = directory.path().join("gzip");
    std::fs::write(&gzip, "#!/bin/sh\nexec cat\n").unwrap();
    std::fs::set_permissions(&gzip, Permissions::from_mode(0o755)).unwrap();
    let run = |command: &mut Command| {
        // Without the directory of cargo.
        command.env(
            "PATH",
            format!("{}:/usr/bin:/bin", directory.path().display()),
        );
        let output = command.current_dir(directory.path()).output().unwrap();
        assert_eq!(ended(&output), (Some(0), String::new()));
        String::from_utf8(output.stdout).unwrap()
    };
    let mut make = Command::new(examples.join("packaging/archive"));
    let built = Path::new(command_path("storeserver")).parent().unwrap();
    let printed = run(make
        .env("PROGRAMS", built)
        .env("CARGO_TARGET_DIR", directory.path()));
    let (archive, needs) = printed.trim_end().split_once(": needs ").unwrap();
    let version = env!("CARGO_PKG_VERSION");
    let name = format!("thrifty-p2p-{version}-{ARCH}-unknown-linux-gnu");
    assert!(archive.ends_with(&format!("/{name}.tar.gz")), "{printed}");
    let glibc = needs.strip_prefix(&format!("{ARCH} Linux with glibc 2."));
    let minor = glibc.and_then(|glibc| glibc.strip_suffix(" or newer"));
    assert!(
        minor.is_some_and(|minor| minor.parse::<u8>().is_ok()),
        "{needs}"
    );

    run(Command::new(examples.join("install.sh")).args([archive, "by-script"]));
    run(Command::new("tar").args(["-xzf", archive]));
    let unpacked = directory.path().join(name);
    run(Command::new(unpacked.join("install.sh")).arg("from-inside"));
    for installed in ["by-script", "from-inside"].map(|prefix| directory.path().join(prefix)) {
        let printed = run(Command::new(installed.join("bin/storeget")).arg("--version"));
        assert_eq!(printed, format!("storeget {version}\n"));
        assert!(installed.join("share/man/man1/storeget.1").is_file());
    }
    assert!(unpacked.join("share/man/man1/storeget.1").is_file());
    assert!(unpacked.join("LICENSE").is_file());
    let readme = std::fs::read_to_string(unpacked.join("README.txt")).unwrap();
    assert!(readme.contains(needs), "{readme}");
}

#[test]
fn the_entry_point_of_the_container_wants_an_address_that_others_reach_and_peers() {
    for (address, peers, reason) in [
        ("", "192.0.2.1", "set ADVERTISE to the address"),
        (
            "127.0.0.1",
            "192.0.2.1",
            "other hosts cannot reach this node at 127.0.0.1",
        ),
        (
            "192.0.2.1",
            "",
            "set THRIFTY_PEER to the addresses of all nodes",
        ),
    ] {
        let mut node = Command::new(STORE_NODE);
        node.env("ADVERTISE", address).env("THRIFTY_PEER", peers);
        let (status, message) = ended(&node.env("PATH", path()).output().unwrap());
        assert_eq!(status, Some(2), "{message}");
        assert!(
            message.starts_with(&format!("store-node: {reason}")),
            "{message}"
        );
    }
}

#[test]
fn nodes_of_the_entry_point_that_start_at_once_form_one_store() {
    let namespace = Namespace::new("container");
    let namespace = namespace.and_then(|namespace| {
        // Two addresses of one host stand for two hosts.
        for address in ["10.99.1.1/32", "10.99.1.2/32"] {
            namespace.ip(&["address", "add", address, "dev", "lo"])?;
        }
        Ok(namespace)
    });
    let namespace = match namespace {
        Ok(namespace) => namespace,
        Err(e) => return skip(format!("no network namespaces can be created: {e}")),
    };
    let directory = tempfile::tempdir().unwrap();
    let start = |number: u8| {
        let (address, port) = (format!("10.99.1.{number}"), format!("990{number}"));
        let mut node = namespace.tool(STORE_NODE);
        node.env("ADVERTISE", &address).env("PORT", port);
        node.env("THRIFTY_PEER", "10.99.1.1:9901,10.99.1.2:9902");
        node.env("DATA", directory.path().join(&address))
            .env("PATH", path());
        NodeProcess::spawn_command(node, format!("store-node at {address}"))
    };
    let mut nodes = [2, 1].map(start);
    nodes.iter_mut().for_each(NodeProcess::wait_until_it_serves);
    assert_eq!(
        nodes.each_ref().map(|node| node.at()),
        ["10.99.1.2:9902", "10.99.1.1:9901"]
    );
    eventually("the store has two nodes", SOON, || {
        let mut status = namespace.command("storestatus");
        let output = status.args(["-h", nodes[0].at()]).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        printed
            .lines()
            .last()
            .is_some_and(|line| line.contains("2 of 3 copies"))
    });
    let kept = |node: &NodeProcess| directory.path().join(node.location.address()).exists();
    assert!(nodes.iter().all(kept));
    for node in &mut nodes {
        node.signal("TERM");
        assert!(node.wait().success());
    }
}

#[test]
fn the_entry_point_listens_for_ipv6_if_it_advertises_an_ipv6_address() {
    let namespace = Namespace::new("ipv6").and_then(|namespace| {
        namespace.ip(&["address", "add", "fd00::1/128", "dev", "lo", "nodad"])?;
        Ok(namespace)
    });
    let namespace = match namespace {
        Ok(namespace) => namespace,
        Err(e) => {
            return skip(format!(
                "no network namespace with IPv6 can be created: {e}"
            ));
        }
    };
    let directory = tempfile::tempdir().unwrap();
    let mut command = namespace.tool(STORE_NODE);
    command
        .env("ADVERTISE", "fd00::1")
        .env("THRIFTY_PEER", "fd00::1");
    command
        .env("DATA", directory.path().join("data"))
        .env("PATH", path());
    let mut node = NodeProcess::spawn_command(command, "store-node at fd00::1".into());
    node.wait_until_it_serves();
    for address in ["fd00::1", "127.0.0.1"] {
        let put = namespace
            .command("storeput")
            .args(["-h", address, "a", "apple"])
            .output();
        assert_eq!(ended(&put.unwrap()), (Some(0), String::new()));
    }
}

/// A rate needs two samples, and Prometheus takes one a minute by default.
#[test]
fn the_dashboard_lets_grafana_choose_the_range_of_each_rate() {
    let dashboard = include_str!("../../examples/grafana.json");
    let rates: Vec<&str> = dashboard
        .lines()
        .filter(|line| line.contains("rate("))
        .collect();
    assert!(!rates.is_empty());
    for rate in rates {
        assert!(rate.contains("[$__rate_interval]"), "{rate}");
    }
}
