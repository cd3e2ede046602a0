//! `Homemade`: verifies the certificate of a foreign server, even if plain `openssl` commands have made it.
//!
//! rustls follows the rules of the web, so it rejects a certificate of version 1, a certificate that calls itself a CA
//! as self-signed ones do, and a host that is named only as the common name. The clients of Redis accept all three.
//! This verifier does too, if the user has given that very certificate or its direct issuer.

use std::sync::Arc;

use rustls::CertificateError::{
    BadEncoding, BadSignature, NotValidForName, NotValidForNameContext,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use super::x509::X509;

#[derive(Debug)]
pub(crate) struct Homemade {
    /// The certificates that the user has given, and the usual verifier for them.
    pub trusted: Vec<CertificateDer<'static>>,
    pub strict: Arc<WebPkiServerVerifier>,
    pub algorithms: WebPkiSupportedAlgorithms,
    pub checks_name: bool,
}

impl Homemade {
    fn check_issuer(&self, certificate: &X509) -> Result<(), CertificateError> {
        let mut trusted = self.trusted.iter().filter_map(X509::parse);
        if !trusted.any(|issuer| issuer.has_issued(certificate, self.algorithms.all)) {
            return Err(CertificateError::UnknownIssuer);
        }
        if !certificate.may_serve() {
            return Err(CertificateError::InvalidPurpose);
        }
        Ok(())
    }
}

fn check_dates(certificate: &X509, now: UnixTime) -> Result<(), CertificateError> {
    match certificate.lifetime() {
        lifetime if now < lifetime.start => Err(CertificateError::NotValidYet),
        lifetime if now > lifetime.end => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

fn check_name(
    der: &CertificateDer<'_>,
    certificate: &X509,
    name: &ServerName<'_>,
) -> Result<(), Error> {
    if certificate.has_alternative_names() {
        return verify_server_name(&der.try_into()?, name);
    }
    if !certificate
        .names()
        .iter()
        .any(|own| own.eq_ignore_ascii_case(&name.to_str()))
    {
        return Err(NotValidForName.into());
    }
    Ok(())
}

impl ServerCertVerifier for Homemade {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Err(rejection) =
            self.strict
                .verify_server_cert(der, intermediates, name, ocsp_response, now)
        else {
            return Ok(ServerCertVerified::assertion());
        };
        let certificate = X509::parse(der).ok_or(BadEncoding)?;
        check_dates(&certificate, now)?;
        // The user has named the server by its certificate, so the host's name adds nothing.
        if self.trusted.contains(der) {
            return Ok(ServerCertVerified::assertion());
        }
        match rejection {
            // The name is checked last, so all other checks have passed.
            Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => (),
            _ if certificate.is_version_1() || certificate.is_authority() => {
                self.check_issuer(&certificate)?
            }
            other => return Err(other),
        }
        if self.checks_name {
            check_name(der, &certificate, name)?;
            // rustls has not compared this name with the constraints of the CAs.
            self.check_issuer(&certificate)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = X509::parse(der).filter(X509::is_version_1) else {
            return self.strict.verify_tls12_signature(message, der, signed);
        };
        let of_scheme = self
            .algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        if !algorithms
            .any(|algorithm| certificate.has_signed(message, signed.signature(), *algorithm))
        {
            return Err(BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = X509::parse(der).filter(X509::is_version_1) else {
            return self.strict.verify_tls13_signature(message, der, signed);
        };
        let key = certificate.public_key().ok_or(BadEncoding)?;
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.strict.supported_verify_schemes()
    }
}
