//! Decides which revocation lists apply to a certificate.
//!
//! OpenSSL's own check is not used. It refuses everybody if a list is missing or outdated, verifies the list's signature in
//! every handshake, and cannot check an open connection against a new list.

mod list;

use std::collections::HashMap;

use openssl::x509::X509Crl;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, ParsedExtension, X509Certificate};

use crate::certificate::{Certificate, KeyId};
use crate::error::ChainError;
use crate::names::{NormalizedName, distinguished_name};
use list::{
    RevocationList, authority_key_identifier, directory_name, locations_of, minimal_serial, unknown_critical_extension,
};

/// A file of certificate revocation lists is invalid.
#[derive(Debug, thiserror::Error)]
pub enum RevocationError {
    #[error("it has no revocation list in PEM")]
    Empty,
    #[error("it has a revocation list that cannot be parsed")]
    Malformed,
    #[error("the revocation list of {issuer} has the unknown critical extension {oid}, so its meaning is not known")]
    UnknownExtension { issuer: String, oid: String },
    #[error("the revocation list of {issuer} is not signed by that authority")]
    BadSignature { issuer: String },
    #[error(
        "the revocation list of {issuer} applies to no trusted authority; if that is an intermediate, trust its \
         certificate too"
    )]
    UnknownIssuer { issuer: String },
}

/// Identifies a certificate as revocation lists do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuedSerial {
    pub(crate) issuer: NormalizedName,
    /// `None` if the issuer's certificate is not known.
    issuer_key: Option<KeyId>,
    /// How the certificate refers to that key.
    key_identifier: Option<Vec<u8>>,
    serial: Vec<u8>,
    pub(crate) is_authority: bool,
    pub(crate) has_name_constraints: bool,
    /// The distribution points that the certificate names, and the other issuers of lists that may revoke it.
    list_locations: Vec<String>,
    list_issuers: Vec<NormalizedName>,
}

impl IssuedSerial {
    pub(crate) fn new(certificate: &X509Certificate<'_>) -> Self {
        let points = certificate.extensions().iter().flat_map(|extension| match extension.parsed_extension() {
            ParsedExtension::CRLDistributionPoints(points) => &points.points[..],
            _ => &[],
        });
        IssuedSerial {
            issuer: NormalizedName::new(certificate.issuer()),
            issuer_key: None,
            key_identifier: authority_key_identifier(certificate.extensions()),
            serial: minimal_serial(certificate.raw_serial()),
            is_authority: certificate.is_ca(),
            has_name_constraints: !matches!(certificate.name_constraints(), Ok(None)),
            list_locations: points.clone().flat_map(|point| &point.distribution_point).flat_map(locations_of).collect(),
            list_issuers: points.flat_map(|point| &point.crl_issuer).flatten().filter_map(directory_name).collect(),
        }
    }
}

/// Revocation lists by the issuer of the certificates that they are about. Expired lists still apply.
#[derive(Debug, Default)]
pub struct RevocationLists(HashMap<NormalizedName, Vec<RevocationList>>);

