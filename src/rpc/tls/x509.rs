//! `X509`: reads the fields of a certificate. Whether the certificate can be trusted is for a verifier to decide.

use std::net::IpAddr;

use rustls::pki_types::{
    CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner, Version};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::{rfc4519::COMMON_NAME, rfc5280};
use x509_cert::der::{Any, Decode, Encode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, NameConstraints, SubjectAltName};
use x509_cert::spki::AlgorithmIdentifierOwned;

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

    pub fn may_serve(&self) -> bool {
        match self.fields().get_extension() {
            Ok(Some((_, ExtendedKeyUsage(uses)))) => uses.contains(&rfc5280::ID_KP_SERVER_AUTH),
            other => other.is_ok(),
        }
    }

    pub fn has_alternative_names(&self) -> bool {
        !matches!(self.fields().get_extension::<SubjectAltName>(), Ok(None))
    }

    pub fn is_version_1(&self) -> bool {
        self.fields().version() == Version::V1
    }

    pub fn is_authority(&self) -> bool {
        matches!(
            self.fields().get_extension(),
            Ok(Some((_, BasicConstraints { ca: true, .. })))
        )
    }

    pub fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'static>> {
        Some(
            self.fields()
                .subject_public_key_info()
                .to_der()
                .ok()?
                .into(),
        )
    }

    /// Returns true if this certificate's key has made the signature.
    pub fn has_signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        let key = self.fields().subject_public_key_info();
        is_algorithm(&key.algorithm, &algorithm.public_key_alg_id())
            && algorithm
                .verify_signature(key.subject_public_key.raw_bytes(), message, signature)
                .is_ok()
    }

    /// Returns true if this certificate has signed `other`, and puts no constraints on the names in it.
    pub fn has_issued(
        &self,
        other: &X509,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let (Ok(None), Ok(signed)) = (
            self.fields().get_extension::<NameConstraints>(),
            other.fields().to_der(),
        ) else {
            return false;
        };
        algorithms.iter().any(|algorithm| {
            is_algorithm(other.0.signature_algorithm(), &algorithm.signature_alg_id())
                && self.has_signed(&signed, other.0.signature().raw_bytes(), *algorithm)
        })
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
        if self.is_version_1() {
            return Some(
                "uses X.509 version 1, but version 3 is required: reissue it with an extension, for example with \
                 `openssl x509 -req -extfile`"
                    .into(),
            );
        }
        if self.is_authority() {
            return Some(
                "belongs to a CA: the file must start with a certificate that has CA:FALSE".into(),
            );
        }
        let mut extensions = self.fields().extensions()?.iter();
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

/// Compares an identifier with one of rustls, which lacks the header of its sequence.
fn is_algorithm(identifier: &AlgorithmIdentifierOwned, contents: &[u8]) -> bool {
    Any::encode_from(identifier).is_ok_and(|encoded| encoded.value() == contents)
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
