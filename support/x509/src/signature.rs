//! Checks single signatures. Unlike the verification of a chain, these accept SHA-1, which responders still use.

use openssl::error::ErrorStack;
use openssl::ocsp::{OcspFlag, OcspResponse};
use openssl::stack::Stack;
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::verify::X509VerifyFlags;
use x509_parser::prelude::X509Certificate;

use crate::certificate::parse_with_openssl;

/// Returns whether the key of `signer` has signed a DER certificate.
pub fn is_signed_by(certificate: &[u8], signer: &X509Certificate<'_>) -> bool {
    let (Ok(certificate), Ok(signer)) = (parse_with_openssl(certificate), parse_with_openssl(signer.as_raw())) else {
        return false;
    };
    signer.public_key().and_then(|key| certificate.verify(&key)).unwrap_or(false)
}

/// Returns whether a DER OCSP response is about certificates of `issuer`, and is signed by that authority or by a
/// certificate that it has issued for this purpose.
pub fn is_ocsp_response_authorized(response: &[u8], issuer: &X509Certificate<'_>) -> bool {
    parse_with_openssl(issuer.as_raw()).is_ok_and(|issuer| verify_ocsp_response(response, issuer).is_ok())
}

fn verify_ocsp_response(response: &[u8], issuer: X509) -> Result<(), ErrorStack> {
    let mut store = X509StoreBuilder::new()?;
    store.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
    store.add_cert(issuer.clone())?;
    let mut signers = Stack::new()?;
    signers.push(issuer)?;
    OcspResponse::from_der(response)?.basic()?.verify(&signers, &store.build(), OcspFlag::NO_EXPLICIT)
}
