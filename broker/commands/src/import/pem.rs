//! Loads the source broker's certificates and keys, and adds them to the plan.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use rollcall_access::certificate::{common_name, expires_at_ms, parse};
use rollcall_util::clock::wall_ms;
use rollcall_x509::pem::PemFile;

use super::error::ImportError;
use super::plan::ImportPlan;
use super::report::ImportOutcome::{Different, Unchanged};
use super::source;

/// PEM text, and the path of its file if it came from exactly one.
#[derive(Clone)]
pub struct PemText {
    pub text: String,
    path: Option<PathBuf>,
}

impl PemText {
    /// Reads a PEM file. Symlinks in the path are not resolved, because certbot renews a certificate by repointing a
    /// link.
    pub fn read(path: &Path) -> Result<Self, ImportError> {
        let absolute = std::path::absolute(path).map_err(|cause| source::read_error(path, &cause))?;
        Ok(PemText { text: source::read(path)?, path: Some(absolute) })
    }

    /// Wraps PEM text that comes from a setting or from several files.
    pub fn inline(text: &str) -> Self {
        PemText { text: source::trim_line_ends(text), path: None }
    }

    pub fn certificate_count(&self) -> usize {
        PemFile::new("", &*self.text).certificates().map_or(0, |certificates| certificates.len())
    }

    pub fn is_encrypted(&self) -> bool {
        self.text.contains("ENCRYPTED")
    }
}

impl ImportPlan {
    /// Points `key` to the original PEM file, so that renewals reach the node. If there is none, or with
    /// `--copy-tls-files`, it points to a copy called `name`.
    pub fn set_pem(&mut self, subject: impl Display, key: &str, name: &str, pem: &PemText) {
        let Some(path) = pem.path.as_ref().filter(|_| !self.copies_tls_files) else {
            return self.add_file(subject, key, name, pem.text.clone());
        };
        self.set(subject, key, path.display().to_string());
        self.referenced_files.insert(path.clone());
    }

    /// Enables `legacy_certificates` in `section`, because the source broker accepts such certificates.
    pub fn accept_legacy_certificates(&mut self, subject: impl Display, section: &str) {
        let key = format!("{section}.legacy_certificates");
        self.note(Unchanged, subject, format!("{key} = true: certificates of X.509 version 1 are accepted, as before"));
        self.set_unreported(&key, true);
    }

    /// Reports each expired CA certificate, because a node refuses the certificates below it.
    pub fn report_expired_authorities(&mut self, subject: impl Display, authorities: &PemText) {
        for der in PemFile::new("", &*authorities.text).certificates().unwrap_or_default() {
            let Some(expired) = parse(&der).ok().filter(|authority| expires_at_ms(authority) < wall_ms()) else {
                continue;
            };
            let name = common_name(expired.subject());
            self.note(
                Different,
                &subject,
                format!("the authority {name} has expired, so the certificates that it has issued are refused"),
            );
        }
    }
}
