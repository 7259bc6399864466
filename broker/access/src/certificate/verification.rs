//! Whether the certificate that a client shows is good, by the authorities and certificates in the registry.

use rollcall_cluster::Refused;
use rollcall_config as config;
use rollcall_proto::schema::roster::{Certificate, CertificateRejected, CertificateStep, Expected, Register};
use rollcall_util::clock::wall_ms;
use rustls::CertificateError as Invalid;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::ocsp::OcspError;
use super::{Device, Shown, Source, Status};
use crate::registry::parsed;
use crate::{DEVICE_CERTIFICATES, Directory, Refusal};

/// The verdict about a certificate.
#[derive(Clone, Debug)]
pub enum Judged {
    Good(Shown),
    /// Its authority is known, but the certificate itself is not yet. It has to be registered with this status.
    New(Shown, Status),
    Rejected(Rejected),
}

/// A certificate that was not accepted, and why.
#[derive(Clone, Debug)]
pub struct Rejected {
    pub shown: Shown,
    pub status: Status,
    pub detail: String,
}

impl Rejected {
    pub fn event(&self, peername: String) -> CertificateRejected {
        let certificate = self.shown.described(CertificateStep::Rejected, self.status, &self.detail);
        CertificateRejected { certificate: Some(certificate), peername }
    }
}

impl Shown {
    /// What an event about this certificate says.
    pub fn described(&self, step: CertificateStep, status: Status, detail: &str) -> Certificate {
        Certificate {
            step: step.into(),
            ca_sn: self.ca_sn.clone(),
            sn: self.sn.clone(),
            common_name: self.common_name.clone(),
            status: status.as_str().into(),
            chain_sn: self.chain.join(","),
            detail: detail.into(),
        }
    }
}

