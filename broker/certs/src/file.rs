//! Certificates and keys in a folder.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rollcall_util::pem::{Contents, PemError};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::error::Error;

/// What a certificate may be used for in TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    Server,
    Client,
}

/// The holder of a certificate.
#[derive(Debug)]
pub struct Subject {
    pub name: String,
    pub hosts: Vec<String>,
    pub uses: Vec<Use>,
}

impl Subject {
    /// Named after the first host.
    pub fn of_hosts(hosts: &[String], uses: &[Use]) -> Self {
        Subject { name: hosts[0].clone(), hosts: hosts.to_vec(), uses: uses.to_vec() }
    }

    pub fn of_client(name: &str) -> Self {
        Subject { name: name.to_owned(), hosts: Vec::new(), uses: vec![Use::Client] }
    }
}

/// A certificate in a file.
pub struct Certificate {
    pub path: PathBuf,
    pub der: CertificateDer<'static>,
    pub subject: Subject,
    pub ends: SystemTime,
    pub is_authority: bool,
}

impl Certificate {
    pub fn read(path: &Path) -> Result<Self, Error> {
        Self::parse(path, &Contents::read(path)?)
    }

    /// The first certificate in `contents`, which errors call `path`.
    pub fn parse(path: &Path, contents: &Contents) -> Result<Self, Error> {
        let unusable = |why: String| Error::Unusable { path: path.into(), why };
        let chain = contents.certificates()?;
        let first = chain.first().ok_or_else(|| PemError::NoCertificate { path: path.into() })?;
        let (_, parsed) = X509Certificate::from_der(first).map_err(|error| unusable(error.to_string()))?;
        let name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default();
        let names = parsed.subject_alternative_name().map_err(|error| unusable(error.to_string()))?;
        let hosts = names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect();
        let uses = parsed.extended_key_usage().map_err(|error| unusable(error.to_string()))?;
        let of = |is_allowed: fn(&x509_parser::extensions::ExtendedKeyUsage<'_>) -> bool, kind| {
            uses.as_ref().filter(|uses| is_allowed(uses.value)).map(|_| kind)
        };
        let uses = [of(|uses| uses.server_auth, Use::Server), of(|uses| uses.client_auth, Use::Client)];
        Ok(Certificate {
            path: path.into(),
            der: first.clone(),
            subject: Subject { name: name.to_owned(), hosts, uses: uses.into_iter().flatten().collect() },
            ends: parsed.validity().not_after.to_datetime().into(),
            is_authority: parsed.is_ca(),
        })
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(|bytes| std::net::Ipv4Addr::from(bytes).to_string());
            let v6 = <[u8; 16]>::try_from(*bytes).map(|bytes| std::net::Ipv6Addr::from(bytes).to_string());
            v4.or(v6).ok()
        }
        _ => None,
    }
}

/// All certificates in the folder, by file name.
pub fn all(folder: &Path) -> Result<Vec<Certificate>, Error> {
    let failed = |source| Error::File { path: folder.into(), source };
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|end| end == "pem") {
            files.push(path);
        }
    }
    files.sort();
    files.iter().map(|path| Certificate::read(path)).collect()
}

/// Who may read a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    Everybody,
    /// The owner, and the group of the folder if that is a different one: the group of a service.
    Service,
    Owner,
}

/// Writes the file completely or not at all, so that a node never reads half of it.
pub fn write(path: &Path, text: &str, readers: Readers) -> Result<(), Error> {
    let failed = |source| Error::File { path: path.into(), source };
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let group = fs::metadata(folder).map_err(failed)?.gid();
    let is_shared = readers == Readers::Service && group != rustix::process::getegid().as_raw();
    let mode = match readers {
        Readers::Everybody => 0o644,
        Readers::Service if is_shared => 0o640,
        Readers::Service | Readers::Owner => 0o600,
    };
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".new");
    let unfinished = PathBuf::from(unfinished);
    // A file left by an earlier run may have other permissions.
    let _ = fs::remove_file(&unfinished);
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&unfinished).map_err(failed)?;
    if is_shared {
        chown(&unfinished, None, Some(group)).map_err(failed)?;
    }
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(failed)?;
    fs::rename(&unfinished, path).map_err(failed)
}
