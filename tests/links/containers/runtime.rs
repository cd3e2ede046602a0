//! `Runtime`: stands in for Docker and for the kubelet.
//!
//! A container is an unprivileged process with its own root directory, in which it can write only to its volume. It
//! can start on any host, and so change its address. A host without a container is silent. Names come from
//! `/etc/hosts`, and change only when the test publishes them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::files::{Container, Deployment, PACKAGING, Probe};
use crate::common::hosts::{Hosts, address};
use crate::common::{NodeProcess, command_path, ended, kill_at_once};

const HOSTS: usize = 10;

const NEW_IMAGE: &str = r#"
    mkdir -p image/{etc,usr,proc,dev,programs,scripts}
    ln -s usr/{bin,lib,lib64} image
    echo 'hosts: files' >image/etc/nsswitch.conf
    install "$PACKAGING/store-node" image/scripts"#;

/// Takes a container's number, the path of its volume, and the arguments of `env`.
const ENTER_CONTAINER: &str = r#"
    mkdir -p "image$2"
    # This is a new ext4 volume, after the kubelet has applied `fsGroup`.
    install -d -g 999 -m 2770 "volume$1" "volume$1/lost+found"
    mount --bind "volume$1" "image$2"
    mount --bind "$PROGRAMS" image/programs
    for directory in /usr /proc /dev; do mount --rbind $directory image$directory; done
    exec chroot --userspec 999:999 image /usr/bin/env PATH=/programs:/scripts:/usr/bin "${@:3}""#;

pub struct Runtime {
    pub containers: Vec<Container>,
    /// The host and the process of each running container, by its number.
    running: BTreeMap<usize, (usize, NodeProcess)>,
    hosts: Hosts,
    directory: TempDir,
}

impl Runtime {
    pub fn create_or_skip(deployment: Deployment) -> Option<Runtime> {
        let runtime = Runtime {
            containers: deployment.containers,
            running: BTreeMap::new(),
            hosts: Hosts::create_or_skip(HOSTS)?,
            directory: tempfile::tempdir().unwrap(),
        };
        (0..HOSTS).for_each(|host| runtime.disconnect(host));
        let mut setup = runtime.shell(&format!("{NEW_IMAGE}\n{}", deployment.setup));
        let (status, errors) = ended(&setup.output().unwrap());
        assert_eq!(status, Some(0), "{errors}");
        runtime.publish_names();
        Some(runtime)
    }

    /// Returns a shell in a new mount namespace. Further arguments go to the script.
    fn shell(&self, script: &str) -> Command {
        let programs = Path::new(command_path("storeserver")).parent().unwrap();
        let mut shell = Command::new("unshare");
        shell
            .args([
                "--mount",
                "bash",
                "--norc",
                "-euc",
                &format!("umask 022\n{script}"),
                "-",
            ])
            .current_dir(&self.directory)
            .env_clear()
            .env("PATH", format!("{}:/usr/sbin:/usr/bin", programs.display()))
            .env("PROGRAMS", programs)
            .env("PACKAGING", PACKAGING);
        shell
    }

    /// Returns a command that knows the containers' names, and runs in the directory of the setup script.
    pub fn client(&self, program: &str) -> Command {
        let mut shell = self.shell(r#"mount --bind image/etc /etc; exec "$@""#);
        shell.arg(program);
        shell
    }

    fn enter(&self, number: usize) -> Command {
        let mut shell = self.shell(ENTER_CONTAINER);
        shell.args([&number.to_string(), &self.containers[number].volume]);
        shell
    }

    fn disconnect(&self, host: usize) {
        self.hosts.split(&[host], &Vec::from_iter(0..=HOSTS));
    }

    pub fn start(&mut self, number: usize, host: usize) {
        self.hosts.heal(host, self.hosts.client());
        for (other, _) in self.running.values() {
            self.hosts.heal(host, *other);
        }
        let (container, address) = (&self.containers[number], address(host));
        let mut shell = self.enter(number);
        shell.args(
            container
                .command
                .iter()
                .map(|word| word.replace("POD_IP", &address)),
        );
        let name = format!("{} at {address}", container.names[0]);
        let process = self
            .hosts
            .on(host, || NodeProcess::spawn_command(shell, name));
        self.running.insert(number, (host, process));
    }

    /// Stops these containers gracefully, all at the same time.
    pub fn stop(&mut self, numbers: &[usize]) {
        numbers
            .iter()
            .for_each(|number| self.process(*number).signal("TERM"));
        for number in numbers {
            let (host, mut process) = self.running.remove(number).unwrap();
            assert!(process.wait().success());
            self.disconnect(host);
        }
    }

    /// Ends these containers as a power cut does, without closing their connections.
    pub fn crash(&mut self, numbers: &[usize]) {
        let mut crashed = Vec::from_iter(
            numbers
                .iter()
                .map(|number| self.running.remove(number).unwrap()),
        );
        crashed.iter().for_each(|(host, _)| self.disconnect(*host));
        kill_at_once(crashed.iter_mut().map(|(_, process)| process));
    }

    /// Makes the names of the running containers resolve to their present addresses.
    pub fn publish_names(&self) {
        let mut lines = String::new();
        for (number, (host, _)) in &self.running {
            lines += &format!(
                "{} {}\n",
                address(*host),
                self.containers[*number].names.join(" ")
            );
        }
        fs::write(self.directory.path().join("hosts"), lines).unwrap();
        let mut replace = self.shell("chmod 644 hosts; mv hosts image/etc");
        assert!(replace.status().unwrap().success());
    }

    pub fn process(&self, number: usize) -> &NodeProcess {
        &self.running[&number].1
    }

    /// Runs a command in a container, with the container's variables. Returns true if it succeeds.
    pub fn exec(&self, number: usize, command: &[impl AsRef<str>]) -> bool {
        let words = self.containers[number].command.iter();
        let mut shell = self.enter(number);
        shell.args(words.take_while(|word| word.contains('=')));
        shell.args(command.iter().map(AsRef::as_ref));
        let output = self
            .hosts
            .on(self.running[&number].0, || shell.output().unwrap());
        print!("{}", String::from_utf8_lossy(&output.stdout));
        output.status.success()
    }

    pub fn passes(&self, number: usize, probe: &Probe) -> bool {
        match probe {
            Probe::Exec(command) => self.exec(number, command),
            Probe::Get(url) => {
                let mut curl = self.client("curl");
                curl.args(["--fail", "--insecure", "--max-time", "5"]);
                curl.arg(url.replace("POD_IP", &address(self.running[&number].0)));
                curl.output().unwrap().status.success()
            }
        }
    }
}
