//! `X509`: reads the fields of a certificate. Whether the certificate can be trusted is for `rustls` to decide.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner, Version};
use x509_cert::der::Decode;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::{rfc4519::COMMON_NAME, rfc5280};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, SubjectAltName};

use super::expiry::Lifetime;

/// The extensions that `rustls` accepts even if they are marked as critical.
const KNOWN_EXTENSIONS: [ObjectIdentifier; 6] = [
    rfc5280::ID_CE_KEY_USAGE,
    rfc5280::ID_CE_EXT_KEY_USAGE,
    rfc5280::ID_CE_SUBJECT_ALT_NAME,
    rfc5280::ID_CE_BASIC_CONSTRAINTS,
    rfc5280::ID_CE_NAME_CONSTRAINTS,
    rfc5280::ID_CE_CRL_DISTRIBUTION_POINTS,
];

pub(super) struct X509(CertificateInner<Raw>);

impl X509 {
    pub fn parse(der: &CertificateDer<'_>) -> Option<X509> {
        CertificateInner::from_der(der).ok().map(X509)
    }

    fn fields(&self) -> &TbsCertificateInner<Raw> {
        self.0.tbs_certificate()
    }

    /// Returns the common name, or the subject alternative names if there is no common name.
    pub fn names(&self) -> Vec<String> {
        let subject = self.fields().subject();
        // Nobody can tell which of several common names the CA has checked.
        if subject
            .iter()
            .filter(|part| part.oid == COMMON_NAME)
            .count()
            > 1
        {
            return Vec::new();
        }
        match (subject.common_name(), self.fields().get_extension()) {
            (Ok(Some(name)), _) => vec![name.value().into_owned()],
            (Ok(None), Ok(Some((_, SubjectAltName(names))))) => {
                names.iter().filter_map(text_of).collect()
            }
            _ => Vec::new(),
        }
    }

    pub fn has_extended_key_usage(&self) -> bool {
        matches!(
            self.fields().get_extension::<ExtendedKeyUsage>(),
            Ok(Some(_))
        )
    }

    pub fn lifetime(&self) -> Lifetime {
        let validity = self.fields().validity();
        Lifetime {
            start: UnixTime::since_unix_epoch(validity.not_before.to_unix_duration()),
            end: UnixTime::since_unix_epoch(validity.not_after.to_unix_duration()),
        }
    }

    /// Returns the longest-lived of the `candidates` that have the name of this certificate's issuer.
    fn issuer_among(&self, candidates: &[CertificateDer<'_>]) -> Option<X509> {
        let parsed = candidates.iter().filter_map(X509::parse);
        parsed
            .filter(|other| other.fields().subject() == self.fields().issuer())
            .max_by_key(|issuer| issuer.lifetime().end)
    }

    /// Describes a reason for a rejection for which `rustls` has no error of its own, as a phrase that can follow
    /// "the certificate".
    pub fn flaw(&self) -> Option<String> {
        let fields = self.fields();
        if fields.version() == Version::V1 {
            return Some(
                "uses X.509 version 1, but version 3 is required: reissue it with an extension, for example with \
                 `openssl x509 -req -extfile`"
                    .into(),
            );
        }
        if let Ok(Some((_, BasicConstraints { ca: true, .. }))) = fields.get_extension() {
            return Some(
                "belongs to a CA: the file must start with a certificate that has CA:FALSE".into(),
            );
        }
        let mut extensions = fields.extensions()?.iter();
        let unknown =
            extensions.find(|it| it.critical && !KNOWN_EXTENSIONS.contains(&it.extn_id))?;
        Some(format!(
            "has the unsupported critical extension {}: reissue it without marking that extension as critical",
            unknown.extn_id
        ))
    }
}

/// Returns the lifetime that ends first on the path from the first certificate of `chain` to one of the `authorities`.
pub(super) fn first_to_end(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> Option<Lifetime> {
    let (own, intermediates) = chain.split_first()?;
    let path = std::iter::successors(X509::parse(own), |certificate| {
        match certificate.issuer_among(authorities) {
            Some(_) => None,
            None => certificate.issuer_among(intermediates),
        }
    });
    let lifetimes = path
        .take(chain.len())
        .map(|certificate| certificate.lifetime());
    lifetimes.min_by_key(|lifetime| lifetime.end)
}

fn text_of(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(text)
        | GeneralName::UniformResourceIdentifier(text)
        | GeneralName::Rfc822Name(text) => Some(text.to_string()),
        GeneralName::IpAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from);
            Some(v4.or(v6).ok()?.to_string())
        }
        _ => None,
    }
}
