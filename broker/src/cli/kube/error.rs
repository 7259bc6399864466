//! The error types of `rollcall kube`.

use std::io;
use std::path::PathBuf;

use rollcall_commands::{certs, ctl};
use rollcall_x509::pem::PemError;

/// Why `rollcall kube` failed.
#[derive(Debug, thiserror::Error)]
pub enum KubeError {
    #[error("{0} is not set: this command only works in a pod")]
    NotInPod(&'static str),
    #[error("{path}: {cause}; the pod needs a service account whose token is mounted", path = .path.display())]
    ReadServiceAccount { path: PathBuf, cause: io::Error },
    #[error("the API server does not answer at {url}: {cause}")]
    Unreachable { url: String, cause: Box<ureq::Error> },
    #[error("the API server refuses: {status}: {message}")]
    Refused { status: u16, message: String },
    #[error(
        "the Secret {0} contains no authority (ca.crt and ca.key), so it was not created by this command: delete it, or tell the chart \
         that it is yours (source: secret)"
    )]
    UnmanagedSecret(String),
    #[error("the Secret {secret} has a value under {key} that cannot be read")]
    InvalidSecretValue { secret: String, key: String },
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error(transparent)]
    Certificate(#[from] certs::CertsError),
    #[error(transparent)]
    Cluster(#[from] ctl::CtlError),
}

impl KubeError {
    /// Returns whether a retry can succeed: the API server is unreachable or overloaded, the object was modified
    /// concurrently, or the service account's permissions have not propagated yet.
    pub fn is_retryable(&self) -> bool {
        match self {
            KubeError::Unreachable { .. } => true,
            KubeError::Refused { status, .. } => matches!(status, 401 | 403 | 409 | 429 | 500..),
            KubeError::NotInPod(_)
            | KubeError::ReadServiceAccount { .. }
            | KubeError::UnmanagedSecret(_)
            | KubeError::InvalidSecretValue { .. }
            | KubeError::Pem(_)
            | KubeError::Certificate(_)
            | KubeError::Cluster(_) => false,
        }
    }
}

/// An invalid value of `--certificate` or `--tokens`. The message says what is expected instead.
#[derive(Debug, thiserror::Error)]
pub enum SecretArgumentError {
    #[error("the name of a Secret and hosts, such as mqtt-tls=mqtt.example.com")]
    MalformedHosts,
    #[error("the name of a Secret and its keys, such as mqtt-http=token,viewer")]
    MalformedKeys,
    #[error(transparent)]
    InvalidHost(#[from] certs::CertsArgumentError),
}
