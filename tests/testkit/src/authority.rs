//! A throwaway certificate authority for TLS tests.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// A self-signed CA that issues certificates as PEM files and builds matching TLS client configurations.
pub struct TestCa {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

/// The paths of a certificate and its private key, both PEM files.
#[derive(Debug, Clone)]
pub struct IssuedCertificate {
    pub cert: PathBuf,
    pub key: PathBuf,
}

fn authority_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(Vec::new()).expect("invalid certificate parameters");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

impl TestCa {
    /// Creates a CA. Its certificate (`{name}.pem`) and all that it issues are written to `dir`.
    pub fn new(dir: &Path, name: &str) -> Self {
        Self::new_with(dir, name, |_| {})
    }

    /// Like [`Self::new`], but `change` can give the certificate other dates, constraints or usages.
    pub fn new_with(dir: &Path, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut params = authority_params(name);
        change(&mut params);
        let key = KeyPair::generate().expect("failed to generate a key");
        let certificate = params.self_signed(&key).expect("failed to sign the CA certificate");
        std::fs::write(dir.join(format!("{name}.pem")), certificate.pem()).expect("failed to write the CA certificate");
        let certificate = certificate.der().clone();
        TestCa { dir: dir.into(), issuer: Issuer::new(params, key), certificate }
    }

    /// Creates an intermediate CA below this one, whose certificate is `{name}.pem`.
    pub fn issue_intermediate(&self, name: &str) -> Self {
        let params = authority_params(name);
        let key = KeyPair::generate().expect("failed to generate a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("failed to sign the CA certificate");
        std::fs::write(self.ca_certificate_path(name), certificate.pem()).expect("failed to write the CA certificate");
        TestCa { dir: self.dir.clone(), certificate: certificate.der().clone(), issuer: Issuer::new(params, key) }
    }

    /// Returns the path of the CA's certificate, given the `name` that the CA was created with.
    pub fn ca_certificate_path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.pem"))
    }

    /// Issues a certificate with the common name `name`, valid for `localhost` and 127.0.0.1.
    pub fn issue(&self, name: &str) -> IssuedCertificate {
        self.issue_with(name, |_| {})
    }

    /// Like [`Self::issue`], for a certificate that expires after `validity`.
    pub fn issue_with_validity(&self, name: &str, validity: Duration) -> IssuedCertificate {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("the clock is before 1970");
        self.issue_with(name, |params| params.not_after = date_time_ymd(1970, 1, 1) + now + validity)
    }

    /// Returns a PEM revocation list with these certificates.
    pub fn revocation_list_pem(&self, revoked: &[&IssuedCertificate]) -> String {
        let serial = |issued: &&IssuedCertificate| {
            let der = CertificateDer::from_pem_file(&issued.cert).expect("failed to read the certificate");
            let (_, parsed) = X509Certificate::from_der(&der).expect("failed to parse the certificate");
            SerialNumber::from_slice(parsed.raw_serial())
        };
        let revoked = revoked.iter().map(|issued| RevokedCertParams {
            serial_number: serial(issued),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2100, 1, 1),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer)
            .expect("failed to sign the revocation list")
            .pem()
            .expect("failed to encode the revocation list")
    }

    fn issue_with(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> IssuedCertificate {
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).expect("invalid certificate names");
        change(&mut params);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("failed to generate a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("failed to sign the certificate");
        let issued =
            IssuedCertificate { cert: self.dir.join(format!("{name}.crt")), key: self.dir.join(format!("{name}.key")) };
        std::fs::write(&issued.key, key.serialize_pem()).expect("failed to write the key");
        std::fs::write(&issued.cert, certificate.pem()).expect("failed to write the certificate");
        issued
    }

    /// Returns a client configuration that presents the certificate of `identity` but signs with the private key of
    /// `key`.
    pub fn client_config_with_wrong_key(
        &self,
        identity: &IssuedCertificate,
        key: &IssuedCertificate,
    ) -> Arc<ClientConfig> {
        let cert = CertificateDer::from_pem_file(&identity.cert).expect("failed to read the certificate");
        let key = PrivateKeyDer::from_pem_file(&key.key).expect("failed to read the key");
        let signer = ring::sign::any_supported_type(&key).expect("unsupported key type");
        let mut config = (*self.client_config(&TLS13, None)).clone();
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![cert], signer)));
        Arc::new(config)
    }

    /// Returns a client configuration that trusts only this CA, and presents `identity` if it is given.
    pub fn client_config(
        &self,
        version: &'static SupportedProtocolVersion,
        identity: Option<&IssuedCertificate>,
    ) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).expect("invalid CA certificate");
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let builder =
            builder.with_protocol_versions(&[version]).expect("unsupported TLS version").with_root_certificates(roots);
        Arc::new(match identity {
            Some(IssuedCertificate { cert, key }) => {
                let cert = CertificateDer::from_pem_file(cert).expect("failed to read the certificate");
                let key = PrivateKeyDer::from_pem_file(key).expect("failed to read the key");
                builder.with_client_auth_cert(vec![cert], key).expect("the key does not match the certificate")
            }
            None => builder.with_no_client_auth(),
        })
    }
}
