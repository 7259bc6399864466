//! One revocation list: its entries, and which certificates it is about [RFC 5280 §5].

use std::collections::HashMap;

use x509_parser::extensions::{DistributionPointName, ParsedExtension, SubjectAlternativeName, X509Extension};
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::{OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER};
use x509_parser::prelude::{
    ASN1Time, CertificateRevocationList, FromDer as _, GeneralName, ReasonCode, RevokedCertificate,
};

use super::IssuedSerial;
use crate::certificate::KeyId;
use crate::names::NormalizedName;

/// The extensions of a list that are evaluated: its number, delta indicator, distribution point and key identifier.
const KNOWN_LIST_EXTENSIONS: [&str; 4] = ["2.5.29.20", "2.5.29.27", "2.5.29.28", "2.5.29.35"];
/// The extensions of an entry that are evaluated: its reason and its issuer.
const KNOWN_ENTRY_EXTENSIONS: [&str; 2] = ["2.5.29.21", "2.5.29.29"];

/// The entries of a list for the certificates of one issuer. An indirect list gives one of these for each issuer in it.
#[derive(Debug)]
pub(super) struct RevocationList {
    /// `None` if the signature could not be verified.
    pub signer: Option<KeyId>,
    /// How the list refers to its signer's key.
    key_identifier: Option<Vec<u8>>,
    /// The name of the list's own issuer, if that has not issued the certificates.
    pub delegate: Option<NormalizedName>,
    pub scope: ListScope,
    /// It has only the changes since a complete list.
    pub is_delta: bool,
    number: Option<BigUint>,
    issued_at: ASN1Time,
    entries: HashMap<Vec<u8>, EntryKind>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EntryKind {
    Revoked,
    OnHold,
    /// It lifts the hold of an earlier list.
    Removed,
}

/// The limits of a list's issuing distribution point.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ListScope {
    omits_devices: bool,
    omits_authorities: bool,
    omits_reasons: bool,
    /// The list is only for certificates that name one of these. Empty for no such limit.
    locations: Vec<String>,
}

impl ListScope {
    fn new(list: &CertificateRevocationList<'_>) -> Self {
        let point = list.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::IssuingDistributionPoint(point) => Some(point),
            _ => None,
        });
        point.map_or_else(ListScope::default, |point| ListScope {
            omits_devices: point.only_contains_ca_certs || point.only_contains_attribute_certs,
            omits_authorities: point.only_contains_user_certs || point.only_contains_attribute_certs,
            omits_reasons: point.only_some_reasons.is_some(),
            locations: point.distribution_point.iter().flat_map(locations_of).collect(),
        })
    }

    /// Returns whether every revocation of the certificate must be in such a list.
    pub fn covers(&self, certificate: &IssuedSerial) -> bool {
        let is_located = self.locations.is_empty() || !certificate.list_locations.is_empty();
        is_located && !self.omits_reasons && !self.excludes(certificate)
    }

    /// Returns whether such a list is about another kind of certificate, or about those of other distribution points.
    pub fn excludes(&self, certificate: &IssuedSerial) -> bool {
        let own = &certificate.list_locations;
        let is_elsewhere =
            !self.locations.is_empty() && !own.is_empty() && !own.iter().any(|one| self.locations.contains(one));
        is_elsewhere || if certificate.is_authority { self.omits_authorities } else { self.omits_devices }
    }
}

impl RevocationList {
    /// Splits a list by the issuers of the certificates in it. The list's own issuer is always among them.
    pub fn by_issuer(list: &CertificateRevocationList<'_>, signer: Option<KeyId>) -> HashMap<NormalizedName, Self> {
        let list_issuer = NormalizedName::new(list.issuer());
        let new_part = |issuer: &NormalizedName| RevocationList {
            signer,
            key_identifier: authority_key_identifier(list.extensions()),
            delegate: (*issuer != list_issuer).then(|| list_issuer.clone()),
            scope: ListScope::new(list),
            is_delta: list.extensions().iter().any(|extension| extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR),
            number: list.crl_number().cloned(),
            issued_at: list.last_update(),
            entries: HashMap::new(),
        };
        let mut parts = HashMap::from([(list_issuer.clone(), new_part(&list_issuer))]);
        let mut issuer = list_issuer.clone();
        for entry in list.iter_revoked_certificates() {
            // An entry's issuer also applies to the entries after it.
            if let Some(named) = named_issuer(entry) {
                parts.entry(named.clone()).or_insert_with_key(new_part);
                issuer = named;
            }
            let kind = match entry.reason_code() {
                Some((_, ReasonCode::CertificateHold)) => EntryKind::OnHold,
                Some((_, ReasonCode::RemoveFromCRL)) => EntryKind::Removed,
                Some(_) | None => EntryKind::Revoked,
            };
            if let Some(part) = parts.get_mut(&issuer) {
                part.entries.insert(minimal_serial(entry.raw_serial()), kind);
            }
        }
        parts
    }

