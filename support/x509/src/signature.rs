//! Checks the signature of a single certificate. Unlike the verification of a chain, this accepts SHA-1.

use x509_parser::prelude::X509Certificate;

use crate::certificate::parse_with_openssl;

/// Returns whether the key of `signer` has signed a DER certificate.
pub fn is_signed_by(certificate: &[u8], signer: &X509Certificate<'_>) -> bool {
    let (Ok(certificate), Ok(signer)) = (parse_with_openssl(certificate), parse_with_openssl(signer.as_raw())) else {
        return false;
    };
    signer.public_key().and_then(|key| certificate.verify(&key)).unwrap_or(false)
}
