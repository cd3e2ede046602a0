//! Tests of the ways in which the files of an identity can be replaced.

use std::fs;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;

use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use tempfile::TempDir;

use super::*;

const NAMES: [&str; 3] = ["node.pem", "node.key", "ca.pem"];

/// Returns the parameters of a certificate that expires when `year` begins.
fn until(year: i32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_after = date_time_ymd(year, 1, 1);
    params
}

fn start_of(year: i32) -> Option<u64> {
    Some(date_time_ymd(year, 1, 1).unix_timestamp() as u64)
}

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a CA that expires in `year`. With a `parent`, it is an intermediate CA.
    fn new(year: i32, parent: Option<&Authority>) -> Authority {
        let (mut params, key) = (until(year), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, format!("CA {year}"));
        let signed = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        Authority {
            pem: signed.unwrap().pem(),
            issuer: Issuer::new(params, key),
        }
    }

    /// Returns the contents of the three files for a new certificate.
    fn issue(&self, params: CertificateParams) -> [String; 3] {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        [certificate.pem(), key.serialize_pem(), self.pem.clone()]
    }
}

fn write(directory: &Path, contents: &[String; 3]) {
    fs::create_dir_all(directory).unwrap();
    for (name, text) in NAMES.iter().zip(contents) {
        fs::write(directory.join(name), text).unwrap();
    }
}

fn load(directory: &Path) -> Identity {
    let [certificate, key, authority] = NAMES.map(|name| directory.join(name));
    Identity::load(&certificate, &key, &authority).unwrap()
}

fn identity_of(contents: &[String; 3]) -> (TempDir, Identity) {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), contents);
    let identity = load(directory.path());
    (directory, identity)
}

/// Checks the files, and returns the expiry date of the certificate that is in use afterwards.
fn in_use(identity: &Identity) -> Option<u64> {
    identity.check_files(Duration::ZERO);
    identity.status().expires
}

#[test]
fn files_that_are_replaced_in_any_order_take_effect_together() {
    let old = Authority::new(2300, None).issue(until(2100));
    let new = Authority::new(2301, None).issue(until(2101));
    for order in [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ] {
        let (directory, identity) = identity_of(&old);
        for index in order {
            assert_eq!(in_use(&identity), start_of(2100), "{order:?}");
            assert_eq!(identity.status().authority_expires, start_of(2300));
            fs::write(directory.path().join(NAMES[index]), &new[index]).unwrap();
        }
        assert_eq!(in_use(&identity), start_of(2101), "{order:?}");
        assert_eq!(identity.status().authority_expires, start_of(2301));
    }
}

#[test]
fn a_missing_or_half_written_file_is_not_used() {
    let root = Authority::new(2300, None);
    let intermediate = Authority::new(2200, Some(&root));
    let [certificate, key, _] = intermediate.issue(until(2101));
    let new = [
        certificate.clone() + &intermediate.pem,
        key,
        root.pem.clone(),
    ];
    for (name, text) in NAMES.iter().zip(&new) {
        let (directory, identity) = identity_of(&root.issue(until(2100)));
        write(directory.path(), &new);
        let file = directory.path().join(name);
        fs::remove_file(&file).unwrap();
        assert_eq!(in_use(&identity), start_of(2100));
        // The chain is also cut off exactly between its two certificates.
        let lengths = (0..text.len()).step_by(37).chain([certificate.len()]);
        for length in lengths.filter(|length| length + 10 < text.len()) {
            fs::write(&file, &text[..length]).unwrap();
            assert_eq!(
                in_use(&identity),
                start_of(2100),
                "{length} bytes of {name}"
            );
        }
        fs::write(&file, text).unwrap();
        assert_eq!(in_use(&identity), start_of(2101));
    }
}

#[test]
fn a_symbolic_link_is_followed_to_its_new_target() {
    let (authority, directory) = (Authority::new(2300, None), tempfile::tempdir().unwrap());
    let path = |name: &str| directory.path().join(name);
    write(&path("old"), &authority.issue(until(2100)));
    write(&path("new"), &authority.issue(until(2101)));
    // This is how Kubernetes mounts a secret and updates it.
    symlink("old", path("..data")).unwrap();
    for name in NAMES {
        symlink(format!("..data/{name}"), path(name)).unwrap();
    }
    let identity = load(directory.path());
    symlink("new", path("next")).unwrap();
    fs::rename(path("next"), path("..data")).unwrap();
    assert_eq!(in_use(&identity), start_of(2101));
}

#[test]
fn a_node_keeps_its_certificate_if_peers_would_reject_the_new_one() {
    let authority = Authority::new(2300, None);
    let (mut early, mut for_clients) = (until(2101), until(2101));
    early.not_before = date_time_ymd(2099, 1, 1);
    for_clients.extended_key_usages = vec![ClientAuth];
    for (params, reason) in [
        (until(2001), "has expired"),
        (early, "is not valid yet"),
        (for_clients, "is a client certificate"),
    ] {
        let (directory, identity) = identity_of(&authority.issue(until(2100)));
        identity
            .require(Box::new(Certificate::check_can_serve))
            .unwrap();
        write(directory.path(), &authority.issue(params));
        assert_eq!(in_use(&identity), start_of(2100));
        let error = identity.reload().unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn an_expired_certificate_and_one_of_another_ca_can_be_renewed() {
    let (ours, theirs) = (Authority::new(2300, None), Authority::new(2301, None));
    let foreign = |year| {
        let [certificate, key, _] = theirs.issue(until(year));
        [certificate, key, ours.pem.clone()]
    };
    for (old, new) in [
        (ours.issue(until(2001)), ours.issue(until(2101))),
        (foreign(2100), foreign(2101)),
    ] {
        let (directory, identity) = identity_of(&old);
        assert_eq!(identity.status().warnings.len(), 1);
        write(directory.path(), &new);
        assert_eq!(in_use(&identity), start_of(2101));
    }
}

#[test]
fn the_dates_are_those_of_the_certificates_that_the_chain_needs() {
    let (root, unrelated) = (Authority::new(2002, None), Authority::new(2300, None));
    let intermediate = Authority::new(2090, Some(&root));
    let [certificate, key, _] = intermediate.issue(until(2100));
    let contents = [
        certificate + &intermediate.pem,
        key,
        unrelated.pem + &root.pem,
    ];
    let status = identity_of(&contents).1.status();
    assert_eq!(
        (status.expires, status.authority_expires),
        (start_of(2090), start_of(2002))
    );
    let [warning] = &status.warnings[..] else {
        panic!("{:?}", status.warnings);
    };
    assert!(warning.contains("ca.pem has expired"), "{warning}");
}

#[test]
fn a_key_from_a_pipe_is_read_once_and_the_other_files_are_still_reloaded() {
    let authority = Authority::new(2300, None);
    let contents = authority.issue(until(2100));
    let (directory, _) = identity_of(&contents);
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(contents[1].as_bytes()).unwrap();
    drop(writer);
    let key = directory.path().join("node.key");
    fs::remove_file(&key).unwrap();
    symlink(format!("/dev/fd/{}", reader.as_raw_fd()), key).unwrap();
    let identity = load(directory.path());
    let key = KeyPair::from_pem(&contents[1]).unwrap();
    let renewed = until(2101).signed_by(&key, &authority.issuer).unwrap();
    fs::write(directory.path().join("node.pem"), renewed.pem()).unwrap();
    assert_eq!(in_use(&identity), start_of(2101));
}
