//! Turns TLS failures into error messages that say what to do.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// The cause of an I/O error that TLS has raised.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TlsFailure(pub String);

impl From<TlsFailure> for io::Error {
    fn from(failure: TlsFailure) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, failure)
    }
}

/// The error message for a process without TLS that receives TLS data.
pub(crate) const UNEXPECTED: &str = "TLS is enabled on only one side of this connection: give --tls-cert, --tls-key and \
 --tls-ca to both sides or to neither";

pub(super) const SUPPORTED_KEYS: &str =
    "RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519";

/// Replaces a `rustls` error with a readable message. Other errors are returned unchanged.
pub(crate) fn describe(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    let Some(failure) = inner else {
        return error;
    };
    let message = match failure {
        Error::NoCertificatesPresented => "the peer did not present a certificate".into(),
        Error::InvalidCertificate(e) => {
            format!("the peer's certificate {}", certificate_problem(e))
        }
        Error::AlertReceived(alert) => alert_message(*alert),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the peer does not speak TLS: start it with --tls-cert, --tls-key and --tls-ca".into()
        }
        other => other.to_string(),
    };
    TlsFailure(format!("TLS: {message}")).into()
}

/// Describes what is wrong with a certificate, as a phrase that can follow "the certificate".
pub(crate) fn certificate_problem(error: &CertificateError) -> String {
    use CertificateError::{BadSignature, InvalidPurpose, InvalidPurposeContext, UnknownIssuer};
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    match error {
        Expired | ExpiredContext { .. } => "has expired: renew it".into(),
        NotValidYet | NotValidYetContext { .. } => "is not valid yet: check the clocks".into(),
        UnknownIssuer | BadSignature => {
            "was not issued by the CA given with --tls-ca, or lacks an intermediate certificate"
                .into()
        }
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "has the wrong extended key usage: a node certificate must allow both server and \
         client authentication, and a client certificate must allow client authentication"
                .into()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!(
                "has an unsupported signature: its CA must use SHA-256 or SHA-384, and {SUPPORTED_KEYS}"
            )
        }
        CertificateError::Other(cause) => format!("was rejected: {cause}"),
        other => format!("was rejected: {other}"),
    }
}

/// Describes why the peer rejected this side of the connection.
fn alert_message(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateRequired => {
            "the peer requires a certificate issued by its CA".into()
        }
        AlertDescription::CertificateExpired => {
            "the peer reports that our certificate has expired: renew it".into()
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the peer reports that our certificate was not issued by the CA that it trusts".into()
        }
        AlertDescription::UnsupportedCertificate => {
            "the peer reports that our certificate is not valid for this purpose: check its \
             extended key usage"
                .into()
        }
        AlertDescription::ProtocolVersion => "the peer does not speak TLS 1.3".into(),
        other => format!("the peer rejected the connection: {other:?}"),
    }
}