impl RevocationLists {
    /// Parses all revocation lists in a PEM text.
    ///
    /// A list's signature is verified if its issuer is among `authorities`. Other lists may belong to intermediates, which
    /// only clients send. They are used unverified, because the operator has supplied them.
    ///
    /// # Errors
    /// Fails if a list is malformed, has a bad signature or an unknown critical extension, or if none is from one of
    /// `authorities`.
    pub fn parse(pem: &str, authorities: &[CertificateDer<'_>]) -> Result<Self, RevocationError> {
        let authorities: Vec<_> = authorities.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        let mut lists = RevocationLists::default();
        let mut unknown_issuers = Vec::new();
        let mut has_known_issuer = false;
        for der in CertificateRevocationListDer::pem_slice_iter(pem.as_bytes()) {
            let der = der.map_err(|_| RevocationError::Malformed)?;
            let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| RevocationError::Malformed)?;
            if let Some(oid) = unknown_critical_extension(&list) {
                return Err(RevocationError::UnknownExtension { issuer: distinguished_name(list.issuer()), oid });
            }
            let signed = X509Crl::from_der(&der);
            let has_signed = |authority: &&Certificate| match &signed {
                Ok(signed) => authority.x509.public_key().and_then(|key| signed.verify(&key)).unwrap_or(false),
                // OpenSSL 4 rejects a whole list for one entry in an outdated form. Its revocations must still count.
                Err(_) => X509Certificate::from_der(&authority.der)
                    .is_ok_and(|(_, authority)| list.verify_signature(authority.public_key()).is_ok()),
            };
            let issuer = NormalizedName::new(list.issuer());
            let mut named = authorities.iter().filter(|authority| authority.subject == issuer);
            let signer = named.clone().find(has_signed).map(|authority| authority.key_id);
            match (signer, named.next()) {
                (Some(_), _) => has_known_issuer = true,
                (None, None) => unknown_issuers.push(distinguished_name(list.issuer())),
                (None, Some(_)) => {
                    return Err(RevocationError::BadSignature { issuer: distinguished_name(list.issuer()) });
                }
            }
            for (issuer, part) in RevocationList::by_issuer(&list, signer) {
                lists.0.entry(issuer).or_default().push(part);
            }
        }
        let allows_intermediates = authorities.iter().any(|authority| authority.x509.pathlen() != Some(0));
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
    /// An authority may keep one list for its old and its new key, or move its lists. So all lists with the issuer's name
    /// apply, unless the issuer's key has signed a complete one for this certificate.
    pub fn contains(&self, certificate: &IssuedSerial) -> bool {
        let Some(lists) = self.0.get(&certificate.issuer) else { return false };
        let may_revoke =
            |list: &&RevocationList| list.delegate.as_ref().is_none_or(|name| certificate.list_issuers.contains(name));
        let mut lists: Vec<&RevocationList> = lists.iter().filter(may_revoke).collect();
        let is_own = |list: &RevocationList| list.has_same_key_as(certificate) == Some(true);
        if lists.iter().any(|list| is_own(list) && !list.is_delta && list.scope.covers(certificate)) {
            let is_of_other_key =
                |list: &RevocationList| list.delegate.is_none() && list.has_same_key_as(certificate) == Some(false);
            lists.retain(|list| !is_of_other_key(list) && !list.scope.excludes(certificate));
        }
        lists.iter().any(|list| list.revokes(&certificate.serial, &lists))
    }

    /// Checks a path, in which each certificate is followed by its issuer. Returns what identifies them in later lists.
    pub(crate) fn check(&self, path: &[&Certificate]) -> Result<Vec<IssuedSerial>, ChainError> {
        let mut serials = Vec::new();
        for (depth, certificate) in path.iter().enumerate() {
            let issuer = path.get(depth + 1).or(certificate.is_self_issued().then_some(certificate));
            let issued = IssuedSerial { issuer_key: issuer.map(|issuer| issuer.key_id), ..certificate.issued.clone() };
            if self.contains(&issued) {
                let name = certificate.name.clone();
                return Err(if depth == 0 { ChainError::Revoked } else { ChainError::AuthorityRevoked { name } });
            }
            serials.push(issued);
        }
        match path[1..].iter().find(|authority| self.has_forbidden_list_of(authority)) {
            Some(Certificate { name, .. }) => {
                Err(ChainError::UsageNotAllowed { name: name.clone(), extension: "keyUsage", usage: "cRLSign" })
            }
            None => Ok(serials),
        }
    }

    /// Returns whether an authority has signed a list, although its certificate forbids that.
    fn has_forbidden_list_of(&self, authority: &Certificate) -> bool {
        let is_own =
            |list: &RevocationList| list.delegate.is_none() && list.signer.is_none_or(|key| key == authority.key_id);
        authority.key_usage.is_some_and(|usage| !usage.crl_sign())
            && self.0.get(&authority.subject).is_some_and(|lists| lists.iter().any(is_own))
    }
}
