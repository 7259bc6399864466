//! Certificate revocation lists.

use std::collections::{HashMap, HashSet};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

use crate::certificate::{Certificate, without_leading_zeros};
use crate::names::{NormalizedName, distinguished_name};
use crate::signature::{PublicKey, is_signed_by};

/// A file of certificate revocation lists is invalid.
#[derive(Debug, thiserror::Error)]
pub enum RevocationError {
    #[error("it has no revocation list in PEM")]
    Empty,
    #[error("it has a revocation list that cannot be parsed")]
    Malformed,
    #[error("the revocation list of {issuer} is not signed by that authority")]
    BadSignature { issuer: String },
    #[error("the revocation list of {issuer} cannot be verified, because that authority has an unsupported key")]
    UnsupportedKey { issuer: String },
    #[error(
        "the revocation list of {issuer} applies to no trusted authority; if that is an intermediate, trust its \
         certificate too"
    )]
    UnknownIssuer { issuer: String },
}

/// Identifies a certificate as revocation lists do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuedSerial {
    issuer: NormalizedName,
    /// `None` if the issuer's certificate is not known.
    issuer_key: Option<PublicKey>,
    serial: Vec<u8>,
}

impl IssuedSerial {
    /// Identifies each certificate of a path, in which the next one is its issuer.
    pub(crate) fn of_path(path: &[&Certificate]) -> Vec<Self> {
        let identify = |(depth, certificate): (usize, &&Certificate)| {
            let issuer = path.get(depth + 1).or(certificate.is_self_issued().then_some(certificate));
            let issuer_key = issuer.and_then(|issuer| issuer.key.clone());
            IssuedSerial { issuer: certificate.issuer.clone(), issuer_key, serial: certificate.serial.clone() }
        };
        path.iter().enumerate().map(identify).collect()
    }
}

#[derive(Debug)]
struct RevocationList {
    /// `None` if the signature could not be verified.
    signer: Option<PublicKey>,
    serials: HashSet<Vec<u8>>,
}

/// Revocation lists by the name of their issuer. Expired lists still apply.
#[derive(Debug, Default)]
pub struct RevocationLists(HashMap<NormalizedName, Vec<RevocationList>>);

impl RevocationLists {
    /// Parses all revocation lists in a PEM text.
    ///
    /// A list's signature is verified if its issuer is among `authorities`. Other lists may belong to intermediates, which
    /// only clients send. They are used unverified, which is safe because a list can only reject certificates.
    ///
    /// # Errors
    /// Fails if a list is malformed or has a bad signature, or if none is from one of `authorities`.
    pub fn parse(pem: &str, authorities: &[CertificateDer<'_>]) -> Result<Self, RevocationError> {
        let parsed = authorities.iter().filter_map(|der| X509Certificate::from_der(der).ok());
        let authorities: Vec<_> = parsed.map(|(_, parsed)| (NormalizedName::new(parsed.subject()), parsed)).collect();
        let mut lists = RevocationLists::default();
        let mut unknown_issuers = Vec::new();
        let mut has_known_issuer = false;
        for der in CertificateRevocationListDer::pem_slice_iter(pem.as_bytes()) {
            let der = der.map_err(|_| RevocationError::Malformed)?;
            let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| RevocationError::Malformed)?;
            let issuer = NormalizedName::new(list.issuer());
            let named = authorities.iter().filter(|(subject, _)| *subject == issuer).map(|(_, authority)| authority);
            let signer = named.clone().find(|authority| is_signed_by(&der, authority));
            let name = distinguished_name(list.issuer());
            match (signer, named.clone().next()) {
                (Some(_), _) => has_known_issuer = true,
                (None, None) => unknown_issuers.push(name),
                (None, Some(authority)) if PublicKey::new(authority.public_key()).is_none() => {
                    return Err(RevocationError::UnsupportedKey { issuer: name });
                }
                (None, Some(_)) => return Err(RevocationError::BadSignature { issuer: name }),
            }
            let serials = list.iter_revoked_certificates().map(|revoked| without_leading_zeros(revoked.raw_serial()));
            let signer = signer.and_then(|authority| PublicKey::new(authority.public_key()));
            lists.0.entry(issuer).or_default().push(RevocationList { signer, serials: serials.collect() });
        }
        let allows_intermediates = authorities.iter().any(|(_, authority)| {
            authority.basic_constraints().ok().flatten().is_none_or(|own| own.value.path_len_constraint != Some(0))
        });
        for issuer in unknown_issuers {
            if !has_known_issuer || !allows_intermediates {
                return Err(RevocationError::UnknownIssuer { issuer });
            }
            tracing::warn!(
                issuer,
                "revocation list of no trusted authority; it applies only if that is an intermediate"
            );
        }
        if has_known_issuer { Ok(lists) } else { Err(RevocationError::Empty) }
    }

    /// Adds the lists of `other`.
    pub fn merge(&mut self, other: RevocationLists) {
        other.0.into_iter().for_each(|(issuer, lists)| self.0.entry(issuer).or_default().extend(lists));
    }

    /// Returns whether the certificate is revoked.
    ///
    /// An authority that has changed its key may keep one list for both keys. So all lists with the issuer's name apply,
    /// unless the issuer's key has signed one of its own.
    pub fn contains(&self, certificate: &IssuedSerial) -> bool {
        let Some(lists) = self.0.get(&certificate.issuer) else { return false };
        let is_own = |list: &RevocationList| list.signer.is_some() && list.signer == certificate.issuer_key;
        let has_own = lists.iter().any(is_own);
        let mut applicable = lists.iter().filter(|list| !has_own || is_own(list) || list.signer.is_none());
        applicable.any(|list| list.serials.contains(&certificate.serial))
    }

    pub(crate) fn has_list_of(&self, issuer: &NormalizedName) -> bool {
        self.0.contains_key(issuer)
    }
}
