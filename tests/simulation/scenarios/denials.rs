//! Tests nodes that do not accept each other's certificates.

use std::fs;
use std::path::PathBuf;

use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519};
use tempfile::TempDir;
use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::rpc::tls::identity::Identity;
use thrifty_p2p::status::store::StoreStatus;

use crate::cluster::{Cluster, DIALER, client, location};
use crate::kernel::{Host, Link, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::story::{has_logged, hosts_that_logged};

const BOTH: &[ExtendedKeyUsagePurpose] = &[ServerAuth, ClientAuth];
const NAMED: &str = "n1 node\nn2 node\nn3 node";

/// A cluster with TLS. Each host has its own file of users, and a certificate with a name such as `n1`.
pub struct Site {
    pub cluster: Cluster,
    directory: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

/// Prepares a certificate of a fixed length, with signatures of a fixed length, so that a seed repeats its run.
fn request(name: &str) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(1.into());
    (params, KeyPair::generate_for(&PKCS_ED25519).unwrap())
}

impl Site {
    /// Starts three nodes. They have disks if the seed is odd.
    fn new(seed: u64, usages: &[ExtendedKeyUsagePurpose], users: Option<&str>) -> Site {
        let data = ["", "--data"][seed as usize % 2];
        Site::with_options(data, usages, users)
    }

    pub fn with_options(
        options: &str,
        usages: &[ExtendedKeyUsagePurpose],
        users: Option<&str>,
    ) -> Site {
        let (mut params, key) = request("ca");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = params.self_signed(&key).unwrap();
        let mut site = Site {
            cluster: Cluster::new(options),
            directory: tempfile::tempdir().unwrap(),
            issuer: Issuer::new(params, key),
        };
        fs::write(site.path("ca"), authority.pem()).unwrap();
        site.issue(0, "ops", &[ClientAuth]);
        let identity = Identity::load(&site.path("0"), &site.path("0"), &site.path("ca"));
        DIALER.set(Dialer::new(Some(identity.unwrap()))).unwrap();
        for host in 1..=3 {
            site.issue(host, &format!("n{host}"), usages);
            site.start(host, users);
            site.cluster.settle();
        }
        site
    }

    pub fn path(&self, name: impl ToString) -> PathBuf {
        self.directory.path().join(name.to_string())
    }

    fn issue(&self, host: Host, name: &str, usages: &[ExtendedKeyUsagePurpose]) {
        let (mut params, key) = request(name);
        params.extended_key_usages = usages.to_vec();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.path(host), certificate.pem() + &key.serialize_pem()).unwrap();
    }

    fn write_users(&self, host: Host, lines: &str) -> PathBuf {
        let path = self.path(format!("{host}.users"));
        fs::write(&path, format!("ops admin write=*\n{lines}")).unwrap();
        path
    }

    fn start(&mut self, host: Host, users: Option<&str>) {
        let (own, authority) = (self.path(host), self.path("ca"));
        let mut options = format!(
            "--tls-cert {0} --tls-key {0} --tls-ca {1}",
            own.display(),
            authority.display()
        );
        if let Some(lines) = users {
            options += &format!(" --users {}", self.write_users(host, lines).display());
        }
        match self.cluster.running().first() {
            Some(peer) => options += &format!(" -h {}", location(*peer)),
            None => options += " --bootstrap",
        }
        self.cluster.start_with(host, &options);
    }

    fn restart_in_turn(&mut self, users: &str) {
        for host in 1..=3 {
            self.cluster.leave(host);
            self.start(host, Some(users));
            self.assert_served_by(&[1, 2, 3]);
        }
    }

    fn assert_served_by(&self, hosts: &[Host]) {
        self.cluster.settle_among(hosts);
        for (host, key) in hosts.iter().cycle().zip(0..10) {
            client(*host).put(&[key], b"1").unwrap();
        }
    }
}

fn status() -> StoreStatus {
    StoreStatus::ask_once(DIALER.get().unwrap(), &location(1), None).unwrap()
}

#[track_caller]
fn assert_reported(words: &str) {
    let table = status().table();
    assert!(
        table.contains(words) && !table.contains("is cut"),
        "{table}"
    );
}

