//! Reads certificates from PEM files, and writes files atomically with restricted permissions.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rollcall_x509::pem::{PemError, PemFile};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::error::CertsError;

/// An extended key usage: the side of a TLS connection on which a certificate may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPurpose {
    Server,
    Client,
}

/// The identity in a certificate, and what it may be used for.
#[derive(Debug)]
pub struct CertificateSubject {
    /// The common name.
    pub name: String,
    /// The DNS names and IP addresses in the subject alternative name.
    pub hosts: Vec<String>,
    pub purposes: Vec<KeyPurpose>,
}

impl CertificateSubject {
    /// Creates a subject whose common name is the first of `hosts`, which must not be empty.
    pub fn for_hosts(hosts: &[String], purposes: &[KeyPurpose]) -> Self {
        CertificateSubject { name: hosts[0].clone(), hosts: hosts.to_vec(), purposes: purposes.to_vec() }
    }

    /// Creates a subject for a client certificate, which has no hosts.
    pub fn for_client(name: &str) -> Self {
        CertificateSubject { name: name.to_owned(), hosts: Vec::new(), purposes: vec![KeyPurpose::Client] }
    }
}

/// A parsed certificate and the file that it came from.
pub struct CertificateFile {
    pub path: PathBuf,
    pub der: CertificateDer<'static>,
    pub(super) public_key: Vec<u8>,
    pub subject: CertificateSubject,
    /// Whether it has names that `subject` lacks, such as an organization or a URI.
    pub(super) has_other_names: bool,
    /// When the certificate became valid.
    pub(super) not_before: SystemTime,
    /// When the certificate expires.
    pub not_after: SystemTime,
    /// Whether this is a CA certificate.
    pub is_ca: bool,
}

impl CertificateFile {
    /// Reads the first certificate in a PEM file.
    pub fn read(path: &Path) -> Result<Self, CertsError> {
        Self::parse(path, &PemFile::read(path)?)
    }

    /// Parses the first certificate in `contents`. `path` is only stored and used in error messages.
    pub fn parse(path: &Path, contents: &PemFile) -> Result<Self, CertsError> {
        let chain = contents.certificates()?;
        Self::from_der(path, chain.first().ok_or_else(|| PemError::NoCertificate { path: path.into() })?)
    }

    pub(super) fn from_der(path: &Path, der: &CertificateDer<'static>) -> Result<Self, CertsError> {
        let unusable = |reason: String| CertsError::Unusable { path: path.into(), reason };
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| unusable(error.to_string()))?;
        let name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default();
        let names = parsed.subject_alternative_name().map_err(|error| unusable(error.to_string()))?;
        let alt_names: Vec<_> = names.iter().flat_map(|names| &names.value.general_names).collect();
        let hosts: Vec<_> = alt_names.iter().copied().filter_map(host_from_alt_name).collect();
        let has_other_names =
            hosts.len() < alt_names.len() || parsed.subject().iter_attributes().count() > usize::from(!name.is_empty());
        let usage = parsed.extended_key_usage().map_err(|error| unusable(error.to_string()))?;
        let server = usage.as_ref().filter(|usage| usage.value.server_auth).map(|_| KeyPurpose::Server);
        let client = usage.as_ref().filter(|usage| usage.value.client_auth).map(|_| KeyPurpose::Client);
        let purposes = server.into_iter().chain(client).collect();
        Ok(CertificateFile {
            path: path.into(),
            der: der.clone(),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
            subject: CertificateSubject { name: name.to_owned(), hosts, purposes },
            has_other_names,
            not_before: parsed.validity().not_before.to_datetime().into(),
            not_after: parsed.validity().not_after.to_datetime().into(),
            is_ca: parsed.is_ca(),
        })
    }
}

fn host_from_alt_name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => Some(rollcall_x509::ip_address(bytes)?.to_string()),
        _ => None,
    }
}

/// Replaces the first certificate in a PEM file with `certificate`. A private key in the file stays, and so do the further
/// certificates if `keeps_chain` is set.
pub fn replace_certificate(path: &Path, certificate: &str, keeps_chain: bool) -> Result<(), CertsError> {
    const BEGIN: &str = "-----BEGIN ";
    // A file that is not text has a single certificate in DER.
    let old_text = PemFile::read(path)?.normalized_text().unwrap_or_default();
    let blocks = old_text.split(BEGIN).skip(1).map(str::trim_end);
    let (certificates, keys): (Vec<_>, Vec<_>) = blocks.partition(|block| block.starts_with("CERTIFICATE-"));
    let chain = certificates.iter().skip(1).filter(|_| keeps_chain);
    let rest: String = chain.chain(&keys).flat_map(|block| [BEGIN, *block, "\n"]).collect();
    let text = [certificate, rest.as_str()].concat();
    if keys.is_empty() {
        return write_atomically(path, &text, FileVisibility::Public);
    }
    // Exactly those who could read the key must be able to read it afterwards.
    let io_error = |source| CertsError::Io { path: path.into(), source };
    let old = fs::metadata(path).map_err(io_error)?;
    write_atomically(path, &text, FileVisibility::Owner)?;
    chown(path, Some(old.uid()), Some(old.gid())).map_err(io_error)?;
    fs::set_permissions(path, old.permissions()).map_err(io_error)
}

/// Returns the paths of the `*.pem` files in `dir`, sorted by name.
pub fn pem_paths(dir: &Path) -> Result<Vec<PathBuf>, CertsError> {
    let io_error = |source| CertsError::Io { path: dir.into(), source };
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error)? {
        let path = entry.map_err(io_error)?.path();
        if path.extension().is_some_and(|extension| extension == "pem") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// The read permissions of a written file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FileVisibility {
    /// Readable by all users.
    Public,
    /// Readable by the owner and, if the directory's group is not this process's group, by that group. This lets root
    /// issue keys for a service account.
    Service,
    /// Readable by the owner only.
    Owner,
}

/// Writes a temporary file, syncs it and renames it to `path`, so that a node never reads a partial file.
pub fn write_atomically(path: &Path, text: &str, visibility: FileVisibility) -> Result<(), CertsError> {
    let io_error = |source| CertsError::Io { path: path.into(), source };
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let group = fs::metadata(dir).map_err(io_error)?.gid();
    let is_shared = visibility == FileVisibility::Service && group != rustix::process::getegid().as_raw();
    let mode = match visibility {
        FileVisibility::Public => 0o644,
        FileVisibility::Service if is_shared => 0o640,
        FileVisibility::Service | FileVisibility::Owner => 0o600,
    };
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".new");
    let temp_path = PathBuf::from(temp_path);
    // A file left by an earlier run may have other permissions.
    let _ = fs::remove_file(&temp_path);
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&temp_path).map_err(io_error)?;
    if is_shared {
        chown(&temp_path, None, Some(group)).map_err(io_error)?;
    }
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(io_error)?;
    fs::rename(&temp_path, path).map_err(io_error)
}
