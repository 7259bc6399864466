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
use super::file::{CertificateFile, CertificateSubject, FileVisibility, write_atomically};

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
        if let Some(path) = [&issued.cert, &issued.key].into_iter().find(|path| path.exists()) {
            return Err(CertsError::AlreadyExists { path: path.clone() });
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

    /// Renews `FILE_STEM.pem` with more hosts, and returns the new certificate. It expires no earlier than the old one.
    pub fn add_hosts(
        &self,
        file_stem: &str,
        hosts: &[String],
        validity: Duration,
    ) -> Result<CertificateFile, CertsError> {
        let mut certificate = CertificateFile::read(&self.files_of(file_stem).cert)?;
        // The clients of a certificate from another issuer would not trust its replacement.
        if self.find_issuer(&certificate)?.is_none() {
            return Err(CertsError::ForeignCertificate { path: certificate.path });
        }
        for host in hosts {
            if !certificate.subject.hosts.contains(host) {
                certificate.subject.hosts.push(host.clone());
            }
        }
        let remaining = certificate.not_after.duration_since(SystemTime::now()).unwrap_or_default();
        self.renew(&certificate, validity.max(remaining))?;
        CertificateFile::read(&certificate.path)
    }

    /// Replaces a certificate with a newly signed one. The key is reused, so the two files match whenever they are
    /// read.
    pub fn renew(&self, certificate: &CertificateFile, validity: Duration) -> Result<(), CertsError> {
        self.check_not_superseded(certificate)?;
        let key = read_key(&certificate.path.with_extension("key"))?;
        write_atomically(
            &certificate.path,
            &self.authority.sign(&certificate.subject, &key, validity)?,
            FileVisibility::Public,
        )
    }

    /// Fails if a newer authority in `ca.pem` has issued the certificate. Renewing it would undo a replacement.
    fn check_not_superseded(&self, certificate: &CertificateFile) -> Result<(), CertsError> {
        if self.find_issuer(certificate)?.is_some_and(|issuer| self.authority.is_superseded_by(&issuer)) {
            return Err(CertsError::SupersededAuthority { path: certificate.path.clone() });
        }
        Ok(())
    }

    /// Returns the authority in `ca.pem` that has issued the certificate.
    fn find_issuer(&self, certificate: &CertificateFile) -> Result<Option<CertificateFile>, CertsError> {
        let bundle = self.path.join("ca.pem");
        let verifier = ChainVerifier::new(PemFile::read(&bundle)?.trusted_certificates()?);
        let issuer = verifier.verify_client(&certificate.der, &[], UnixTime::now()).authority;
        issuer.map(|issuer| CertificateFile::from_der(&bundle, &issuer.to_vec().into())).transpose()
    }
}