#[test]
fn a_node_that_would_deny_a_member_does_not_join() {
    simulate_seeds(8, |seed| {
        let mut site = Site::new(seed, &[], None);
        site.cluster.leave(3);
        site.issue(3, "n3", BOTH);
        // The node would deny either all members, or only the member that is not its peer.
        site.start(3, Some(["", "n1 node\nn3 node"][seed as usize / 4 % 2]));
        assert_eq!(site.cluster.wait_for_end(3), 3);
        assert!(has_logged(3, "is not a node's"));
        site.assert_served_by(&[1, 2]);
    });
}

#[test]
fn certificates_without_a_key_usage_work_with_users_if_the_nodes_are_named() {
    simulate_seeds(2, |seed| {
        Site::new(seed, &[], None).restart_in_turn(NAMED);
        assert!(hosts_that_logged("access denied").is_empty());
    });
}

#[test]
fn members_that_share_their_names_with_users_stay_nodes() {
    simulate_seeds(2, |seed| {
        Site::new(seed, BOTH, None).restart_in_turn("n1 monitor\nn2 monitor\nn3 monitor");
    });
}

#[test]
fn a_member_whose_line_is_removed_keeps_its_rights_until_it_has_gone() {
    simulate_seeds(2, |seed| {
        let mut site = Site::new(seed, BOTH, Some(NAMED));
        for host in 1..=3 {
            site.write_users(host, "n1 node\nn2 node");
        }
        sleep(ms(10_000));
        site.assert_served_by(&[1, 2, 3]);
        assert_reported("lacks the line \"n3 node\"");
        site.cluster.leave(3);
        sleep(ms(2_000));
        site.start(3, Some(NAMED));
        sleep(ms(5_000));
        assert!(has_logged(3, "access denied"));
        site.assert_served_by(&[1, 2]);
    });
}

#[test]
fn the_nodes_get_another_name_in_one_step() {
    simulate_seeds(2, |seed| {
        let site = Site::new(seed, BOTH, Some(NAMED));
        for host in 1..=3 {
            site.write_users(host, "store node");
            site.issue(host, "store", BOTH);
        }
        for _ in 0..20 {
            site.assert_served_by(&[1, 2, 3]);
            sleep(ms(500));
        }
        assert!(status().access_warnings().is_empty());
    });
}

#[test]
fn a_node_keeps_its_certificate_if_the_renewed_one_has_no_nodes_name() {
    simulate_seeds(2, |seed| {
        let site = Site::new(seed, BOTH, Some(NAMED));
        site.issue(3, "n4", BOTH);
        sleep(ms(10_000));
        site.assert_served_by(&[1, 2, 3]);
        assert_reported("the previous TLS files stay in use");
    });
}

#[test]
fn the_others_continue_without_a_member_that_denies_them_and_report_why() {
    simulate(2, || {
        let mut site = Site::new(1, &[], None);
        // The node returns from its disk before its network is up, so it cannot check the members.
        site.cluster.kill(3);
        site.cluster.spoil(&[3], &[1, 2], Link::Prohibits);
        site.start(3, Some("n3 node"));
        sleep(ms(300));
        site.cluster.heal();
        site.assert_served_by(&[1, 2]);
        assert_eq!(site.cluster.end(3), None);
        assert_reported(&format!("{}: access denied", location(3)));
    });
}

#[test]
fn a_denial_between_two_members_is_relayed_and_reported() {
    simulate_seeds(2, |seed| {
        let mut site = Site::new(seed, BOTH, Some(NAMED));
        let with_fourth = format!("{NAMED}\nn4 node");
        for host in [1, 2] {
            site.write_users(host, &with_fourth);
        }
        sleep(ms(2_000));
        site.issue(4, "n4", BOTH);
        site.start(4, Some(&with_fourth));
        assert_eq!(site.cluster.wait_for_end(4), 3);
        // The node gets in if it cannot ask the member that denies it.
        site.cluster.spoil(&[4], &[3], Link::Prohibits);
        site.start(4, Some(&with_fourth));
        sleep(ms(300));
        site.cluster.heal();
        site.assert_served_by(&[1, 2, 3, 4]);
        // Only its next probe tells the new node that a denial has replaced the real cut.
        sleep(ms(5_000));
        site.assert_served_by(&[1, 2, 3, 4]);
        assert_reported("lacks the line \"n4 node\"");
        site.write_users(3, &with_fourth);
        sleep(ms(10_000));
        assert!(status().access_warnings().is_empty());
    });
}
