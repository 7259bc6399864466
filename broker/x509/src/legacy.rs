//! Lets webpki verify certificates whose form it rejects.
//!
//! The certificate is encoded again as version 3, without basic constraints, and with its common name as an alternative
//! name. webpki builds the chain from that copy. When it verifies the copy's signature, [`OriginalBytesVerifier`]
//! passes it the bytes that the issuer really signed. The copy is derived from those bytes alone, so nothing unsigned
//! is trusted.

use std::net::IpAddr;

use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};
use rustls::{CertificateError, Error};
use x509_cert::der::asn1::{Any, AnyRef, Ia5String, OctetString};
use x509_cert::der::oid::db::rfc5280::{ID_CE_BASIC_CONSTRAINTS, ID_CE_SUBJECT_ALT_NAME};
use x509_cert::der::{self, Decode as _, Encode as _, Tag, TagNumber, Tagged as _};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

const VERSION_TAG: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber::N0 };
const EXTENSIONS_TAG: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber::N3 };
/// The value of the field `version` in certificates of version 3.
const VERSION_3: u8 = 2;

/// A legacy certificate, re-encoded in the form that webpki accepts.
pub(crate) struct NormalizedCertificate<'a> {
    pub der: CertificateDer<'static>,
    /// The `TBSCertificate` in `der`.
    rewritten_body: Vec<u8>,
    /// The `TBSCertificate` that was signed.
    signed_body: &'a [u8],
}

impl<'a> NormalizedCertificate<'a> {
    pub fn new(certificate: &'a [u8]) -> Result<Self, Error> {
        let bad_encoding = || Error::from(CertificateError::BadEncoding);
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| bad_encoding())?;
        let common_name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        Self::rewrite(certificate, common_name).map_err(|_| bad_encoding())
    }

    fn rewrite(certificate: &'a [u8], common_name: Option<&str>) -> der::Result<Self> {
        let content = AnyRef::from_der(certificate)?.value();
        let [body, algorithm, signature] = <[AnyRef<'_>; 3]>::from_der(certificate)?;
        let signed_body = content.get(..usize::try_from(body.encoded_len()?)?).ok_or(der::ErrorKind::Failed)?;

        // All other fields keep their bytes, because webpki compares names byte by byte.
        let mut fields = Vec::<Any>::from_der(signed_body)?;
        fields.retain(|field| field.tag() != VERSION_TAG);
        fields.insert(0, Any::new(VERSION_TAG, VERSION_3.to_der()?)?);
        let mut extensions = match fields.pop_if(|field| field.tag() == EXTENSIONS_TAG) {
            Some(field) => Vec::<Extension>::from_der(field.value())?,
            None => Vec::new(),
        };
        extensions.retain(|extension| extension.extn_id != ID_CE_BASIC_CONSTRAINTS);
        if let Some(name) = common_name.and_then(to_host_name) {
            add_fallback_name(&mut extensions, name)?;
        }
        fields.push(Any::new(EXTENSIONS_TAG, extensions.to_der()?)?);

        let rewritten_body = fields.to_der()?;
        let der = [AnyRef::from_der(&rewritten_body)?, algorithm, signature].to_der()?.into();
        Ok(NormalizedCertificate { der, rewritten_body, signed_body })
    }

    /// Wraps a signature algorithm so that it verifies this certificate's signature over the original bytes.
    pub fn wrap_algorithm(&self, inner: &'static dyn SignatureVerificationAlgorithm) -> OriginalBytesVerifier<'_> {
        OriginalBytesVerifier { inner, rewritten_body: &self.rewritten_body, signed_body: self.signed_body }
    }
}

/// Converts a common name into an alternative name. Returns `None` if it is neither a host name nor an IP address.
fn to_host_name(common_name: &str) -> Option<GeneralName> {
    if let Ok(address) = common_name.parse::<IpAddr>() {
        return Some(address.into());
    }
    let is_host = common_name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._*".contains(&byte));
    Ia5String::new(common_name).ok().filter(|_| is_host).map(GeneralName::DnsName)
}

/// Adds `name` to the alternative names, unless they contain a DNS name. As in OpenSSL, the common name only counts if
/// there is none.
fn add_fallback_name(extensions: &mut Vec<Extension>, name: GeneralName) -> der::Result<()> {
    let position = extensions.iter().position(|extension| extension.extn_id == ID_CE_SUBJECT_ALT_NAME);
    let mut names = match position {
        Some(position) => Vec::<Any>::from_der(extensions[position].extn_value.as_bytes())?,
        None => Vec::new(),
    };
    let dns_tag = Tag::ContextSpecific { constructed: false, number: TagNumber::N2 };
    if names.iter().any(|name| name.tag() == dns_tag) {
        return Ok(());
    }
    names.push(Any::from_der(&name.to_der()?)?);
    let extn_value = OctetString::new(names.to_der()?)?;
    match position {
        Some(position) => extensions[position].extn_value = extn_value,
        None => extensions.push(Extension { extn_id: ID_CE_SUBJECT_ALT_NAME, critical: false, extn_value }),
    }
    Ok(())
}

/// A signature algorithm that verifies the signature of a [`NormalizedCertificate`] over its original bytes.
#[derive(Debug)]
pub(crate) struct OriginalBytesVerifier<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    rewritten_body: &'a [u8],
    signed_body: &'a [u8],
}

impl SignatureVerificationAlgorithm for OriginalBytesVerifier<'_> {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let signed = if message == self.rewritten_body { self.signed_body } else { message };
        self.inner.verify_signature(public_key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}
