//! Tests that released commands and nodes work with nodes that tell clients from nodes.

use std::fs;
use std::process::Command;

use thrifty_p2p::status::store::StoreStatus;

use crate::commands::{A2023BA, E285748, RETIRED, released, start, today};
use crate::common::certificates::{Certificates, with};
use crate::common::network::free_high_port;
use crate::common::{SOON, ended, eventually};

#[test]
fn released_commands_work_with_a_clients_certificate() {
    for commit in RETIRED.into_iter().chain([E285748]) {
        let (Some(old), Some(last)) = (released(commit), released(E285748)) else {
            return;
        };
        let certificates = Certificates::new();
        let [node_tls, client_tls] = ["node", "client"].map(|name| certificates.options(name));
        let [users, dump] = ["users", "dump"].map(|file| certificates.path(file));
        fs::write(&users, "client admin write@*=*").unwrap();
        let port = || format!("--port={}", free_high_port());
        let new_node = start(
            today().join("storeserver"),
            &with(
                &[&port(), "--bootstrap", "--replicas=2", "--users", &users],
                &node_tls,
            ),
        );
        let _old_node = start(
            last.join("storeserver"),
            &with(&[&port(), "-h", new_node.at()], &node_tls),
        );
        let status =
            || StoreStatus::ask_once(&certificates.dialer(), &new_node.location, None).unwrap();
        eventually("the store is safe", SOON, || status().is_safe());

        let lines = format!(
            "storeprimer, storetest, storeput a 1, storeget a, storelist, storedump {dump}, storeload {dump}, \
             storedel a, storestatus, storestatus --explain a, storelock job -- true"
        );
        for words in lines
            .split(", ")
            .map(|line| Vec::from_iter(line.split(' ')))
        {
            if (commit, words[0]) != (A2023BA, "storelock") {
                let mut command = Command::new(old.join(words[0]));
                command
                    .args(with(&["-h", new_node.at()], &client_tls))
                    .args(&words[1..]);
                let (status, errors) = ended(&command.output().unwrap());
                assert_eq!(status, Some(0), "{words:?} of {commit}: {errors}");
            }
        }
        assert!(!new_node.says("access denied"));
    }
}
