//! Tests certificates in the forms that common authorities issue, and in the forms that cannot work.

use std::fs;
use std::process::Command;

use crate::common::certificates::with;
use crate::common::{ended, run, skip};
use crate::site::Site;

const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
const BOTH_USAGES: &str = "-addext extendedKeyUsage=serverAuth,clientAuth";

/// Runs `openssl` beside the site's certificates, without the extensions of the system's configuration.
fn openssl(site: &Site, arguments: &str) {
    let mut command = Command::new("openssl");
    command
        .env("OPENSSL_CONF", "/dev/null")
        .current_dir(site.certificates.path(""));
    let (status, errors) = ended(&command.args(arguments.split_whitespace()).output().unwrap());
    assert_eq!(status, Some(0), "{arguments}: {errors}");
}

/// Makes the files `name.pem` and `name.key`. In the options, `NAME` stands for the name.
fn issue(site: &Site, name: &str, options: &str) {
    let line = format!("req -x509 -nodes -keyout NAME.key -out NAME.pem -subj /CN=NAME {options}");
    openssl(site, &line.replace("NAME", name));
}

/// Returns a site whose root has signed the intermediate CA `middle`, or None without `openssl`.
fn site_with_intermediate(users: &str) -> Option<Site> {
    if Command::new("openssl").arg("version").output().is_err() {
        skip("openssl is not installed");
        return None;
    }
    let site = Site::new(users);
    let authority = format!("{P256} -days 3650 -addext basicConstraints=critical,CA:TRUE");
    issue(&site, "ca", &authority);
    issue(
        &site,
        "middle",
        &format!("{authority} -CA ca.pem -CAkey ca.key"),
    );
    Some(site)
}

#[test]
fn the_default_certificates_of_common_authorities_work_without_a_warning() {
    let users = "node node\nnode.svc node\nspiffe://a/node node\n\
                 shop write=a\nshop.svc write=a\nspiffe://a/shop write=a";
    let Some(site) = site_with_intermediate(users) else {
        return;
    };
    let only_san = "-subj / -addext subjectAltName=critical";
    let provisioner = "-addext 1.3.6.1.4.1.37476.9000.64.1=DER:3000";
    for (authority, options) in [
        ("cfssl", format!("{P256} -days 365 {BOTH_USAGES}")),
        ("Vault", format!("-newkey rsa:2048 -days 32 {BOTH_USAGES}")),
        (
            "step-ca",
            format!("{P256} -days 1 {BOTH_USAGES} {provisioner}"),
        ),
        (
            "cert-manager",
            format!("-newkey rsa:2048 -days 90 {only_san},DNS:other,DNS:NAME.svc"),
        ),
        (
            "SPIFFE",
            format!("{P256} -days 1 {BOTH_USAGES} {only_san},URI:spiffe://a/NAME"),
        ),
    ] {
        let read = |file: &str| fs::read_to_string(site.certificates.path(file)).unwrap();
        for name in ["node", "shop"] {
            issue(
                &site,
                name,
                &format!("-CA middle.pem -CAkey middle.key {options}"),
            );
            openssl(
                &site,
                &format!("pkey -traditional -in {name}.key -out traditional"),
            );
            fs::write(
                site.certificates.path(&format!("{name}.key")),
                read("traditional"),
            )
            .unwrap();
            // The chain was put together from output without a final newline, and saved on Windows.
            let file = format!("{name}.pem");
            let chain = format!("\u{feff}{}{}", read(&file).trim_end(), read("middle.pem"));
            fs::write(site.certificates.path(&file), chain.replace('\n', "\r\n")).unwrap();
        }
        let node = site.start();
        assert_eq!(
            site.run(&node, "shop", "storeput a 1"),
            (Some(0), String::new()),
            "{authority}"
        );
        assert_eq!(
            site.run(&node, "shop", "storeput b 1").0,
            Some(7),
            "{authority}"
        );
        assert!(!node.says("certificate"), "{authority}: {:?}", node.lines());
    }
}

#[test]
fn a_certificate_that_cannot_work_gets_an_error_that_names_the_cause() {
    let Some(site) = site_with_intermediate("node node\nshop read=*") else {
        return;
    };
    let usual = format!("-CA ca.pem -CAkey ca.key {BOTH_USAGES}");
    issue(&site, "node", &format!("{P256} {usual}"));
    let (node, files) = (site.start(), site.certificates.options("shop"));
    for (options, cause) in [
        ("-newkey rsa:1024".into(), "RSA with 2048"),
        (P256.replace("256", "521"), "P-256 or P-384"),
        (format!("{P256} -sha1"), "unsupported signature"),
        (
            format!("{P256} -addext 1.2.3.4=critical,DER:3000"),
            "critical extension 1.2.3.4",
        ),
        (
            format!("{P256} -addext basicConstraints=CA:TRUE"),
            "belongs to a CA",
        ),
        (
            format!("{P256} -CA middle.pem -CAkey middle.key"),
            "lacks an intermediate",
        ),
        (
            format!("{P256} -subj /CN=shop/CN=node"),
            "exactly one common name",
        ),
    ] {
        issue(&site, "shop", &format!("{usual} {options}"));
        let (status, errors) = ended(&run("storeget", &with(&["-h", node.at(), "a"], &files)));
        assert!(
            status > Some(1) && errors.contains(cause),
            "{options}: {errors}"
        );
    }
    openssl(
        &site,
        "pkey -in node.key -traditional -aes256 -passout pass:secret -out shop.key",
    );
    assert!(
        site.run(&node, "shop", "storeget a")
            .1
            .contains("encrypted keys")
    );
}
