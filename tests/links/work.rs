//! Tests a whole job of `storework` on three hosts with overlapping files, of which one is broken and one crashes.

#![cfg(target_os = "linux")]

use std::fs;
use std::path::Path;
use std::process::{Child, Command};

use crate::common::hosts::{Hosts, address};
use crate::common::{SOON, command_path, eventually};

/// Gives each host its part of the files. The copies have different times, and each host has its own `log`.
const FILES: &str = r#"mkdir all 0 1 2; cd all
    for n in $(seq 10 49); do seq $n $((n * 500)) >$n; done
    for name in "it's \"x\"" "$(printf 'two\nlines')" -n "$(printf '\377')" '$(touch code)'
    do echo "$name" >"./$name"; done
    cp -- [!4]* ../0; cp -- [!14]* ../1; cp -- [34]* ../2; cd ..; touch -d 2001-01-01 1/*
    for host in 0 2; do echo $host >$host/log; done"#;

/// The hosts' versions of the program: the first waits until the others have failed, and the last hangs once.
const TOOLS: [&str; 3] = [
    "touch ../started; until [ -e ../killed ]; do sleep 0.02; done; exec md5sum",
    "touch ../failed; exit 1",
    "[ -e ../killed ] || { touch ../hangs; sleep 100; }; exec md5sum",
];

const WORK: &str = "find . -type f -printf '%P\\0' >../list$0
    exec storework -0 -a ../list$0 -j 2 --retries 1 --ttl $1 job --shell 'sh ../tool$(uname -n) <{}'";

fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_collected_results_equal_those_of_one_local_run() {
    let Some(hosts) = Hosts::create_or_skip(3) else {
        return;
    };
    let (_nodes, directory) = (hosts.start_stores(&[]), tempfile::tempdir().unwrap());
    let (root, commands) = (
        directory.path(),
        Path::new(command_path("storework")).parent().unwrap(),
    );
    shell(root, FILES);
    let start = |host: usize, ttl: &str| -> Child {
        fs::write(root.join(format!("toolhost{host}")), TOOLS[host]).unwrap();
        let mut command = Command::new("unshare");
        command
            .args([
                "-u",
                "sh",
                "-ec",
                &format!("hostname host$0; {WORK} >/dev/null"),
                &host.to_string(),
                ttl,
            ])
            .env(
                "PATH",
                format!("{}:{}", commands.display(), std::env::var("PATH").unwrap()),
            )
            .env("THRIFTY_PEER", address(host))
            .current_dir(root.join(host.to_string()));
        hosts.on(host, || command.spawn().unwrap())
    };
    let wait_for = |name: &str| eventually(name, SOON, || root.join(name).exists());

    let healthy = start(0, "30s");
    wait_for("started");
    let status = format!(
        "{} -h {} --status job",
        command_path("storework"),
        address(0)
    );
    eventually("the end of the first list", SOON, || {
        !shell(root, &status).contains("has not listed")
    });
    let mut crashing = start(2, "3s");
    wait_for("hangs");
    let broken = start(1, "30s");
    wait_for("failed");
    crashing.kill().unwrap();
    crashing.wait().unwrap();
    fs::write(root.join("killed"), "").unwrap();
    for mut worker in [start(2, "30s"), healthy, broken] {
        assert!(worker.wait().unwrap().success());
    }

    let collect = format!(
        "{} -h {} --wait --output --joblog log job",
        command_path("storework"),
        address(1)
    );
    let local = "for file in all/* ?/log; do md5sum <\"$file\"; done | sort";
    assert_eq!(
        shell(root, &format!("{collect} >output; sort output")),
        shell(root, local)
    );
    assert_eq!(
        shell(root, "cut -f 2,7 log | LC_ALL=C sort -u; ls */code || :"),
        "Host\tExitval\nhost0\t0\nhost2\t0\n"
    );
}
