//! Everything that can go wrong in Kubernetes, with what to do about it.

use std::io;
use std::path::PathBuf;

use rollcall_certs as certs;
use rollcall_ctl as ctl;
use rollcall_util::pem::PemError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0} is not set: this command only works in a pod")]
    NotInPod(&'static str),
    #[error("{path}: {cause}; the pod needs a service account whose token is mounted", path = .path.display())]
    Account { path: PathBuf, cause: io::Error },
    #[error("the API server does not answer at {url}: {cause}")]
    Unreachable { url: String, cause: Box<ureq::Error> },
    #[error("the API server refuses: {status}: {message}")]
    Refused { status: u16, message: String },
    #[error(
        "the Secret {0} contains no authority (ca.crt and ca.key), so it was not created by this command: delete it, or tell the chart \
         that it is yours (source: secret)"
    )]
    NotOurs(String),
    #[error("the Secret {secret} has a value under {key} that cannot be read")]
    Damaged { secret: String, key: String },
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error(transparent)]
    Certificate(#[from] certs::Error),
    #[error(transparent)]
    Cluster(#[from] ctl::Error),
}

impl Error {
    /// Whether another attempt can succeed: the API server is away or busy, somebody else has just changed the object, or
    /// the rights of the service account are so new that they are not known everywhere.
    pub fn may_pass(&self) -> bool {
        match self {
            Error::Unreachable { .. } => true,
            Error::Refused { status, .. } => matches!(status, 401 | 403 | 409 | 429 | 500..),
            Error::NotInPod(_)
            | Error::Account { .. }
            | Error::NotOurs(_)
            | Error::Damaged { .. }
            | Error::Pem(_)
            | Error::Certificate(_)
            | Error::Cluster(_) => false,
        }
    }
}