impl Directory {
    /// Whether the handshake may go on, and the verdict about the certificate. A new certificate always passes the
    /// handshake, in which the device has to prove that it has the private key; it may be refused afterwards.
    pub fn judge(
        &self,
        device: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> (Result<(), rustls::Error>, Option<Judged>) {
        let Ok(mut shown) = Shown::of(device, issuers) else { return (Err(invalid(Invalid::BadEncoding)), None) };
        shown.is_registered = true;
        let trust = self.trust();
        let found = trust.issuer_of(device, issuers);
        if let Some((sn, _)) = found {
            shown.issued_by(sn);
        }
        let unknown = || invalid(Invalid::UnknownIssuer);
        let verified = trust.verifier.as_ref().ok_or_else(unknown);
        let verified = verified.and_then(|verifier| verifier.verify_client_cert(device, issuers, now));
        let authority = match verified.and_then(|_| found.ok_or_else(unknown)) {
            Ok((_, authority)) => authority,
            Err(_) if self.client_with_thumbprint(&shown.fingerprint).is_some() => {
                shown.is_registered = false;
                shown.is_by_thumbprint = true;
                return (Ok(()), Some(Judged::Good(shown)));
            }
            Err(error) => {
                let rejected = Rejected { shown, status: Status::Inactive, detail: describe(&error) };
                return (Err(error), Some(Judged::Rejected(rejected)));
            }
        };
        let rejected = |shown, status, detail: &str| {
            let is_revoked = status == Status::Revoked;
            let why = if is_revoked { Invalid::Revoked } else { Invalid::ApplicationVerificationFailure };
            (Err(invalid(why)), Some(Judged::Rejected(Rejected { shown, status, detail: detail.into() })))
        };
        if authority.revoked.contains(&shown.sn) {
            return rejected(shown, Status::Revoked, "on its authority's list");
        }
        match self.device(&shown.sn) {
            Some(device) if device.fingerprint != shown.fingerprint => {
                rejected(shown, Status::Inactive, "another certificate has its serial number")
            }
            Some(Device { status: Status::Active, .. }) => (Ok(()), Some(Judged::Good(shown))),
            Some(Device { status, .. }) => rejected(shown, status, ""),
            None if authority.automatic_activation => (Ok(()), Some(Judged::New(shown, Status::Active))),
            None => (Ok(()), Some(Judged::New(shown, Status::PendingActivation))),
        }
    }

    fn device(&self, sn: &str) -> Option<Device> {
        parsed(self.cluster.get()?.roster().entry(DEVICE_CERTIFICATES, sn)?)
    }

    /// After the handshake: registers a new certificate, and asks whether an accepted one was revoked.
    ///
    /// # Errors
    /// [`Rejected`]; the caller makes the event about it.
    pub async fn welcome(&self, judged: Judged, peername: &str) -> Result<Shown, Box<Rejected>> {
        let (shown, status) = match judged {
            Judged::Good(shown) => return self.unrevoked(shown).await,
            Judged::Rejected(rejected) => return Err(Box::new(rejected)),
            Judged::New(shown, status) => (shown, status),
        };
        let rejected = |shown, status, detail: &str| Err(Box::new(Rejected { shown, status, detail: detail.into() }));
        let Some(cluster) = self.cluster.get() else {
            return rejected(shown, Status::Inactive, "the node is starting");
        };
        let device = Device {
            fingerprint: shown.fingerprint.clone(),
            ca_sn: shown.ca_sn.clone(),
            common_name: shown.common_name.clone(),
            expires_at: shown.expires_at,
            client_id: None,
            status,
            source: Source::Jitp,
        };
        let status = match cluster.register(registration(&shown, &device, peername)).await {
            Ok(_) => status,
            // It was registered in the meantime, by another node or by an operator.
            Err(Refused::Now(_)) => self.device(&shown.sn).map_or(Status::Inactive, |device| device.status),
            Err(error @ (Refused::Unavailable(_) | Refused::Unreachable(_))) => {
                return rejected(shown, Status::Inactive, &error.to_string());
            }
        };
        if status == Status::Active { self.unrevoked(shown).await } else { rejected(shown, status, "") }
    }

    /// Refuses a certificate that was revoked, according to the OCSP responder that it names.
    async fn unrevoked(&self, shown: Shown) -> Result<Shown, Box<Rejected>> {
        let (Some(responder), Some(responders)) = (&shown.responder, self.responders.as_ref()) else {
            return Ok(shown);
        };
        let issuer = responder.issuer.clone();
        let issuer = issuer.or_else(|| Some(self.trust().by_sn.get(&shown.ca_sn)?.certificate.clone()));
        let asked = match issuer {
            Some(issuer) => responders.ask(&shown, responder, issuer).await,
            None => Err(OcspError::NoIssuer),
        };
        let (status, detail) = match asked {
            Ok(false) => return Ok(shown),
            Ok(true) => (Status::Revoked, "by its authority's responder".to_owned()),
            Err(error) if responders.mode == config::Ocsp::Required => (Status::Inactive, error.to_string()),
            Err(error) => {
                tracing::warn!(sn = shown.sn, %error, "a certificate is accepted although its authority cannot say whether it was revoked");
                return Ok(shown);
            }
        };
        Err(Box::new(Rejected { shown, status, detail }))
    }

    /// Whether a connected client may go on using this certificate.
    ///
    /// # Errors
    /// [`Refusal::NotAuthenticated`]
    pub fn stands(&self, shown: &Shown, client_id: &str) -> Result<(), Refusal> {
        if shown.expires_at <= wall_ms() {
            return Err(Refusal::Expired);
        }
        if !shown.is_registered {
            return Ok(());
        }
        let trust = self.trust();
        // `ca_sn` is the authority by which it was accepted, which may be any in the chain.
        let is_trusted = trust.by_sn.get(&shown.ca_sn).is_some_and(|trusted| !trusted.revoked.contains(&shown.sn));
        let device = self.device(&shown.sn).filter(|device| device.fingerprint == shown.fingerprint);
        let is_good = device.is_some_and(|device| {
            device.status == Status::Active && device.client_id.is_none_or(|bound| bound == client_id)
        });
        if is_trusted && is_good { Ok(()) } else { Err(Refusal::NotAuthenticated) }
    }
}

/// The command that registers a certificate, with its event. It fails if there is one with this serial number already.
pub fn registration(shown: &Shown, device: &Device, peername: &str) -> Register {
    Register {
        section: DEVICE_CERTIFICATES.into(),
        name: shown.sn.clone(),
        // Plain strings and numbers: it cannot fail.
        value: serde_json::to_vec(device).ok().map(Into::into),
        expected: Some(Expected { value: None }),
        certificate: Some(shown.described(CertificateStep::Registered, device.status, "")),
        peername: peername.into(),
        ..Register::default()
    }
}

fn invalid(why: Invalid) -> rustls::Error {
    rustls::Error::InvalidCertificate(why)
}

fn describe(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(Invalid::Expired | Invalid::ExpiredContext { .. }) => "expired".into(),
        rustls::Error::InvalidCertificate(Invalid::UnknownIssuer) => "unknown issuer".into(),
        rustls::Error::Other(other) => other.to_string(),
        other => other.to_string(),
    }
}

/// The verdict where the listener has a `client_ca` of its own: the registry is not asked.
pub fn judged_by_file(
    device: &CertificateDer<'_>,
    issuers: &[CertificateDer<'_>],
    verified: &Result<(), rustls::Error>,
) -> Option<Judged> {
    let shown = Shown::of(device, issuers).ok()?;
    Some(match verified {
        Ok(()) => Judged::Good(shown),
        Err(rustls::Error::InvalidCertificate(Invalid::Revoked)) => {
            Judged::Rejected(Rejected { shown, status: Status::Revoked, detail: "on its authority's list".into() })
        }
        Err(error) => Judged::Rejected(Rejected { shown, status: Status::Inactive, detail: describe(error) }),
    })
}