    /// Returns whether one key has signed both this list and the certificate, or `None` if that is not known.
    pub fn has_same_key_as(&self, certificate: &IssuedSerial) -> Option<bool> {
        if self.signer.is_some() {
            return Some(self.signer == certificate.issuer_key);
        }
        Some(self.key_identifier.as_ref()? == certificate.key_identifier.as_ref()?)
    }

    /// Returns whether this list revokes a serial number, and none of `others` has lifted its hold.
    pub fn revokes(&self, serial: &[u8], others: &[&RevocationList]) -> bool {
        let Some(&kind) = self.entries.get(serial) else { return false };
        if kind != EntryKind::OnHold {
            return kind == EntryKind::Revoked;
        }
        let mut later = others.iter().filter(|other| {
            let has_same_signer =
                other.signer == self.signer && (self.signer.is_some() || other.key_identifier == self.key_identifier);
            has_same_signer && other.delegate == self.delegate && other.is_later_than(self)
        });
        !later.any(|later| match later.entries.get(serial) {
            Some(later_kind) => *later_kind == EntryKind::Removed,
            None => !later.is_delta && later.scope == self.scope,
        })
    }

    fn is_later_than(&self, other: &RevocationList) -> bool {
        self.number
            .as_ref()
            .zip(other.number.as_ref())
            .map_or(self.issued_at > other.issued_at, |(own, other)| own > other)
    }
}

/// Returns the OID of a critical extension that is not evaluated. Such a list must not be used [RFC 5280 §5.2, §5.3].
pub(super) fn unknown_critical_extension(list: &CertificateRevocationList<'_>) -> Option<String> {
    let find = |extensions: &[X509Extension<'_>], known: &[&str]| {
        let critical = extensions.iter().filter(|extension| extension.critical);
        critical.map(|extension| extension.oid.to_id_string()).find(|oid| !known.contains(&oid.as_str()))
    };
    find(list.extensions(), &KNOWN_LIST_EXTENSIONS).or_else(|| {
        list.iter_revoked_certificates().find_map(|entry| find(entry.extensions(), &KNOWN_ENTRY_EXTENSIONS))
    })
}

pub(super) fn authority_key_identifier(extensions: &[X509Extension<'_>]) -> Option<Vec<u8>> {
    extensions.iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => Some(authority.key_identifier.as_ref()?.0.to_vec()),
        _ => None,
    })
}

fn named_issuer(entry: &RevokedCertificate<'_>) -> Option<NormalizedName> {
    let extension = entry.find_extension(&OID_X509_EXT_ISSUER)?;
    // Both extensions are a sequence of general names.
    let (_, names) = SubjectAlternativeName::from_der(extension.value).ok()?;
    names.general_names.iter().find_map(directory_name)
}

pub(super) fn directory_name(name: &GeneralName<'_>) -> Option<NormalizedName> {
    if let GeneralName::DirectoryName(name) = name { Some(NormalizedName::new(name)) } else { None }
}

/// Returns the names of a distribution point, in a form that can be compared.
pub(super) fn locations_of(point: &DistributionPointName<'_>) -> Vec<String> {
    match point {
        DistributionPointName::FullName(names) => names.iter().map(GeneralName::to_string).collect(),
        DistributionPointName::NameRelativeToCRLIssuer(_) => Vec::new(),
    }
}

/// Removes the leading zeros that do not change the sign of a DER integer.
pub(super) fn minimal_serial(mut serial: &[u8]) -> Vec<u8> {
    while let [0, ..0x80, ..] = serial {
        serial = &serial[1..];
    }
    serial.to_vec()
}
