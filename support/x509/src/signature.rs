//! Checks single signatures. Unlike the verification of a chain, these accept SHA-1, which responders still use.

use openssl::error::ErrorStack;
use openssl::ocsp::{OcspFlag, OcspResponse};
use openssl::stack::Stack;
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;
use x509_parser::prelude::X509Certificate;

use crate::certificate::parse_with_openssl;

/// Returns whether the key of `signer` has signed a DER certificate.
pub fn is_signed_by(certificate: &[u8], signer: &X509Certificate<'_>) -> bool {
    let (Ok(certificate), Ok(signer)) = (parse_with_openssl(certificate), parse_with_openssl(signer.as_raw())) else {
        return false;
    };
    signer.public_key().and_then(|key| certificate.verify(&key)).unwrap_or(false)
}

/// Returns whether a DER OCSP response names `signer` as its responder, and is signed with its key.
pub fn is_ocsp_response_signed_by(response: &[u8], signer: &X509Certificate<'_>) -> bool {
    parse_with_openssl(signer.as_raw()).is_ok_and(|signer| verify_ocsp_signature(response, signer).is_ok())
}

fn verify_ocsp_signature(response: &[u8], signer: X509) -> Result<(), ErrorStack> {
    let mut signers = Stack::new()?;
    signers.push(signer)?;
    // Ignore the certificates in the response, and leave it to the caller whether `signer` is trusted.
    let flags = OcspFlag::NO_INTERN | OcspFlag::NO_VERIFY;
    OcspResponse::from_der(response)?.basic()?.verify(&signers, &X509StoreBuilder::new()?.build(), flags)
}
