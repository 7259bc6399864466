//! The authorities whose certificates are accepted.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use rollcall_state::roster::Roster;
use rustls::RootCertStore;
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;

use super::{Authority, Status, from_pem, parse, revoked};
use crate::CA_CERTIFICATES;
use crate::registry::entries;

/// One active authority.
pub struct Trusted {
    pub certificate: Vec<u8>,
    pub automatic_activation: bool,
    /// Serial numbers.
    pub revoked: HashSet<String>,
}

/// All active authorities of the registry, by serial number.
#[derive(Default)]
pub struct Trust {
    pub by_sn: HashMap<String, Trusted>,
    /// `None` if there are no authorities.
    pub verifier: Option<Arc<dyn ClientCertVerifier>>,
}

impl Trust {
    pub fn new(roster: &Roster) -> Self {
        let mut trust = Trust::default();
        let mut roots = RootCertStore::empty();
        for (sn, authority) in entries::<Authority>(roster, CA_CERTIFICATES) {
            if authority.status != Status::Active {
                continue;
            }
            match Trusted::new(&authority, &mut roots) {
                Ok(trusted) => drop(trust.by_sn.insert(sn, trusted)),
                Err(error) => tracing::error!(sn, error, "an authority in the registry cannot be used: enter it again"),
            }
        }
        if !roots.is_empty() {
            let provider = Arc::new(ring::default_provider());
            let built = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            trust.verifier = built
                .inspect_err(|error| tracing::error!(%error, "the certificates of clients cannot be verified"))
                .ok();
        }
        trust
    }

    /// The authority that has signed the certificate, or one of those that were sent with it.
    pub fn issuer_of(&self, device: &[u8], issuers: &[CertificateDer<'_>]) -> Option<(&String, &Trusted)> {
        let chain = std::iter::once(device).chain(issuers.iter().map(AsRef::as_ref));
        let chain: Vec<_> = chain.filter_map(|der| parse(der).ok()).collect();
        self.by_sn.iter().find(|(_, trusted)| {
            let Ok(authority) = parse(&trusted.certificate) else { return false };
            chain.iter().any(|issued| {
                issued.issuer().as_raw() == authority.subject().as_raw()
                    && issued.verify_signature(Some(authority.public_key())).is_ok()
            })
        })
    }
}

impl Trusted {
    fn new(authority: &Authority, roots: &mut RootCertStore) -> Result<Self, String> {
        let der = from_pem(&authority.certificate).map_err(|error| error.to_string())?;
        let parsed = parse(&der).map_err(|error| error.to_string())?;
        let revoked = match &authority.crl {
            Some(crl) => revoked(crl, &parsed)?,
            None => HashSet::new(),
        };
        roots.add(der.clone()).map_err(|error| error.to_string())?;
        let automatic_activation = authority.automatic_activation;
        Ok(Trusted { certificate: der.to_vec(), automatic_activation, revoked })
    }
}
