//! An authority in a folder, with the certificates that it has issued.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::KeyPair;
use rollcall_util::text;

use super::authority::{Authority, Pair, key_of};
use super::error::Error;
use super::file::{Certificate, Readers, Subject, write};

pub struct Folder {
    path: PathBuf,
    authority: Authority,
}

/// The files of a new certificate.
pub struct Issued {
    pub cert: PathBuf,
    pub key: PathBuf,
}

fn read_key(path: &Path) -> Result<KeyPair, Error> {
    key_of(path, &text::read(path).map_err(|source| Error::File { path: path.into(), source })?)
}

impl Folder {
    pub fn open_or_make(path: &Path) -> Result<Self, Error> {
        let cert = path.join("ca.pem");
        let key = path.join("ca.key");
        if !cert.exists() && !key.exists() {
            fs::create_dir_all(path).map_err(|source| Error::File { path: path.into(), source })?;
            let made = Authority::create()?;
            write(&key, &made.key, Readers::Owner)?;
            write(&cert, &made.cert, Readers::Everybody)?;
            println!("created a new authority: others have to trust {}; keep {} secret", cert.display(), key.display());
        }
        Self::open(path)
    }

    pub fn open(path: &Path) -> Result<Self, Error> {
        let cert = path.join("ca.pem");
        let key = path.join("ca.key");
        if let Some(path) = [&cert, &key].into_iter().find(|path| !path.exists()) {
            return Err(Error::NoAuthority { path: path.clone() });
        }
        let authority = Authority::new(&Certificate::read(&cert)?, read_key(&key)?)?;
        Ok(Folder { path: path.into(), authority })
    }

    pub fn issue(&self, file: &str, subject: &Subject, lasts: Duration) -> Result<Issued, Error> {
        // IPv6 addresses contain colons, which are a bad idea in file names.
        let file = file.replace([':', '*'], "_");
        let issued = Issued { cert: self.path.join(format!("{file}.pem")), key: self.path.join(format!("{file}.key")) };
        if let Some(path) = [&issued.cert, &issued.key].into_iter().find(|path| path.exists()) {
            return Err(Error::Exists { path: path.clone() });
        }
        let Pair { cert, key } = self.authority.issue(subject, lasts)?;
        write(&issued.key, &key, Readers::Service)?;
        write(&issued.cert, &cert, Readers::Everybody)?;
        Ok(issued)
    }

    /// Keeps the key, so that the two files always belong together, whenever somebody reads them.
    pub fn renew(&self, known: &Certificate, lasts: Duration) -> Result<(), Error> {
        let key = read_key(&known.path.with_extension("key"))?;
        write(&known.path, &self.authority.certify(&known.subject, &key, lasts)?, Readers::Everybody)
    }
}
