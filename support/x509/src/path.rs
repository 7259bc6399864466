//! The rules for a path of certificates whose signatures are valid. They apply to trusted certificates too.

use rustls::pki_types::UnixTime;

use crate::CertificateProfile;
use crate::certificate::Certificate;
use crate::constraints::SubjectName;
use crate::error::ChainError;
use crate::revocation::{IssuedSerial, RevocationLists};

/// The role of the peer that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerRole {
    Client,
    Server,
}

/// What a path is checked against.
pub(crate) struct PathRules<'a> {
    pub role: PeerRole,
    /// The host that a server is expected to be. Name constraints must permit it, however the certificate spells it.
    pub host: Option<SubjectName>,
    pub now: UnixTime,
    pub profile: CertificateProfile,
    pub revoked: &'a RevocationLists,
}

impl PathRules<'_> {
    /// Checks a path, which begins with the peer's certificate and ends with a trusted one.
    pub fn check(&self, path: &[&Certificate]) -> Result<(), ChainError> {
        match IssuedSerial::of_path(path).iter().position(|issued| self.revoked.contains(issued)) {
            Some(0) => return Err(ChainError::Revoked),
            Some(depth) => return Err(ChainError::AuthorityRevoked { name: path[depth].name.clone() }),
            None => {}
        }
        for (depth, certificate) in path.iter().enumerate() {
            if let Some(oid) = certificate.extensions.bad_oid.clone() {
                return Err(ChainError::BadExtension { name: certificate.name.clone(), oid });
            }
            if depth == 0 {
                self.check_end_entity(certificate)?;
            } else {
                self.check_authority(certificate, depth + 1 == path.len())?;
                self.check_constraints(certificate, &path[..depth])?;
            }
            self.check_extended_key_usage(certificate)?;
        }
        Ok(())
    }

    fn check_end_entity(&self, certificate: &Certificate) -> Result<(), ChainError> {
        let Certificate { not_before, not_after, extensions, .. } = certificate;
        if self.now > *not_after {
            return Err(ChainError::Expired { now: self.now, not_after: *not_after });
        }
        if self.now < *not_before {
            return Err(ChainError::NotValidYet { now: self.now, not_before: *not_before });
        }
        if certificate.key.is_none() {
            return Err(ChainError::UnsupportedKey { name: certificate.name.clone() });
        }
        if self.profile == CertificateProfile::Strict && !certificate.is_version_3 {
            return Err(ChainError::LegacyForm { form: "of X.509 version 1" });
        }
        if self.profile == CertificateProfile::Strict && certificate.is_ca() {
            return Err(ChainError::LegacyForm { form: "that of an authority" });
        }
        let is_server = self.role == PeerRole::Server;
        let may_authenticate = extensions.key_usage.is_none_or(|usage| {
            usage.digital_signature() || usage.key_agreement() || (is_server && usage.key_encipherment())
        });
        require_usage(may_authenticate, certificate, "keyUsage", "digitalSignature")?;
        let has_type =
            extensions.netscape_type.is_none_or(|kind| if is_server { kind.ssl_server() } else { kind.ssl_client() });
        require_usage(has_type, certificate, "nsCertType", if is_server { "server" } else { "client" })
    }

    /// `is_last` is set for the certificate that ends the path.
    fn check_authority(&self, authority: &Certificate, is_last: bool) -> Result<(), ChainError> {
        let name = || authority.name.clone();
        let extensions = &authority.extensions;
        // Old roots have no basic constraints: they are of version 1, or declare only their key usage.
        let is_old_root = is_last
            && extensions.basic_constraints.is_none()
            && (extensions.key_usage.is_some() || (!authority.is_version_3 && authority.is_self_issued()));
        if !authority.is_ca() && !is_old_root {
            return Err(ChainError::NotAnAuthority { name: name() });
        }
        if let Some(usage) = extensions.key_usage {
            require_usage(usage.key_cert_sign(), authority, "keyUsage", "keyCertSign")?;
            let has_list = self.revoked.has_list_of(&authority.subject);
            require_usage(usage.crl_sign() || !has_list, authority, "keyUsage", "cRLSign")?;
        }
        if self.now > authority.not_after {
            return Err(ChainError::AuthorityExpired { name: name() });
        }
        if self.now < authority.not_before {
            return Err(ChainError::AuthorityNotValidYet { name: name() });
        }
        Ok(())
    }

    /// Applies an authority's path length and name constraints to the certificates `below` it. Self-issued
    /// intermediates, which only change an authority's key, are exempt from both.
    fn check_constraints(&self, authority: &Certificate, below: &[&Certificate]) -> Result<(), ChainError> {
        if let Some(issued) = below.last().filter(|issued| !issued.may_be_issued_by(authority)) {
            return Err(ChainError::OtherAuthorityCertificate { name: issued.name.clone() });
        }
        let counted = below.iter().enumerate().filter(|(depth, issued)| *depth == 0 || !issued.is_self_issued());
        let max_intermediates = authority.extensions.basic_constraints.as_ref().and_then(|own| own.path_len_constraint);
        if max_intermediates.is_some_and(|max| counted.clone().count() - 1 > max as usize) {
            return Err(ChainError::PathTooLong { name: authority.name.clone() });
        }
        let Some(constraints) = &authority.extensions.name_constraints else { return Ok(()) };
        for (depth, issued) in counted {
            let mut names = issued.constrained_names(depth == 0);
            names.extend(self.host.clone().filter(|_| depth == 0));
            if !constraints.permits_all(&names) {
                let name = issued.name.clone();
                return Err(ChainError::NameNotPermitted { name, authority: authority.name.clone() });
            }
        }
        Ok(())
    }

    fn check_extended_key_usage(&self, certificate: &Certificate) -> Result<(), ChainError> {
        let Some(usages) = certificate.extensions.extended_key_usage else { return Ok(()) };
        match self.role {
            PeerRole::Client => require_usage(usages.client, certificate, "extendedKeyUsage", "clientAuth"),
            PeerRole::Server => require_usage(usages.server, certificate, "extendedKeyUsage", "serverAuth"),
        }
    }
}

fn require_usage(
    is_allowed: bool,
    certificate: &Certificate,
    extension: &'static str,
    usage: &'static str,
) -> Result<(), ChainError> {
    if is_allowed {
        Ok(())
    } else {
        Err(ChainError::UsageNotAllowed { name: certificate.name.clone(), extension, usage })
    }
}
