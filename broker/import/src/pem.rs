//! Certificates and keys of the old broker.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use rollcall_access::certificate::{common_name, expires_at, parse};
use rollcall_util::clock::wall_ms;
use rollcall_util::pem::Contents;

use super::error::Error;
use super::plan::Plan;
use super::report::Verdict::{Same, Wider};
use super::source;

/// PEM text, with the file that has exactly this text.
#[derive(Clone)]
pub struct Pem {
    pub text: String,
    path: Option<PathBuf>,
}

impl Pem {
    /// Links in the path are not resolved: certbot renews a certificate by pointing a link to a new file.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let absolute = std::path::absolute(path).map_err(|cause| source::unreadable(path, &cause))?;
        Ok(Pem { text: source::read(path)?, path: Some(absolute) })
    }

    /// Text from a setting, or from several files.
    pub fn inline(text: &str) -> Self {
        Pem { text: source::tidy(text), path: None }
    }

    pub fn certificate_count(&self) -> usize {
        Contents::new("", &*self.text).certificates().map_or(0, |certificates| certificates.len())
    }

    pub fn is_encrypted(&self) -> bool {
        self.text.contains("ENCRYPTED")
    }
}

impl Plan {
    /// Points `key` to the original file, so that renewals reach the node. Without one, it points to a copy called `name`.
    pub fn pem(&mut self, what: impl Display, key: &str, name: &str, pem: &Pem) {
        let Some(path) = pem.path.as_ref().filter(|_| !self.copies_tls_files) else {
            return self.file(what, key, name, pem.text.clone());
        };
        self.set(what, key, path.display().to_string());
        self.referenced_files.insert(path.clone());
    }

    /// Turns on `legacy_certificates` in a section, because the old broker accepts such certificates.
    pub fn accept_legacy_certificates(&mut self, what: impl Display, section: &str) {
        let key = format!("{section}.legacy_certificates");
        self.note(Same, what, format!("{key} = true: certificates of X.509 version 1 are accepted, as before"));
        self.put(&key, true);
    }

    /// A node trusts an authority whatever its dates are.
    pub fn report_expired_authorities(&mut self, what: impl Display, authorities: &Pem) {
        for der in Contents::new("", &*authorities.text).certificates().unwrap_or_default() {
            let Some(expired) = parse(&der).ok().filter(|authority| expires_at(authority) < wall_ms()) else {
                continue;
            };
            let name = common_name(expired.subject());
            self.note(Wider, &what, format!("the authority {name} has expired, but is still trusted: remove it"));
        }
    }
}
