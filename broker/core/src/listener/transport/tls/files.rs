//! Reads and parses the PEM files of a TLS server.

use std::path::{Path, PathBuf};

use rollcall_util::pem::{Contents, append_issuers};
use rollcall_x509::{ChainVerifier, Profile, RevocationLists};
use rustls::sign::CertifiedKey;

use super::TlsError;

pub struct TlsFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub chain: Option<PathBuf>,
    /// Set if clients are asked for certificates, and the accepted authorities are not those of the registry.
    pub client_ca: Option<PathBuf>,
    pub crl: Option<PathBuf>,
    pub profile: Profile,
}

#[derive(PartialEq, Eq)]
pub struct FileContents {
    cert: Contents,
    key: Contents,
    chain: Option<Contents>,
    client_ca: Option<Contents>,
    crl: Option<Contents>,
}

/// The parsed contents of the files, if all of them are good.
pub struct Loaded {
    pub certified: CertifiedKey,
    pub verifier: Option<ChainVerifier>,
}

impl TlsFiles {
    /// The files of a server that does not verify its clients.
    pub fn new(cert: &Path, key: &Path) -> Self {
        TlsFiles {
            cert: cert.into(),
            key: key.into(),
            chain: None,
            client_ca: None,
            crl: None,
            profile: Profile::Strict,
        }
    }

    pub fn read(&self) -> Result<FileContents, TlsError> {
        let optional = |path: &Option<PathBuf>| path.as_deref().map(Contents::read).transpose();
        Ok(FileContents {
            cert: Contents::read(&self.cert)?,
            key: Contents::read(&self.key)?,
            chain: optional(&self.chain)?,
            client_ca: optional(&self.client_ca)?,
            crl: optional(&self.crl)?,
        })
    }

    pub fn parse(&self, contents: &FileContents) -> Result<Loaded, TlsError> {
        let mut certified = contents.cert.with_key(&contents.key)?;
        if let Some(chain) = &contents.chain {
            append_issuers(&mut certified.cert, &chain.certificates()?);
        }
        let Some(authorities) = &contents.client_ca else { return Ok(Loaded { certified, verifier: None }) };
        let revoked = match self.crl.as_ref().zip(contents.crl.as_ref()) {
            Some((path, crl)) => RevocationLists::parse(&crl.text()?, &authorities.certificates()?)
                .map_err(|source| TlsError::Revocation { path: path.clone(), source })?,
            None => RevocationLists::default(),
        };
        let verifier = ChainVerifier::new(authorities.authorities()?, revoked, self.profile);
        Ok(Loaded { certified, verifier: Some(verifier) })
    }
}
