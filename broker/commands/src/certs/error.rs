//! The error types of `rollcall certs`.

use std::io;
use std::path::PathBuf;

use rollcall_x509::pem::PemError;

/// A failure to read, write or issue a certificate or key.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    #[error("{path}: {source}", path = .path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error("{path} cannot be used: {reason}", path = .path.display())]
    Unusable { path: PathBuf, reason: String },
    #[error("{path} exists already, and may be in use: `rollcall certs renew` extends it, and `--add` gives a node's or listener's certificate more hosts", path = .path.display())]
    AlreadyExists { path: PathBuf },
    #[error("{path} is missing, and without it no certificates can be issued: run this where the authority was created", path = .path.display())]
    MissingAuthority { path: PathBuf },
    #[error("ca.key does not belong to {path}, so nobody would accept what it signs: use the key of that authority", path = .path.display())]
    ForeignAuthorityKey { path: PathBuf },
    #[error("{path} is from a newer authority in ca.pem than ca.key: renew it with the key of that one", path = .path.display())]
    SupersededAuthority { path: PathBuf },
    #[error("{path} was not issued by an authority in the ca.pem of its folder, so it stays as it is: ask its issuer for a new one. Only if its clients trust the folder's authority, you can instead move it and its key away, and issue a new one", path = .path.display())]
    ForeignCertificate { path: PathBuf },
    #[error("{path} is from another authority in ca.pem than ca.key, so its clients may not trust a replacement: once they trust the authority of ca.key, run `rollcall certs renew --all` first", path = .path.display())]
    OtherAuthority { path: PathBuf },
    #[error("{path} exists without its certificate: put the certificate back, or move the key away if no node uses it", path = .path.display())]
    KeyWithoutCertificate { path: PathBuf },
    #[error("{path} has names that a replacement would lack, such as an organization or a URI: renew it with the tool that issued it", path = .path.display())]
    OtherNames { path: PathBuf },
    #[error("certificates that could not be renewed: {count}")]
    NotRenewed { count: usize },
    #[error("the certificate cannot be created: {0}")]
    Issue(#[from] rcgen::Error),
    #[error("a client's name may only contain letters, digits and . _ - @, because it is also the name of a file")]
    InvalidClientName,
}

/// An invalid command-line argument. The message says what is expected instead.
#[derive(Debug, thiserror::Error)]
pub enum CertsArgumentError {
    #[error("a host without a port, such as mqtt.example.com or 192.0.2.1")]
    InvalidHost,
    #[error("a whole number and a unit: s, m, h or d")]
    InvalidValidity,
}
