//! The trust store that is built from the certificate authorities in the registry.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use rollcall_state::roster::Roster;
use rustls::RootCertStore;
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;

use super::{
    CaCertificateEntry, CertificateError, CertificateStatus, CrlError, MAX_INTERMEDIATES, from_pem, is_signed_by,
    parse, parse_revoked_serials,
};
use crate::CA_CERTIFICATES_SECTION;
use crate::registry::parse_section;

/// Why a certificate authority in the registry cannot be trusted.
#[derive(Debug, thiserror::Error)]
enum InvalidAuthority {
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Crl(#[from] CrlError),
    #[error(transparent)]
    TrustAnchor(#[from] rustls::Error),
}

/// An active certificate authority from the registry.
pub struct TrustedAuthority {
    /// The authority's certificate, as DER.
    pub certificate: Vec<u8>,
    pub automatic_activation: bool,
    /// The serial numbers on the authority's revocation list.
    pub revoked_serials: HashSet<String>,
}

/// All active certificate authorities in the registry.
#[derive(Default)]
pub struct TrustStore {
    /// The authorities by serial number.
    pub by_sn: HashMap<String, TrustedAuthority>,
    /// Verifies client certificate chains. `None` if there are no authorities.
    pub verifier: Option<Arc<dyn ClientCertVerifier>>,
}

impl TrustStore {
    /// Builds the store. Invalid authorities are logged and skipped.
    pub fn new(roster: &Roster) -> Self {
        let mut trust = TrustStore::default();
        let mut roots = RootCertStore::empty();
        for (sn, authority) in parse_section::<CaCertificateEntry>(roster, CA_CERTIFICATES_SECTION) {
            if authority.status != CertificateStatus::Active {
                continue;
            }
            match TrustedAuthority::new(&authority, &mut roots) {
                Ok(trusted) => drop(trust.by_sn.insert(sn, trusted)),
                Err(error) => tracing::error!(sn, %error, "invalid CA certificate in the registry; register it again"),
            }
        }
        if !roots.is_empty() {
            let provider = Arc::new(ring::default_provider());
            let built = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            trust.verifier = built
                .inspect_err(|error| tracing::error!(%error, "failed to build the client certificate verifier"))
                .ok();
        }
        trust
    }

    /// Returns the nearest authority above the device's certificate, with its serial number.
    ///
    /// It follows signatures upwards from the device, because a client can also send certificates that are not part of
    /// its chain, in order to be checked against another authority's revocation list.
    pub fn issuer_of(&self, device: &[u8], issuers: &[CertificateDer<'_>]) -> Option<(&String, &TrustedAuthority)> {
        let sent = issuers.iter().take(MAX_INTERMEDIATES).filter_map(|der| parse(der).ok());
        let mut intermediates: Vec<_> = sent.filter(|issuer| issuer.is_ca()).collect();
        let mut path = VecDeque::from([parse(device).ok()?]);
        while let Some(certificate) = path.pop_front() {
            let is_issuer = |(_, trusted): &(&String, &TrustedAuthority)| {
                parse(&trusted.certificate).is_ok_and(|authority| is_signed_by(&certificate, &authority))
            };
            if let Some(found) = self.by_sn.iter().find(is_issuer) {
                return Some(found);
            }
            path.extend(intermediates.extract_if(.., |issuer| is_signed_by(&certificate, issuer)));
        }
        None
    }
}

impl TrustedAuthority {
    /// Parses an authority and its revocation list, and adds its certificate to `roots`.
    fn new(authority: &CaCertificateEntry, roots: &mut RootCertStore) -> Result<Self, InvalidAuthority> {
        let der = from_pem(&authority.certificate)?;
        let parsed = parse(&der)?;
        let revoked_serials = match &authority.crl {
            Some(crl) => parse_revoked_serials(crl, &parsed)?,
            None => HashSet::new(),
        };
        roots.add(der.clone())?;
        let automatic_activation = authority.automatic_activation;
        Ok(TrustedAuthority { certificate: der.to_vec(), automatic_activation, revoked_serials })
    }
}
