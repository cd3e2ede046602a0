//! Tests that the commands of the last release work with nodes that tell clients from nodes.

use std::fs;
use std::process::Command;

use crate::commands::{released, start, today};
use crate::common::certificates::{Certificates, with};
use crate::common::ended;

#[test]
fn released_commands_work_with_a_clients_certificate() {
    let Some(old) = released() else { return };
    let certificates = Certificates::new();
    let [node_tls, client_tls] = ["node", "client"].map(|name| certificates.options(name));
    let [users, dump] = ["users", "dump"].map(|file| certificates.path(file));
    fs::write(&users, "client admin write@*=*").unwrap();
    let options = ["--port=0", "--replicas=2", "--users", &users];
    let node = start(
        today(),
        &with(&[&options[..], &["--bootstrap"]].concat(), &node_tls),
    );
    let _second = start(
        today(),
        &with(&[&options[..], &["-h", node.at()]].concat(), &node_tls),
    );

    let lines = format!(
        "storestatus --wait, storeprimer, storetest, storeput a 1, storeget a, storelist, storedump {dump}, \
         storeload {dump}, storedel a, storestatus, storestatus --explain a, storelock job -- true"
    );
    for line in lines.split(", ") {
        let words = Vec::from_iter(line.split(' '));
        let mut command = Command::new(old.join(words[0]));
        command
            .args(with(&["-h", node.at()], &client_tls))
            .args(&words[1..]);
        let (status, errors) = ended(&command.output().unwrap());
        assert_eq!(status, Some(0), "{line}: {errors}");
    }
    assert!(!node.says("access denied"));
}
