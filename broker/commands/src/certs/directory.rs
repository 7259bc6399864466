//! The directory that `rollcall certs` manages: `ca.pem`, `ca.key`, and the certificates issued with them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::KeyPair;
use rollcall_util::text;
use rollcall_x509::ChainVerifier;
use rollcall_x509::pem::PemFile;
use rustls::pki_types::UnixTime;

use super::authority::{CertificateAuthority, PemPair, parse_private_key};
use super::error::CertsError;
use super::file::{CertificateFile, CertificateSubject, FileVisibility, replace_certificate, write_atomically};

/// A directory of certificates and keys, whose CA has been loaded so that it can issue and renew them.
pub struct CertificateDir {
    path: PathBuf,
    authority: CertificateAuthority,
}

/// The paths of a newly issued certificate and its key.
pub struct IssuedFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

fn read_key(path: &Path) -> Result<KeyPair, CertsError> {
    parse_private_key(path, &text::read(path).map_err(|source| CertsError::Io { path: path.into(), source })?)
}

impl CertificateDir {
    /// Opens the directory, after generating a CA if it has neither `ca.pem` nor `ca.key`.
    pub fn open_or_create(path: &Path) -> Result<Self, CertsError> {
        let cert = path.join("ca.pem");
        let key = path.join("ca.key");
        if !cert.exists() && !key.exists() {
            fs::create_dir_all(path).map_err(|source| CertsError::Io { path: path.into(), source })?;
            let generated = CertificateAuthority::generate()?;
            write_atomically(&key, &generated.key, FileVisibility::Owner)?;
            write_atomically(&cert, &generated.cert, FileVisibility::Public)?;
            println!("created a new authority: others have to trust {}; keep {} secret", cert.display(), key.display());
        }
        Self::open(path)
    }

    /// Opens a directory that already has a CA.
    pub fn open(path: &Path) -> Result<Self, CertsError> {
        let cert = path.join("ca.pem");
        let key = path.join("ca.key");
        if let Some(path) = [&cert, &key].into_iter().find(|path| !path.exists()) {
            return Err(CertsError::MissingAuthority { path: path.clone() });
        }
        let authority = CertificateAuthority::new(&cert, &PemFile::read(&cert)?, read_key(&key)?)?;
        Ok(CertificateDir { path: path.into(), authority })
    }

    /// Issues a certificate with a new key as `FILE_STEM.pem` and `FILE_STEM.key`. Fails if either file exists.
    pub fn issue(
        &self,
        file_stem: &str,
        subject: &CertificateSubject,
        validity: Duration,
    ) -> Result<IssuedFiles, CertsError> {
        let issued = self.files_of(file_stem);
        if issued.cert.exists() {
            return Err(CertsError::AlreadyExists { path: issued.cert });
        }
        if issued.key.exists() {
            return Err(CertsError::KeyWithoutCertificate { path: issued.key });
        }
        let PemPair { cert, key } = self.authority.issue_with_new_key(subject, validity)?;
        write_atomically(&issued.key, &key, FileVisibility::Service)?;
        write_atomically(&issued.cert, &cert, FileVisibility::Public)?;
        Ok(issued)
    }

    fn files_of(&self, file_stem: &str) -> IssuedFiles {
        // IPv6 addresses and wildcard names contain characters that do not belong in file names.
        let file_stem = file_stem.replace([':', '*'], "_");
        IssuedFiles {
            cert: self.path.join(format!("{file_stem}.pem")),
            key: self.path.join(format!("{file_stem}.key")),
        }
    }

    /// Signs `FILE_STEM.pem` again with more hosts, and returns the new certificate. Its key, issuer and expiry stay the same, so
    /// that whoever accepts the old certificate accepts the new one. Only an expired one becomes valid for `validity`.
    pub fn add_hosts(
        &self,
        file_stem: &str,
        hosts: &[String],
        validity: Duration,
    ) -> Result<CertificateFile, CertsError> {
        let files = self.files_of(file_stem);
        let mut certificate = CertificateFile::read(&files.cert)?;
        if !self.authority.is_same_as(&self.require_issuer(&certificate)?) {
            return Err(CertsError::OtherAuthority { path: files.cert });
        }
        for host in hosts {
            if !certificate.subject.hosts.iter().any(|known| known.eq_ignore_ascii_case(host)) {
                certificate.subject.hosts.push(host.clone());
            }
        }
        self.renew(&certificate, certificate.not_after.duration_since(SystemTime::now()).unwrap_or(validity))?;
        CertificateFile::read(&files.cert)
    }

    /// Replaces a certificate with a newly signed one. The key is reused, so the two files match whenever they are
    /// read.
    pub fn renew(&self, certificate: &CertificateFile, validity: Duration) -> Result<(), CertsError> {
        let issuer = self.require_issuer(certificate)?;
        // Renewing it would undo the replacement of an authority.
        if self.authority.is_superseded_by(&issuer) {
            return Err(CertsError::SupersededAuthority { path: certificate.path.clone() });
        }
        // Policies and clients may depend on those names.
        if certificate.has_other_names {
            return Err(CertsError::OtherNames { path: certificate.path.clone() });
        }
        if self.authority.has_expired() {
            return Err(CertsError::Unusable { path: self.path.join("ca.pem"), reason: "it has expired".into() });
        }
        let key_path = certificate.path.with_extension("key");
        let key = read_key(&key_path)?;
        if key.public_key_raw() != certificate.public_key {
            let reason = format!("it is not the key of {}", certificate.path.display());
            return Err(CertsError::Unusable { path: key_path, reason });
        }
        let renewed = self.authority.sign(&certificate.subject, &key, validity)?;
        replace_certificate(&certificate.path, &renewed, self.authority.is_same_as(&issuer))
    }

    /// Returns the authority in `ca.pem` that has issued the certificate. If there is none, the certificate's clients would not
    /// trust a replacement from this directory.
    fn require_issuer(&self, certificate: &CertificateFile) -> Result<CertificateFile, CertsError> {
        let bundle = self.path.join("ca.pem");
        let verifier = ChainVerifier::new(PemFile::read(&bundle)?.trusted_certificates()?);
        let issuer = verifier.verify_client(&certificate.der, &[], UnixTime::now()).authority;
        let issuer = issuer.ok_or_else(|| CertsError::ForeignCertificate { path: certificate.path.clone() })?;
        CertificateFile::from_der(&bundle, &issuer.to_vec().into())
    }
}
