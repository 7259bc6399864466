//! Runs OpenSSL's verification of a chain up to one trusted certificate, and translates its verdict.

use std::ffi::c_int;

use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::{X509CheckFlags, X509VerifyFlags, X509VerifyParam};
use openssl::x509::{X509PurposeId, X509Ref, X509StoreContext, X509VerifyResult};
use openssl_sys as code;
use rustls::pki_types::UnixTime;

use crate::certificate::Certificate;
use crate::error::ChainError;
use crate::known_path::link_by_names;

/// The role of the peer that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerRole {
    Client,
    Server,
}

/// OpenSSL's level for keys and signatures of 112 bits: RSA with 2,048 bits, and neither SHA-1 nor MD5.
const SECURITY_LEVEL: c_int = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signatures {
    /// They are verified, and must be strong.
    Unverified,
    /// The caller has verified them, so only the certificates' contents are checked.
    Verified,
}

/// A peer's certificate, and what it must be valid for.
pub(crate) struct Verification<'a> {
    pub certificate: &'a Certificate,
    pub role: PeerRole,
    pub now: UnixTime,
}

/// What OpenSSL has found.
pub(crate) struct Verdict<'a> {
    /// The chain as far as it was built, beginning with the peer's certificate.
    pub chain: Vec<&'a Certificate>,
    pub result: Result<(), ChainError>,
}

impl<'a> Verification<'a> {
    /// Verifies a chain to `anchor` through any of `intermediates`.
    pub fn run(
        &self,
        intermediates: &[&'a Certificate],
        anchor: &'a Certificate,
        signatures: Signatures,
    ) -> Verdict<'a> {
        self.try_run(intermediates, anchor, signatures)
            .unwrap_or_else(|_| Verdict { chain: vec![self.certificate], result: Err(ChainError::Malformed) })
    }

    fn try_run(
        &self,
        intermediates: &[&'a Certificate],
        anchor: &'a Certificate,
        signatures: Signatures,
    ) -> Result<Verdict<'a>, ErrorStack> {
        let store = self.store_with(anchor, signatures)?;
        let mut untrusted = Stack::new()?;
        intermediates.iter().try_for_each(|intermediate| untrusted.push(intermediate.x509.clone()))?;
        let known = || [self.certificate, anchor].into_iter().chain(intermediates.iter().copied());
        let find = |x509: &X509Ref| known().find(|certificate| *x509 == certificate.x509);

        X509StoreContext::new()?.init(&store, &self.certificate.x509, &untrusted, |context| {
            let is_valid = context.verify_cert().unwrap_or(false);
            let mut chain = vec![self.certificate];
            chain.extend(context.chain().into_iter().flatten().skip(1).filter_map(find));
            // This is OpenSSL's last check, so all others have passed. Resources count only if they are marked critical.
            let lacks_only_resources = context.error().as_raw() == code::X509_V_ERR_UNNESTED_RESOURCE
                && !chain.iter().any(|certificate| certificate.has_critical_resources);
            let result = if is_valid || lacks_only_resources {
                // OpenSSL 3 notices only repetitions of the extensions that it reads. Later versions refuse them all.
                let repeating = chain.iter().find(|certificate| certificate.has_repeated_extension);
                repeating.map_or(Ok(()), |found| Err(ChainError::BadExtension { name: found.name.clone() }))
            } else {
                Err(self.explain(context.error(), &chain, context.error_depth() as usize))
            };
            Ok(Verdict { chain, result })
        })
    }

    /// The time is a parameter of the store, so each verification has its own.
    fn store_with(&self, anchor: &Certificate, signatures: Signatures) -> Result<X509Store, ErrorStack> {
        let mut parameters = X509VerifyParam::new()?;
        parameters.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
        parameters.set_auth_level(if signatures == Signatures::Verified { 0 } else { SECURITY_LEVEL });
        // Up to version 3, OpenSSL always applied name constraints to a common name that stands in for a DNS name.
        if !self.certificate.x509.subject_alt_names().iter().flatten().any(|name| name.dnsname().is_some()) {
            parameters.set_hostflags(X509CheckFlags::ALWAYS_CHECK_SUBJECT);
        }
        parameters.set_time(self.now.as_secs() as _);
        parameters.set_purpose(match self.role {
            PeerRole::Client => X509PurposeId::SSL_CLIENT,
            PeerRole::Server => X509PurposeId::SSL_SERVER,
        })?;
        let mut store = X509StoreBuilder::new()?;
        store.set_param(&parameters)?;
        store.add_cert(anchor.x509.clone())?;
        if signatures == Signatures::Verified {
            link_by_names(&mut store);
        }
        Ok(store.build())
    }

    /// Converts OpenSSL's error about the certificate at `depth`.
    fn explain(&self, error: X509VerifyResult, chain: &[&Certificate], depth: usize) -> ChainError {
        let certificate = chain.get(depth).copied().unwrap_or(self.certificate);
        let Certificate { not_before, not_after, key_usage, .. } = *certificate;
        let name = certificate.name.clone();
        let now = self.now;
        match error.as_raw() {
            code::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
            | code::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
            | code::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN => ChainError::UnknownIssuer,
            code::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT => ChainError::NameOfIssuer { name },
            code::X509_V_ERR_CERT_SIGNATURE_FAILURE => ChainError::BadSignature { name },
            code::X509_V_ERR_CA_MD_TOO_WEAK => ChainError::WeakSignature { name },
            code::X509_V_ERR_EE_KEY_TOO_SMALL | code::X509_V_ERR_CA_KEY_TOO_SMALL => ChainError::WeakKey { name },
            code::X509_V_ERR_CERT_HAS_EXPIRED if depth == 0 => ChainError::Expired { now, not_after },
            code::X509_V_ERR_CERT_HAS_EXPIRED => ChainError::AuthorityExpired { name },
            code::X509_V_ERR_CERT_NOT_YET_VALID if depth == 0 => ChainError::NotValidYet { now, not_before },
            code::X509_V_ERR_CERT_NOT_YET_VALID => ChainError::AuthorityNotValidYet { name },
            code::X509_V_ERR_INVALID_CA if key_usage.is_some_and(|usage| !usage.key_cert_sign()) => {
                ChainError::UsageNotAllowed { name, extension: "keyUsage", usage: "keyCertSign" }
            }
            code::X509_V_ERR_INVALID_CA => ChainError::NotAnAuthority { name },
            code::X509_V_ERR_INVALID_PURPOSE => {
                let usage = if self.role == PeerRole::Client { "a TLS client" } else { "a TLS server" };
                ChainError::UsageNotAllowed { name, extension: "extendedKeyUsage, keyUsage or nsCertType", usage }
            }
            code::X509_V_ERR_PATH_LENGTH_EXCEEDED => ChainError::PathTooLong { name },
            code::X509_V_ERR_PERMITTED_VIOLATION | code::X509_V_ERR_EXCLUDED_VIOLATION => {
                ChainError::NameNotPermitted { name }
            }
            // OpenSSL has no code of its own for an extension that it cannot parse.
            code::X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION
            | code::X509_V_ERR_INVALID_EXTENSION
            | code::X509_V_ERR_UNSPECIFIED => ChainError::BadExtension { name },
            _ => ChainError::Other { name, reason: error.error_string() },
        }
    }
}
